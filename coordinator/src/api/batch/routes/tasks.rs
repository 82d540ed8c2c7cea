//! Tasks (`jobs-and-tasks.md` §5).

use super::jobs::job_id_in_path as named_job;
use super::{
    changed_response, collect_page, created_response, expand_stats, field, list_response,
    partial_page_response, partial_resource_response,
};
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::json_writer::ObjectWriter;
use crate::api::batch::lookup;
use crate::api::batch::record_copies::{BatchTaskView, TaskWithSpec};
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::task::{self as requests};
use crate::api::batch::responses::task as answers;
use crate::api::native::capacity::pool_rules::operator_required_reason;
use crate::api::native::job_control::change_resources::operator_required;
use crate::api::odata::{FilterField, FilterFieldKind, FilterOperators};
use crate::auth::rights::{Right, is_allowed};
use lote_core::state::command::{SIZE_MAX, TaskAdd};
use lote_core::state::persistence::keys;
use lote_core::state::reply::RecordVersion;
use lote_core::state::{Action, Cluster, CommandOutcome, PAST_ATTEMPTS_MAX, ROW_VERSION, command};
use lote_types::model::{Attempt, TaskId, Usage};
use lote_types::protocol::codec;
use lote_types::spec::TaskSpec;
use std::cell::OnceCell;

const FILTER_FIELDS: [FilterField; 10] = [
    field("id", FilterFieldKind::Text, FilterOperators::OrderedAndPrefix),
    field("state", FilterFieldKind::Text, FilterOperators::Equality),
    field("stateTransitionTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("creationTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("lastModified", FilterFieldKind::Time, FilterOperators::Ordered),
    field("lastModifiedTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/startTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/endTime", FilterFieldKind::Time, FilterOperators::Ordered),
    field("executionInfo/exitCode", FilterFieldKind::Number, FilterOperators::Ordered),
    field("executionInfo/result", FilterFieldKind::Text, FilterOperators::Equality),
];

/// Bytes reserved in a command for everything but its tasks: account, key, job, lengths.
const COMMAND_OVERHEAD_BYTES: u64 = 256;

/// The task id in the path; an invalid id is reported as not found.
fn task_id_in_path(call: &BatchCall) -> Result<TaskId, Error> {
    Ok(TaskId::new(call.parameter(1)).map_err(|_| Code::TaskNotFound)?)
}

fn url(call: &BatchCall, task: &str) -> String {
    answers::url(&call.base, call.parameter(0), task)
}

/// Passes a task that gets no more rights than the caller has.
fn admit(call: &BatchCall, task: TaskAdd) -> Result<TaskAdd, Error> {
    if let Some(holder) = call.job_token {
        call.api.engine.read(|cluster| holder.check_task(cluster, &task.spec))?;
    }
    Ok(task)
}

pub async fn add(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let task = admit(call, requests::add(&call.body)?)?;
    let task_url = url(call, task.spec.id.as_str());
    let action = Action::TasksAdd { job: named_job(call)?, tasks: vec![task] };
    match call.propose(action).await? {
        CommandOutcome::TasksAdded(results) => match results.into_iter().next() {
            Some((_, Ok(version))) => {
                Ok(created_response(&CommandOutcome::Record(version), task_url))
            }
            Some((_, Err(refusal))) => Err(refusal.into()),
            None => Err(Code::InternalError.into()),
        },
        _ => Err(Code::InternalError.into()),
    }
}

/// The id and the result of one task in an `addtaskcollection` request.
type ItemResult = (String, Result<RecordVersion, Error>);

/// Adds up to a hundred tasks. Invalid tasks get their error at once. The rest are proposed in
/// order, in as few commands as possible, without waiting between commands.
pub async fn add_collection(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let job = named_job(call)?;
    let items = requests::collection(&call.body)?;

    let mut results: Vec<Option<ItemResult>> = Vec::with_capacity(items.len());
    let mut tasks = Vec::with_capacity(items.len());
    for item in items {
        match item.task.and_then(|task| admit(call, task)) {
            Ok(task) => {
                tasks.push((results.len(), task));
                results.push(None);
            }
            Err(error) => results.push(Some((item.id, Err(error)))),
        }
    }

    if tasks.is_empty() {
        // Nothing to propose, but the job must still exist and accept tasks.
        let check_job = |cluster: &Cluster| {
            lookup::job_record(cluster, call.account, call.parameter(0))
                .map(|job| job.takes_tasks())
        };
        call.read(check_job).await???;
    }

    let proposals = split_into_batches(tasks, call.body.len() as u64).into_iter().map(|batch| {
        let (indexes, batch): (Vec<usize>, Vec<TaskAdd>) = batch.into_iter().unzip();
        let ids: Vec<String> = batch.iter().map(|task| task.spec.id.to_string()).collect();
        let action = Action::TasksAdd { job: job.clone(), tasks: batch };
        async move { (indexes, ids, call.propose(action).await) }
    });

    for (indexes, ids, outcome) in futures::future::join_all(proposals).await {
        let outcomes = task_results(outcome, ids.len())?;
        for ((index, id), outcome) in indexes.into_iter().zip(ids).zip(outcomes) {
            if let Some(result) = results.get_mut(index) {
                *result = Some((id, outcome));
            }
        }
    }

    let rows: Vec<Vec<u8>> = results
        .iter()
        .flatten()
        .map(|result| super::row(None, |object| write_item_result(object, call, result)))
        .collect();
    Ok(list_response(call, "taskaddresult", &rows, None))
}

/// Converts one command's outcome into a result for each of its tasks. "Too large" fails only these
/// tasks, so that the request's other tasks are still added; any other error fails the whole
/// request.
fn task_results(
    outcome: Result<CommandOutcome, Error>,
    count: usize,
) -> Result<Vec<Result<RecordVersion, Error>>, Error> {
    match outcome {
        Ok(CommandOutcome::TasksAdded(results)) => {
            Ok(results.into_iter().map(|(_, result)| result.map_err(Error::from)).collect())
        }
        Ok(_) => Err(Code::InternalError.into()),
        Err(error) if error.code == Code::RequestBodyTooLarge => Ok(vec![Err(error); count]),
        Err(error) => Err(error),
    }
}

/// Splits tasks into batches that each fit into one command. Encoded tasks are at most a few times
/// as large as the request's JSON, so the tasks of a small body need not be measured.
fn split_into_batches<T>(tasks: Vec<(T, TaskAdd)>, body_bytes: u64) -> Vec<Vec<(T, TaskAdd)>> {
    const PER_TASK: u64 = 128;
    const GROWTH_MAX: u64 = 5;

    let capacity = SIZE_MAX - COMMAND_OVERHEAD_BYTES;
    if tasks.is_empty() {
        return Vec::new();
    }
    if GROWTH_MAX * body_bytes + PER_TASK * tasks.len() as u64 <= capacity {
        return vec![tasks];
    }

    let mut batches = vec![Vec::new()];
    let mut used = 0;
    for (index, task) in tasks {
        let size =
            codec::encode(command::VERSION, &task).map_or(capacity, |bytes| bytes.len() as u64);
        if used + size > capacity && used > 0 {
            batches.push(Vec::new());
            used = 0;
        }
        used += size;
        if let Some(batch) = batches.last_mut() {
            batch.push((index, task));
        }
    }

    batches
}

fn write_item_result(object: &mut ObjectWriter, call: &BatchCall, (id, result): &ItemResult) {
    let status = match result {
        Ok(_) => "success",
        Err(error) if error.code.status() >= 500 && error.code != Code::NotImplemented => {
            "servererror"
        }
        Err(_) => "clienterror",
    };

    object.text("status", status);
    object.text("taskId", id);
    match result {
        Ok(version) => {
            object.text("eTag", &version.etag_text());
            object.time("lastModified", version.modified);
            object.text("location", &url(call, id));
        }
        Err(error) => object.object("error", |object| error.write(object, "", call.now)),
    }
}

fn write(object: &mut ObjectWriter, call: &BatchCall, view: &TaskWithSpec) {
    answers::write(object, &call.base, view);
    expand_stats(object, call, &url(call, view.task.record.id.as_str()), &view.task.stats);
}

pub async fn list(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let filter = call.query.filter(&FILTER_FIELDS)?;
    let page = collect_page(call, super::PAGE_MAX, |cluster, cursor, limit| {
        lookup::tasks(cluster, call.account, call.parameter(0), cursor, limit, filter.as_ref())
    });
    let (tasks, next) = page.await?;

    let select = call.select(&call.subject, &answers::PUBLIC_PROPERTIES);
    let needs_spec = answers::needs_spec(select.as_ref());
    let mut views = Vec::with_capacity(tasks.len());
    for mut task in tasks {
        read_usage(call, &mut task)?;
        let spec = if needs_spec { read_spec(call, &task)? } else { None };
        // Skip a task whose spec is not on disk: it was just deleted, or its creation is not
        // acknowledged yet.
        if spec.is_some() || !needs_spec {
            views.push(TaskWithSpec { task, spec });
        }
    }

    let write = |object: &mut ObjectWriter, task: &TaskWithSpec| write(object, call, task);
    Ok(partial_page_response(call, "tasks", (views, next), |_| select.clone(), write))
}

/// Adds the usage of the task's latest attempts, if the client asks for statistics.
fn read_usage(call: &BatchCall, task: &mut BatchTaskView) -> Result<(), Error> {
    if !call.query.expands_stats().unwrap_or(false) {
        return Ok(());
    }

    let attempts = task.record.attempt.0.min(PAST_ATTEMPTS_MAX);
    for attempt in (1..=attempts).map(Attempt) {
        let Some(row) =
            call.api.engine.cold(&keys::usage(call.account, task.record.key, attempt))?
        else {
            continue;
        };
        match codec::decode::<Usage>(ROW_VERSION, &row, codec::LIMIT_DEFAULT) {
            Ok(usage) => task.stats.used.add(&usage),
            Err(error) => {
                tracing::error!(
                    %error,
                    task = %task.record.key,
                    "could not read the resource usage of a task; the response omits the task's \
                     statistics"
                )
            }
        }
    }
    Ok(())
}

fn read_spec(call: &BatchCall, task: &BatchTaskView) -> Result<Option<TaskSpec>, Error> {
    Ok(call.api.engine.task_spec(call.account, task.record.key)?)
}

async fn read_task(call: &BatchCall<'_>) -> Result<BatchTaskView, Error> {
    let find_task = |cluster: &Cluster| {
        lookup::task(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    call.read(find_task).await?
}

pub async fn get(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    call.query.expands_stats()?;
    let mut task = read_task(call).await?;
    let version = task.record.version;
    call.check_read(version)?;

    read_usage(call, &mut task)?;
    let select = call.select(&call.subject, &answers::PUBLIC_PROPERTIES);
    let spec = if answers::needs_spec(select.as_ref()) {
        Some(read_spec(call, &task)?.ok_or(Code::TaskNotFound)?)
    } else {
        None
    };

    let view = TaskWithSpec { task, spec };
    let response = partial_resource_response(call, "tasks/@Element", select, |object| {
        write(object, call, &view)
    });
    Ok(response.version(version))
}

/// Lists a task's subtasks, without subtask 0 (on the primary node). The list is empty for a
/// single-node task.
pub async fn subtasks(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let find_subtasks = |cluster: &Cluster| {
        lookup::subtasks(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    let (task, subtasks) = call.read(find_subtasks).await??;

    let select = call.query.select();
    let write = |subtask| {
        super::row(select.as_ref(), |object| {
            answers::write_subtask(object, &call.base, &task, subtask)
        })
    };
    let rows: Vec<Vec<u8>> = subtasks.iter().map(write).collect();
    Ok(list_response(call, "subtasks", &rows, None))
}

pub async fn put(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let (max_wall_clock, retention, max_retry_count) = requests::put(&call.body)?;
    let job = named_job(call)?;
    let task = task_id_in_path(call)?;
    let condition = call.condition()?;

    if !is_allowed(&call.who, Right::Operate, None, false) {
        let reason = call.api.engine.read(|cluster| {
            let task = cluster.task_by_id(cluster.job_by_id(call.account, &job)?.key, &task)?;
            operator_required_reason(cluster, task, max_wall_clock, &OnceCell::new())
        });
        if let Some(reason) = reason {
            return Err(operator_required(&task, &reason));
        }
    }

    let action =
        Action::TaskPut { job, task, condition, max_wall_clock, retention, max_retry_count };
    Ok(changed_response(&call.propose(action).await?, call.address.clone()))
}

pub async fn terminate(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let job = named_job(call)?;
    let task = task_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::TaskTerminate { job, task, condition }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

pub async fn reactivate(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let job = named_job(call)?;
    let task = task_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::TaskReactivate { job, task, condition }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

/// A Lote extension: as [`reactivate`], but a running task is ended first.
pub async fn requeue(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let job = named_job(call)?;
    let task = task_id_in_path(call)?;
    let condition = call.condition()?;
    let outcome = call.propose(Action::TaskRequeue { job, task, condition }).await?;
    Ok(changed_response(&outcome, call.address.clone()))
}

pub async fn delete(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let job = named_job(call)?;
    let task = task_id_in_path(call)?;
    let condition = call.condition()?;
    call.propose(Action::TaskDelete { job, task, condition }).await?;
    Ok(BatchResponse::empty(200))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Span;

    fn task(command_bytes: usize) -> TaskAdd {
        let body = serde_json::json!({"id": "t", "commandLine": "x".repeat(command_bytes)});
        let add = requests::add(body.to_string().as_bytes()).unwrap();
        assert_eq!(add.max_wall_clock, Span::UNLIMITED);
        add
    }

    #[test]
    fn parts_keep_their_order_and_fit_into_commands() {
        let check = |sizes: &[usize], expected: &[usize]| {
            let tasks: Vec<_> = sizes.iter().map(|size| task(*size)).enumerate().collect();
            let parts = split_into_batches(tasks, sizes.iter().sum::<usize>() as u64);
            assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), expected, "{sizes:?}");
            let order: Vec<usize> = parts.iter().flatten().map(|(index, _)| *index).collect();
            assert_eq!(order, (0..sizes.len()).collect::<Vec<_>>());
            for batch in parts {
                let tasks: Vec<TaskAdd> = batch.into_iter().map(|(_, task)| task).collect();
                let fits = codec::encode(1, &tasks).unwrap().len() as u64 + COMMAND_OVERHEAD_BYTES
                    <= SIZE_MAX;
                assert!(fits || tasks.len() == 1);
            }
        };
        check(&[], &[]);
        check(&[10; 100], &[100]);
        check(&[2_000; 100], &[100]);
        check(&[10_000; 100], &[26, 26, 26, 22]);
        check(&[300_000, 10, 300_000], &[1, 1, 1]);
        check(&[10, 300_000, 10], &[1, 1, 1]);
    }
}
