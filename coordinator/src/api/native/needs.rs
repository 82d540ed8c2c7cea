//! `/lote/jobs/{job}/needs`: changes the time limit, cores, memory and GPUs of a job's tasks.
//! `lote job set`, `scontrol update`, retries and the console share these rules.

use super::pool_rules::needs_an_operator;
use super::{refuse, start, submission};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::{BatchApi, Caller, For, Pages, SignedJson, lookup};
use crate::auth::rights::{Right, Who, may};
use crate::engine::Engine;
use crate::{audit, clock, members};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use futures::future::join_all;
use lote_api::labels::Label;
use lote_api::needs::{ChangedNeeds, NeedsChange, TaskNeeds, path};
use lote_core::state::{Action, Cluster, Condition, JobRecord, RefusalCode, TaskRecord};
use lote_types::model::{AccountId, JobId, JobKey, PoolId, Span, TaskId, TaskKey, TaskState};
use lote_types::spec::slurm::Order;
use lote_types::spec::{JobPatch, JobSpec, StartChange};
use lote_types::words::duration;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

/// One request changes the time limit of at most this many tasks, because each task takes a
/// command.
const TASKS_MAX: usize = 100_000;
const TASKS_AT_ONCE: usize = 256;
/// How long nodes may take to give back the tasks that they have not started.
const RECALL_WITHIN: Duration = Duration::from_secs(10);
/// How long a job stays paused if the coordinator is lost while it changes the job's size.
const PAUSE_MS: u64 = 60_000;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::Change), Method::POST, &path("{job}"), post);
}

async fn post(
    caller: Caller,
    job: web::Path<String>,
    SignedJson(wanted): SignedJson<NeedsChange>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let agent = caller.agent.clone();
    let work = async move { change(&api, &caller, &job, &wanted).await };

    // Spawn the work, so that it continues if the connection closes.
    match actix_web::rt::spawn(audit::on_behalf(agent, work)).await {
        Ok(changed) => {
            changed.map_or_else(|error| refuse(&error), |answer| HttpResponse::Ok().json(answer))
        }
        Err(_) => refuse(&Code::InternalError.into()),
    }
}

fn refusal(why: String) -> Error {
    Error::new(Code::OperationInvalidForCurrentState).because(why)
}

/// Makes the change. The caller's right to change the job must have been checked.
pub async fn change(
    api: &BatchApi,
    caller: &Caller,
    job: &str,
    wanted: &NeedsChange,
) -> Result<ChangedNeeds, Error> {
    api.engine.linearize().await?;

    // Check the time limit first, so that its refusal leaves the size unchanged too.
    let time_limit = match time_limit(&wanted.needs) {
        Some(limit) => Some(NewTimeLimit::checked(&api.engine, caller, job, limit, wanted).await?),
        None => None,
    };

    let warnings = resize(api, caller.account, job, |spec| labels(&wanted.needs, spec)).await?;
    if let Some(time_limit) = time_limit {
        time_limit.apply(&api.engine, caller.account).await?;
    }

    Ok(ChangedNeeds { warnings })
}

pub(crate) fn time_limit(needs: &TaskNeeds) -> Option<Span> {
    Some(match i32::try_from(needs.time_limit_s?) {
        Ok(0) | Err(_) => Span::UNLIMITED,
        Ok(seconds) => Span::from_secs(seconds.into()),
    })
}

/// Expresses new resources as changes of Slurm's options, which have to agree with them.
pub(crate) fn labels(needs: &TaskNeeds, spec: &JobSpec) -> Vec<Label> {
    let has_one_rank = |order: &Order| order.cpus_per_task == Some(order.cpus / order.nodes.max(1));
    let cores = if spec.slurm.as_deref().is_some_and(has_one_rank) {
        Label::CpusPerTask
    } else {
        Label::CpusPerNode
    };

    let labels = [
        needs.cores.map(cores),
        needs.memory_mib.map(Label::MemoryPerNode),
        needs.gpus.clone().map(Label::Gpus),
    ];
    labels.into_iter().flatten().collect()
}

/// The runs of a job that have not ended; there is at least one.
pub(super) fn open_runs(
    cluster: &Cluster,
    account: AccountId,
    job: &str,
) -> Result<Vec<JobRecord>, Error> {
    let runs = cluster.runs(lookup::job_key(cluster, account, job)?);
    let open: Vec<JobRecord> = runs.filter(|run| run.takes_tasks().is_ok()).cloned().collect();
    if open.is_empty() {
        return Err(refusal(format!(
            "The job `{job}` has ended; `lote job retry {job}` takes --time-limit, --cores, \
             --memory and --gpus."
        )));
    }
    Ok(open)
}

/// Builds the patch that gives a job another size; `None` if the size stays.
pub(crate) fn size_patch(
    cluster: &Cluster,
    account: AccountId,
    spec: &JobSpec,
    labels: &[Label],
) -> Result<Option<JobPatch>, Error> {
    let old_demand = spec.request.clone().unwrap_or_default();
    let old_order =
        spec.slurm.as_deref().cloned().unwrap_or_else(|| Order::of_other_job(old_demand.resources));

    let mut demand = old_demand.clone();
    let mut order = old_order.clone();
    for label in labels {
        label.resize(&mut order, &mut demand);
    }

    // The pool's default memory follows the cores, as it would in a new job.
    let per_core = cluster
        .pool_by_id(account, &spec.pool)
        .and_then(|pool| pool.spec.rules.memory_per_core_mib);
    let default_memory = |cores: u32| per_core.map(|mib| mib.saturating_mul(cores.max(1).into()));
    if order.mem_per_node_mib.or(order.mem_per_cpu_mib).is_none()
        && default_memory(old_demand.resources.cores) == Some(old_demand.resources.memory_mib)
        && let Some(mib) = default_memory(demand.resources.cores)
    {
        demand.resources.memory_mib = mib;
    }

    if demand == old_demand && (order == old_order || spec.slurm.is_none()) {
        return Ok(None);
    }

    // Early releases wrote the size of a Slurm job into its tasks' commands.
    if spec.slurm.is_none() && spec.slurm_order().is_some_and(|order| !order.user.is_empty()) {
        return Err(refusal("This job cannot change its size; submit it again.".to_owned()));
    }

    order.rare.get_or_insert_default().is_resized = true;
    let slurm = spec.slurm.is_some().then(|| Box::new(order));
    Ok(Some(JobPatch { request: Some(demand), slurm, ..JobPatch::default() }))
}

/// Whether it is too late to change a run's size.
pub fn has_started(run: &JobRecord) -> bool {
    run.counts.running + run.counts.completed() > 0
}

/// Changes the size of a job's open runs. Returns the warnings that a new job of that size would
/// get.
pub(super) async fn resize(
    api: &BatchApi,
    account: AccountId,
    job: &str,
    labels: impl Fn(&JobSpec) -> Vec<Label>,
) -> Result<Vec<String>, Error> {
    let patches = api.engine.read(|cluster| {
        let mut patches = Vec::new();
        for run in open_runs(cluster, account, job)? {
            let Some(patch) = size_patch(cluster, account, &run.spec, &labels(&run.spec))? else {
                continue;
            };
            if has_started(&run) {
                return Err(refusal(format!(
                    "Only a job that has not started can ask for other resources. After `lote \
                     cancel {job}`, `lote job retry {job}` runs its remaining tasks with other \
                     --cores, --memory or --gpus."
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
    let begin_at =
        |at| start::change(api, run.account, run.id.as_str(), StartChange::NotBefore(at));

    let mut before_pause = None;
    if !api.engine.read(is_on_no_node) {
        before_pause = Some(begin_at(Some(clock::wall().plus_ms(PAUSE_MS))).await?);
        members::until(&api.engine, RECALL_WITHIN, is_on_no_node).await;
    }

    let action = Action::JobPatch {
        job: run.id.clone(),
        condition: Condition::default(),
        patch: Box::new(patch),
    };

    let patched = api.engine.propose(run.account, action).await;
    if let Some(conditions) = before_pause {
        begin_at(conditions.not_before).await?;
    }

    patched??;
    Ok(())
}

/// Finds up to `most` matching tasks among a job's latest tasks that may still run.
async fn open_tasks(
    engine: &Engine,
    job: JobKey,
    most: usize,
    matches: impl Fn(&TaskRecord) -> bool,
) -> Vec<TaskKey> {
    let mut found = Vec::new();
    let mut seen = None;

    let looking = engine.by_turns(|cluster, turn| {
        let after = seen.take();
        for task in cluster.latest_tasks(job, after.as_ref()) {
            let may_run = cluster.job(task.job).is_some_and(|run| run.takes_tasks().is_ok());
            if may_run && task.state() != TaskState::Completed && matches(task) {
                found.push(task.key);
            }

            if found.len() == most {
                break;
            }
            if turn.is_over() {
                seen = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;

    found
}

/// Refuses to move a job into a pool that would not have accepted its time limit, unless an
/// operator asks.
pub(crate) async fn check_move(
    engine: &Engine,
    who: &Who,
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
    if may(who, Right::Operate, None, false)
        || open_tasks(engine, key, 1, is_too_long).await.is_empty()
    {
        return Ok(());
    }

    let max = duration(u64::from(max_s) * 1_000);
    Err(refusal(format!(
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
    async fn checked(
        engine: &Engine,
        caller: &Caller,
        job: &str,
        limit: Span,
        wanted: &NeedsChange,
    ) -> Result<NewTimeLimit, Error> {
        let key = engine.read(|cluster| {
            let runs = open_runs(cluster, caller.account, job)?;
            if runs.iter().any(|run| run.spec.is_partial || cluster.array_left(run.key) > 0) {
                return Err(refusal(format!(
                    "The tasks of `{job}` are still being added; try again in a moment."
                )));
            }
            lookup::job_key(cluster, caller.account, job)
        })?;

        let named: BTreeSet<TaskId> =
            wanted.tasks.iter().flatten().filter_map(|id| TaskId::new(id).ok()).collect();
        let is_meant = |task: &TaskRecord| wanted.tasks.is_none() || named.contains(&task.id);
        let tasks = open_tasks(engine, key, TASKS_MAX + 1, is_meant).await;
        if tasks.is_empty() {
            return Err(refusal(format!(
                "No task of `{job}` that could get the time limit waits or runs."
            )));
        }
        if tasks.len() > TASKS_MAX {
            return Err(refusal(format!(
                "At most {TASKS_MAX} tasks can change; cancel `{job}`, and run `lote job retry \
                 {job} --time-limit TIME`."
            )));
        }

        let is_operator =
            engine.read(|cluster| may(&caller.who(cluster), Right::Operate, None, false));
        let change =
            NewTimeLimit { limit, tasks, is_operator, may_end_tasks: wanted.may_end_tasks };

        for some in change.tasks.chunks(TASKS_AT_ONCE) {
            engine.read(|cluster| change.actions(cluster, some))?;
            tokio::task::yield_now().await;
        }

        Ok(change)
    }

    async fn apply(&self, engine: &Engine, account: AccountId) -> Result<(), Error> {
        for some in self.tasks.chunks(TASKS_AT_ONCE) {
            // This checks the tasks again: some may have started in the meantime.
            let actions = engine.read(|cluster| self.actions(cluster, some))?;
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

    /// The commands for these tasks, or the reason why one of them may not get the limit.
    fn actions(&self, cluster: &Cluster, tasks: &[TaskKey]) -> Result<Vec<Action>, Error> {
        let forecast = OnceCell::new();
        let mut actions = Vec::new();
        for task in tasks.iter().filter_map(|key| cluster.task(*key)) {
            let Some(run) = cluster.job(task.job) else { continue };
            if !self.is_operator
                && let Some(why) = needs_an_operator(cluster, task, self.limit, &forecast)
            {
                return Err(only_for_operators(&task.id, &why));
            }

            let run_ms = task.running_since().map_or(0, |since| clock::wall().since_ms(since));
            if !self.may_end_tasks && self.limit.as_limit_ms().is_some_and(|ms| ms <= run_ms) {
                let ran = duration(run_ms);
                return Err(refusal(format!(
                    "Task `{}` has run for {ran}, so this limit has already passed; `lote cancel` \
                     ends a job.",
                    task.id
                )));
            }

            actions.push(Action::TaskPut {
                job: run.id.clone(),
                task: task.id.clone(),
                condition: Condition::default(),
                max_wall_clock: self.limit,
                retention: task.constraints.retention,
                max_retry_count: Some(task.constraints.max_retry_count),
            });
        }

        Ok(actions)
    }
}

/// The refusal for a reason that [`needs_an_operator`] gave.
pub(crate) fn only_for_operators(task: &TaskId, why: &str) -> Error {
    refusal(format!("Only an operator can raise the time limit of task `{task}` that far: {why}."))
}
