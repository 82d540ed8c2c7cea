//! Builds the view of a task, and serves it at `/lote/views/jobs/{job}/tasks`, singly or in pages.
//! A task is taken from the latest run of its job that has it, unless the request asks for one run
//! alone.

use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::record_copies::TaskWithSpec;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, base_url, lookup, responses};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_control::submission::specs::ENTRY_VARIABLE;
use crate::api::native::job_status::inspect;
use crate::api::native::job_status::queue::JsonParameter;
use crate::api::native::task_details::resource_usage;
use crate::auth::rights::{ResourceRef, Right};
use crate::engine::{Engine, ReadBudget};
use crate::stored_jobs::fingerprint::Fingerprinters;
use actix_web::{HttpRequest, web};
use lote_api::routes;
use lote_api::task_details::task_views::{
    FailureCause, TaskFailure, TaskFilter, TaskNode, TaskPage, TaskPart, TaskQuery, TaskStatus,
    TaskView,
};
use lote_core::state::{AwaitedEnd, Cluster, TaskPlace, TaskRecord};
use lote_types::model::{EndCause, FailureInfo, JobKey, TaskId, TaskResult, TaskState};
use lote_types::spec::TaskSpec;
use serde::Deserialize;
use serde_json::Value;

/// Maximum number of tasks on a page.
const TASKS_MAX: usize = 1_000;
/// Number of bytes of commands and inputs after which a page ends.
const BYTES_MAX: usize = 1 << 20;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::TASK_VIEW, RouteAccess::May(Right::See), get);
    config.serve(routes::LIST_TASKS, RouteAccess::May(Right::See), list);
}

/// The query parameters of the routes for a single task.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(in crate::api::native) struct TaskParameters {
    /// See [`TaskQuery::only_this_run`].
    pub only_this_run: bool,
}

async fn get(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    parameters: web::Query<TaskParameters>,
    api: web::Data<BatchApi>,
) -> Result<TaskView, Error> {
    let (job, task) = path.into_inner();

    // Catch up with the leader, so that a command that follows the task never sees it go back.
    api.engine.linearize().await?;
    let (key, mut view) = api.engine.read(|cluster| {
        let task = find_task(cluster, &caller, &job, &task, parameters.only_this_run)?;
        Ok::<_, Error>((task.key, view_for_caller(cluster, &caller, task)))
    })?;

    if !view.is_restricted {
        let spec = api.engine.task_spec(caller.account, key)?.ok_or(Code::TaskNotFound)?;
        add_spec(&mut view, spec);
    }
    Ok(view)
}

pub(in crate::api::native) fn find_task<'a>(
    cluster: &'a Cluster,
    caller: &BatchCaller,
    job: &str,
    task: &str,
    only_this_run: bool,
) -> Result<&'a TaskRecord, Error> {
    let job = lookup::job_key(cluster, caller.account, job)?;
    let id = TaskId::new(task).map_err(|_| Code::TaskNotFound)?;
    let found =
        if only_this_run { cluster.task_by_id(job, &id) } else { cluster.latest_task(job, &id) };
    Ok(found.ok_or(Code::TaskNotFound)?)
}

async fn list(
    request: HttpRequest,
    caller: BatchCaller,
    job: web::Path<String>,
    parameter: web::Query<JsonParameter>,
    api: web::Data<BatchApi>,
) -> Result<TaskPage, Error> {
    let query: TaskQuery = parameter.parse()?;
    let base = base_url(&request);

    // Catch up with the leader, so that the list includes a task that was just added. The table is
    // also read while the cluster has no leader, for the logs of ended jobs.
    if query.part != TaskPart::Table {
        api.engine.linearize().await?;
    }
    web::block(move || build_page(&api.engine, &caller, &job, &query, &base))
        .await
        .map_err(|_| Code::InternalError)?
}

/// One page of all tasks of a job, with [`TaskPart::Table`]. Reads from disk.
pub fn table_page(
    engine: &Engine,
    caller: &BatchCaller,
    job: &str,
    after: Option<String>,
) -> Result<TaskPage, Error> {
    build_page(engine, caller, job, &TaskQuery { after, ..TaskQuery::all(TaskPart::Table) }, "")
}

/// Builds one page. `base` begins the URLs in Azure's JSON.
fn build_page(
    engine: &Engine,
    caller: &BatchCaller,
    job: &str,
    query: &TaskQuery,
    base: &str,
) -> Result<TaskPage, Error> {
    let key = engine.read(|cluster| lookup::job_key(cluster, caller.account, job))?;
    if query.part == TaskPart::Table {
        engine.read(|cluster| check_may_read_runs(cluster, caller, key))?;
    }

    // One more task shows whether another page follows.
    let limit = query.limit.unwrap_or(TASKS_MAX).clamp(1, TASKS_MAX);
    let tasks = collect_tasks(engine, caller, key, query, limit + 1)?;

    let mut page: TaskPage = TaskPage::default();
    let mut bytes = 0;
    let mut fingerprinters = Fingerprinters::new(engine);
    for (task, mut view) in tasks {
        if page.tasks.len() == limit || bytes > BYTES_MAX {
            page.next = page.tasks.last().map(|last| last.id.clone());
            break;
        }

        match query.part {
            TaskPart::State => {}
            TaskPart::Spec => {
                if let Some(spec) = readable_spec(engine, &task, &view)? {
                    add_spec(&mut view, spec);
                }
            }
            TaskPart::Table => {
                let spec = readable_spec(engine, &task, &view)?.ok_or(Code::TaskNotFound)?;
                add_peak_memory(&mut view, engine, &task, &spec)?;
                add_fingerprint(&mut view, &mut fingerprinters, &task, &spec);
                add_spec(&mut view, spec);
            }
            TaskPart::BatchJson => view.batch_json = batch_json(engine, &task, &view, base)?,
        }

        bytes += view.command.len() + view.input_or_id().len();
        bytes += view.row_key.as_ref().map_or(0, |key| key.path.len() + key.first_cell.len());
        page.tasks.push(view);
    }

    Ok(page)
}

fn check_may_read_runs(cluster: &Cluster, caller: &BatchCaller, job: JobKey) -> Result<(), Error> {
    let principal = caller.who(cluster);
    cluster.runs(job).try_for_each(|run| {
        let resource = ResourceRef::Job(run.id.as_str());
        access::check(&principal, Right::Read, resource, &AccessProperties::of(&run.spec))
    })
}

/// Copies up to `limit` of the tasks that a query selects. A filter may pass few of a million
/// tasks, so the state's lock is released from time to time.
fn collect_tasks(
    engine: &Engine,
    caller: &BatchCaller,
    job: JobKey,
    query: &TaskQuery,
    limit: usize,
) -> Result<Vec<(TaskRecord, TaskView)>, Error> {
    let parse_id =
        |id| TaskId::new(id).map_err(|error| Error::property("after", id, error.to_string()));
    let mut position = query.after.as_deref().map(parse_id).transpose()?;

    let mut found = Vec::new();
    loop {
        let after = position.take();
        position = engine.read(|cluster| {
            let mut budget = ReadBudget::begin();
            for task in candidates(cluster, job, query, after.as_ref()) {
                if query.filter.is_none_or(|filter| passes(filter, task)) {
                    found.push((task.clone(), view_for_caller(cluster, caller, task)));
                }
                if found.len() == limit {
                    break;
                }
                if budget.is_over() {
                    return Some(task.id.clone());
                }
            }
            None
        });
        if position.is_none() {
            return Ok(found);
        }
    }
}

/// The tasks that may pass the query's filter, in the order of their ids.
fn candidates<'a>(
    cluster: &'a Cluster,
    job: JobKey,
    query: &TaskQuery,
    after: Option<&'a TaskId>,
) -> Box<dyn Iterator<Item = &'a TaskRecord> + 'a> {
    if !query.only_this_run && cluster.runs(job).nth(1).is_some() {
        return Box::new(cluster.latest_tasks(job, after));
    }

    // A job may have millions of completed tasks, and few others.
    let wants_open = matches!(query.filter, Some(TaskFilter::Active | TaskFilter::Running));
    if wants_open && let Some(open) = cluster.open_tasks_of(job, after) {
        return Box::new(open.into_iter());
    }
    Box::new(cluster.tasks_of(job, after))
}

fn passes(filter: TaskFilter, task: &TaskRecord) -> bool {
    match filter {
        TaskFilter::Active => task.state() == TaskState::Active,
        TaskFilter::Running => task.state() == TaskState::Running,
        TaskFilter::Completed => task.state() == TaskState::Completed,
        TaskFilter::Succeeded => task.place == TaskPlace::Completed { result: TaskResult::Success },
        TaskFilter::Failed => task.place == TaskPlace::Completed { result: TaskResult::Failure },
    }
}

pub(in crate::api::native) fn task_status(cluster: &Cluster, task: &TaskRecord) -> TaskStatus {
    let has_failed = passes(TaskFilter::Failed, task);
    let job_has_ended = cluster.job(task.job).is_none_or(|job| job.takes_tasks().is_err());
    TaskStatus::from_state(task.state(), has_failed, job_has_ended)
}

/// Whether a user or a program cancelled the task.
pub fn is_cancelled(task: &TaskRecord) -> bool {
    let cause = task.failure.as_deref().and_then(FailureInfo::end_cause);
    passes(TaskFilter::Failed, task) && cause == Some(EndCause::Cancelled)
}

/// Whether the task still counts as ending. It does so until its files are copied to the
/// submitter's folder, because workflow tools read the files as soon as a task has ended.
pub(in crate::api::native) fn is_ending(cluster: &Cluster, task: &TaskRecord) -> bool {
    task.ending == Some(AwaitedEnd::Closed)
        || (task.state() == TaskState::Completed && cluster.is_delivering(task.job, Some(task)))
}

/// Builds the fields that every view has.
pub(in crate::api::native) fn task_view(cluster: &Cluster, task: &TaskRecord) -> TaskView {
    let node = task.last_node.filter(|_| task.state() != TaskState::Active);
    let host_name = |node| inspect::machine_name(cluster, node);
    let host = node.map(host_name);
    let job = cluster.job(task.job);
    let remote_subtasks = cluster
        .subtasks_of(task.key)
        .filter(|subtask| node.is_some_and(|first| first != subtask.node));
    let nodes: Vec<_> =
        node.into_iter().chain(remote_subtasks.map(|subtask| subtask.node)).collect();

    let is_exclusive =
        job.and_then(|job| job.spec.request.as_ref()).is_some_and(|request| request.is_exclusive);
    let cores_on = |node: &_| cluster.grant_of(task.key, Some(*node)).resources.cores;
    let is_completed = task.state() == TaskState::Completed;
    let failure = task.failure.as_deref();

    TaskView {
        id: task.id.to_string(),
        run: job.map(|run| run.id.to_string()).unwrap_or_default(),
        state: task.state(),
        status: task_status(cluster, task),
        is_ending: is_ending(cluster, task),
        result: failure.filter(|_| is_completed).map(failure_cause),
        is_preempted: is_completed && failure.is_some_and(FailureInfo::is_preemption),
        exit_code: task.exit_code.filter(|_| is_completed),
        host,
        started: task.started.filter(|_| node.is_some()).map(|at| at.0),
        ended: task.ended.filter(|_| is_completed).map(|at| at.0),
        requeues: cluster.restart_count(task),
        restart_cause: cluster.restart_cause(task.key),
        hosts: nodes.iter().filter(|_| nodes.len() > 1).map(|node| host_name(*node)).collect(),
        parts: nodes
            .iter()
            .filter_map(|node| Some(cluster.part_on(task.key, *node)?.resources))
            .collect(),
        cores: (is_exclusive && node.is_some()).then(|| nodes.iter().map(cores_on).sum()),
        retry: job.filter(|job| job.spec.retry_of.is_some()).map(|job| job.id.to_string()),
        ..TaskView::default()
    }
}

/// Classifies a task's failure.
fn failure_cause(failure: &FailureInfo) -> FailureCause {
    match failure.code.as_str() {
        "FailureExitCode" => FailureCause::ExitCode,
        "TaskOverMemory" => FailureCause::Memory,
        "TaskEnded" if failure.end_cause() == Some(EndCause::TimeLimit) => FailureCause::WallClock,
        "TaskEnded" | FailureInfo::SKIPPED => FailureCause::Ended,
        "MaxInternalRetryCountReached" | FailureInfo::INTERRUPTED | FailureInfo::POWER_CUT => {
            FailureCause::Host
        }
        _ => FailureCause::Start,
    }
}

/// Builds the view of the routes for tasks, without the parts that are on disk.
pub fn view_for_caller(cluster: &Cluster, caller: &BatchCaller, task: &TaskRecord) -> TaskView {
    let is_active = task.state() == TaskState::Active;
    let is_completed = task.state() == TaskState::Completed;
    let node = lookup::task_last_node(cluster, task).filter(|_| !is_active);
    let mut view = TaskView {
        node: node.map(|last| TaskNode { pool: last.pool.to_string(), id: last.node }),
        is_cancelled: is_cancelled(task),
        is_storing: cluster.only_stores(task),
        may_still_run: is_completed && task.held_by().is_some(),
        ..task_view(cluster, task)
    };

    if let Some(warm_task) = cluster.ran_in(task.key) {
        let node = warm_task.last_node.filter(|_| !is_active);
        view.host = node.map(|node| inspect::machine_name(cluster, node));
        view.ran_in = Some(warm_task.id.to_string());
    }

    if !caller.may_read(cluster, &view.run) {
        return TaskView {
            is_restricted: true,
            exit_code: None,
            started: None,
            ended: None,
            ..view
        };
    }

    let times = task.ended.zip(task.started).filter(|_| is_completed);
    view.run_ms = times.map(|(end, start)| end.since_ms(start));
    view.failure = task.failure.as_deref().map(task_failure).map(Box::new);
    view
}

fn task_failure(failure: &FailureInfo) -> TaskFailure {
    let subtask = failure.details.iter().find(|(name, _)| name == "SubtaskId");
    TaskFailure {
        code: failure.code.clone(),
        message: failure.message.clone(),
        subtask: subtask.map(|(_, number)| number.clone()),
    }
}

/// Reads a task's spec from disk; `None` if the view is restricted, or the task is gone.
fn readable_spec(
    engine: &Engine,
    task: &TaskRecord,
    view: &TaskView,
) -> Result<Option<TaskSpec>, Error> {
    if view.is_restricted {
        return Ok(None);
    }
    Ok(engine.task_spec(task.account, task.key)?)
}

pub(in crate::api::native) fn add_spec(view: &mut TaskView, spec: TaskSpec) {
    view.output_to = spec.output_to().map(Box::new);
    // Prefer the input in the environment variable, because the name truncates a long input.
    let entry = spec.environment.into_iter().rfind(|setting| setting.name == ENTRY_VARIABLE);
    view.input = spec.display_name.clone().map(|name| entry.map_or(name, |entry| entry.value));
    view.name = spec.display_name;
    view.command = spec.command_line;
    view.row_key = spec.table_row.and_then(|table_row| table_row.key());
}

fn add_peak_memory(
    view: &mut TaskView,
    engine: &Engine,
    task: &TaskRecord,
    spec: &TaskSpec,
) -> Result<(), Error> {
    // Skip container tasks: their figures measure only the container runtime.
    if view.run_ms.is_some() && spec.container.is_none() {
        view.peak_mib = resource_usage::peak_mib(engine, task.account, task.key, task.attempt)?;
        view.awaits_usage = view.peak_mib.is_none() && resource_usage::has_just_ended(task);
    }
    Ok(())
}

fn add_fingerprint(
    view: &mut TaskView,
    fingerprinters: &mut Fingerprinters<'_>,
    task: &TaskRecord,
    spec: &TaskSpec,
) {
    let Some(fingerprinter) = fingerprinters.of(task.job) else { return };
    view.value = Some(spec.stored_value());
    if view.status.is_open()
        && let Ok(today) = fingerprinter.fingerprint(spec)
        && (view.status == TaskStatus::Waiting || today.modified < task.state_changed)
    {
        view.fingerprint = Some(today.hash);
    }
}

/// The task as the Azure Batch API writes it; `None` if it has just been deleted.
fn batch_json(
    engine: &Engine,
    task: &TaskRecord,
    view: &TaskView,
    base: &str,
) -> Result<Option<Value>, Error> {
    let spec = readable_spec(engine, task, view)?;
    let copy =
        engine.read(|cluster| Some(lookup::task_view(cluster, cluster.job(task.job)?, task)));
    let Some(task) = copy.filter(|_| spec.is_some() || view.is_restricted) else { return Ok(None) };

    let json = responses::task::to_json(base, &TaskWithSpec { task, spec });
    Ok(Some(serde_json::from_slice(&json).map_err(|_| Code::InternalError)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_a_word() {
        for (failure, expected) in [
            (FailureInfo::exit_code(3), FailureCause::ExitCode),
            (FailureInfo::wall_clock(), FailureCause::WallClock),
            (FailureInfo::wall_clock().with("SubtaskId", "1"), FailureCause::WallClock),
            (FailureInfo::ended_by_user(), FailureCause::Ended),
            (FailureInfo::over_memory(2, 1), FailureCause::Memory),
            (FailureInfo::user("CommandProgramNotFound", ""), FailureCause::Start),
        ] {
            assert_eq!(failure_cause(&failure), expected);
        }
    }
}
