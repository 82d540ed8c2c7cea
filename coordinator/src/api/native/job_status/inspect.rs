//! `/lote/inspect/…`: why a task waits and how its attempts ended, the status of a pool's group,
//! and the attempts on a node. For `lote inspect`; signed like a Batch request.
//!
//! The wait reasons come from the state ([`Cluster::explain_task`]); this module only adds the
//! names that users know.

use crate::actors::pool_mounts;
use crate::api::batch::{BatchCaller, RouteAccess};
use crate::api::native::TableRoutes;
use crate::api::native::capacity::node_failures;
use crate::api::native::cluster::status::StatusSources;
use crate::auth::rights::Right;
use crate::engine::Engine;
use crate::remotes::reports::RemoteReports;
use crate::{clock, sled_store};
use actix_web::{HttpResponse, web};
use lote_api::capacity::inspect_pool_and_node::{
    ActorGroup, AttemptOnNode, FormulaRun, NodeDetails, NodeSummary, PoolDetails,
    RESIZE_AGAIN_ADVICE,
};
use lote_api::job_status::inspect_job_and_task::{
    AttemptDetails, HeldInput, JobDetails, LargeInput, TaskDetails, WaitingTaskGroup,
};
use lote_api::job_status::jobs::JobSummary;
use lote_api::routes;
use lote_core::scheduling::locality_rank::NodeLocality;
use lote_core::scheduling::{
    Forecast, can_resize_again, explain_no_capacity, explain_queue_position, explain_resize_error,
};
use lote_core::state::persistence::keys;
use lote_core::state::query::WaitReason;
use lote_core::state::{
    AwaitedEnd, Cluster, JobRecord, NodeRecord, PAST_ATTEMPTS_MAX, PastAttempt, PastOutcome,
    PoolRecord, ROW_VERSION, TaskPlace, TaskRecord,
};
use lote_types::model::{
    Attempt, ExtraProperties, JobId, JobState, Mib, NodeKey, PoolId, PoolKey, ResizeError,
    STOPPED_WRITER_PROPERTY, TaskId, TaskKey, TaskResult,
};
use lote_types::protocol::codec;
use lote_types::protocol::results_delivery::ResultsReport;
use serde_json::{Value, json};
use std::ops::ControlFlow;

/// Maximum number of attempts shown for a node.
const NODE_ATTEMPTS_MAX: usize = 100;
/// Maximum number of nodes listed as holding a task's input.
const INPUT_HOLDERS_MAX: usize = 8;
/// Maximum accepted size of a past attempt's row, in bytes.
const ATTEMPT_ROW_BYTES_MAX: u64 = 64 * 1024;

/// Registers the routes. They need the app data that [`crate::api::native::cluster::status::service`]
/// registers.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .serve(routes::INSPECT_JOB, RouteAccess::May(Right::See), get_job)
        .serve(routes::INSPECT_TASK, RouteAccess::May(Right::See), get_task)
        .serve(routes::INSPECT_POOL, RouteAccess::May(Right::See), get_pool)
        .serve(routes::INSPECT_NODE, RouteAccess::May(Right::See), get_node);
}

fn not_found(kind: &str, name: &str) -> HttpResponse {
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

/// Lists a task's first attempt and its last ones. `latest` is its [`latest_attempt`]. Reads from
/// disk.
pub(in crate::api::native) fn list_attempts(
    engine: &Engine,
    task: &TaskRecord,
    latest: Option<AttemptDetails>,
    may_read: bool,
) -> Result<Vec<AttemptDetails>, sled_store::Error> {
    let &TaskRecord { account, key, attempt, .. } = task;
    let oldest = attempt.0.saturating_sub(PAST_ATTEMPTS_MAX).max(2);
    let newest = attempt.0.saturating_sub(latest.is_some().into());

    // The first attempt has a second row, which later attempts do not overwrite.
    let first_rows =
        [keys::first_attempt(account, key), keys::past_attempt(account, key, Attempt(1))];
    let first_rows = first_rows.into_iter().filter(|_| newest >= 1).map(|row_key| (1, row_key));
    let last_rows =
        (oldest..=newest).map(|number| (number, keys::past_attempt(account, key, Attempt(number))));

    let mut attempts = Vec::new();
    for (number, row_key) in first_rows.chain(last_rows) {
        // An attempt that was recalled before it started has no stored row. Rows are reused, so
        // check the attempt number.
        let past = engine.cold(&row_key)?.and_then(|row| {
            codec::decode::<PastAttempt>(ROW_VERSION, &row, ATTEMPT_ROW_BYTES_MAX).ok()
        });
        attempts.extend(
            past.filter(|past| past.attempt.0 == number).map(|past| past_attempt(&past, may_read)),
        );
    }
    attempts.dedup_by_key(|details| details.attempt);
    for details in &mut attempts {
        details.machine = engine.read(|cluster| past_machine(cluster, task, &details.node));
    }
    attempts.extend(latest);

    for details in &mut attempts {
        let number = details.attempt;
        let row = engine.cold(&keys::peak(account, key, Attempt(number)))?;
        let peak = row.and_then(|row| {
            codec::decode::<(Attempt, u32)>(ROW_VERSION, &row, ATTEMPT_ROW_BYTES_MAX).ok()
        });
        details.peak_memory = peak
            .filter(|(stored_attempt, _)| stored_attempt.0 == number)
            .map(|(_, mib)| Mib(mib.into()).to_string());

        let row = engine.cold(&keys::result(account, key, Attempt(number)))?;
        let result = row.and_then(|row| {
            codec::decode::<(Attempt, ExtraProperties)>(ROW_VERSION, &row, ATTEMPT_ROW_BYTES_MAX)
                .ok()
        });
        if let Some((_, mut properties)) =
            result.filter(|(stored_attempt, _)| stored_attempt.0 == number)
        {
            // Hide the Slurm steps: everyone may call this route, and step names reveal the job's
            // programs.
            properties.set(lote_types::spec::slurm::steps::ReportedSteps::MEMBER, Value::Null);
            // The same goes for the name of a file.
            if properties.get::<String>(STOPPED_WRITER_PROPERTY).is_some() {
                properties.set(STOPPED_WRITER_PROPERTY, true.into());
            }
            add_result(details, &properties);
        }
    }

    Ok(attempts)
}

/// The machine of a past attempt, whose row has only the name of its node.
fn past_machine(cluster: &Cluster, task: &TaskRecord, node: &str) -> Option<String> {
    let pool = &cluster.job(task.job)?.spec.pool;
    let current =
        cluster.pool_by_id(task.account, pool).and_then(|pool| cluster.node_by_id(pool.key, node));
    let key = current.map(|node| node.key).or_else(|| cluster.departed_node_key(pool, node))?;
    Some(cluster.host_of_node(key)?.name.clone())
}

/// Adds the additional properties of an attempt's result, such as `signal`.
fn add_result(attempt: &mut AttemptDetails, result: &ExtraProperties) {
    if let Some(signal) = result.get::<i32>("signal") {
        attempt.outcome = format!("{} (killed by signal {signal})", attempt.outcome);
    }

    // A worker chooses the result's property names, so drop names that would duplicate the
    // attempt's own JSON fields.
    let own_fields = json!(attempt);
    attempt.result = result.members();
    attempt.result.retain(|name, _| own_fields.get(name).is_none());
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

fn format_resize_error(cluster: &Cluster, pool: &PoolRecord, error: &ResizeError) -> String {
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

/// Like [`describe_wait`], and adds what the job's remotes are doing.
fn describe_job_wait(
    cluster: &Cluster,
    caller: &BatchCaller,
    remotes: &RemoteReports,
    job: &JobRecord,
    reason: &WaitReason,
) -> String {
    let text = describe_wait(cluster, caller, Some(job), reason);
    remotes.extend_wait_reason(cluster, job, reason, text)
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
        failure: failure.map(|failure| format!("{}: {}", failure.code, failure.message)),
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
        start: Some(cluster.start_conditions(job).into_owned()),
        results: results_report(cluster, caller, job),
        skipped_by: job.is_skipped().then(|| skipped_by(cluster, job)),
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

/// Describes the latest attempt, if it is unfinished or completed the task. Other attempts are read
/// from their stored rows.
pub(in crate::api::native) fn latest_attempt(
    cluster: &Cluster,
    task: &TaskRecord,
) -> Option<AttemptDetails> {
    let outcome = match (task.place, task.ending) {
        (
            TaskPlace::Ready | TaskPlace::Waiting { .. } | TaskPlace::Dependent,
            Some(AwaitedEnd::Closed),
        ) => "the node has not confirmed that the attempt has ended",
        (TaskPlace::Ready | TaskPlace::Waiting { .. } | TaskPlace::Dependent, _) => return None,
        (TaskPlace::Borrowed { .. }, _) => return None,
        (TaskPlace::Assigned { .. } | TaskPlace::Preparing { launched: true, .. }, _) => {
            "assigned to the node, but not started yet"
        }
        (TaskPlace::Preparing { .. }, _) => "waiting for the job's preparation task on the node",
        (TaskPlace::Coordinating { launched: false, .. }, _) => {
            "running the coordination command on its nodes"
        }
        (TaskPlace::Coordinating { .. } | TaskPlace::Running { .. }, None) => "running",
        (TaskPlace::Coordinating { .. } | TaskPlace::Running { .. }, Some(_)) => {
            "running, but being stopped"
        }
        (TaskPlace::Completed { result: TaskResult::Success }, _) => "success",
        (TaskPlace::Completed { result: TaskResult::Failure }, _) => "failure",
    };

    let node = task.last_node?;
    let has_started =
        !matches!(task.place, TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. });
    Some(AttemptDetails {
        attempt: task.attempt.0,
        node: node_name(cluster, node),
        machine: cluster.host_of_node(node).map(|host| host.name.clone()),
        started: task.started.filter(|_| has_started).map(|at| at.to_string()),
        ended: task.ended.filter(|_| has_started).map(|at| at.to_string()),
        outcome: outcome.to_owned(),
        exit_code: task.exit_code,
        ..AttemptDetails::default()
    })
}

fn past_attempt(past: &PastAttempt, may_read: bool) -> AttemptDetails {
    let (outcome, exit_code) = match &past.outcome {
        PastOutcome::Exited { exit_code } => {
            ("exited and was retried".to_owned(), Some(*exit_code))
        }
        PastOutcome::Killed => ("stopped on request and requeued".to_owned(), None),
        PastOutcome::Lost { .. } if !may_read => ("aborted by a node failure".to_owned(), None),
        PastOutcome::CannotStart { .. } if !may_read => {
            ("could not start on this node".to_owned(), None)
        }
        PastOutcome::Lost { reason } => (format!("aborted by a node failure ({reason})"), None),
        PastOutcome::OverMemory { used_mib, limit_mib } => {
            (Mib(*limit_mib).exceeded_by(*used_mib), None)
        }
        PastOutcome::Interrupted(cause) => (format!("ended because {cause}"), None),
        PastOutcome::CannotStart { reason } => {
            (format!("could not start on this node: {reason}"), None)
        }
        PastOutcome::Failed(_) if !may_read => ("failure".to_owned(), None),
        PastOutcome::Failed(failure) => (format!("failure: {}", failure.message), None),
        PastOutcome::HostLost => {
            ("aborted, because the machine became unreachable or restarted".to_owned(), None)
        }
    };

    AttemptDetails {
        attempt: past.attempt.0,
        node: past.node.clone(),
        started: past.started.map(|at| at.to_string()),
        ended: Some(past.ended.to_string()),
        outcome,
        exit_code,
        ..AttemptDetails::default()
    }
}

async fn get_pool(
    caller: BatchCaller,
    path: web::Path<String>,
    sources: web::Data<StatusSources>,
) -> Result<PoolDetails, HttpResponse> {
    let groups = sources.tree.inspect().await;
    let Some((key, mut body)) = pool_details(&sources.engine, &caller, &path).await else {
        return Err(not_found("pool", &path));
    };

    let group = groups.iter().find(|group| group.pool == key.0);
    body.group = group.map(|group| ActorGroup {
        generation: group.generation,
        restarts_last_minute: group.restarts,
        last_failure: group.last_failure.clone(),
        waits_for_back_off: group.waiting,
        nodes_asking: group.dispatcher.as_ref().map(|status| status.nodes),
        proposals_in_flight: group.dispatcher.as_ref().map(|status| status.proposals_in_flight),
        assigned_by_this_generation: group.dispatcher.as_ref().map(|status| status.assigned),
    });

    Ok(body)
}

/// The last result of a pool's autoscale formula and the time of its next evaluation; `None` if the
/// pool has no formula.
fn formula_run(cluster: &Cluster, pool: PoolKey) -> Option<FormulaRun> {
    let scaling = cluster.pool_scaling(pool).filter(|scaling| scaling.settings.is_some());
    scaling.map(|scaling| {
        let run = scaling.last_run.as_ref();
        let error = run.and_then(|run| run.error.as_ref());
        FormulaRun {
            last_run: run.map(|run| run.at.to_string()),
            results: run.map(|run| run.results.clone()),
            error: error.map(|error| format!("{}: {}", error.code, error.detail)),
            next_run: scaling.due().map(|due| due.to_string()),
        }
    })
}

/// Returns a pool with all its nodes; `None` if the pool does not exist.
pub async fn pool_details(
    engine: &Engine,
    caller: &BatchCaller,
    id: &str,
) -> Option<(PoolKey, PoolDetails)> {
    let id = PoolId::new(id).ok()?;
    let (pool, mut body) = engine.read(|cluster| {
        let pool = cluster.pool_by_id(caller.account, &id)?;
        Some((pool.key, describe_pool(cluster, pool)))
    })?;

    let mut nodes = Vec::new();
    let mut cursor = None;
    let listing = engine.read_in_batches(|cluster, budget| {
        for node in cluster.nodes_of(pool, cursor.take()) {
            nodes.push(node_summary(cluster, caller, node));
            if budget.is_over() {
                cursor = Some((node.allocated, node.id.clone()));
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    listing.await;

    body.nodes = nodes;
    Some((pool, body))
}

fn node_summary(cluster: &Cluster, caller: &BatchCaller, node: &NodeRecord) -> NodeSummary {
    let load = cluster.node_load(node.key);
    NodeSummary {
        node: node.id.clone(),
        state: node.state.into(),
        host: cluster.host(node.host).map(|host| host.name.clone()),
        slots: node.slots,
        running: load.running,
        running_slots: load.running_slots,
        not_started: load.assigned,
        not_started_slots: load.assigned_slots,
        ending: load.closing,
        scheduling: node.scheduling.into(),
        takes_tasks: cluster.node_accepts(node.key),
        failure: node_failures::node_failure(cluster, caller, node),
        delay: node_failures::start_delay(cluster, node),
        system: cluster.node_system(node.key).cloned(),
    }
}

fn describe_pool(cluster: &Cluster, pool: &PoolRecord) -> PoolDetails {
    let ready = cluster.pool_ready(pool.key);
    let ready = ready.map(|view| {
        view.jobs_by_use()
            .flat_map(|job| view.tasks(job.job).map(|(_, tasks)| tasks.len()))
            .sum::<usize>()
    });

    PoolDetails {
        pool: pool.id.to_string(),
        state: pool.state.into(),
        allocation: pool.allocation.into(),
        target: pool.spec.target_dedicated.saturating_add(pool.spec.target_low_priority),
        resize_errors: pool
            .resize_errors
            .iter()
            .map(|error| format_resize_error(cluster, pool, error))
            .collect(),
        no_room: explain_no_capacity(cluster, pool),
        can_resize_again: can_resize_again(cluster, pool),
        required_system: pool.spec.required_system(),
        lacks_image: cluster.unoffered_system(pool).is_some(),
        lacks_shares: pool_mounts::are_withheld(cluster, pool),
        shares: pool_mounts::share_names(pool),
        scaled_by_formula: formula_run(cluster, pool.key),
        tasks_ready: ready,
        group: None,
        nodes: Vec::new(),
    }
}

async fn get_node(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    sources: web::Data<StatusSources>,
) -> Result<NodeDetails, HttpResponse> {
    let (pool, name) = path.into_inner();
    let found = sources.engine.read(|cluster| node_details(cluster, &caller, &pool, &name));
    found.ok_or_else(|| not_found("node", &format!("{pool}/{name}")))
}

/// The pool's node on the worker of this name, if the pool has exactly one there.
fn only_node_on<'a>(cluster: &'a Cluster, pool: PoolKey, worker: &str) -> Option<&'a NodeRecord> {
    let hosts = cluster.hosts().filter(|host| host.name == worker);
    let mut nodes =
        hosts.flat_map(|host| cluster.nodes_on_host(host.key)).filter(|node| node.pool == pool);
    let first = nodes.next();
    if nodes.next().is_some() { None } else { first }
}

pub fn node_details(
    cluster: &Cluster,
    caller: &BatchCaller,
    pool: &str,
    name: &str,
) -> Option<NodeDetails> {
    let pool = cluster.pool_by_id(caller.account, &PoolId::new(pool).ok()?)?;
    let node =
        cluster.node_by_id(pool.key, name).or_else(|| only_node_on(cluster, pool.key, name))?;
    let host = cluster.host(node.host);

    let held = cluster.attempts_on(node.key).take(NODE_ATTEMPTS_MAX).filter_map(|held| {
        let subtask = cluster.subtask(held.attempt.task);
        let task = cluster.task(subtask.map_or(held.attempt.task, |subtask| subtask.task))?;
        let name = match subtask {
            Some(subtask) => format!("{}, subtask {}", task.id, subtask.number),
            None => task.id.to_string(),
        };

        Some(AttemptOnNode {
            job: cluster.job(task.job).map(|job| job.id.to_string()),
            task: name,
            attempt: held.attempt.attempt.0,
            slots: held.slots,
            started: held.started,
            ending: held.ending.map(|ending| format!("{ending:?}").to_lowercase()),
        })
    });

    Some(NodeDetails {
        pool: pool.id.to_string(),
        node: node.id.clone(),
        state: node.state.into(),
        state_changed: node.state_changed.to_string(),
        host: host.map(|host| host.name.clone()),
        peer: host.map(|host| host.peer.clone()),
        slots: node.slots,
        takes_tasks: cluster.node_accepts(node.key),
        scheduling: node.scheduling.into(),
        failure: node_failures::node_failure(cluster, caller, node),
        delay: node_failures::start_delay(cluster, node),
        system: cluster.node_system(node.key).cloned(),
        leaving: node.leaving.is_some() && !cluster.has_transition(node.key),
        errors: node
            .errors
            .iter()
            .map(|error| format!("{}: {}", error.code, error.message))
            .collect(),
        tasks_run: node.tasks_run,
        tasks_succeeded: node.tasks_succeeded,
        holds: held.collect(),
    })
}
