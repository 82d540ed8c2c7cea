//! Runs tasks of a job again, for `lote job retry`, `scontrol requeue` and the console.
//!
//! Failed tasks of an open job are reactivated. Otherwise they run in a new job, made from the
//! stored specs. From cluster version 11 on the new job belongs to the original job
//! (`state::jobs::retries`), and the jobs that were skipped because of the failure wait again. A
//! resumed job has several *parts*: its first run, and each run that `--resume` submitted. Each
//! part is retried with its own specs.

mod choice;
mod copy;
mod notification;

use super::batch::access::{self, AccessProperties};
use super::batch::errors::{Code, Error};
use super::batch::{BatchApi, Caller, lookup};
use super::native::folders;
use super::native::submission::{self, JobWriter};
use crate::auth::rights::{Right, Thing, Who};
use choice::{Choice, Wanted};
use copy::Copier;
use futures::{StreamExt, stream};
use lote_api::retry::{Retried, Retry};
use lote_core::state::command::{FirstTasks, WholeJob};
use lote_core::state::{Action, Cluster, ClusterVersion, Condition, JobRecord, RETRIES_MAX};
use lote_types::model::{AllTasksAction, JobId, JobKey, Person};
use lote_types::spec::JobSpec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A retry's id keeps at most this many characters of the job's id, because an id may have only 64.
const NAME_KEPT: usize = 50;
/// Maximum number of tries when a concurrent request takes the retry's id.
const TRIES: u32 = 3;
const REACTIVATIONS_AT_ONCE: usize = 64;
/// Maximum number of skipped jobs that one request puts back to waiting.
const FOLLOWERS_MAX: usize = 1_000;

/// The kind of a job's later run. The kind is part of the run's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunKind {
    Retry,
    Resume,
}

impl RunKind {
    fn word(self) -> &'static str {
        match self {
            RunKind::Retry => "retry",
            RunKind::Resume => "resume",
        }
    }
}

/// The id of a job's retry.
pub fn name(job: &str, number: usize) -> String {
    run_id(job, RunKind::Retry, number)
}

fn run_id(job: &str, kind: RunKind, number: usize) -> String {
    // Replace colons: only the ids of scheduled jobs may contain them.
    let kept: String = job.replace(':', "-").chars().take(NAME_KEPT).collect();
    format!("{kept}-{}-{number}", kind.word())
}

/// The id of a job's next run.
pub(crate) fn free_id(cluster: &Cluster, job: &JobRecord, kind: RunKind) -> Result<JobId, Error> {
    let word = kind.word();
    let mut ids = (1..=RETRIES_MAX)
        .filter_map(|number| JobId::new(&run_id(job.id.as_str(), kind, number)).ok());
    ids.find(|id| cluster.job_by_id(job.account, id).is_none()).ok_or_else(|| {
        let why = format!(
            "There are {RETRIES_MAX} jobs that {word} `{}` already; name another with --id.",
            job.id
        );
        Error::new(Code::OperationInvalidForCurrentState).because(why)
    })
}

/// The runs that submitted the job's tasks, the oldest first.
fn parts(cluster: &Cluster, job: JobKey) -> impl DoubleEndedIterator<Item = &JobRecord> {
    cluster.runs(job).filter(move |run| run.key == job || run.spec.is_resumed)
}

/// Puts jobs back to waiting if they were skipped because of `job`, which is now resumed.
pub(crate) async fn revive(
    api: &BatchApi,
    who: &Who,
    job: &JobRecord,
    person: Option<&Person>,
) -> Retried {
    let request = Retry::default();
    let mut answer = Retried::default();
    Retrier { api, who, request: &request, person, belongs: true }
        .revive_followers(job, &mut answer)
        .await;
    answer
}

/// Retries tasks of a job. `person` is the user whose identity a worker has confirmed.
pub async fn retry(
    api: &BatchApi,
    caller: &Caller,
    request: &Retry,
    person: Option<&Person>,
) -> Result<Retried, Error> {
    // Catch up with the leader to see the latest failures and retries.
    api.engine.linearize().await?;
    let (who, job) = api.engine.read(|cluster| {
        let job = cluster
            .job(lookup::job_key(cluster, caller.account, &request.job)?)
            .ok_or(Code::JobNotFound)?;
        Ok::<_, Error>((caller.who(cluster), job.clone()))
    })?;

    let subject = AccessProperties::of(&job.spec);
    let check = |right| access::check(&who, right, Thing::Job(job.id.as_str()), &subject);
    check(Right::Read)?;
    // If the caller may only read the job, the retry becomes a separate job that the caller owns.
    let may_change = check(Right::Change).is_ok();
    if !may_change {
        access::check(&who, Right::Add, Thing::Cluster, &AccessProperties::default())?;
    }

    let mut request = request.clone();
    if let Some(wanted) = &mut request.snapshot {
        *wanted = folders::accept(api, caller, wanted, person).await?;
    }
    let request = &request;

    let retrier =
        Retrier { api, who: &who, request, person, belongs: may_change && request.id.is_none() };
    let mut answer = retrier.run(&job, Wanted::Asked(&request.which)).await?;
    if retrier.belongs && answer.tasks > 0 && !request.dry_run {
        retrier.revive_followers(&job, &mut answer).await;
    }
    Ok(answer)
}

/// One request for a retry.
struct Retrier<'a> {
    api: &'a BatchApi,
    who: &'a Who,
    request: &'a Retry,
    person: Option<&'a Person>,
    /// Whether the tasks run again as a part of their original job, and not in a separate job.
    belongs: bool,
}

impl Retrier<'_> {
    async fn run(&self, job: &JobRecord, wanted: Wanted<'_>) -> Result<Retried, Error> {
        let mut parts: Vec<JobRecord> =
            self.api.engine.read(|cluster| parts(cluster, job.key).cloned().collect());
        if parts.len() <= 1 {
            return self.run_part(job, job, wanted).await;
        }

        let Retry { part: only, files, dry_run, .. } = self.request;
        parts.retain(|part| only.as_ref().is_none_or(|only| part.id.as_str() == only));
        if parts.len() > 1 && !dry_run && (!self.belongs || files.is_some()) {
            let why = format!(
                "The job `{0}` was resumed, so its parts are copied one by one: `lote job retry \
                 {0}`.",
                job.id
            );
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(why));
        }

        let mut all = Retried { job: job.id.to_string(), ..Retried::default() };
        for part in &parts {
            access::check(
                self.who,
                Right::Read,
                Thing::Job(part.id.as_str()),
                &AccessProperties::of(&part.spec),
            )?;

            let one = self.run_part(job, part, wanted).await?;
            all.parts.extend((one.tasks > 0).then(|| part.id.to_string()));
            all.tasks += one.tasks;
            all.runs_as_person |= one.runs_as_person;
            all.has_text |= one.has_text;
            all.warnings.extend(one.warnings);
            if only.is_some() {
                all.job = one.job;
            }
        }

        Ok(all)
    }

    async fn run_part(
        &self,
        whole: &JobRecord,
        part: &JobRecord,
        wanted: Wanted<'_>,
    ) -> Result<Retried, Error> {
        let mut tries = 1;
        loop {
            match self.try_run(whole, part, wanted).await {
                // The concurrent request may already retry the same tasks, so choose the tasks
                // again.
                Err(error)
                    if error.code == Code::JobExists
                        && self.request.id.is_none()
                        && tries < TRIES =>
                {
                    tries += 1
                }
                result => return result,
            }
        }
    }

    async fn try_run(
        &self,
        whole: &JobRecord,
        job: &JobRecord,
        wanted: Wanted<'_>,
    ) -> Result<Retried, Error> {
        let id = self.new_id(whole);
        let choice = Choice::of(&self.api.engine, whole, job.key, wanted).await?;
        let answer = Retried {
            job: job.id.to_string(),
            tasks: choice.tasks.len() as u64,
            runs_as_person: !choice.people.is_empty(),
            has_text: choice.has_text,
            ..Retried::default()
        };
        if self.request.dry_run || choice.tasks.is_empty() {
            return Ok(answer);
        }

        let is_caller = |stored: &Person| match (self.person, self.who) {
            (Some(person), _) => person.user == stored.user,
            (None, who) => who.person().is_some_and(|person| person.name == stored.name),
        };
        let is_as_it_was = self.request.files.is_none()
            && self.request.snapshot.is_none()
            && self.request.needs.is_empty()
            && !self.request.is_held
            && choice.people.iter().all(|(stored, _)| is_caller(stored));
        if self.belongs && is_as_it_was && choice.can_be_reactivated {
            self.reactivate(job, &choice).await?;
            return Ok(answer);
        }

        self.check_authors(job, &choice)?;
        let copier = Copier::new(self, job, &choice);
        let spec = copier.job(id?, wanted)?;
        let id = spec.id.clone();
        self.create(job, spec, &copier).await?;

        let of_size = |cluster: &Cluster| {
            Some(submission::warnings(cluster, cluster.job_by_id(job.account, &id)?.key))
        };
        let mut warnings = self.api.engine.read(of_size).unwrap_or_default();
        if let Err(error) = self.notify_again(job, &id).await {
            warnings.push(format!("the retry sends no notification. {}", error.text()));
        }
        Ok(Retried { job: id.to_string(), warnings, ..answer })
    }

    fn new_id(&self, job: &JobRecord) -> Result<JobId, Error> {
        if let Some(id) = &self.request.id {
            return JobId::new(id).map_err(|error| Error::property("id", id, error.to_string()));
        }

        self.api.engine.read(|cluster| free_id(cluster, job, RunKind::Retry))
    }

    /// Refuses to run the commands of another person as the caller, unless the caller has asked for
    /// that.
    fn check_authors(&self, job: &JobRecord, choice: &Choice) -> Result<(), Error> {
        let refuse =
            |why: String| Err(Error::new(Code::OperationInvalidForCurrentState).because(why));
        let Some(user) = self.person.map(|person| person.user).or(self.request.user) else {
            return if choice.people.is_empty() {
                Ok(())
            } else {
                refuse(format!(
                    "Its tasks run as somebody, who has to ask for it: `lote job retry {}`.",
                    job.id
                ))
            };
        };

        let of_others = choice.people.iter().filter(|(stored, _)| stored.user != user);
        let commands: Vec<String> = of_others.map(|(_, commands)| commands.to_string()).collect();
        if commands.is_empty() || self.request.as_me {
            return Ok(());
        }

        refuse(format!(
            "Another user submitted these commands, and they would run as you:\n{}\n`lote job \
             retry {1} --as-me` runs them; `lote job tasks {1} --output json` shows them with all \
             variables.",
            commands.join("\n"),
            job.id
        ))
    }

    async fn reactivate(&self, job: &JobRecord, choice: &Choice) -> Result<(), Error> {
        let replies = stream::iter(&choice.tasks).map(|chosen| {
            let id = job.id.clone();
            let task = chosen.id.clone();
            self.api.engine.propose(
                job.account,
                Action::TaskReactivate { job: id, task, condition: Condition::default() },
            )
        });

        let mut replies = replies.buffer_unordered(REACTIVATIONS_AT_ONCE);
        while let Some(reply) = replies.next().await {
            match reply? {
                // `TaskNotCompleted` is harmless: another request has reactivated the task first.
                Err(refusal) if refusal.code != lote_core::state::RefusalCode::TaskNotCompleted => {
                    return Err(refusal.into());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates the job with its tasks: in one command if they fit, and otherwise in several
    /// commands.
    async fn create(
        &self,
        old: &JobRecord,
        spec: JobSpec,
        copier: &Copier<'_>,
    ) -> Result<(), Error> {
        let writer = JobWriter::new(
            self.api,
            old.account,
            spec.id.clone(),
            uuid::Uuid::new_v4().to_string(),
        );

        if self.api.engine.version() >= ClusterVersion::V10
            && let Some(tasks) = copier.few(&spec)?
        {
            let spec = JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..spec };
            let jobs = vec![WholeJob { spec, after: Vec::new(), tasks: FirstTasks::Few(tasks) }];
            return writer.propose(Action::JobsMake { jobs }).await.map(drop);
        }

        let job = spec.id.clone();
        let is_partial = self.api.engine.version() >= ClusterVersion::V11;
        writer.propose(Action::JobAdd { spec: Box::new(JobSpec { is_partial, ..spec }) }).await?;

        let filled = async {
            let mut failure = None;
            let singles =
                copier.singles().map_while(|task| task.map_err(|error| failure = Some(error)).ok());
            writer.add(copier.arrays()?.into_iter(), singles.fuse().peekable(), false).await?;
            failure.map_or(Ok(()), Err)?;
            writer.add(std::iter::empty(), std::iter::empty().peekable(), true).await
        };

        let filled = filled.await;
        if filled.is_err() {
            // The job is useless without its tasks. Ignore a failed deletion, because the caller
            // needs the first error.
            let _ = writer
                .propose(Action::JobDelete { job, condition: Condition::default(), force: false })
                .await;
        }
        filled
    }

    /// Puts the owner's jobs back to waiting if they were skipped because of `job`, directly or
    /// indirectly.
    async fn revive_followers(&self, job: &JobRecord, answer: &mut Retried) {
        let request = Retry { user: self.request.user, ..Retry::default() };
        let retrier = Retrier { request: &request, ..*self };

        let mut next = VecDeque::from([job.first_run()]);
        let mut revived = BTreeSet::new();
        let mut left = BTreeMap::new();
        while let Some(other) = next.pop_front() {
            for (first, run) in self.skipped_followers(job, other) {
                let result =
                    match revived.len() {
                        _ if revived.contains(&first.key) => continue,
                        FOLLOWERS_MAX => {
                            Err(format!("One retry lets at most {FOLLOWERS_MAX} jobs wait again."))
                        }
                        // Do not revive a job that was skipped while its submitter was still adding
                        // tasks.
                        _ if run.is_skipped()
                            && run.spec.on_all_tasks_complete == AllTasksAction::NoAction =>
                        {
                            Err("It may lack some of its tasks; submit it again.".to_owned())
                        }
                        _ => retrier.run(&first, Wanted::Skipped(&run)).await.map_err(|error| {
                            match error.code {
                                Code::JobDependencyFailed => {
                                    format!(
                                        "It also needs a job that has failed ({}).",
                                        error.detail
                                    )
                                }
                                _ => error.text(),
                            }
                        }),
                    };

                match result {
                    Ok(Retried { tasks: 0, .. }) => {}
                    Ok(Retried { warnings, .. }) => {
                        answer.warnings.extend(warnings);
                        left.remove(&first.id);
                        revived.insert(first.key);
                        next.push_back(run.first_run());
                        answer.waiting_again.push(first.id.to_string());
                    }
                    Err(why) => drop(left.insert(first.id, why)),
                }
            }
        }

        answer.still_skipped = left.into_iter().map(|(id, why)| (id.to_string(), why)).collect();
    }

    /// Returns the first and the latest run of each skipped job that depends on `other` and has the
    /// same owner as `job`.
    fn skipped_followers(&self, job: &JobRecord, other: JobKey) -> Vec<(JobRecord, JobRecord)> {
        self.api.engine.read(|cluster| {
            let runs = cluster.skipped_followers(other).into_iter();
            let runs = runs.map(|run| (cluster.job(run.first_run()).unwrap_or(run), run));
            let own = runs.filter(|(first, _)| {
                cluster.exact_owner(first.key) == cluster.exact_owner(job.key)
            });
            own.map(|(first, run)| (first.clone(), run.clone())).collect()
        })
    }
}
