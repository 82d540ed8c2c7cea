//! `/lote/inspect/…` for jobs and tasks: why they wait, and how their attempts ended.
//!
//! The wait reasons come from the state ([`Cluster::explain_task`]); this module only adds the
//! names that users know.

use super::job_overview;
use super::job_views::{JobParameters, job_view, view_with_runs};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::api::native::capacity::node_failures;
use crate::api::native::cluster::status::StatusSources;
use crate::api::native::task_details::attempts::{latest_attempt, list_attempts};
use crate::api::native::task_details::task_views::{self, TaskParameters};
use crate::auth::rights::Right;
use crate::clock;
use crate::remotes::reports::RemoteReports;
use actix_web::{HttpResponse, web};
use lote_api::capacity::inspect_pool_and_node::RESIZE_AGAIN_ADVICE;
use lote_api::job_status::inspect_job_and_task::{
    HeldInput, JobInspection, LargeInput, RunWaits, TaskInspection, WaitingTaskGroup,
};
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_core::scheduling::locality_rank::NodeLocality;
use lote_core::scheduling::{
    Forecast, can_resize_again, explain_no_capacity, explain_queue_position, explain_resize_error,
};
use lote_core::state::query::WaitReason;
use lote_core::state::{Cluster, JobRecord, PoolRecord, TaskRecord};
use lote_types::model::{
    EnvironmentSetting, JobId, JobKey, JobState, NodeKey, PoolKey, ResizeError, TaskKey,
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
    parameters: web::Query<TaskParameters>,
    sources: web::Data<StatusSources>,
) -> Result<TaskInspection, HttpResponse> {
    let (job, task) = path.into_inner();
    inspect_task(&sources, &caller, &job, &task, parameters.only_this_run).await
}

/// Returns why a task waits and how its attempts ended.
pub async fn inspect_task(
    sources: &StatusSources,
    caller: &BatchCaller,
    job: &str,
    task: &str,
    only_this_run: bool,
) -> Result<TaskInspection, HttpResponse> {
    let found = sources.engine.read(|cluster| {
        let task = task_views::find_task(cluster, caller, job, task, only_this_run).ok()?;
        Some((
            describe_task(cluster, caller, &sources.remotes, cluster.job(task.job)?, task),
            latest_attempt(cluster, task),
            task.clone(),
        ))
    });
    let (mut inspection, latest, task) =
        found.ok_or_else(|| not_found("task", &format!("{job}/{task}")))?;

    let may_read = !inspection.task.is_restricted;
    if may_read
        && let Some(spec) = sources.engine.task_spec(task.account, task.key).map_err(Error::from)?
    {
        inspection.variables = variable_names(&spec.environment);
        task_views::add_spec(&mut inspection.task, spec);
    }

    let attempts = list_attempts(&sources.engine, &task, latest, may_read).map_err(Error::from)?;
    Ok(TaskInspection { attempts, input: large_input(sources, task.key).await, ..inspection })
}

fn variable_names(variables: &[EnvironmentSetting]) -> Vec<String> {
    variables.iter().map(|variable| variable.name.clone()).collect()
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
) -> TaskInspection {
    TaskInspection {
        task: task_views::view_for_caller(cluster, caller, task),
        job_state: job.state.into(),
        pool: job.spec.pool.to_string(),
        waits_because: cluster
            .explain_task(task.key)
            .map(|reason| describe_job_wait(cluster, caller, remotes, job, &reason)),
        waits_for_ever: cluster.never_starts(task.key).map(|never| never.to_string()),
        required_slots: task.slots,
        created: task.created.0,
        state_changed: task.state_changed.0,
        retries: task.retry_count,
        requeues: task.requeue_count,
        attempts_given: task.attempt.0,
        ..TaskInspection::default()
    }
}

pub(super) async fn get_job(
    caller: BatchCaller,
    job: web::Path<String>,
    parameters: web::Query<JobParameters>,
    api: web::Data<BatchApi>,
    sources: web::Data<StatusSources>,
) -> Result<JobInspection, HttpResponse> {
    let found = sources.engine.read(|cluster| {
        let job = cluster.job_by_id(caller.account, &JobId::new(&job).ok()?)?;
        Some(describe_job(cluster, &caller, &sources.remotes, job))
    });
    let mut inspection = found.ok_or_else(|| not_found("job", &job))?;

    if parameters.overview {
        let key = JobKey(inspection.job.key());
        let overview = job_overview::with_delays(&api, &sources, &caller, key)?;
        inspection.job.overview = Some(Box::new(overview));
    }
    Ok(inspection)
}

fn describe_job(
    cluster: &Cluster,
    caller: &BatchCaller,
    remotes: &RemoteReports,
    job: &JobRecord,
) -> JobInspection {
    let ids = |jobs: &[&JobRecord]| jobs.iter().map(|other| other.id.to_string()).collect();
    let retry = Some(cluster.current_run(job)).filter(|run| run.key != job.key);
    let may_read = caller.may_read(cluster, job.id.as_str());

    JobInspection {
        job: view_with_runs(cluster, caller, job),
        waits: run_waits(cluster, caller, remotes, job),
        retry_waits: retry.map(|retry| run_waits(cluster, caller, remotes, retry)),
        remotes: job.spec.remotes.as_deref().cloned(),
        awaits: ids(&cluster.awaited_jobs(job)),
        needed_by: ids(&cluster.jobs_that_need(job.key)),
        start: Some(cluster.start_conditions(job).into_owned()),
        results: results_report(cluster, caller, job),
        skipped_by: job.is_skipped().then(|| skipped_by(cluster, caller, job)),
        paired_jobs: paired_jobs(cluster, job),
        variables: if may_read { variable_names(&job.spec.environment) } else { Vec::new() },
    }
}

fn run_waits(
    cluster: &Cluster,
    caller: &BatchCaller,
    remotes: &RemoteReports,
    run: &JobRecord,
) -> RunWaits {
    let groups = cluster.waiting(run.key).map(|waiting| WaitingTaskGroup {
        tasks: waiting.tasks as u64,
        example: waiting.example.to_string(),
        because: describe_job_wait(cluster, caller, remotes, run, &waiting.reason),
        for_ever: waiting.never.as_ref().map(ToString::to_string),
    });
    RunWaits {
        groups: groups.collect(),
        turn: explain_queue_position(cluster, run.key, clock::wall(), caller.person_name()),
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
fn skipped_by(cluster: &Cluster, caller: &BatchCaller, job: &JobRecord) -> Vec<JobView> {
    let unmet = job.spec.start.iter().flat_map(|start| start.unmet());
    let others = unmet.filter_map(|dependency| cluster.job(dependency.found?));
    others
        .filter(|other| other.takes_tasks().is_err())
        .map(|other| job_view(cluster, other, caller.may_read(cluster, other.id.as_str())))
        .collect()
}

fn paired_jobs(cluster: &Cluster, job: &JobRecord) -> Vec<String> {
    let dependencies = job.spec.start.iter().flat_map(|start| &start.after);
    let per_task = dependencies.filter(|dependency| dependency.until == DependencyEvent::Each);
    per_task.filter_map(|dependency| Some(cluster.job(dependency.found?)?.id.to_string())).collect()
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
