//! `/lote/queue`: jobs with their tasks, by number, id, owner or name, for the Slurm commands. Signed like a Batch request.
//!
//! Waiting tasks of an array are returned as ranges of numbers, so that the response for a large array is short.

use super::inspect;
use super::refuse;
use crate::api::batch::{BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use crate::clock;
use crate::engine::Engine;
use crate::state::query::WaitReason;
use crate::state::{
    Cluster, Ending, JobFilter, JobRecord, NOT_YET, ROW_VERSION, TaskPlace, TaskRecord, keys,
};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_shared::model::{
    AccountId, Attempt, FailureInfo, JobId, JobKey, JobState, TaskKey, TaskState, Timestamp, Usage,
};
use lote_shared::protocol::codec;
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::ControlFlow;

/// Maximum numbers of jobs, and of individually listed tasks, in one response.
const JOBS_MAX: usize = 10_000;
const TASKS_MAX: usize = 100_000;
/// Maximum number of tasks in one response whose resource usage is looked up.
const USED_MAX: usize = 2_000;
const ROW_BYTES_MAX: u64 = 4_096;

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::See), Method::GET, "/lote/queue", queue);
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct QueueQuery {
    /// Job numbers (`ids`: job ids), separated by commas. The other filters still apply.
    numbers: String,
    ids: String,
    owner: Option<String>,
    /// The job's name for users; several jobs may have the same name.
    name: Option<String>,
    /// `open` omits all completed jobs; `since` omits jobs that ended before that time, in milliseconds since 1970.
    open: bool,
    since: u64,
    /// Adds the tasks' processor time and peak memory.
    used: bool,
}

async fn queue(caller: Caller, wanted: web::Query<QueueQuery>, api: web::Data<BatchApi>) -> HttpResponse {
    let account = caller.account;
    // The response must include a job that was submitted a moment ago.
    if let Err(error) = api.engine.linearize().await {
        return refuse(&error.into());
    }
    let found = find(&api.engine, account, &wanted).await;
    let mut jobs = Vec::with_capacity(found.len());
    let (mut left, mut use_left) = (TASKS_MAX, if wanted.used { USED_MAX } else { 0 });
    for key in found {
        let look = |cluster: &Cluster| {
            let job = cluster.job(key)?;
            Some((shown(cluster, job), caller.may_read(cluster, job.id.as_str())))
        };
        let Some((mut job, may_read)) = api.engine.read(look) else { continue };
        if !may_read {
            (job["name"], job["metadata"]) = (job["id"].clone(), json!({}));
        }
        let (tasks, waiting) = tasks(&api.engine, account, key, &mut left, &mut use_left).await;
        job["tasks"] = tasks.into();
        job["waiting"] = waiting.into();
        jobs.push(job);
    }
    HttpResponse::Ok().json(json!({ "now": clock::wall().0, "jobs": jobs }))
}

impl QueueQuery {
    fn passes(&self, cluster: &Cluster, job: &JobRecord) -> bool {
        let is_over = job.state == JobState::Completed;
        let is_owner = |owner: &String| cluster.owner(job.key).is_none_or(|own| own == owner);
        !(is_over && (self.open || job.ended.is_some_and(|ended| ended < Timestamp(self.since))))
            && self.owner.as_ref().is_none_or(is_owner)
            && self.name.as_deref().is_none_or(|wanted| cluster.job_name(job.key) == Some(wanted))
    }
}

/// The jobs that match the query, the oldest first.
async fn find(engine: &Engine, account: AccountId, wanted: &QueueQuery) -> Vec<JobKey> {
    let words = |text: &str| text.split(',').filter(|word| !word.is_empty()).count();
    let mut found = Vec::new();
    if words(&wanted.numbers) + words(&wanted.ids) > 0 {
        let numbers = wanted.numbers.split(',').filter_map(|number| Some(JobKey(number.parse().ok()?)));
        let ids = wanted.ids.split(',').filter_map(|id| JobId::new(id).ok());
        engine.read(|cluster| {
            let by_number = numbers.filter_map(|number| cluster.job(number));
            let by_id = ids.filter_map(|id| cluster.job_by_id(account, &id));
            let jobs = by_number.chain(by_id).take(JOBS_MAX).filter(|job| job.account == account);
            found.extend(jobs.filter(|job| wanted.passes(cluster, job)).map(|job| job.key));
        });
    } else {
        let groups = match (&wanted.name, &wanted.owner) {
            (Some(name), _) => vec![JobFilter::Named(name)],
            // Also include jobs that the account itself owns: any user may have submitted them.
            (None, Some(owner)) => vec![JobFilter::Of(Some(owner)), JobFilter::Of(None)],
            (None, None) => vec![JobFilter::All],
        };
        let since = if wanted.open { NOT_YET } else { Timestamp(wanted.since) };
        for group in groups {
            let mut before = None;
            let looking = engine.by_turns(|cluster, turn| {
                for (end, job) in cluster.jobs_in(account, group, since, before) {
                    if found.len() == JOBS_MAX {
                        break;
                    }
                    before = Some((end, job.key));
                    if wanted.passes(cluster, job) {
                        found.push(job.key);
                    }
                    if turn.is_over() {
                        return ControlFlow::Continue(());
                    }
                }
                ControlFlow::Break(())
            });
            looking.await;
        }
    }
    found.sort_unstable();
    found.dedup();
    found
}

fn shown(cluster: &Cluster, job: &JobRecord) -> Value {
    let request = job.spec.request.as_deref();
    let resources = request.map(|request| request.resources).unwrap_or_default();
    let metadata = &job.spec.metadata;
    let metadata = metadata.iter().map(|item| (item.name.clone(), Value::from(item.value.as_str())));
    let counts = cluster.task_counts(job);
    // All tasks of a job that one command submitted have the same time limit.
    let limit = cluster.first_task(job.key).and_then(|task| cluster.task(task));
    let limit = limit.and_then(|task| task.constraints.max_wall_clock.as_limit_ms());
    json!({
        "number": job.key.0,
        "id": job.id.to_string(),
        "name": cluster.job_name(job.key),
        "owner": cluster.owner(job.key),
        "pool": job.spec.pool.to_string(),
        "state": job.state.as_str(),
        "standing": super::jobs::standing(cluster, job).as_str(),
        "priority": job.spec.priority,
        "created": job.created.0,
        "ended": job.ended.map(|ended| ended.0),
        "maxParallelTasks": job.spec.max_parallel_tasks,
        "cores": resources.cores,
        "memoryMiB": resources.memory_mib,
        "gpus": resources.gpus,
        "timeLimitMs": limit,
        "limits": request.map(|request| request.limits.clone()).unwrap_or_default(),
        "startsAt": cluster.enable_at(job.key).map(|at| at.0),
        "hosts": job.spec.others.get::<Value>("hosts"),
        "after": job.awaited.iter().map(|other| other.job.0).collect::<Vec<_>>(),
        "metadata": metadata.collect::<serde_json::Map<_, _>>(),
        "active": counts.active,
        "running": counts.running,
        "succeeded": counts.succeeded,
        "failed": counts.failed,
    })
}

/// A range of array tasks that wait for the same reason: first task number, last task number, reason.
type Range = (u32, u32, &'static str);

/// Returns a row for each task that started, was ended or has a non-numeric id, and ranges for the waiting tasks.
async fn tasks(
    engine: &Engine,
    account: AccountId,
    job: JobKey,
    left: &mut usize,
    use_left: &mut usize,
) -> (Vec<Value>, Vec<Value>) {
    let (mut rows, mut attempts, mut waiting) = (Vec::new(), Vec::new(), Vec::new());
    let mut seen = None;
    let looking = engine.by_turns(|cluster, turn| {
        let after = seen.take();
        // Cache the wait reason: it is the same for most tasks of a job, and slow to compute.
        let mut why = None;
        for task in cluster.tasks_of(job, after.as_ref()) {
            let number = task.id.as_str().parse::<u32>().ok();
            match number.filter(|_| task.state() == TaskState::Active && task.ending.is_none()) {
                Some(number) => {
                    let is_usual = task.place == TaskPlace::Ready;
                    let of_this = || cluster.explain_task(task.key).map_or("resources", |why| word(&why));
                    let why = if is_usual { *why.get_or_insert_with(of_this) } else { of_this() };
                    waiting.push((number, number, why));
                }
                None if *left > 0 => {
                    *left -= 1;
                    attempts.push((task.key, task.attempt));
                    rows.push(of_task(cluster, task));
                }
                None => {}
            }
            if turn.is_over() {
                seen = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    looking.await;
    for (task, (key, attempt)) in rows.iter_mut().zip(attempts).take(*use_left) {
        *use_left -= 1;
        (task["peakMiB"], task["cpuMs"]) = used(engine, account, key, attempt);
    }
    let ranges = together(waiting);
    let ranges = ranges.iter().map(|(first, last, why)| json!({ "first": first, "last": last, "why": why }));
    (rows, ranges.collect())
}

/// The peak memory and processor time of an attempt, as far as its host has reported them.
fn used(engine: &Engine, account: AccountId, task: TaskKey, attempt: Attempt) -> (Value, Value) {
    let row = |key: keys::RowKey| engine.cold(&key).ok().flatten();
    let peak = row(keys::peak(account, task, attempt));
    let peak = peak.and_then(|row| codec::decode::<(Attempt, u32)>(ROW_VERSION, &row, ROW_BYTES_MAX).ok());
    let usage = row(keys::usage(account, task, attempt));
    let usage = usage.and_then(|row| codec::decode::<Usage>(ROW_VERSION, &row, ROW_BYTES_MAX).ok());
    let peak = peak.filter(|(of, _)| *of == attempt).map(|(_, mib)| mib);
    (json!(peak), json!(usage.map(|usage| usage.user_ms.saturating_add(usage.kernel_ms))))
}

/// Sorts ranges and merges adjacent ones. Tasks arrive in the order of their names, `10` before `2`.
fn together(mut waiting: Vec<Range>) -> Vec<Range> {
    waiting.sort_unstable();
    let mut ranges: Vec<Range> = Vec::new();
    for (first, last, why) in waiting {
        match ranges.last_mut() {
            Some(range) if range.1.checked_add(1) == Some(first) && range.2 == why => range.1 = last,
            _ => ranges.push((first, last, why)),
        }
    }
    ranges
}

fn of_task(cluster: &Cluster, task: &TaskRecord) -> Value {
    let node = task.last_node.filter(|_| task.state() != TaskState::Active);
    let host = node.and_then(|node| {
        let host = cluster.node(node).and_then(|node| cluster.host(node.host));
        host.map(|host| host.name.clone()).or_else(|| Some(inspect::node_name(cluster, node)))
    });
    let is_over = task.state() == TaskState::Completed;
    let failure = task.failure.as_deref();
    json!({
        "task": task.id.to_string(),
        "state": task.state().as_str(),
        // The task was ended on request, and its processes are not gone yet.
        "isEnding": task.ending == Some(Ending::Closed),
        "result": failure.filter(|_| is_over).map(cause),
        "exitCode": task.exit_code.filter(|_| is_over),
        "host": host,
        "started": task.started.filter(|_| node.is_some()).map(|at| at.0),
        "ended": task.ended.filter(|_| is_over).map(|at| at.0),
        "requeues": task.requeue_count.saturating_add(task.retry_count),
    })
}

/// Why a task failed, in a word.
fn cause(failure: &FailureInfo) -> &'static str {
    match failure.code.as_str() {
        "FailureExitCode" => "exitCode",
        "TaskOverMemory" => "memory",
        "TaskEnded" if *failure == FailureInfo::wall_clock() => "wallClock",
        "TaskEnded" => "ended",
        "MaxInternalRetryCountReached" => "host",
        _ => "start",
    }
}

/// Why a task waits, in a word.
fn word(why: &WaitReason) -> &'static str {
    match why {
        WaitReason::JobAwaits { .. } | WaitReason::Dependency { .. } => "dependency",
        WaitReason::JobNotActive { .. } => "held",
        WaitReason::Backoff { .. } => "backoff",
        WaitReason::ParallelLimit { .. } => "parallel",
        WaitReason::Limit { .. } | WaitReason::Share { .. } => "limit",
        WaitReason::NoPool { .. } | WaitReason::PoolDeleting | WaitReason::NoReadyNode { .. } => "pool",
        _ => "resources",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_wait_for_the_same_reason_are_ranges() {
        let waiting = [1, 10, 2, 3, 7].map(|number| (number, number, "resources"));
        let mut waiting = waiting.to_vec();
        waiting.push((4, 4, "backoff"));
        let expected = [(1, 3, "resources"), (4, 4, "backoff"), (7, 7, "resources"), (10, 10, "resources")];
        assert_eq!(together(waiting), expected);
        assert_eq!(together(vec![(u32::MAX, u32::MAX, "held")]).len(), 1);
    }

    #[test]
    fn failures_have_a_word() {
        for (failure, expected) in [
            (FailureInfo::exit_code(3), "exitCode"),
            (FailureInfo::wall_clock(), "wallClock"),
            (FailureInfo::ended_by_user(), "ended"),
            (FailureInfo::over_memory(2, 1), "memory"),
            (FailureInfo::user("CommandProgramNotFound", ""), "start"),
        ] {
            assert_eq!(cause(&failure), expected);
        }
    }
}
