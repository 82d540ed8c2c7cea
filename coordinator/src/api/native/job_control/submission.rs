//! `/lote/submissions`: creates the job of a [`Submission`]. Signed like a Batch request.
//!
//! Nearly every job fits into one log command. Otherwise the coordinator adds the remaining tasks
//! in further commands, even if the client disconnects. Each command's idempotency key is derived
//! from the submission's key, so a repeated request applies nothing twice, and completes a job that
//! another coordinator began. Such a job is partial until its last command
//! (`state/jobs/partial_submission.rs`).

mod changed_inputs;
mod draft_recipe;
pub(crate) mod inherited_variables;
pub mod input_and_store;
mod moves;
mod name_claim;
mod node_systems;
mod obsolete;
mod old_runs;
pub mod plan;
mod read_lists;
pub(crate) mod remotes;
pub mod resume;
pub mod schedule;
pub mod specs;
mod stage_setup;
pub mod stored;
mod template;
pub mod unmatched_inputs;

use super::vouched_tasks::{self, VouchedRequest};
use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::cluster::status::StatusSources;
use crate::api::retries;
use crate::audit;
use crate::auth::rights::{Principal, Right};
use crate::auth::store_grant;
use crate::stored_jobs::earlier_stages::AwaitedJobs;
use actix_web::web;
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::job_control::submission::{Submission, SubmissionReceipt};
use lote_api::routes;
use lote_core::state::command::{FirstTasks, JobWithTasks, TaskAdd, TaskArray};
use lote_core::state::query::WaitReason;
use lote_core::state::{
    Action, Cluster, ClusterVersion, Command, CommandOutcome, IdempotencyKey, JobRecord,
    Precondition,
};
use lote_types::model::{AccountId, AllTasksAction, JobId, JobKey, Person};
use lote_types::spec::process::TREE_FILE;
use lote_types::spec::{GrantedStore, JobPatch, JobSpec, StoredDescription};
use serde::Serialize;
use serde_json::Value;
use specs::SubmissionSpecs;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::time::Duration;
use tracing::Instrument;

/// Maximum bytes of specs in one command; this leaves a margin below the command size limit.
pub(crate) const COMMAND_BYTES_MAX: usize = 240_000;
pub(crate) const TASKS_PER_COMMAND: usize = batch::requests::task::COLLECTION_MAX;
const CONCURRENT_PROPOSALS_MAX: usize = 4;
const KEY_BYTES_MAX: usize = 128;
/// Interval for polling whether a job can accept its next array.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::SUBMIT, RouteAccess::May(Right::Add), post);
    config.serve(routes::SUBMIT_SCHEDULE, RouteAccess::May(Right::Add), schedule::post);
    config.serve(routes::NEXT_RUN, RouteAccess::May(Right::See), resume::next_run);
    config.serve(routes::FINGERPRINTS, RouteAccess::May(Right::Add), stored::post_fingerprints);
    config.serve(routes::STAMPS, RouteAccess::May(Right::Add), stored::post_stamps);
    config.serve(routes::PLAN_SUBMISSION, RouteAccess::May(Right::Add), plan::post_plan);
    config.serve(routes::SAVE_RECIPE, RouteAccess::May(Right::Add), plan::post_recipe);
    config.serve(routes::PLAN_PRUNING, RouteAccess::May(Right::Add), obsolete::post);
    config.serve(routes::SET_UP_STAGE, RouteAccess::May(Right::Add), stage_setup::post);
    config.serve(routes::STAGE_LISTS, RouteAccess::May(Right::Add), read_lists::post_lists);
    config.serve(routes::LIST_PARTS, RouteAccess::May(Right::Add), read_lists::post_parts);
    config.serve(routes::MOVE_RESULTS, RouteAccess::May(Right::Add), moves::post);
    config.serve(routes::JUDGE_ASIDE, RouteAccess::May(Right::Add), obsolete::post_aside);
}

async fn post(
    caller: BatchCaller,
    api: web::Data<BatchApi>,
    sources: web::Data<StatusSources>,
    batch::SignedJson(body): batch::SignedJson<Value>,
) -> Result<SubmissionReceipt, Error> {
    let agent = caller.agent.clone();
    let work = async move {
        let (mut submission, person) = VouchedRequest::open(body, &api, &caller)?;
        inherited_variables::remove_duplicates(&mut submission, api.engine.version());
        let mut receipt = submit(&api, &caller, &submission, person.as_ref()).await?;
        receipt.warnings.extend(remotes::status_warnings(&sources, &submission));
        Ok::<_, Error>(receipt)
    };

    // Spawn the work, so that it continues if the connection closes.
    actix_web::rt::spawn(audit::on_behalf_of(agent, work).in_current_span())
        .await
        .map_err(|_| Code::InternalError)?
}

/// Creates the job, or adds tasks to it. `person` is the user whose identity a worker has
/// confirmed; the tasks run as that user.
pub async fn submit(
    api: &BatchApi,
    caller: &BatchCaller,
    submission: &Submission,
    person: Option<&Person>,
) -> Result<SubmissionReceipt, Error> {
    submit_over(api, caller, submission, person, &BTreeSet::new()).await
}

/// Like [`submit`], but the results that are about to be `pruned` are no conflicts.
async fn submit_over(
    api: &BatchApi,
    caller: &BatchCaller,
    submission: &Submission,
    person: Option<&Person>,
    pruned: &BTreeSet<&str>,
) -> Result<SubmissionReceipt, Error> {
    check_key(submission)?;
    let principal = api.engine.read(|cluster| caller.who(cluster));
    if submission.stored.is_some() {
        stored::admit(api, submission, person).await?;
    }

    let mut specs = complete_specs(api, caller, submission, &principal, person).await?;
    let resumed = api.engine.read(|cluster| {
        remotes::check_submission(cluster, caller.account, submission, &specs.job)?;
        node_systems::check(cluster, caller.account, submission, &specs.job)?;
        check_image(cluster, caller.account, submission, &specs.job)?;
        let resumes = submission.resumes.as_ref();
        resumes
            .map(|resumes| resume::attach(cluster, caller, &resumes.job, &mut specs.job))
            .transpose()
    })?;
    if let Some(job) = &resumed {
        // The run is shared if the job is.
        batch::access::check_sharing(&specs.job)?;
        resume::check_silent_machines(&api.engine, job, submission).await?;
    }

    let storage = stored::reader(api, caller);
    stored::check_storage(&storage, &specs, pruned)?;
    let dry_receipt = || {
        let find = |_| unmatched_inputs::find(&storage, submission);
        let unmatched_inputs = submission.stored.as_ref().map(find).unwrap_or_default();
        Ok(SubmissionReceipt { unmatched_inputs, ..SubmissionReceipt::default() })
    };

    let key = key_text(caller.account, &principal, submission.dry_run, &submission.key);
    let writer = JobWriter::new(api, caller.account, specs.job.id.clone(), key);
    if let Some(job) = &resumed
        && api.engine.read(|cluster| resume::changes_nothing(cluster, job, &specs))
    {
        // A job has a limited number of runs, so only check that this one could start.
        let tasks = FirstTasks::Few(Vec::new());
        let jobs = vec![JobWithTasks { spec: specs.job, after: Vec::new(), tasks }];
        writer.propose(Action::JobsCheck { jobs }).await?;
        return Ok(SubmissionReceipt { number: job.key.0.into(), ..SubmissionReceipt::default() });
    }

    if submission.continues {
        // The dry run of a stored job has several requests, but the first creates no job.
        if !submission.dry_run || submission.stored.is_none() {
            vouched_tasks::check_may_add(api, caller, &submission.id, person).await?;
        }
        if submission.dry_run {
            return dry_receipt();
        }
    }

    if submission.continues {
        writer.add(specs.arrays(), specs.singles().peekable(), !submission.has_more).await?;
    } else {
        let pool_rules = api.engine.read(|cluster| {
            cluster.pool_by_id(caller.account, &specs.job.pool).map(|pool| pool.spec.rules.clone())
        });
        specs.set_fault_rules(&pool_rules.unwrap_or_default());
        writer.create(&specs).await?;
    }
    if submission.dry_run {
        return dry_receipt();
    }

    let job = writer.job_key()?;
    let unmatched_inputs = unmatched_inputs::find(&storage, submission);
    let mut receipt = api.engine.read(|cluster| SubmissionReceipt {
        number: job.0.into(),
        tasks_to_come: cluster.array_left(job),
        warnings: if submission.has_more { Vec::new() } else { warnings(cluster, job) },
        unmatched_inputs,
    });

    if !submission.has_more {
        receipt.warnings.extend(finish(api, &principal, submission, resumed, person).await);
    }
    Ok(receipt)
}

/// Builds the specs, with the members that depend on the cluster's settings and storage.
async fn complete_specs<'a>(
    api: &BatchApi,
    caller: &BatchCaller,
    submission: &'a Submission,
    principal: &Principal,
    person: Option<&Person>,
) -> Result<SubmissionSpecs<'a>, Error> {
    let mut specs = SubmissionSpecs::new(submission, principal, person)?;
    specs.job.is_interactive = submission.terminal.is_some();

    let version = api.engine.version();
    specs.task.spec.has_whole_inputs = input_and_store::has_whole_inputs(submission);
    if version < ClusterVersion::V20
        && let Some(process) = &mut specs.task.spec.process
    {
        process.batch_script = None;
    }
    if version >= ClusterVersion::V20 {
        specs.job.description = accepted_description(submission, &specs.job);
    }
    if let Some(stored) = &mut specs.job.stored {
        stored.checks_at_launch = AwaitedJobs::of(&submission.start) == AwaitedJobs::Whole;
    }
    specs.task.spec.implied_variables = submission.process.implied_variables;
    specs.job.store = granted_store(api, caller, submission).map(Box::new);
    if let Some(store) = &mut specs.job.store {
        let process = &submission.process;
        store.takes_all_results = version >= ClusterVersion::V20
            && !process.has_user_paths()
            && process.collected.is_empty();
    }
    if let Some(snapshot) = &submission.snapshot {
        specs.set_snapshot(
            crate::api::native::file_storage::folder_snapshots::accept(
                api, caller, snapshot, person,
            )
            .await?,
        )?;
    }
    if !submission.dry_run {
        stored::accept_project(api, caller, &mut specs.job).await?;
        stored::prepare_observation(api, caller, &mut specs.job).await?;
    }
    // A notification stays on the cluster's own machines. In a snapshot it would wait for ever if
    // none of them can mount one.
    if let Some(notification) = &mut specs.notification
        && submission.remotes.is_some()
        && !api.engine.read(remotes::can_mount_locally)
    {
        notification.spec.snapshot = None;
    }
    if let Some(container) = &submission.sent {
        api.engine.linearize().await?;
        if api
            .engine
            .read(|cluster| cluster.blobs().blob(caller.account, container, TREE_FILE).is_ok())
        {
            specs.set_tree()?;
        }
    }
    Ok(specs)
}

/// A job keeps its description unless that could make it too large for a command.
fn accepted_description(submission: &Submission, job: &JobSpec) -> Option<StoredDescription> {
    let description = submission.process.description.as_ref()?;
    let is_accepted = description.as_json().len() <= StoredDescription::BYTES_MAX
        && estimate_size(job) + estimate_size(description) <= COMMAND_BYTES_MAX / 2;
    is_accepted.then(|| description.clone())
}

/// Does what follows the last request of a submission, and returns the warnings.
async fn finish(
    api: &BatchApi,
    principal: &Principal,
    submission: &Submission,
    resumed: Option<JobRecord>,
    person: Option<&Person>,
) -> Vec<String> {
    let warning = api.engine.read(|cluster| remotes::warning(cluster, submission));
    let mut warnings = Vec::from_iter(warning.map(str::to_owned));
    let Some(job) = resumed else { return warnings };
    if !submission.stored.as_ref().is_some_and(|stored| stored.is_narrowed) {
        let files = &submission.dependent_files;
        let revived = retries::dependents::revive(api, principal, &job, person, files).await;
        warnings.extend(revived.notes());
    }
    if let Err(error) = old_runs::trim(&api.engine, &job).await {
        warnings.push(format!("the job's oldest run was not deleted. {}", error.text()));
    }
    warnings
}

fn granted_store(
    api: &BatchApi,
    caller: &BatchCaller,
    submission: &Submission,
) -> Option<GrantedStore> {
    let url = &submission.store.as_ref()?.url;
    let account = api.engine.read(|cluster| cluster.account(caller.account).cloned())?;
    let owner = caller.person.as_ref();
    store_grant::recognize(&account.name, &account.keys, url, owner, (api.clock)())
}

fn check_key(submission: &Submission) -> Result<(), Error> {
    if submission.key.is_empty() || submission.key.len() > KEY_BYTES_MAX {
        return Err(Error::property(
            "key",
            &submission.key,
            format!("it must be 1 to {KEY_BYTES_MAX} bytes long"),
        ));
    }
    Ok(())
}

/// Returns the text from which the idempotency keys of a submission's commands are derived. A key
/// is scoped to one caller, and a dry run does not use it up.
///
/// The text must never change: a request that is repeated at a coordinator of another release has
/// to get the same keys. It contains the `Debug` form of [`AccountId`] and [`Principal`].
fn key_text(account: AccountId, principal: &Principal, dry_run: bool, client_key: &str) -> String {
    format!("{account:?} {principal:?} {dry_run} {client_key}")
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
        .filter(|pool| !pool.spec.others.has_container_configuration())
    {
        None => Ok(()),
        Some(pool) => Err(Error::new(Code::OperationInvalidForCurrentState).because(format!(
            "The pool `{}` does not let users run images such as `{image}`; an operator can create \
             a pool that does with `lote pool create NAME --machines --allow-images`.",
            pool.id
        ))),
    }
}

/// Warns a new job's owner if no machine or limit allows the requested resources, or if the
/// requested GPU type is ignored.
pub(crate) fn warnings(cluster: &Cluster, key: JobKey) -> Vec<String> {
    let Some((job, request)) =
        cluster.job(key).and_then(|job| Some((job, job.spec.request.as_deref()?)))
    else {
        return Vec::new();
    };

    let pool = cluster
        .pool_by_id(job.account, &job.spec.pool)
        .filter(|pool| job.spec.remotes.is_none() && !cluster.knows_gpu_types(pool.key));
    let gpu_warning = request.gpu_type.as_ref().zip(pool).map(|(gpu_type, pool)| {
        format!(
            "no machine in the pool `{}` reports its GPU type, so any GPU will do for `{gpu_type}` \
             (set the type with `lote worker --label gpu=TYPE`)",
            pool.id
        )
    });

    let is_about_request = |reason: &WaitReason| {
        use WaitReason::{
            BlockedWorker, MachineTooSmall, NoGpuType, OtherOwner, Remote, Share, TooFewNodes,
        };
        matches!(
            reason,
            BlockedWorker(_)
                | MachineTooSmall { .. }
                | NoGpuType { .. }
                | OtherOwner { .. }
                | Remote { .. }
                | Share { .. }
                | TooFewNodes { .. }
        ) && reason.needs_a_change()
    };
    let obstacle = cluster.waiting(key).map(|waiting| waiting.reason).find(is_about_request);
    gpu_warning
        .into_iter()
        .chain(crate::api::native::job_status::gpu_notes::warning_about_shares(cluster, job))
        .chain(
            obstacle.map(|reason| format!("the job was accepted, but nothing runs yet: {reason}")),
        )
        .collect()
}

/// Proposes a command that is applied only once for each `key`.
async fn propose_once(
    api: &BatchApi,
    account: AccountId,
    key: String,
    action: Action,
) -> Result<CommandOutcome, Error> {
    let hash = blake3::hash(key.as_bytes());
    let key = IdempotencyKey(
        hash.as_bytes().first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes)),
    );

    let action = audit::with_caller(action, || api.engine.version());
    Ok(api.engine.propose_command(Command { account, key, action }).await??)
}

/// Proposes the commands of one submission.
pub(crate) struct JobWriter<'a> {
    api: &'a BatchApi,
    account: AccountId,
    job: JobId,
    key: String,
    /// The number of commands so far.
    command_count: Cell<u64>,
}

impl JobWriter<'_> {
    pub(crate) fn new(
        api: &BatchApi,
        account: AccountId,
        job: JobId,
        key: String,
    ) -> JobWriter<'_> {
        JobWriter { api, account, job, key, command_count: Cell::new(0) }
    }

    /// Proposes a command. Assigns its idempotency key before the future runs, so concurrent
    /// commands get the same keys in a repeated request.
    pub(crate) fn propose(
        &self,
        action: Action,
    ) -> impl Future<Output = Result<CommandOutcome, Error>> + use<'_> {
        let number = self.command_count.replace(self.command_count.get() + 1);
        propose_once(self.api, self.account, format!("{number} {}", self.key), action)
    }

    pub(crate) fn job_key(&self) -> Result<JobKey, Error> {
        let found =
            self.api.engine.read(|cluster| Some(cluster.job_by_id(self.account, &self.job)?.key));
        found.ok_or_else(|| {
            let reason = format!(
                "The job `{}` has been deleted, or its idempotency key was used for another job.",
                self.job
            );
            Error::new(Code::JobNotFound).because(reason)
        })
    }

    /// Creates the job with as many tasks as fit into one command, and then adds the others.
    async fn create(&self, specs: &SubmissionSpecs<'_>) -> Result<(), Error> {
        let mut arrays = specs.arrays().peekable();
        let mut singles = specs.singles().peekable();

        let mut bytes_left = COMMAND_BYTES_MAX.saturating_sub(estimate_size(&specs.job));
        let mut notification = specs.notification.clone();
        let bundled_notification = notification.take_if(|job| estimate_size(job) <= bytes_left);
        bytes_left -= bundled_notification.as_ref().map_or(0, estimate_size);
        let tasks = match arrays.next_if(|array| estimate_size(array) <= bytes_left) {
            Some(array) => FirstTasks::Array(Box::new(array)),
            None => FirstTasks::Few(take_fitting(&mut singles, bytes_left, TASKS_PER_COMMAND)),
        };
        let (arrays_sent, singles_sent) = match &tasks {
            FirstTasks::Array(_) => (1, 0),
            FirstTasks::Few(tasks) => (0, tasks.len()),
        };

        // A job without tasks would wait for its first one, unless a later command says that it is
        // complete.
        let is_empty = specs.submission.tasks.count() == 0;
        let has_all_tasks = !is_empty && arrays.peek().is_none() && singles.peek().is_none();
        let is_last = !specs.submission.has_more;
        let spec = if has_all_tasks && is_last {
            JobSpec { on_all_tasks_complete: AllTasksAction::TerminateJob, ..specs.job.clone() }
        } else {
            JobSpec { is_partial: true, ..specs.job.clone() }
        };
        let jobs = [JobWithTasks { spec, after: Vec::new(), tasks }]
            .into_iter()
            .chain(bundled_notification)
            .collect();

        if specs.submission.dry_run {
            return self.propose(Action::JobsCheck { jobs }).await.map(drop);
        }
        self.propose(Action::JobsMake { jobs }).await?;

        let rest = async {
            if let Some(job) = notification {
                self.propose(Action::JobsMake { jobs: vec![job] }).await?;
            }
            if has_all_tasks {
                return Ok(());
            }

            let singles = specs.singles().skip(singles_sent).peekable();
            match self.add(specs.arrays().skip(arrays_sent), singles, is_last).await {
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

        self.delete_if_refused(rest.await, specs).await
    }

    /// Deletes the new job if the cluster has refused a part of it. After other failures the job
    /// stays for the repeated request.
    async fn delete_if_refused(
        &self,
        result: Result<(), Error>,
        specs: &SubmissionSpecs<'_>,
    ) -> Result<(), Error> {
        if result.as_ref().is_err_and(|error| error.code != Code::ServerBusy) {
            let notification = specs.notification.iter().map(|job| &job.spec.id);
            let is_ours = |id: &&JobId| {
                self.api.engine.read(|cluster| specs.is_notification(cluster, self.account, id))
            };
            for job in notification.filter(is_ours).chain([&self.job]) {
                let delete = Action::JobDelete {
                    job: job.clone(),
                    condition: Precondition::default(),
                    force: false,
                };
                // Ignore a failed deletion, because the caller needs the original refusal.
                let _ = self.propose(delete).await;
            }
        }
        result
    }

    /// Adds tasks to the job. With `is_last`, the job is set to end when all its tasks are
    /// complete.
    pub(crate) async fn add(
        &self,
        arrays: impl Iterator<Item = TaskArray>,
        mut singles: Peekable<impl Iterator<Item = TaskAdd>>,
        is_last: bool,
    ) -> Result<(), Error> {
        let job = &self.job;
        let key = self.job_key()?;

        for array in arrays {
            // Wait until the previous array is added, because a job accepts one array at a time.
            while self.api.engine.read(|cluster| cluster.array_left(key)) > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.api.engine.linearize().await?;
            }
            self.propose(Action::ArrayAdd { job: job.clone(), array: Box::new(array) }).await?;
        }

        let commands = std::iter::from_fn(|| {
            let first = singles.next()?;
            let mut tasks = take_fitting(
                &mut singles,
                COMMAND_BYTES_MAX.saturating_sub(estimate_size(&first)),
                TASKS_PER_COMMAND - 1,
            );
            tasks.insert(0, first);
            Some(self.propose(Action::TasksAdd { job: job.clone(), tasks }))
        });

        let check = |outcome| async move {
            let CommandOutcome::TasksAdded(results) = outcome else { return Ok(()) };
            let refused = results.into_iter().find_map(|(id, result)| Some((id, result.err()?)));
            refused.map_or(Ok(()), |(id, refusal)| {
                Err(Error::from(refusal).with("TaskId", id.as_str()))
            })
        };
        stream::iter(commands).buffered(CONCURRENT_PROPOSALS_MAX).try_for_each(check).await?;

        if is_last {
            let patch = JobPatch {
                on_all_tasks_complete: Some(AllTasksAction::TerminateJob),
                ..JobPatch::default()
            };
            self.propose(Action::JobPatch {
                job: job.clone(),
                condition: Precondition::default(),
                patch: Box::new(patch),
            })
            .await?;
        }

        Ok(())
    }
}

/// Estimates the bytes that a spec takes in a command.
pub(crate) fn estimate_size(spec: &impl Serialize) -> usize {
    serde_json::to_vec(spec).map_or(0, |text| text.len())
}

/// Takes up to `limit` of the next tasks that fit into `bytes_left`.
fn take_fitting(
    tasks: &mut Peekable<impl Iterator<Item = TaskAdd>>,
    mut bytes_left: usize,
    limit: usize,
) -> Vec<TaskAdd> {
    let mut fits = |task: &TaskAdd| {
        bytes_left
            .checked_sub(estimate_size(task))
            .map(|remaining| bytes_left = remaining)
            .is_some()
    };
    std::iter::from_fn(|| tasks.next_if(&mut fits)).take(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{Owner, ScheduleId};

    /// If this test fails after a rename, write out the released text in `key_text`; do not change
    /// the expected text.
    #[test]
    fn idempotency_keys_are_derived_from_the_released_text() {
        let later_user = Owner { name: "anna".to_owned(), later_id: Some(1001) };
        let callers = [
            (Principal::Operator, "Operator"),
            (Principal::Account, "Account"),
            (
                Principal::Person(Owner::named("anna")),
                r#"Person(Owner { name: "anna", later_id: None })"#,
            ),
            (
                Principal::Person(later_user),
                r#"Person(Owner { name: "anna", later_id: Some(1001) })"#,
            ),
        ];
        let account = AccountId(7);
        let id = ScheduleId::new("Nightly").unwrap();

        for (principal, caller) in callers {
            assert_eq!(
                key_text(account, &principal, false, "k1"),
                format!("AccountId(7) {caller} false k1")
            );
            assert_eq!(
                key_text(account, &principal, true, "k1"),
                format!("AccountId(7) {caller} true k1")
            );
            assert_eq!(
                schedule::key_text(&id, account, &principal, "k1"),
                format!("schedule Nightly AccountId(7) {caller} k1")
            );
        }
    }
}
