//! `/lote/inspect/…` for jobs and tasks: why they wait, and how their attempts ended.
//!
//! The wait reasons come from the state ([`Cluster::explain_task`]); this module only adds the
//! names that users know.

use crate::api::batch::{BatchCaller, RouteAccess};
use crate::api::native::TableRoutes;
use crate::api::native::capacity::node_failures;
use crate::api::native::cluster::status::StatusSources;
use crate::api::native::task_details::attempts::{latest_attempt, list_attempts};
use crate::auth::rights::Right;
use crate::remotes::reports::RemoteReports;
use crate::{clock, sled_store};
use actix_web::{HttpResponse, web};
use lote_api::capacity::inspect_pool_and_node::RESIZE_AGAIN_ADVICE;
use lote_api::job_status::inspect_job_and_task::{
    HeldInput, JobDetails, LargeInput, TaskDetails, WaitingTaskGroup,
};
use lote_api::job_status::jobs::JobSummary;
use lote_api::routes;
use lote_core::scheduling::locality_rank::NodeLocality;
use lote_core::scheduling::{
    Forecast, can_resize_again, explain_no_capacity, explain_queue_position, explain_resize_error,
};
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord, PoolRecord, TaskPlace, TaskRecord};
use lote_types::model::{
    FailureInfo, JobId, JobState, NodeKey, PoolKey, ResizeError, TaskId, TaskKey,
};
use lote_types::protocol::results_delivery::ResultsReport;
use lote_types::spec::DependencyEvent;
use serde_json::json;

/// Maximum number of nodes listed as holding a task's input.
const INPUT_HOLDERS_MAX: usize = 8;

/// Registers the routes. They need the app data that [`crate::api::native::cluster::status::service`]
/// registers.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::INSPECT_JOB, RouteAccess::May(Right::See), get_job).serve(
        routes::INSPECT_TASK,
        RouteAccess::May(Right::See),
        get_task,
    );
}

pub(in crate::api::native) fn not_found(kind: &str, name: &str) -> HttpResponse {
    let message = format!("there is no {kind} `{name}`");
    HttpResponse::NotFound().json(json!({ "code": "NotFound", "message": { "value": message } }))
}

async fn get_task(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    sources: web::Data<StatusSources>,
) -> Result<TaskDetails, HttpResponse> {
    let (job, task) = path.into_inner();
    match task_details(&sources, &caller, &job, &task).await {
        Ok(Some(body)) => Ok(body),
        Ok(None) => Err(not_found("task", &format!("{job}/{task}"))),
        Err(error) => Err(HttpResponse::InternalServerError()
            .content_type("text/plain")
            .body(format!("{error}\n"))),
    }
}

/// Returns why a task waits and how its attempts ended; `None` if the task does not exist.
pub async fn task_details(
    sources: &StatusSources,
    caller: &BatchCaller,
    job: &str,
    task: &str,
) -> Result<Option<TaskDetails>, sled_store::Error> {
    let account = caller.account;
    let may_read = sources.engine.read(|cluster| caller.may_read(cluster, job));
    let found = sources.engine.read(|cluster| {
        let job = cluster.job_by_id(account, &JobId::new(job).ok()?)?;
        let task = cluster.task_by_id(job.key, &TaskId::new(task).ok()?)?;
        Some((
            describe_task(cluster, caller, &sources.remotes, job, task),
            latest_attempt(cluster, task),
            task.clone(),
        ))
    });
    let Some((body, latest, task)) = found else { return Ok(None) };

    let attempts = list_attempts(&sources.engine, &task, latest, may_read)?;
    Ok(Some(TaskDetails { attempts, input: large_input(sources, task.key).await, ..body }))
}

/// The name of a node, even if the node is gone.
pub fn node_name(cluster: &Cluster, key: NodeKey) -> String {
    let current = cluster.node(key).map(|node| node.id.clone());
    current
        .or_else(|| cluster.departed_node(key).map(|node| node.id.clone()))
        .unwrap_or_else(|| key.to_string())
}

/// The name of a node's machine, or the node's own name if the machine is not known.
pub fn machine_name(cluster: &Cluster, node: NodeKey) -> String {
    cluster.host_of_node(node).map_or_else(|| node_name(cluster, node), |host| host.name.clone())
}

pub(in crate::api::native) fn format_resize_error(
    cluster: &Cluster,
    pool: &PoolRecord,
    error: &ResizeError,
) -> String {
    format!("{}: {}", error.code, explain_resize_error(cluster, pool, error))
}

fn explain_failed_resize(cluster: &Cluster, pool: &PoolRecord) -> Option<String> {
    let error = format_resize_error(cluster, pool, pool.resize_errors.first()?);
    if can_resize_again(cluster, pool) {
        return Some(format!("{error}; {RESIZE_AGAIN_ADVICE}"));
    }
    Some(error)
}

fn explain_failed_formula(cluster: &Cluster, pool: PoolKey) -> Option<String> {
    let scaling = cluster.pool_scaling(pool).filter(|scaling| scaling.settings.is_some())?;
    let error = scaling.last_run.as_ref()?.error.as_ref()?;
    Some(format!("its autoscale formula failed: {}", error.detail))
}

fn explain_next_formula_run(cluster: &Cluster, pool: PoolKey) -> Option<String> {
    let scaling = cluster.pool_scaling(pool).filter(|scaling| scaling.settings.is_some())?;
    // Whole minutes keep the text steady, because commands print each change of a reason.
    let minutes = scaling.due()?.since_ms(clock::wall()).div_ceil(60_000).max(1);
    Some(format!("its autoscale formula runs within {minutes} min"))
}

/// Formats a wait reason with the node's name instead of its number, and adds why a pool has no
/// nodes or no working ones.
pub fn describe_wait(
    cluster: &Cluster,
    caller: &BatchCaller,
    job: Option<&JobRecord>,
    reason: &WaitReason,
) -> String {
    match reason {
        WaitReason::NoReadyNode { nodes: 0, .. } => {
            let pool = job.and_then(|job| cluster.pool_by_id(job.account, &job.spec.pool));
            let error = pool.and_then(|pool| explain_failed_resize(cluster, pool));
            let detail = error
                .or_else(|| explain_failed_formula(cluster, pool?.key))
                .or_else(|| explain_no_capacity(cluster, pool?))
                .or_else(|| explain_next_formula_run(cluster, pool?.key));
            detail.map_or_else(|| reason.to_string(), |detail| format!("{reason} ({detail})"))
        }
        WaitReason::NoReadyNode { nodes, failed: 1.., .. } => {
            let detail =
                job.and_then(|job| node_failures::first_pool_failure(cluster, caller, job));
            match detail {
                Some(detail) if *nodes == 1 => detail,
                Some(detail) => format!("{reason}; {detail}"),
                None => reason.to_string(),
            }
        }
        WaitReason::PreparationFailed { .. } => {
            let detail =
                job.and_then(|job| node_failures::preparation_failure(cluster, caller, job));
            detail.map_or_else(|| reason.to_string(), |detail| format!("{reason}; {detail}"))
        }
        WaitReason::Assigned { node } => {
            format!("it is assigned to node {}, which will start it", node_name(cluster, *node))
        }
        WaitReason::PreviousRunEnding { node } => {
            let node = node_name(cluster, *node);
            format!("node {node} has not confirmed that the task's previous run has ended")
        }
        WaitReason::JobNotActive { state: JobState::Disabled | JobState::Disabling } => {
            "its job is held".to_owned()
        }
        WaitReason::JobNotActive { state: JobState::Completed } => "its job has ended".to_owned(),
        _ if let Some(job) = job.filter(|_| Forecast::explains(reason)) => {
            Forecast::compute(cluster, clock::wall()).explain(cluster, job.key, reason)
        }
        other => other.to_string(),
    }
}

/// Like [`describe_wait`], and adds which GPUs are withheld and what the job's remotes are doing.
fn describe_job_wait(
    cluster: &Cluster,
    caller: &BatchCaller,
    remotes: &RemoteReports,
    job: &JobRecord,
    reason: &WaitReason,
) -> String {
    let mut clauses = vec![describe_wait(cluster, caller, Some(job), reason)];
    clauses.extend(super::gpu_notes::describe_withheld_gpus(cluster, job, reason));
    remotes.extend_wait_reason(cluster, job, reason, clauses.join("; "))
}

fn describe_task(
    cluster: &Cluster,
    caller: &BatchCaller,
    remotes: &RemoteReports,
    job: &JobRecord,
    task: &TaskRecord,
) -> TaskDetails {
    let failure = task.failure.as_ref().filter(|_| caller.may_read(cluster, job.id.as_str()));
    TaskDetails {
        job: job.id.to_string(),
        job_state: job.state.into(),
        pool: job.spec.pool.to_string(),
        task: task.id.to_string(),
        state: task.state().into(),
        standing: Some(crate::api::native::task_details::task_table::task_status(cluster, task)),
        waits_because: cluster
            .explain_task(task.key)
            .map(|reason| describe_job_wait(cluster, caller, remotes, job, &reason)),
        waits_for_ever: cluster.never_starts(task.key).map(|never| never.to_string()),
        is_storing: cluster.only_stores(task),
        required_slots: task.slots,
        created: task.created.to_string(),
        state_changed: task.state_changed.to_string(),
        // A task that a user terminated is marked completed at once, but its process may still be
        // writing.
        end_confirmed: Some(
            matches!(task.place, TaskPlace::Completed { .. }) && task.held_by().is_none(),
        ),
        retries: task.retry_count,
        requeues: task.requeue_count,
        restarts: cluster.restart_count(task),
        restarted_because: cluster.restart_cause(task.key).map(|cause| cause.to_string()),
        failure: failure.map(|failure| describe_failure(failure)),
        ran_in: cluster.ran_in(task.key).map(|warm_task| warm_task.id.to_string()),
        attempts_given: task.attempt.0,
        attempts: Vec::new(),
        input: None,
    }
}

async fn get_job(
    caller: BatchCaller,
    path: web::Path<String>,
    sources: web::Data<StatusSources>,
) -> Result<JobDetails, HttpResponse> {
    let found = sources.engine.read(|cluster| {
        let job = cluster.job_by_id(caller.account, &JobId::new(&path).ok()?)?;
        Some(job_details(cluster, &caller, &sources.remotes, job))
    });
    found.ok_or_else(|| not_found("job", &path))
}

fn job_details(
    cluster: &Cluster,
    caller: &BatchCaller,
    remotes: &RemoteReports,
    job: &JobRecord,
) -> JobDetails {
    let waiting = cluster.waiting(job.key).map(|waiting| WaitingTaskGroup {
        tasks: waiting.tasks as u64,
        example: waiting.example.to_string(),
        because: describe_job_wait(cluster, caller, remotes, job, &waiting.reason),
        for_ever: waiting.never.as_ref().map(ToString::to_string),
    });

    JobDetails {
        job: job.id.to_string(),
        number: job.key.0,
        state: job.state.into(),
        pool: job.spec.pool.to_string(),
        remotes: job.spec.remotes.as_deref().cloned(),
        priority: job.spec.priority,
        counts: super::jobs::task_counts(job),
        waiting: waiting.collect(),
        awaits: cluster.awaited_jobs(job).iter().map(|other| other.id.to_string()).collect(),
        needed_by: cluster
            .jobs_that_need(job.key)
            .iter()
            .map(|other| other.id.to_string())
            .collect(),
        start: Some(cluster.start_conditions(job).into_owned()),
        results: results_report(cluster, caller, job),
        skipped_by: job.is_skipped().then(|| skipped_by(cluster, job)),
        paired_jobs: paired_jobs(cluster, job),
        with_retries: Some(super::jobs::job_summary(cluster, job)),
        turn: explain_queue_position(cluster, job.key, clock::wall(), caller.person_name()),
    }
}

/// The report names files, so only a caller who may read the job gets it.
pub fn results_report(
    cluster: &Cluster,
    caller: &BatchCaller,
    job: &JobRecord,
) -> Option<ResultsReport> {
    if !caller.may_read(cluster, job.id.as_str()) {
        return None;
    }

    cluster.results_report(job.key, None, clock::wall())
}

/// The ended jobs among the unmet dependencies of a job.
fn skipped_by(cluster: &Cluster, job: &JobRecord) -> Vec<JobSummary> {
    let unmet = job.spec.start.iter().flat_map(|start| start.unmet());
    let others = unmet.filter_map(|dependency| cluster.job(dependency.found?));
    others
        .filter(|other| other.takes_tasks().is_err())
        .map(|other| super::jobs::job_summary(cluster, other))
        .collect()
}

fn paired_jobs(cluster: &Cluster, job: &JobRecord) -> Vec<String> {
    let dependencies = job.spec.start.iter().flat_map(|start| &start.after);
    let per_task = dependencies.filter(|dependency| dependency.until == DependencyEvent::Each);
    per_task.filter_map(|dependency| Some(cluster.job(dependency.found?)?.id.to_string())).collect()
}

/// Names the subtask in which a task has failed, because its own command is then not the cause.
fn describe_failure(failure: &FailureInfo) -> String {
    let text = format!("{}: {}", failure.code, failure.message);
    match failure.details.iter().find(|(name, _)| name == "SubtaskId") {
        Some((_, number)) => {
            format!("{text} (in the downloads or the coordination command of subtask {number})")
        }
        None => text,
    }
}

/// Summarises the task's large input files in Lote's own storage, and how many of their bytes each
/// node holds.
async fn large_input(sources: &StatusSources, task: TaskKey) -> Option<LargeInput> {
    let inputs = sources.inputs.clone();
    let pool = sources.engine.read(|cluster| {
        let job = cluster.job(cluster.task(task)?.job)?;
        cluster.pool_by_id(job.account, &job.spec.pool).map(|pool| pool.key)
    });

    let found = web::block(move || {
        let files = inputs
            .find_inputs(&[task])
            .into_iter()
            .next()
            .map(|(_, files)| files)
            .unwrap_or_default();
        let held = pool.map(|pool| inputs.held(pool, &files)).unwrap_or_default();
        (files, held)
    });
    let (files, held) = found.await.ok().filter(|(files, _)| !files.is_empty())?;

    let held_by = sources.engine.read(|cluster| {
        let to_holder = |held: &NodeLocality| HeldInput {
            node: node_name(cluster, held.node),
            bytes: held.bytes,
        };
        held.iter().take(INPUT_HOLDERS_MAX).map(to_holder).collect()
    });
    Some(LargeInput {
        files: files.len(),
        bytes: files.iter().map(|file| file.length).sum(),
        held_by,
    })
}
