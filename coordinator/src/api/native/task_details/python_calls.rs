//! The routes of `lote.Executor`: the states of a job's calls, the port of a task that may stay
//! warm, and the loans of a warm task ([`lote_core::state::tasks::warm_tasks`]).

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_status::job_overview::silent_machine;
use crate::auth::rights::Right;
use actix_web::web;
use futures::TryStreamExt;
use lote_api::actions::runs_python_call;
use lote_api::job_control::task_ranges::TaskRanges;
use lote_api::job_status::job_overview::SilentMachine;
use lote_api::routes;
use lote_api::task_details::python_calls::{
    CallAttempt, CallPhase, CallStates, DemandOnTask, LoanRequest, Loans,
};
use lote_core::scheduling::{OtherWaitingJobs, RoomDemand};
use lote_core::state::tasks::warm_tasks::LoanChange;
use lote_core::state::{Action, Cluster, RECORDS_MAX, TaskPlace, TaskRecord};
use lote_types::model::{Attempt, AttemptRef, JobKey, TaskId, TaskKey, TaskResult, task_directory};
use std::ops::ControlFlow;

/// Maximum number of tasks in each list of a request. No job of an executor has more.
const TASKS_MAX: u64 = 10_000;
/// The length of the file with a port: five digits and a line end.
const PORT_BYTES_MAX: u64 = 6;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::CALL_STATES, RouteAccess::May(Right::Read), get_states);
    config.serve(routes::CALL_PORT, RouteAccess::May(Right::Change), get_port);
    config.serve(routes::CHANGE_LOANS, RouteAccess::May(Right::Change), change_loans);
}

fn number_of(task: &TaskRecord) -> Option<u64> {
    task.id.number()?.try_into().ok()
}

async fn get_states(
    caller: BatchCaller,
    job: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<CallStates, Error> {
    api.engine.linearize().await?;
    let (key, has_ended, has_snapshot) = api.engine.read(|cluster| {
        let job = lookup::job_record(cluster, caller.account, &job)?;
        Ok::<_, Error>((job.key, job.takes_tasks().is_err(), job.spec.snapshot.is_some()))
    })?;

    let (succeeded, failed) = read_ended_tasks(&api, key).await;

    let now = (api.clock)();
    Ok(api.engine.read(|cluster| {
        let on_nodes = cluster.tasks_on_nodes(key, TaskKey::default());
        let mut others = cluster.job(key).map(|job| OtherWaitingJobs::beside(cluster, job, now));
        let attempts =
            on_nodes.filter_map(|task| describe_attempt(cluster, task, others.as_mut()?));
        let silent = silent_machine(cluster, key, api.lease_ms, now);
        CallStates {
            has_ended,
            has_snapshot,
            succeeded,
            failed,
            attempts: attempts.collect(),
            waiting: cluster.count_waiting_for_room(key),
            silent_machine: silent
                .filter(SilentMachine::is_worth_a_note)
                .map(|machine| machine.to_string()),
        }
    }))
}

/// Returns the tasks that have succeeded, and those that have failed.
async fn read_ended_tasks(api: &BatchApi, job: JobKey) -> (TaskRanges, TaskRanges) {
    let mut succeeded = Vec::new();
    let mut failed = Vec::new();
    let mut cursor = None;

    let reading = api.engine.read_in_batches(|cluster, budget| {
        let start_after = cursor.take();
        for task in cluster.tasks_of(job, start_after.as_ref()) {
            match task.place {
                TaskPlace::Completed { result: TaskResult::Success } => {
                    succeeded.extend(number_of(task))
                }
                TaskPlace::Completed { .. } => failed.extend(number_of(task)),
                _ => {}
            }
            if budget.is_over() {
                cursor = Some(task.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    reading.await;

    (TaskRanges::from_iter(succeeded), TaskRanges::from_iter(failed))
}

fn describe_attempt(
    cluster: &Cluster,
    task: &TaskRecord,
    others: &mut OtherWaitingJobs,
) -> Option<CallAttempt> {
    let phase = match task.place {
        TaskPlace::Assigned { .. } if cluster.may_be_prefetched(task) => CallPhase::Prefetched,
        TaskPlace::Assigned { .. } | TaskPlace::Preparing { .. } => CallPhase::Starting,
        TaskPlace::Running { .. } | TaskPlace::Coordinating { .. } => CallPhase::Running,
        _ => CallPhase::Ending,
    };
    let demand = Some(describe_demand(others.demand_on(task)));
    Some(CallAttempt { task: number_of(task)?, attempt: task.attempt.0, phase, demand })
}

fn describe_demand(RoomDemand { is_awaited, gap_ms }: RoomDemand) -> DemandOnTask {
    DemandOnTask { is_awaited, gap_ms }
}

/// Reads the port from the task's working directory. Azure's routes for files refuse that until the
/// node has reported the task's start.
async fn get_port(
    caller: BatchCaller,
    path: web::Path<(String, String, u32)>,
    api: web::Data<BatchApi>,
) -> Result<Option<u16>, Error> {
    let (job, task, attempt) = path.into_inner();
    api.engine.linearize().await?;
    let task = api.engine.read(|cluster| lookup::task(cluster, caller.account, &job, &task))?;

    let node = task.record.held_by().filter(|_| task.record.attempt == Attempt(attempt));
    let node = node.ok_or_else(|| {
        Error::new(Code::OperationInvalidForCurrentState).because("The attempt is not on a node.")
    })?;

    let file = format!("{}/wd/port-{attempt}", task_directory(&task.job, &task.record.id));
    let content = api.files.read(node, &file, 0, None).await.ok();
    let Some(content) = content.filter(|content| content.length <= PORT_BYTES_MAX) else {
        return Ok(None);
    };

    let bytes = content.bytes.map_ok(Vec::from).try_concat().await.unwrap_or_default();
    // The line end shows that the file is complete.
    Ok(String::from_utf8_lossy(&bytes).strip_suffix('\n').and_then(|port| port.parse().ok()))
}

async fn change_loans(
    caller: BatchCaller,
    path: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
    SignedJson(request): SignedJson<LoanRequest>,
) -> Result<Loans, Error> {
    let lists = [&request.succeeded, &request.failed, &request.given_back, &request.except];
    if lists.iter().any(|tasks| tasks.count() > TASKS_MAX) {
        let reason = format!("A list may have at most {TASKS_MAX} tasks; send several requests.");
        return Err(Error::new(Code::InvalidRequestBody).because(reason));
    }

    let (job, task) = path.into_inner();
    api.engine.linearize().await?;
    let task = api.engine.read(|cluster| lookup::task(cluster, caller.account, &job, &task))?;
    let spec = api.engine.task_spec(caller.account, task.record.key)?;
    if !spec.is_some_and(|spec| runs_python_call(&spec.command_line)) {
        let reason = "Only a task of lote.Executor can do the work of other tasks.";
        return Err(Error::new(Code::OperationInvalidForCurrentState).because(reason));
    }

    let job = task.record.job;
    let borrower = AttemptRef { task: task.record.key, attempt: Attempt(request.attempt) };
    for change in api.engine.read(|cluster| split_request(cluster, job, borrower, &request)) {
        api.engine.propose(caller.account, Action::Loans { borrower, change }).await??;
    }

    api.engine.linearize().await?;
    let now = (api.clock)();
    Ok(api.engine.read(|cluster| Loans {
        borrowed: cluster.open_loans(borrower).filter_map(number_of).collect(),
        waiting: cluster.count_waiting_for_room(job),
        may_continue: cluster.is_warm(borrower) && cluster.may_borrow(borrower),
        time_limit_ms: task.record.time_limit_ms(),
        demand: cluster.job(job).zip(cluster.task(borrower.task)).map(|(job, task)| {
            describe_demand(OtherWaitingJobs::beside(cluster, job, now).demand_on(task))
        }),
    }))
}

/// Turns a request into changes that each fit one command.
fn split_request(
    cluster: &Cluster,
    job: JobKey,
    borrower: AttemptRef,
    request: &LoanRequest,
) -> Vec<LoanChange> {
    let keys_of = |ranges: &TaskRanges| -> Vec<TaskKey> {
        let ids = ranges.numbers().map(TaskId::of_number);
        ids.filter_map(|id| Some(cluster.task_by_id(job, &id)?.key)).collect()
    };
    let mut changes = Vec::new();

    let awaits_files = request.awaits_files;
    for (ended, exit_code) in [(&request.succeeded, 0), (&request.failed, request.exit_code)] {
        for tasks in keys_of(ended).chunks(RECORDS_MAX) {
            changes.push(LoanChange::End { tasks: tasks.to_vec(), exit_code, awaits_files });
        }
    }
    for tasks in keys_of(&request.given_back).chunks(RECORDS_MAX) {
        changes.push(LoanChange::GiveBack { tasks: tasks.to_vec() });
    }

    let available = cluster.count_waiting_for_room(job).min(TASKS_MAX) as u32;
    let mut wanted = request.wanted.min(available);
    if wanted == 0 && !cluster.is_warm(borrower) {
        changes.push(LoanChange::Take { count: 0, except: Vec::new() });
    }

    let except = keys_of(&request.except);
    while wanted > 0 {
        let count = wanted.min(RECORDS_MAX as u32);
        changes.push(LoanChange::Take { count, except: except.clone() });
        wanted -= count;
    }
    changes
}
