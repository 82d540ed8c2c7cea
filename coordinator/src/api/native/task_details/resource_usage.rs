//! `/lote/jobs/{job}/use` and `…/tasks/{task}/use`: the resource usage of ended tasks, and the
//! current usage of a running task. This module also provides the notes about GPUs in
//! `lote status`.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::auth::rights::{Principal, Right};
use crate::engine::Engine;
use crate::node_files::HostFiles;
use crate::sled_store;
use actix_web::web;
use futures::{StreamExt, stream};
use lote_api::routes;
use lote_api::task_details::resource_usage::{JobUse, MachineUse};
use lote_core::state::persistence::keys;
use lote_core::state::{Cluster, TaskPlace, TaskRecord};
use lote_types::format::duration;
use lote_types::model::{
    AccountId, Attempt, AttemptRef, ExtraProperties, GPU_PERCENT_PROPERTY, GpuProblem, HostKey,
    JobKey, NOTABLE_RUN_MS, NodeKey, TaskKey, TaskState, TransferTimes, Usage,
    WAITED_FOR_STORAGE_PROPERTY,
};
use lote_types::protocol::files;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of tasks, counted from the first, that a job's usage figures cover.
const TASKS_MAX: usize = 1_000;
/// The number of ended tasks from which a job's share of transfers is computed.
const TRANSFER_SAMPLE_TASKS: usize = 100;
/// The number of a job's tasks that are examined for a note about the job.
pub(in crate::api::native) const EXAMINED_MAX: usize = 16;
/// How long after a task's end its usage report may arrive. After this time the report counts as
/// lost.
const REPORT_TIMEOUT_MS: u64 = 3_000;
const WARNINGS_MAX: usize = 10;
const CONCURRENT_MEASUREMENTS_MAX: usize = 8;
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

/// Registers the routes. They need the app data that [`super::tunnels::service`] registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::JOB_USAGE, RouteAccess::May(Right::See), get_job_usage);
    config.serve(routes::TASK_USAGE, RouteAccess::May(Right::Read), get_task_usage);
}

async fn get_job_usage(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<JobUse, Error> {
    let read = move || job_usage(&api.engine, caller.account, &job);
    web::block(read).await.map_err(|_| Code::InternalError)?
}

async fn get_task_usage(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
    hosts: web::Data<HostFiles>,
) -> Result<Vec<MachineUse>, Error> {
    measure_task(&api.engine, &hosts, caller.account, (&path.0, &path.1)).await
}

/// Measures a task's current usage on each of its machines. The result is empty if the task is not
/// running.
pub async fn measure_task(
    engine: &Engine,
    hosts: &HostFiles,
    account: AccountId,
    (job, task): (&str, &str),
) -> Result<Vec<MachineUse>, Error> {
    let (key, attempts_by_node) = engine.read(|cluster| {
        let task = lookup::task(cluster, account, job, task)?.record;
        let mut attempts_by_node: BTreeMap<NodeKey, Vec<AttemptRef>> = BTreeMap::new();
        if let TaskPlace::Running { node } = task.place {
            attempts_by_node.insert(node, vec![task.attempt_ref()]);
            for subtask in cluster.subtasks_of(task.key) {
                attempts_by_node.entry(subtask.node).or_default().push(subtask.attempt_ref());
            }
        }
        Ok::<_, Error>((task.key, attempts_by_node))
    })?;

    let measure = async |(node, attempts)| {
        let machine =
            engine.read(|cluster| Some(cluster.host(cluster.node(node)?.host)?.name.clone()));
        let machine = machine.unwrap_or_default();

        let usage =
            match tokio::time::timeout(MEASURE_TIMEOUT, hosts.measure(node, key, attempts)).await {
                Ok(Err(files::Error::NodeUnavailable)) | Err(_) => {
                    Err("the machine does not answer".to_owned())
                }
                Ok(usage) => usage.map_err(|error| error.to_string()),
            };
        MachineUse { machine, failure: usage.as_ref().err().cloned(), used: usage.ok() }
    };

    Ok(stream::iter(attempts_by_node)
        .map(measure)
        .buffered(CONCURRENT_MEASUREMENTS_MAX)
        .collect()
        .await)
}

fn run_ms(task: &TaskRecord) -> u64 {
    task.ended.zip(task.started).map_or(0, |(ended, started)| ended.since_ms(started))
}

fn idle_warnings(cluster: &Cluster, job: JobKey) -> Vec<String> {
    let now = crate::clock::wall();
    let belongs_to_job = |task: &TaskRecord| {
        task.job == job || cluster.job(task.job).is_some_and(|run| run.first_run() == job)
    };

    let idle = cluster.idle_tasks().filter(|(task, _)| belongs_to_job(task)).take(WARNINGS_MAX);
    idle.map(|(task, span)| {
        let when = if span.until > now {
            format!("in {}, ", duration(span.until.since_ms(now)))
        } else {
            String::new()
        };
        let idle_for = duration(now.since_ms(span.since));
        format!(
            "task {} has left its GPUs idle for {idle_for}; {when}it may be stopped to make room \
             for a waiting job",
            task.id
        )
    })
    .collect()
}

/// Sums the usage of a job's ended tasks. Reads from disk.
pub fn job_usage(engine: &Engine, account: AccountId, id: &str) -> Result<JobUse, Error> {
    let (key, mut total, tasks) = engine.read(|cluster| {
        let job = cluster.job(lookup::job_key(cluster, account, id)?).ok_or(Code::JobNotFound)?;
        let tasks = cluster.latest_tasks(job.key, None).take(TASKS_MAX);
        let tasks = tasks
            .filter(|task| task.state() == TaskState::Completed && run_ms(task) >= NOTABLE_RUN_MS);

        let asked = job.spec.request.as_ref().map(|request| request.resources).unwrap_or_default();
        let total = JobUse {
            asked,
            ended: cluster.latest_counts(job).completed(),
            idle: idle_warnings(cluster, job.key),
            ..JobUse::default()
        };
        Ok::<_, Error>((job.key, total, tasks.cloned().collect::<Vec<_>>()))
    })?;
    total.sees_no_gpu =
        crate::api::native::job_status::gpu_notes::has_task_without_gpu(engine, key)?;
    total.waits_for_storage = has_marked_task(engine, key, WAITED_FOR_STORAGE_PROPERTY, 0)?;
    total.transfer_percent = transfer_percent(engine, key)?;

    let mut gpu_loads = Vec::new();
    for task in tasks {
        // Skip container tasks: their figures measure only the container runtime.
        if engine.task_spec(account, task.key)?.is_none_or(|spec| spec.container.is_some()) {
            continue;
        }

        let usage_key = keys::usage(account, task.key, task.attempt);
        let Some(usage) = engine.cold_record::<Usage>(&usage_key)? else {
            total.awaited += u64::from(has_just_ended(&task));
            continue;
        };

        total.measured += 1;
        total.run_ms += run_ms(&task);
        total.cpu_ms = total.cpu_ms.saturating_add(usage.user_ms.saturating_add(usage.kernel_ms));
        total.peak_mib = total.peak_mib.max(peak_mib(engine, account, task.key, task.attempt)?);

        let load = result_property::<u32>(engine, &task, GPU_PERCENT_PROPERTY)?;
        gpu_loads.extend(load.map(u64::from));
    }

    total.gpu_percent = gpu_loads.iter().sum::<u64>().checked_div(gpu_loads.len() as u64);
    Ok(total)
}

/// The share of their time that the job's first ended tasks spent on transfers. Tasks that reported
/// no times count too, or one slow download would speak for many short tasks. Reads from disk.
fn transfer_percent(engine: &Engine, job: JobKey) -> Result<Option<u64>, sled_store::Error> {
    let sample: Vec<TaskRecord> = engine.read(|cluster| {
        let tasks = cluster.latest_tasks(job, None).take(TASKS_MAX);
        let ended = tasks.filter(|task| task.state() == TaskState::Completed);
        ended.take(TRANSFER_SAMPLE_TASKS).cloned().collect()
    });

    let mut transfers_ms = Vec::new();
    for task in &sample {
        let times: Option<TransferTimes> = result_property(engine, task, TransferTimes::MEMBER)?;
        transfers_ms.extend(times.map(|times| times.total_ms().min(run_ms(task))));
    }

    let total_run_ms = sample.iter().map(run_ms).sum();
    let transfer_ms = transfers_ms.into_iter().reduce(u64::saturating_add);
    Ok(transfer_ms.and_then(|ms| ms.saturating_mul(100).checked_div(total_run_ms)))
}

/// A property of the result of a task's latest attempt. Reads from disk.
fn result_property<T: DeserializeOwned>(
    engine: &Engine,
    task: &TaskRecord,
    name: &str,
) -> Result<Option<T>, sled_store::Error> {
    let properties = result_properties(engine, task.account, task.key, task.attempt)?;
    Ok(properties.and_then(|properties| properties.get(name)))
}

/// What a host has reported about the end of an attempt. Reads from disk.
pub(in crate::api::native) fn result_properties(
    engine: &Engine,
    account: AccountId,
    task: TaskKey,
    attempt: Attempt,
) -> Result<Option<ExtraProperties>, sled_store::Error> {
    record_of_attempt(engine, &keys::result(account, task, attempt), attempt)
}

/// Later attempts reuse the rows of earlier ones, so each row names its attempt.
fn record_of_attempt<T: DeserializeOwned>(
    engine: &Engine,
    key: &[u8],
    attempt: Attempt,
) -> Result<Option<T>, sled_store::Error> {
    let row = engine.cold_record::<(Attempt, T)>(key)?;
    Ok(row.filter(|(stored_attempt, _)| *stored_attempt == attempt).map(|(_, record)| record))
}

/// Whether the task ended so recently that its usage report may still arrive.
pub(in crate::api::native) fn has_just_ended(task: &TaskRecord) -> bool {
    task.ended.is_some_and(|ended| crate::clock::wall().since_ms(ended) < REPORT_TIMEOUT_MS)
}

/// The peak memory of an attempt's largest process. Reads from disk.
pub(in crate::api::native) fn peak_mib(
    engine: &Engine,
    account: AccountId,
    task: TaskKey,
    attempt: Attempt,
) -> Result<Option<u64>, sled_store::Error> {
    let mib = record_of_attempt::<u32>(engine, &keys::peak(account, task, attempt), attempt)?;
    Ok(mib.map(u64::from))
}

/// Whether a task's result has the flag `property`. Examines [`EXAMINED_MAX`] of the job's running
/// tasks, and its first `first_tasks` tasks. Reads from disk.
pub(in crate::api::native) fn has_marked_task(
    engine: &Engine,
    job: JobKey,
    property: &str,
    first_tasks: usize,
) -> Result<bool, sled_store::Error> {
    let tasks: Vec<TaskRecord> = engine.read(|cluster| {
        let Some(run) = cluster.job(job).map(|job| cluster.current_run(job)) else {
            return Vec::new();
        };

        let running = cluster.tasks_on_nodes(run.key, TaskKey::default()).take(EXAMINED_MAX);
        let first = cluster.tasks_of(run.key, None).take(first_tasks);
        running.chain(first).filter(|task| task.last_node.is_some()).cloned().collect()
    });

    for task in &tasks {
        if result_property(engine, task, property)? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns notes for `lote status` about workers, their GPUs and their keepers (the processes that
/// supervise tasks). Operators get all notes; other users learn only of the idle GPUs of their own
/// jobs, and that the cluster has no worker.
pub(crate) fn status_notes(cluster: &Cluster, caller: &BatchCaller) -> Vec<String> {
    let is_operator = caller.who(cluster) == Principal::Operator;
    let mut notes = Vec::new();

    if cluster.hosts_after(HostKey::default()).next().is_none() {
        notes.push(
            "the cluster has no worker, so no task can run; `lote token create` shows how to add \
             one"
            .to_owned(),
        );
    }

    for host in cluster.hosts_after(HostKey::default()) {
        let Some(condition) = cluster.host_condition(host.key) else { continue };
        let name = &host.name;

        if condition.has_old_keeper && is_operator {
            notes.push(format!(
                "the keeper on {name} is older than its worker. The keeper is the process that \
                 supervises tasks. The worker will replace it when the machine is idle; to speed \
                 this up, run `lote host drain {name}`"
            ));
        }

        if is_operator {
            let warnings =
                cluster.relevant_machine_faults(host.key).filter(|fault| !fault.is_fatal);
            notes.extend(warnings.map(|fault| format!("worker {name}: {}", fault.message)));
        }

        notes.extend(condition.gpu_troubles.iter().filter_map(|(gpu, trouble)| match trouble {
            GpuProblem::Lost
            | GpuProblem::HalfOccupied
            | GpuProblem::Occupied
            | GpuProblem::Prohibited
            | GpuProblem::MemoryErrors => {
                is_operator.then(|| trouble.describe_withheld(gpu, name)).flatten()
            }
            GpuProblem::Foreign => is_operator.then(|| {
                format!(
                    "a process outside Lote is using GPU {gpu} of {name}, so tasks get that GPU \
                     only if no other is free"
                )
            }),
            GpuProblem::Idle(task) => {
                let task = cluster.task(*task).filter(|task| task.state() == TaskState::Running)?;
                let job = cluster.job(task.job)?;
                let is_own =
                    job.account == caller.account && cluster.exact_owner(job.key) == caller.person;
                (is_operator || is_own).then(|| {
                    format!(
                        "task {} of job {} has left GPU {gpu} of {name} idle for over an hour",
                        task.id, job.id
                    )
                })
            }
        }));
    }

    notes
}
