//! `/lote/submissions`: creates the job of a [`Submission`]. Signed like a Batch request.
//!
//! Nearly every job fits into one log command. Otherwise the coordinator adds the remaining tasks
//! in further commands, even if the client disconnects. Each command's idempotency key is derived
//! from the submission's key, so a repeated request applies nothing twice, and completes a job that
//! another coordinator began. Such a job is partial until its last command
//! (`state/jobs/partial.rs`).

pub mod files;
mod resume;
pub mod schedule;
pub mod specs;
mod template;
mod versions;

use super::people::{self, VouchedRequest};
use super::refuse;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{self, BatchApi, Caller, For, Pages};
use crate::api::retries;
use crate::audit;
use crate::auth::rights::Right;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::submission::{PATH, Receipt, Submission};
use lote_core::state::command::{FirstTasks, TaskAdd, TaskArray, WholeJob};
use lote_core::state::query::WaitReason;
use lote_core::state::{
    Action, Cluster, ClusterVersion, Command, Condition, IdempotencyKey, Outcome,
};
use lote_types::model::{AccountId, AllTasksAction, JobId, JobKey, Person};
use lote_types::spec::process::TREE_FILE;
use lote_types::spec::{JobPatch, JobSpec};
use serde::Serialize;
use serde_json::Value;
use specs::Specs;
use std::cell::Cell;
use std::iter::Peekable;
use std::time::Duration;

/// Maximum bytes of specs in one command; this leaves a margin below the command size limit.
pub(crate) const COMMAND_BYTES: usize = 240_000;
pub(crate) const TASKS_PER_COMMAND: usize = batch::requests::task::COLLECTION_MAX;
const COMMANDS_AT_ONCE: usize = 4;
const KEY_MAX: usize = 128;
/// Interval for polling whether a job can accept its next array.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Add), Method::POST, PATH, post);
    config.page(For::May(Right::Add), Method::POST, lote_api::schedule::PATH, schedule::post);
    config.page(For::May(Right::See), Method::GET, "/lote/jobs/{job}/resume", resume::next_run);
}

async fn post(
    caller: Caller,
    batch::SignedJson(body): batch::SignedJson<Value>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let agent = caller.agent.clone();
    let work = async move {
        let (submission, person) = VouchedRequest::open(body, &api, &caller)?;
        submit(&api, &caller, &submission, person.as_ref()).await
    };

    // Spawn the work, so that it continues if the connection closes.
    match actix_web::rt::spawn(audit::on_behalf(agent, work)).await {
        Ok(Ok(receipt)) => HttpResponse::Ok().json(receipt),
        Ok(Err(error)) => refuse(&error),
        Err(_) => refuse(&Code::InternalError.into()),
    }
}

/// Creates the job, or adds tasks to it. `person` is the user whose identity a worker has
/// confirmed; the tasks run as that user.
pub async fn submit(
    api: &BatchApi,
    caller: &Caller,
    submission: &Submission,
    person: Option<&Person>,
) -> Result<Receipt, Error> {
    check_key(submission)?;
    let who = api.engine.read(|cluster| caller.who(cluster));
    let version = api.engine.version();
    let person = effective_person(submission, person, version);

    let mut specs = Specs::of(submission, &who, person)?;
    specs.job.is_interactive = submission.terminal.is_some() && version >= ClusterVersion::V12;
    if let Some(wanted) = &submission.snapshot {
        specs.set_snapshot(super::folders::accept(api, caller, wanted, person).await?)?;
    }
    if let Some(sent) = &submission.sent {
        api.engine.linearize().await?;
        if api.engine.read(|cluster| cluster.blobs().blob(caller.account, sent, TREE_FILE).is_ok())
        {
            specs.set_tree()?;
        }
    }

    let resumed = api.engine.read(|cluster| {
        check_image(cluster, caller.account, submission, &specs.job)?;
        let resumes = submission.resumes.as_ref();
        resumes
            .map(|resumes| resume::attach(cluster, caller, &resumes.job, &mut specs.job))
            .transpose()
    })?;

    // The idempotency key is scoped to one caller, and a dry run does not use up the key.
    let key = format!("{:?} {who:?} {} {}", caller.account, submission.dry_run, submission.key);
    let writer = JobWriter::new(api, caller.account, specs.job.id.clone(), key);
    if submission.continues {
        people::may_add(api, (&who, caller.account), &submission.id, person).await?;
        if submission.dry_run {
            return Ok(Receipt::default());
        }
    }

    if version < ClusterVersion::V11 {
        versions::submit(&writer, &mut specs, version).await?;
    } else if submission.continues {
        writer.add(specs.arrays(), specs.singles().peekable(), !submission.has_more).await?;
    } else {
        let pool = |cluster: &Cluster| {
            cluster.pool_by_id(caller.account, &specs.job.pool)?.spec.rules.if_cut_off
        };
        specs.set_fault_rules(api.engine.read(pool));
        writer.create(&specs).await?;
    }
    if submission.dry_run {
        return Ok(Receipt::default());
    }

    let job = writer.number()?;
    let mut receipt = api.engine.read(|cluster| Receipt {
        number: job.0.into(),
        tasks_to_come: cluster.array_left(job),
        warnings: if submission.has_more { Vec::new() } else { warnings(cluster, job) },
    });

    // Warn instead of refusing, because earlier releases accepted scripts with this option.
    if submission.no_requeue && !submission.has_more && version < ClusterVersion::V11 {
        let why =
            "--no-requeue is not followed until the cluster is upgraded (`lote upgrade status`)";
        receipt.warnings.push(why.to_owned());
    }
    if let Some(job) = resumed.filter(|_| !submission.has_more) {
        receipt.warnings.extend(retries::revive(api, &who, &job, person).await.notes());
    }

    Ok(receipt)
}

fn check_key(submission: &Submission) -> Result<(), Error> {
    if submission.key.is_empty() || submission.key.len() > KEY_MAX {
        return Err(Error::property(
            "key",
            &submission.key,
            format!("it must have 1 to {KEY_MAX} bytes"),
        ));
    }
    Ok(())
}

/// Below cluster version 11, ignores `person` if the tasks need not run as that user: earlier
/// releases lack `is_person_optional`.
fn effective_person<'a>(
    submission: &Submission,
    person: Option<&'a Person>,
    version: ClusterVersion,
) -> Option<&'a Person> {
    if submission.is_person_optional && version < ClusterVersion::V11 { None } else { person }
}

/// Refuses a job whose containers every worker would refuse.
fn check_image(
    cluster: &Cluster,
    account: AccountId,
    submission: &Submission,
    job: &JobSpec,
) -> Result<(), Error> {
    let Some(image) = &submission.image else { return Ok(()) };
    if job.owner().is_none() {
        return Ok(());
    }

    match cluster
        .pool_by_id(account, &job.pool)
        .filter(|pool| !pool.spec.has_container_configuration())
    {
        None => Ok(()),
        Some(pool) => Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
            "The pool `{}` does not let users run images such as `{image}`; an operator creates \
             one with `lote pool create NAME --machines --allow-images`.",
            pool.id
        ))),
    }
}

/// Warns a new job's owner if no machine or limit allows the requested resources, or if the
/// requested GPU type is ignored.
pub(crate) fn warnings(cluster: &Cluster, key: JobKey) -> Vec<String> {
    let Some((job, demand)) =
        cluster.job(key).and_then(|job| Some((job, job.spec.request.as_deref()?)))
    else {
        return Vec::new();
    };

    let pool = cluster
        .pool_by_id(job.account, &job.spec.pool)
        .filter(|pool| !cluster.knows_gpu_types(pool.key));
    let any_gpu = demand.gpu_type.as_ref().zip(pool).map(|(wanted, pool)| {
        format!(
            "no machine of `{}` knows the type of its GPUs, so any GPU will do for `{wanted}` \
             (`lote worker --label gpu=TYPE`)",
            pool.id
        )
    });

    let is_about_demand = |reason: &WaitReason| {
        use WaitReason::{MachineTooSmall, NoGpuType, Share, TooFewNodes};
        matches!(
            reason,
            MachineTooSmall { .. } | NoGpuType { .. } | Share { .. } | TooFewNodes { .. }
        ) && reason.needs_a_change()
    };
    let never = cluster.waiting(key).map(|waiting| waiting.reason).find(is_about_demand);
    any_gpu.into_iter().chain(never.map(|reason| format!("nothing runs: {reason}"))).collect()
}

/// Proposes a command that is applied only once for each `key`.
async fn propose_once(
    api: &BatchApi,
    account: AccountId,
    key: String,
    action: Action,
) -> Result<Outcome, Error> {
    let hash = blake3::hash(key.as_bytes());
    let key = IdempotencyKey(
        hash.as_bytes().first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes)),
    );

    let action = audit::signed(action, || api.engine.version());
    Ok(api.engine.propose_command(Command { account, key, action }).await??)
}

/// Proposes the commands of one submission.
pub(crate) struct JobWriter<'a> {
    api: &'a BatchApi,
    account: AccountId,
    job: JobId,
    key: String,
    /// The number of commands so far.
    count: Cell<u64>,
}

impl JobWriter<'_> {
    pub(crate) fn new(
        api: &BatchApi,
        account: AccountId,
        job: JobId,
        key: String,
    ) -> JobWriter<'_> {
        JobWriter { api, account, job, key, count: Cell::new(0) }
    }

    /// Proposes a command. Assigns its idempotency key before the future runs, so concurrent
    /// commands get the same keys in a repeated request.
    pub(crate) fn propose(
        &self,
        action: Action,
    ) -> impl Future<Output = Result<Outcome, Error>> + use<'_> {
        let number = self.count.replace(self.count.get() + 1);
        propose_once(self.api, self.account, format!("{number} {}", self.key), action)
    }

    pub(crate) fn number(&self) -> Result<JobKey, Error> {
        let found =
            self.api.engine.read(|cluster| Some(cluster.job_by_id(self.account, &self.job)?.key));
        found.ok_or_else(|| {
            let why = format!(
                "The job `{}` has been deleted, or its key was used for another job.",
                self.job
            );
            Error::new(Code::JobNotFound).because(why)
        })
    }

    /// Creates the job with as many tasks as fit into one command, and then adds the others.
    async fn create(&self, specs: &Specs<'_>) -> Result<(), Error> {
        let mut arrays = specs.arrays().peekable();
        let mut singles = specs.singles().peekable();

        let mut room = COMMAND_BYTES.saturating_sub(weigh(&specs.job));
        let mut notification = specs.notification.clone();
        let together = notification.take_if(|job| weigh(job) <= room);
        room -= together.as_ref().map_or(0, weigh);
        let tasks = match arrays.next_if(|array| weigh(array) <= room) {
            Some(array) => FirstTasks::Array(Box::new(array)),
            None => FirstTasks::Few(fitting(&mut singles, room, TASKS_PER_COMMAND)),
        };
        let (arrays_sent, singles_sent) = match &tasks {
            FirstTasks::Array(_) => (1, 0),
            FirstTasks::Few(tasks) => (0, tasks.len()),
        };

        let is_whole = arrays.peek().is_none() && singles.peek().is_none();
        let ends = !specs.submission.has_more;
        let spec = if is_whole && ends {
            JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..specs.job.clone() }
        } else {
            JobSpec {
                is_partial: self.api.engine.version() >= ClusterVersion::V11,
                ..specs.job.clone()
            }
        };
        let jobs = [WholeJob { spec, after: specs.after.clone(), tasks }]
            .into_iter()
            .chain(together)
            .collect();

        if specs.submission.dry_run {
            return self.propose(Action::JobsCheck { jobs }).await.map(drop);
        }
        self.propose(Action::JobsMake { jobs }).await?;

        let rest = async {
            if let Some(job) = notification {
                self.propose(Action::JobsMake { jobs: vec![job] }).await?;
            }
            if is_whole {
                return Ok(());
            }

            let singles = specs.singles().skip(singles_sent).peekable();
            match self.add(specs.arrays().skip(arrays_sent), singles, ends).await {
                // Ignore the refusal: the job was just skipped or cancelled, so its remaining tasks
                // would not run anyway.
                Err(error)
                    if [Code::JobCompleted, Code::JobBeingTerminated].contains(&error.code) =>
                {
                    Ok(())
                }
                added => added,
            }
        };

        self.or_delete(rest.await, specs).await
    }

    /// Deletes the new job if the cluster has refused a part of it. After other failures the job
    /// stays for the repeated request.
    async fn or_delete(&self, result: Result<(), Error>, specs: &Specs<'_>) -> Result<(), Error> {
        if result.as_ref().is_err_and(|error| error.code != Code::ServerBusy) {
            let notification = specs.notification.iter().map(|job| &job.spec.id);
            let is_ours = |id: &&JobId| {
                self.api.engine.read(|cluster| specs.is_notification(cluster, self.account, id))
            };
            for job in notification.filter(is_ours).chain([&self.job]) {
                let delete = Action::JobDelete {
                    job: job.clone(),
                    condition: Condition::default(),
                    force: false,
                };
                // Ignore a failed deletion, because the caller needs the original refusal.
                let _ = self.propose(delete).await;
            }
        }
        result
    }

    /// Adds tasks to the job. With `ends` they are the last tasks, and the job is set to end when
    /// all its tasks are complete.
    pub(crate) async fn add(
        &self,
        arrays: impl Iterator<Item = TaskArray>,
        mut singles: Peekable<impl Iterator<Item = TaskAdd>>,
        ends: bool,
    ) -> Result<(), Error> {
        let job = &self.job;
        let key = self.number()?;

        for array in arrays {
            // Wait until the previous array is added, because a job accepts one array at a time.
            while self.api.engine.read(|cluster| cluster.array_left(key)) > 0 {
                tokio::time::sleep(LOOK_EVERY).await;
                self.api.engine.linearize().await?;
            }
            self.propose(Action::ArrayAdd { job: job.clone(), array: Box::new(array) }).await?;
        }

        let commands = std::iter::from_fn(|| {
            let first = singles.next()?;
            let mut tasks = fitting(
                &mut singles,
                COMMAND_BYTES.saturating_sub(weigh(&first)),
                TASKS_PER_COMMAND - 1,
            );
            tasks.insert(0, first);
            Some(self.propose(Action::TasksAdd { job: job.clone(), tasks }))
        });

        let check = |outcome| async move {
            let Outcome::TasksAdded(results) = outcome else { return Ok(()) };
            let refused = results.into_iter().find_map(|(id, result)| Some((id, result.err()?)));
            refused.map_or(Ok(()), |(id, refusal)| {
                Err(Error::from(refusal).with("TaskId", id.as_str()))
            })
        };
        stream::iter(commands).buffered(COMMANDS_AT_ONCE).try_for_each(check).await?;

        if ends {
            let patch = JobPatch {
                on_all_tasks_complete: Some(AllTasksAction::TerminateJob),
                ..JobPatch::default()
            };
            self.propose(Action::JobPatch {
                job: job.clone(),
                condition: Condition::default(),
                patch: Box::new(patch),
            })
            .await?;
        }

        Ok(())
    }
}

/// Estimates the bytes that a spec takes in a command.
pub(crate) fn weigh(spec: &impl Serialize) -> usize {
    serde_json::to_vec(spec).map_or(0, |text| text.len())
}

/// Takes up to `most` of the next tasks that fit into `room` bytes.
fn fitting(
    tasks: &mut Peekable<impl Iterator<Item = TaskAdd>>,
    mut room: usize,
    most: usize,
) -> Vec<TaskAdd> {
    let mut fits = |task: &TaskAdd| room.checked_sub(weigh(task)).map(|left| room = left).is_some();
    std::iter::from_fn(|| tasks.next_if(&mut fits)).take(most).collect()
}
