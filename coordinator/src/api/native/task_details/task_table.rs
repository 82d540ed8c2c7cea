//! `/lote/jobs/{job}/table`: the input, command and result of each task of a job, by its latest
//! run, in pages.

use crate::api::batch::access::{self, AccessProperties};
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, lookup};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::job_control::submission::specs::ENTRY_VARIABLE;
use crate::api::native::job_status::inspect;
use crate::api::native::task_details::resource_usage;
use crate::auth::rights::{ResourceRef, Right};
use crate::engine::Engine;
use crate::stored_jobs::fingerprint::Fingerprinters;
use actix_web::web;
use lote_api::routes;
use lote_api::task_details::task_table::{TaskPage, TaskRow, TaskStatus};
use lote_core::state::{Cluster, TaskPlace, TaskRecord};
use lote_types::model::{TaskId, TaskResult, TaskState};
use serde::Deserialize;

/// Maximum number of tasks on a page.
const TASKS_MAX: usize = 1_000;
/// Number of bytes of commands and inputs after which a page ends.
const BYTES_MAX: usize = 1 << 20;

/// Registers the route; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::TASK_TABLE, RouteAccess::May(Right::Read), get);
}

#[derive(Debug, Deserialize)]
struct TaskTableQuery {
    after: Option<String>,
}

async fn get(
    caller: BatchCaller,
    job: web::Path<String>,
    query: web::Query<TaskTableQuery>,
    api: web::Data<BatchApi>,
) -> Result<TaskPage, Error> {
    web::block(move || build_page(&api.engine, &caller, &job, query.after.as_deref()))
        .await
        .map_err(|_| Code::InternalError)?
}

pub(in crate::api::native) fn task_status(cluster: &Cluster, task: &TaskRecord) -> TaskStatus {
    let has_failed = task.place == TaskPlace::Completed { result: TaskResult::Failure };
    let job_has_ended = cluster.job(task.job).is_none_or(|job| job.takes_tasks().is_err());
    TaskStatus::from_state(task.state(), has_failed, job_has_ended)
}

/// Builds one page of the table. Reads from disk.
pub fn build_page(
    engine: &Engine,
    caller: &BatchCaller,
    job: &str,
    after: Option<&str>,
) -> Result<TaskPage, Error> {
    let parse_id =
        |id| TaskId::new(id).map_err(|error| Error::property("after", id, error.to_string()));
    let after = after.map(parse_id).transpose()?;

    let tasks: Vec<(TaskRecord, TaskRow)> = engine.read(|cluster| {
        let job = lookup::job_key(cluster, caller.account, job)?;
        let principal = caller.who(cluster);
        for run in cluster.runs(job) {
            access::check(
                &principal,
                Right::Read,
                ResourceRef::Job(run.id.as_str()),
                &AccessProperties::of(&run.spec),
            )?;
        }

        let tasks = cluster.latest_tasks(job, after.as_ref()).take(TASKS_MAX + 1);
        Ok::<_, Error>(tasks.map(|task| (task.clone(), task_row(cluster, task))).collect())
    })?;

    let mut page = TaskPage::default();
    let mut bytes = 0;
    let mut fingerprinters = Fingerprinters::new(engine);
    for (task, mut row) in tasks {
        if page.tasks.len() == TASKS_MAX || bytes > BYTES_MAX {
            page.next = page.tasks.last().map(|last| last.id.clone());
            break;
        }

        let spec = engine.task_spec(caller.account, task.key)?.ok_or(Code::TaskNotFound)?;
        // Skip container tasks: their figures measure only the container runtime.
        if row.run_ms.is_some() && spec.container.is_none() {
            row.peak_mib =
                resource_usage::peak_mib(engine, caller.account, task.key, task.attempt)?;
            row.awaits_usage = row.peak_mib.is_none() && resource_usage::has_just_ended(&task);
        }

        if let Some(fingerprinter) = fingerprinters.of(task.job) {
            row.value = Some(spec.stored_value());
            if row.status.is_open()
                && let Ok(today) = fingerprinter.fingerprint(&spec)
                && (row.status == TaskStatus::Waiting || today.modified < task.state_changed)
            {
                row.fingerprint = Some(today.hash);
            }
        }

        row.is_redirected = spec.output_to().is_some();
        // Prefer the input in the environment variable, because the display name truncates a long
        // input.
        let entry = spec.environment.into_iter().rfind(|setting| setting.name == ENTRY_VARIABLE);
        row.input = spec.display_name.map(|name| entry.map_or(name, |entry| entry.value));
        row.command = spec.command_line;
        row.row_key = spec.table_row.and_then(|table_row| table_row.key());

        bytes += row.command.len() + row.input_or_id().len();
        bytes += row.row_key.as_ref().map_or(0, |key| key.path.len() + key.first_cell.len());
        page.tasks.push(row);
    }

    Ok(page)
}

fn task_row(cluster: &Cluster, task: &TaskRecord) -> TaskRow {
    let has_ended = task.state() == TaskState::Completed;
    let warm_task = cluster.ran_in(task.key);
    let node = warm_task.unwrap_or(task).last_node.filter(|_| task.state() != TaskState::Active);
    TaskRow {
        id: task.id.to_string(),
        run: cluster.job(task.job).map(|run| run.id.to_string()).unwrap_or_default(),
        status: task_status(cluster, task),
        exit_code: task.exit_code.filter(|_| has_ended),
        run_ms: task
            .ended
            .zip(task.started)
            .filter(|_| has_ended)
            .map(|(end, start)| end.since_ms(start)),
        machine: node.map(|node| inspect::machine_name(cluster, node)),
        ran_in: warm_task.map(|warm_task| warm_task.id.to_string()),
        ..TaskRow::default()
    }
}
