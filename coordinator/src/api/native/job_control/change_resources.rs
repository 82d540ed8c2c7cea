//! `/lote/jobs/{job}/needs`: changes the time limit, cores, memory and GPUs of a job's tasks.
//! `lote job set`, `scontrol update`, retries and the console share these rules.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::capacity::pool_rules::operator_required_reason;
use crate::api::native::job_control::{start_conditions, submission};
use crate::auth::rights::{Principal, Right, is_allowed};
use crate::engine::Engine;
use crate::membership::members;
use crate::{audit, clock};
use actix_web::web;
use futures::future::join_all;
use lote_api::job_control::change_resources::{ChangedNeeds, NeedsChange, TaskNeeds};
use lote_api::job_control::slurm_options::SlurmOptionChange;
use lote_api::routes;
use lote_core::state::{Action, Cluster, JobRecord, Precondition, RefusalCode, TaskRecord};
use lote_types::format::duration;
use lote_types::model::{AccountId, JobId, JobKey, PoolId, Span, TaskId, TaskKey, TaskState};
use lote_types::spec::slurm::SlurmJobOptions;
use lote_types::spec::{JobPatch, JobSpec, StartChange};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;
use tracing::Instrument;

/// One request changes the time limit of at most this many tasks, because each task takes a
/// command.
const TASKS_MAX: usize = 100_000;
const TASK_BATCH_SIZE: usize = 256;
/// How long nodes may take to give back the tasks that they have not started.
const RECALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a job stays paused if the coordinator is lost while it changes the job's size.
const PAUSE_MS: u64 = 60_000;
/// Few programs run in this much memory, so the user has probably left out a unit.
const TINY_MEMORY_MIB: u64 = 16;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::CHANGE_NEEDS, RouteAccess::May(Right::Change), post);
}

async fn post(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(request): SignedJson<NeedsChange>,
) -> Result<ChangedNeeds, Error> {
    let agent = caller.agent.clone();
    let work = async move { change(&api, &caller, &job, &request).await };

    // Spawn the work, so that it continues if the connection closes.
    actix_web::rt::spawn(audit::on_behalf_of(agent, work).in_current_span())
        .await
        .map_err(|_| Code::InternalError)?
}

fn invalid_state(reason: String) -> Error {
    Error::new(Code::OperationInvalidForCurrentState).because(reason)
}

/// Makes the change. The caller's right to change the job must have been checked.
pub async fn change(
    api: &BatchApi,
    caller: &BatchCaller,
    job: &str,
    request: &NeedsChange,
) -> Result<ChangedNeeds, Error> {
    api.engine.linearize().await?;

    // Check the time limit first, so that its refusal leaves the size unchanged too.
    let time_limit = match time_limit(&request.needs) {
        Some(limit) => Some(NewTimeLimit::prepare(&api.engine, caller, job, limit, request).await?),
        None => None,
    };

    let mut warnings =
        resize(api, caller.account, job, |spec| slurm_changes(&request.needs, spec)).await?;
    if let Some(mib @ 1..=TINY_MEMORY_MIB) = request.needs.memory_mib {
        warnings.push(format!(
            "each task now has only {mib} MiB of memory; if you meant gigabytes, write {mib}G"
        ));
    }

    let mut deadline_warning = None;
    if let Some(time_limit) = time_limit {
        time_limit.apply(&api.engine, caller.account).await?;
        deadline_warning = api.engine.read(|cluster| time_limit.warning_about_deadline(cluster));
        warnings.extend(deadline_warning.clone());
    }

    Ok(ChangedNeeds { warnings, deadline_warning })
}

pub(crate) fn time_limit(needs: &TaskNeeds) -> Option<Span> {
    Some(match i32::try_from(needs.time_limit_s?) {
        Ok(0) | Err(_) => Span::UNLIMITED,
        Ok(seconds) => Span::from_secs(seconds.into()),
    })
}

/// Expresses new resources as changes of Slurm's options, which have to agree with them.
pub(crate) fn slurm_changes(needs: &TaskNeeds, spec: &JobSpec) -> Vec<SlurmOptionChange> {
    let has_one_rank = |options: &SlurmJobOptions| {
        options.cpus_per_task == Some(options.cpus / options.nodes.max(1))
    };
    let cores = if spec.slurm.as_deref().is_some_and(has_one_rank) {
        SlurmOptionChange::CpusPerTask
    } else {
        SlurmOptionChange::CpusPerNode
    };

    let changes = [
        needs.cores.map(cores),
        needs.memory_mib.map(SlurmOptionChange::MemoryPerNode),
        needs.gpus.clone().map(SlurmOptionChange::Gpus),
    ];
    changes.into_iter().flatten().collect()
}

/// The runs of a job that have not ended; there is at least one.
pub(in crate::api::native) fn open_runs(
    cluster: &Cluster,
    account: AccountId,
    job: &str,
) -> Result<Vec<JobRecord>, Error> {
    let runs = cluster.runs(lookup::job_key(cluster, account, job)?);
    let open: Vec<JobRecord> = runs.filter(|run| run.takes_tasks().is_ok()).cloned().collect();
    if open.is_empty() {
        return Err(invalid_state(format!(
            "The job `{job}` has ended. To run it again with other settings, use \
             `lote job retry {job}` with --time-limit, --cores, --memory or --gpus."
        )));
    }
    Ok(open)
}

/// Builds the patch that gives a job another size; `None` if the size stays.
pub(crate) fn size_patch(
    cluster: &Cluster,
    account: AccountId,
    spec: &JobSpec,
    changes: &[SlurmOptionChange],
) -> Result<Option<JobPatch>, Error> {
    let old_request = spec.request.clone().unwrap_or_default();
    let old_options = spec
        .slurm
        .as_deref()
        .cloned()
        .unwrap_or_else(|| SlurmJobOptions::of_other_job(old_request.resources));

    let mut request = old_request.clone();
    let mut options = old_options.clone();
    for change in changes {
        change.resize(&mut options, &mut request);
    }

    // The pool's default memory follows the cores, as it would in a new job.
    let per_core = cluster
        .pool_by_id(account, &spec.pool)
        .and_then(|pool| pool.spec.rules.memory_per_core_mib);
    let default_memory = |cores: u32| per_core.map(|mib| mib.saturating_mul(cores.max(1).into()));
    if options.mem_per_node_mib.or(options.mem_per_cpu_mib).is_none()
        && default_memory(old_request.resources.cores) == Some(old_request.resources.memory_mib)
        && let Some(mib) = default_memory(request.resources.cores)
    {
        request.resources.memory_mib = mib;
    }

    if request == old_request && (options == old_options || spec.slurm.is_none()) {
        return Ok(None);
    }

    // Early releases wrote the size of a Slurm job into its tasks' commands.
    if spec.slurm.is_none() && spec.slurm_options().is_some_and(|options| !options.user.is_empty())
    {
        return Err(invalid_state(
            "The resources of this job cannot be changed, because it was submitted with an earlier \
             release of Lote; submit it again.".to_owned(),
        ));
    }

    options.rare.get_or_insert_default().is_resized = true;
    let slurm = spec.slurm.is_some().then(|| Box::new(options));
    Ok(Some(JobPatch { request: Some(request), slurm, ..JobPatch::default() }))
}

/// Whether it is too late to change a run's size.
pub fn has_started(run: &JobRecord) -> bool {
    run.counts.running + run.counts.completed() > 0
}

/// Changes the size of a job's open runs. Returns the warnings that a new job of that size would
/// get.
pub(in crate::api::native) async fn resize(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    changes: impl Fn(&JobSpec) -> Vec<SlurmOptionChange>,
) -> Result<Vec<String>, Error> {
    let patches = api.engine.read(|cluster| {
        let mut patches = Vec::new();
        for run in open_runs(cluster, account, job)? {
            let Some(patch) = size_patch(cluster, account, &run.spec, &changes(&run.spec))? else {
                continue;
            };
            if has_started(&run) {
                return Err(invalid_state(format!(
                    "You can change a job's resources only if the job has not started. To run the \
                     remaining tasks with other resources, run `lote cancel {job}`, and then `lote \
                     retry {job}` with --cores, --memory or --gpus."
                )));
            }

            patches.push((run, patch));
        }
        Ok(patches)
    })?;

    let mut warnings = Vec::new();
    for (run, patch) in patches {
        patch_unstarted(api, &run, patch).await?;
        warnings.extend(api.engine.read(|cluster| submission::warnings(cluster, run.key)));
    }

    Ok(warnings)
}

/// In a pool of slots, waiting tasks are sent to their nodes ahead of time. A short pause calls
/// them back for the patch.
async fn patch_unstarted(api: &BatchApi, run: &JobRecord, patch: JobPatch) -> Result<(), Error> {
    let is_on_no_node =
        |cluster: &Cluster| cluster.tasks_on_nodes(run.key, TaskKey::default()).next().is_none();
    let set_not_before = |at| {
        start_conditions::change(api, run.account, run.id.as_str(), StartChange::NotBefore(at))
    };

    let mut before_pause = None;
    if !api.engine.read(is_on_no_node) {
        before_pause = Some(set_not_before(Some(clock::wall().plus_ms(PAUSE_MS))).await?);
        members::wait_until(&api.engine, RECALL_TIMEOUT, is_on_no_node).await;
    }

    let action = Action::JobPatch {
        job: run.id.clone(),
        condition: Precondition::default(),
        patch: Box::new(patch),
    };

    let patched = api.engine.propose(run.account, action).await;
    if let Some(conditions) = before_pause {
        set_not_before(conditions.not_before).await?;
    }

    patched??;
    Ok(())
}

/// Finds up to `limit` matching tasks among a job's latest tasks that may still run.
async fn find_open_tasks(
    engine: &Engine,
    job: JobKey,
    limit: usize,
    matches: impl Fn(&TaskRecord) -> bool,
) -> Vec<TaskKey> {
    let mut found = Vec::new();
    let mut cursor = None;

    let scan = engine.read_in_batches(|cluster, budget| {
        let after = cursor.take();
        for task in cluster.latest_tasks(job, after.as_ref()) {
            let may_run = cluster.job(task.job).is_some_and(|run| run.takes_tasks().is_ok());
            if may_run && task.state() != TaskState::Completed && matches(task) {
                found.push(task.key);
            }

            if found.len() == limit {
                break;
            }
            if budget.is_over() {
                cursor = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    scan.await;

    found
}

/// Refuses to move a job into a pool that would not have accepted its time limit, unless an
/// operator asks.
pub(crate) async fn check_move(
    engine: &Engine,
    principal: &Principal,
    account: AccountId,
    job: &JobId,
    pool: &PoolId,
) -> Result<(), Error> {
    let found = engine.read(|cluster| {
        let job = cluster.job_by_id(account, job).filter(|job| job.spec.pool != *pool)?;
        let rules = &cluster.pool_by_id(account, pool)?.spec.rules;
        Some((job.key, rules.clone(), rules.max_time_s?))
    });
    let Some((key, rules, max_s)) = found else { return Ok(()) };

    let is_too_long =
        |task: &TaskRecord| rules.exceeded_by(task.constraints.max_wall_clock).is_some();
    if is_allowed(principal, Right::Operate, None, false)
        || find_open_tasks(engine, key, 1, is_too_long).await.is_empty()
    {
        return Ok(());
    }

    let max = duration(u64::from(max_s) * 1_000);
    Err(invalid_state(format!(
        "Pool `{pool}` allows a time limit of at most {max}; lower the limit first, or ask an \
         operator."
    )))
}

/// A time limit, and the tasks that get it.
struct NewTimeLimit {
    limit: Span,
    tasks: Vec<TaskKey>,
    is_operator: bool,
    may_end_tasks: bool,
}

impl NewTimeLimit {
    async fn prepare(
        engine: &Engine,
        caller: &BatchCaller,
        job: &str,
        limit: Span,
        request: &NeedsChange,
    ) -> Result<NewTimeLimit, Error> {
        let key = engine.read(|cluster| {
            let runs = open_runs(cluster, caller.account, job)?;
            if runs.iter().any(|run| run.spec.is_partial || cluster.array_left(run.key) > 0) {
                return Err(invalid_state(format!(
                    "The tasks of `{job}` are still being added; try again in a moment."
                )));
            }
            lookup::job_key(cluster, caller.account, job)
        })?;

        let named: BTreeSet<TaskId> =
            request.tasks.iter().flatten().filter_map(|id| TaskId::new(id).ok()).collect();
        let is_selected = |task: &TaskRecord| request.tasks.is_none() || named.contains(&task.id);
        let tasks = find_open_tasks(engine, key, TASKS_MAX + 1, is_selected).await;
        if tasks.is_empty() {
            return Err(invalid_state(format!(
                "The job `{job}` has no waiting or running task to which the time limit could \
                 apply."
            )));
        }
        if tasks.len() > TASKS_MAX {
            return Err(invalid_state(format!(
                "The time limit can be changed for at most {TASKS_MAX} tasks, and this job has \
                 more. Cancel `{job}`, and then run `lote retry {job} --time-limit TIME`."
            )));
        }

        let is_operator =
            engine.read(|cluster| is_allowed(&caller.who(cluster), Right::Operate, None, false));
        let change =
            NewTimeLimit { limit, tasks, is_operator, may_end_tasks: request.may_end_tasks };

        for batch in change.tasks.chunks(TASK_BATCH_SIZE) {
            engine.read(|cluster| change.actions(cluster, batch))?;
            tokio::task::yield_now().await;
        }

        Ok(change)
    }

    async fn apply(&self, engine: &Engine, account: AccountId) -> Result<(), Error> {
        for batch in self.tasks.chunks(TASK_BATCH_SIZE) {
            // This checks the tasks again: some may have started in the meantime.
            let actions = engine.read(|cluster| self.actions(cluster, batch))?;
            for reply in
                join_all(actions.into_iter().map(|action| engine.propose(account, action))).await
            {
                if let Err(refusal) = reply?
                    && refusal.code != RefusalCode::TaskCompleted
                {
                    return Err(refusal.into());
                }
            }
        }
        Ok(())
    }

    /// Warns if the job's deadline would end a task before it reaches this limit. Only the first
    /// tasks are examined, because all tasks of a run have one deadline.
    fn warning_about_deadline(&self, cluster: &Cluster) -> Option<String> {
        let now = clock::wall();
        let tasks = self.tasks.iter().take(TASK_BATCH_SIZE).filter_map(|key| cluster.task(*key));

        for task in tasks {
            let run = cluster.job(task.job)?;
            let start = task.running_since().unwrap_or(now);
            if let Some(deadline) = run.deadline()
                && self.limit.as_limit_ms().is_none_or(|ms| deadline < start.plus_ms(ms))
            {
                return Some(format!(
                    "the job will still be stopped by its deadline in {}; \
                     `lote job set @{} --deadline none` removes the deadline",
                    duration(deadline.since_ms(now)),
                    run.first_run().0
                ));
            }
        }
        None
    }

    /// The commands for these tasks, or the reason why one of them may not get the limit.
    fn actions(&self, cluster: &Cluster, tasks: &[TaskKey]) -> Result<Vec<Action>, Error> {
        let forecast = OnceCell::new();
        let mut actions = Vec::new();
        for task in tasks.iter().filter_map(|key| cluster.task(*key)) {
            let Some(run) = cluster.job(task.job) else { continue };
            if !self.is_operator
                && let Some(reason) = operator_required_reason(cluster, task, self.limit, &forecast)
            {
                return Err(operator_required(&task.id, &reason));
            }

            let run_ms = task.running_since().map_or(0, |since| clock::wall().since_ms(since));
            if !self.may_end_tasks && self.limit.as_limit_ms().is_some_and(|ms| ms <= run_ms) {
                let run_time = duration(run_ms);
                return Err(invalid_state(format!(
                    "Task `{}` has run for {run_time}, so the new time limit has already passed; \
                     to stop the job, use `lote cancel`.",
                    task.id
                )));
            }

            actions.push(Action::TaskPut {
                job: run.id.clone(),
                task: task.id.clone(),
                condition: Precondition::default(),
                max_wall_clock: self.limit,
                retention: task.constraints.retention,
                max_retry_count: Some(task.constraints.max_retry_count),
            });
        }

        Ok(actions)
    }
}

/// The refusal for a reason that [`operator_required_reason`] gave.
pub(crate) fn operator_required(task: &TaskId, reason: &str) -> Error {
    invalid_state(format!(
        "Only an operator can raise the time limit of task `{task}` that far: {reason}."
    ))
}
