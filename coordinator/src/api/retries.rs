//! Runs tasks of a job again, for `lote job retry`, `scontrol requeue` and the console.
//!
//! Failed tasks of an open job are reactivated. Otherwise they run in a new job, made from the
//! stored specs. The new job belongs to the original job (`state::jobs::retries`), and the jobs
//! that were skipped because of the failure wait again. A resumed job has several *parts*: its
//! first run, and each run that `--resume` submitted. Each part is retried with its own specs.

mod clone_specs;
mod corrected_rows;
pub(crate) mod dependents;
mod notification;
mod stale_stages;
mod task_selection;

use super::batch::access::{self, AccessProperties};
use super::batch::{BatchApi, BatchCaller, lookup};
use super::error::{Code, Error};
use super::native::file_storage::folder_snapshots;
use super::native::job_control::change_resources;
use super::native::job_control::submission;
use super::native::job_control::submission::{JobWriter, remotes};
use crate::auth::rights::{Principal, ResourceRef, Right};
use crate::stored_jobs::private_containers::mirror_of;
use clone_specs::SpecCopier;
use futures::{StreamExt, stream};
use lote_api::job_control::retry::{DependentChange, RetryRequest, RetryResponse};
use lote_core::state::command::{FirstTasks, JobWithTasks};
use lote_core::state::{Action, Cluster, JobRecord, Precondition, RETRIES_MAX};
use lote_types::model::{AllTasksAction, JobId, JobKey, Person, Span};
use lote_types::spec::JobSpec;
use std::collections::BTreeSet;
use task_selection::{RetryScope, TasksToRetry};

/// A retry's id keeps at most this many characters of the job's id, because an id may have only 64.
const ID_PREFIX_CHARS_MAX: usize = 50;
/// Maximum number of tries when a concurrent request takes the retry's id.
const TRIES_MAX: u32 = 3;
const CONCURRENT_REACTIVATIONS_MAX: usize = 64;

/// The kind of a job's later run. The kind is part of the run's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RerunKind {
    Retry,
    Resume,
}

impl RerunKind {
    fn as_str(self) -> &'static str {
        match self {
            RerunKind::Retry => "retry",
            RerunKind::Resume => "resume",
        }
    }
}

/// The id of a job's retry.
pub fn retry_id(job: &str, number: usize) -> String {
    run_id(job, RerunKind::Retry, number)
}

fn run_id(job: &str, kind: RerunKind, number: usize) -> String {
    // Replace colons: only the ids of scheduled jobs may contain them.
    let prefix: String = job.replace(':', "-").chars().take(ID_PREFIX_CHARS_MAX).collect();
    format!("{prefix}-{}-{number}", kind.as_str())
}

/// The id of a job's next run.
pub(crate) fn next_run_id(
    cluster: &Cluster,
    job: &JobRecord,
    kind: RerunKind,
) -> Result<JobId, Error> {
    let verb = kind.as_str();
    // A stored job loses its oldest runs, whose numbers are not used again.
    let mut first = 1;
    if job.spec.stored.is_some() {
        let number_of = |run: &JobRecord| {
            let (start, number) = run.id.as_str().rsplit_once('-')?;
            start.ends_with(verb).then(|| number.parse::<u32>().ok())?
        };
        first += cluster.runs(job.key).skip(1).filter_map(number_of).max().unwrap_or(0) as usize;
    }

    let mut ids = (first..first + RETRIES_MAX)
        .filter_map(|number| JobId::new(&run_id(job.id.as_str(), kind, number)).ok());
    ids.find(|id| cluster.job_by_id(job.account, id).is_none()).ok_or_else(|| {
        let reason = format!(
            "There are already {RETRIES_MAX} {verb} jobs for `{}`; choose an id for the new job \
             with --id.",
            job.id
        );
        Error::new(Code::OperationInvalidForCurrentState).because(reason)
    })
}

/// The runs that submitted the job's tasks, the oldest first.
pub fn parts(cluster: &Cluster, job: JobKey) -> impl DoubleEndedIterator<Item = &JobRecord> {
    cluster.runs(job).filter(move |run| run.key == job || run.spec.is_resumed)
}

/// Retries tasks of a job. `person` is the user whose identity a worker has confirmed.
pub async fn retry(
    api: &BatchApi,
    caller: &BatchCaller,
    request: &RetryRequest,
    person: Option<&Person>,
) -> Result<RetryResponse, Error> {
    // Catch up with the leader to see the latest failures and retries.
    api.engine.linearize().await?;
    let (principal, job) = api.engine.read(|cluster| {
        let job = cluster
            .job(lookup::job_key(cluster, caller.account, &request.job)?)
            .ok_or(Code::JobNotFound)?;
        Ok::<_, Error>((caller.who(cluster), job.clone()))
    })?;

    let subject = AccessProperties::of(&job.spec);
    let check =
        |right| access::check(&principal, right, ResourceRef::Job(job.id.as_str()), &subject);
    check(Right::Read)?;
    // If the caller may only read the job, the retry becomes a separate job that the caller owns.
    let may_change = check(Right::Change).is_ok();
    if !may_change {
        access::check(&principal, Right::Add, ResourceRef::Cluster, &AccessProperties::default())?;
    }

    let mut request = request.clone();
    if let Some(snapshot) = &mut request.snapshot {
        *snapshot = folder_snapshots::accept(api, caller, snapshot, person).await?;
    }
    let request = &request;

    let retrier = Retrier {
        api,
        principal: &principal,
        request,
        person,
        is_same_job: may_change && request.id.is_none(),
    };
    let mut retried = retrier.run(&job, RetryScope::Requested(&request.which)).await?;
    if request.dry_run {
        retried.inputs_container = api.engine.read(|cluster| {
            parts(cluster, job.key).find_map(|part| mirror_of(&part.spec)).map(str::to_owned)
        });
    }
    if !retrier.is_same_job || retried.tasks == 0 {
        return Ok(retried);
    }

    if request.dry_run {
        retried.dependent_containers =
            api.engine.read(|cluster| dependents::copied_files(cluster, &job));
    } else {
        retrier.revive_dependents(&job, &mut retried).await;
        retried.warnings.extend(stale_stages::warnings(&api.engine, &job, &request.which).await);
    }
    Ok(retried)
}

/// The refusal to run tasks again that may still be writing on these silent machines.
pub(crate) fn second_copy_refusal(job: &JobId, machines: &BTreeSet<String>) -> Error {
    let machines = Vec::from_iter(machines.iter().map(String::as_str));
    let reason = format!(
        "The tasks may still be writing in their folder, because their machine stopped responding \
         before they were ended. Wait until it returns. If it is off, run `lote retry {job} --lost \
         {}`.",
        machines.join(" --lost ")
    );
    Error::new(Code::OperationInvalidForCurrentState).because(reason)
}

/// One request for a retry.
struct Retrier<'a> {
    api: &'a BatchApi,
    principal: &'a Principal,
    request: &'a RetryRequest,
    person: Option<&'a Person>,
    /// Whether the tasks run again as a part of their original job, and not in a separate job.
    is_same_job: bool,
}

impl Retrier<'_> {
    async fn run(&self, job: &JobRecord, scope: RetryScope<'_>) -> Result<RetryResponse, Error> {
        let mut parts: Vec<JobRecord> =
            self.api.engine.read(|cluster| parts(cluster, job.key).cloned().collect());
        if parts.len() <= 1 {
            return self.run_part(job, job, scope).await;
        }

        let RetryRequest { part: only_part, files, dry_run, .. } = self.request;
        parts.retain(|part| {
            only_part.as_ref().is_none_or(|only_part| part.id.as_str() == only_part)
        });
        if parts.len() > 1 && !dry_run && (!self.is_same_job || files.is_some()) {
            let reason = format!(
                "The job `{0}` was extended with --resume and consists of several parts, which \
                 cannot be copied in one request; use `lote retry {0}`, which retries each part.",
                job.id
            );
            return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
        }

        let mut total = RetryResponse { job: job.id.to_string(), ..RetryResponse::default() };
        for part in &parts {
            access::check(
                self.principal,
                Right::Read,
                ResourceRef::Job(part.id.as_str()),
                &AccessProperties::of(&part.spec),
            )?;

            let retried = self.run_part(job, part, scope).await?;
            total.parts.extend((retried.tasks > 0).then(|| part.id.to_string()));
            total.tasks += retried.tasks;
            total.runs_as_person |= retried.runs_as_person;
            total.has_text |= retried.has_text;
            total.tables.extend(retried.tables);
            total.silent_machines.extend(retried.silent_machines);
            total.warnings.extend(retried.warnings);
            if only_part.is_some() {
                total.job = retried.job;
            }
        }

        Ok(total)
    }

    async fn run_part(
        &self,
        original: &JobRecord,
        part: &JobRecord,
        scope: RetryScope<'_>,
    ) -> Result<RetryResponse, Error> {
        let mut request = self.request.clone();
        if let RetryScope::Skipped { .. } = scope {
            let snapshots = part.spec.snapshot.as_deref().zip(request.snapshot.take());
            request.snapshot =
                snapshots.and_then(|(own, newest)| dependents::with_newer_files(own, &newest));
            request.files = match request.dependent_files.remove(part.id.as_str()) {
                Some(DependentChange::Sent(files)) => Some(files),
                Some(DependentChange::Inputs) | None => None,
            };
        }
        let retrier = Retrier { request: &request, ..*self };

        let mut tries = 1;
        loop {
            match retrier.try_run(original, part, scope).await {
                // The concurrent request may already retry the same tasks, so choose the tasks
                // again.
                Err(error)
                    if error.code == Code::JobExists
                        && self.request.id.is_none()
                        && tries < TRIES_MAX =>
                {
                    tries += 1
                }
                result => return result,
            }
        }
    }

    async fn try_run(
        &self,
        original: &JobRecord,
        job: &JobRecord,
        scope: RetryScope<'_>,
    ) -> Result<RetryResponse, Error> {
        let id = self.new_id(original);
        let selected = TasksToRetry::select(&self.api.engine, original, job.key, scope).await?;
        let mut retried = RetryResponse {
            job: job.id.to_string(),
            tasks: selected.tasks.len() as u64,
            runs_as_person: !selected.people.is_empty(),
            has_text: selected.has_text,
            tables: selected.tables.clone(),
            silent_machines: selected.silent_machines.clone(),
            warnings: selected.corrected_rows.warning(&original.id).into_iter().collect(),
            ..RetryResponse::default()
        };
        self.check_silent_machines(original, &selected)?;
        if self.request.dry_run || selected.tasks.is_empty() {
            return Ok(retried);
        }

        if job.spec.project().is_some() && !matches!(scope, RetryScope::Skipped { .. }) {
            retried.warnings.push(format!(
                "the retry uses the project as it was submitted; to run changed code, repeat the \
                 submission with `--id {} --resume`",
                original.id
            ));
        }

        let is_caller = |stored: &Person| match (self.person, self.principal) {
            (Some(person), _) => person.user == stored.user,
            (None, principal) => {
                principal.person().is_some_and(|person| person.name == stored.name)
            }
        };
        let is_unchanged = self.request.files.is_none()
            && !self.request.has_changed_programs
            && self.request.snapshot.is_none()
            && self.request.needs.is_empty()
            && !self.request.is_held
            && selected.corrected_rows.sources.is_empty()
            && selected.people.iter().all(|(stored, _)| is_caller(stored));
        if self.is_same_job && is_unchanged && selected.can_be_reactivated {
            self.reactivate(job, &selected).await?;
            return Ok(retried);
        }

        self.check_authors(job, &selected)?;
        let copier = SpecCopier::new(self, job, &selected);
        let spec = copier.job_spec(id?, scope)?;
        let time_limit_ms =
            change_resources::time_limit(&self.request.needs).and_then(Span::as_limit_ms);
        self.api.engine.read(|cluster| {
            remotes::check_destination(cluster, job.account, &spec, time_limit_ms)
        })?;

        let id = spec.id.clone();
        self.create(job, spec, &copier).await?;

        let size_warnings = |cluster: &Cluster| {
            Some(submission::warnings(cluster, cluster.job_by_id(job.account, &id)?.key))
        };
        retried.warnings.extend(self.api.engine.read(size_warnings).unwrap_or_default());
        if let Err(error) = self.notify_again(job, &id).await {
            retried
                .warnings
                .push(format!("no notification will be sent for the retry. {}", error.text()));
        }
        Ok(RetryResponse { job: id.to_string(), ..retried })
    }

    fn new_id(&self, job: &JobRecord) -> Result<JobId, Error> {
        if let Some(id) = &self.request.id {
            return JobId::new(id).map_err(|error| Error::property("id", id, error.to_string()));
        }

        self.api.engine.read(|cluster| next_run_id(cluster, job, RerunKind::Retry))
    }

    /// Refuses to start a second copy of a task that may still be writing in its folder.
    fn check_silent_machines(&self, job: &JobRecord, selected: &TasksToRetry) -> Result<(), Error> {
        if selected.silent_machines.is_subset(&self.request.lost_machines) {
            return Ok(());
        }

        Err(second_copy_refusal(&job.id, &selected.silent_machines))
    }

    /// Refuses to run the commands of another person as the caller, unless the caller has asked for
    /// that.
    fn check_authors(&self, job: &JobRecord, selected: &TasksToRetry) -> Result<(), Error> {
        let refuse =
            |reason: String| Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
        let Some(user) = self.person.map(|person| person.user).or(self.request.user) else {
            return if selected.people.is_empty() {
                Ok(())
            } else {
                refuse(format!(
                    "The job's tasks run as the user who submitted them. Ask that user to run \
                     `lote retry {}`.",
                    job.id
                ))
            };
        };

        let by_other_users = selected.people.iter().filter(|(stored, _)| stored.user != user);
        let commands: Vec<String> =
            by_other_users.map(|(_, commands)| commands.to_string()).collect();
        if commands.is_empty() || self.request.as_me {
            return Ok(());
        }

        refuse(format!(
            "Another user submitted these commands, and they would run as you:\n{}\nTo run them \
             anyway, use `lote retry {1} --as-me`. To see them with their environment variables, \
             use `lote job tasks {1} --output json`.",
            commands.join("\n"),
            job.id
        ))
    }

    async fn reactivate(&self, job: &JobRecord, selected: &TasksToRetry) -> Result<(), Error> {
        let replies = stream::iter(&selected.tasks).map(|chosen| {
            let id = job.id.clone();
            let task = chosen.id.clone();
            self.api.engine.propose(
                job.account,
                Action::TaskReactivate { job: id, task, condition: Precondition::default() },
            )
        });

        let mut replies = replies.buffer_unordered(CONCURRENT_REACTIVATIONS_MAX);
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
        copier: &SpecCopier<'_>,
    ) -> Result<(), Error> {
        let writer = JobWriter::new(
            self.api,
            old.account,
            spec.id.clone(),
            uuid::Uuid::new_v4().to_string(),
        );

        if let Some(tasks) = copier.tasks_for_one_command(&spec)? {
            let spec = JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..spec };
            let jobs =
                vec![JobWithTasks { spec, after: Vec::new(), tasks: FirstTasks::Few(tasks) }];
            return writer.propose(Action::JobsMake { jobs }).await.map(drop);
        }

        let job = spec.id.clone();
        writer
            .propose(Action::JobAdd { spec: Box::new(JobSpec { is_partial: true, ..spec }) })
            .await?;

        let added = async {
            let mut failure = None;
            let singles =
                copier.singles().map_while(|task| task.map_err(|error| failure = Some(error)).ok());
            writer.add(copier.arrays()?.into_iter(), singles.fuse().peekable(), false).await?;
            failure.map_or(Ok(()), Err)?;
            writer.add(std::iter::empty(), std::iter::empty().peekable(), true).await
        };

        let added = added.await;
        if added.is_err() {
            // The job is useless without its tasks. Ignore a failed deletion, because the caller
            // needs the first error.
            let _ = writer
                .propose(Action::JobDelete {
                    job,
                    condition: Precondition::default(),
                    force: false,
                })
                .await;
        }
        added
    }
}
