//! `lote job tasks`: the tasks of a job, where they ran and how they ended.

use crate::admin::node;
use crate::{spreadsheet, times};
use lote_api::task_details::task_views::{TaskFilter, TaskPart, TaskQuery, TaskStatus, TaskView};
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client, plain_failure, plain_sentence};
use lote_client::jobs::reference;
use lote_client::jobs::views::{self, compare_task_ids};
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line, or_dash};
use lote_terminal::{Output, note, outln};
use lote_types::model::{JobState, TaskState};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of tasks in the table.
const SHOWN_MAX: usize = 10_000;
/// How long to wait for usage figures. Workers collect the usage of short tasks for two seconds
/// before they report it.
const USAGE_REPORT_DELAY: Duration = Duration::from_millis(2_300);
const CSV_COLUMNS: [&str; 8] =
    ["task", "input", "result", "exitCode", "seconds", "peakMemoryMiB", "machine", "command"];

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum TaskStateFilter {
    #[value(name = "waiting")]
    Active,
    Running,
    Completed,
    #[value(name = "done")]
    Succeeded,
    Failed,
}

impl From<TaskStateFilter> for TaskFilter {
    fn from(state: TaskStateFilter) -> TaskFilter {
        match state {
            TaskStateFilter::Active => TaskFilter::Active,
            TaskStateFilter::Running => TaskFilter::Running,
            TaskStateFilter::Completed => TaskFilter::Completed,
            TaskStateFilter::Succeeded => TaskFilter::Succeeded,
            TaskStateFilter::Failed => TaskFilter::Failed,
        }
    }
}

impl TaskStateFilter {
    fn includes(self, status: TaskStatus) -> bool {
        matches!(
            (self, status),
            (TaskStateFilter::Active, TaskStatus::Waiting | TaskStatus::NotRun)
                | (TaskStateFilter::Running, TaskStatus::Running)
                | (TaskStateFilter::Succeeded | TaskStateFilter::Completed, TaskStatus::Done)
                | (TaskStateFilter::Failed | TaskStateFilter::Completed, TaskStatus::Failed)
        )
    }
}

#[derive(Debug, clap::Args)]
pub struct JobTasksArguments {
    /// The job: @NUMBER, @last, its id or its name
    job: String,
    /// Only tasks in this state.
    #[arg(long, value_enum)]
    state: Option<TaskStateFilter>,
    /// Print all tasks as CSV: input, result, exit code, seconds, peak memory, machine and command
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: &JobTasksArguments) -> anyhow::Result<()> {
    if arguments.csv {
        return print_csv(arguments).await;
    }

    let is_json = arguments.common.output == OutputFormat::Json;
    let query = TaskQuery {
        filter: arguments.state.map(TaskFilter::from),
        limit: Some(SHOWN_MAX),
        ..TaskQuery::all(if is_json { TaskPart::BatchJson } else { TaskPart::Spec })
    };

    let client = client(&arguments.common)?;
    let job = reference::resolve_lenient(&client, &arguments.job).await?;
    let mut tasks = views::tasks_by_run(&client, &job, query).await?;

    if is_json {
        let listed: Vec<_> = tasks.iter().filter_map(|task| task.batch_json.as_ref()).collect();
        output::print_result(OutputFormat::Json, &json!({ "tasks": listed }), "")?;
    } else {
        tasks.sort_by(|left, right| compare_task_ids(&left.id, &right.id));
        let machines = fetch_node_machines(&client, &tasks).await;
        let has_ended = views::job(&client, &job).await?.state == JobState::Completed;
        let (columns, rows) = build_table(&tasks, &machines, has_ended);
        let text =
            if rows.is_empty() { "no tasks".to_owned() } else { output::table(&columns, &rows) };
        outln!("{text}");
    }

    if tasks.len() == SHOWN_MAX {
        note!(
            "this list may be incomplete; filter the tasks with --state, or print all of them with \
             --csv"
        );
    }
    Ok(())
}

async fn print_csv(arguments: &JobTasksArguments) -> anyhow::Result<()> {
    fn text(value: Option<impl ToString>) -> String {
        value.map(|value| value.to_string()).unwrap_or_default()
    }

    let client = client(&arguments.common)?;
    let job = reference::resolve_lenient(&client, &arguments.job).await?;
    let mut rows = views::task_table(&client, &job).await?;
    if rows.iter().any(|row| row.awaits_usage) && !rows.iter().any(|row| row.status.is_open()) {
        tokio::time::sleep(USAGE_REPORT_DELAY).await;
        rows = views::task_table(&client, &job).await?;
    }
    rows.retain(|row| arguments.state.is_none_or(|filter| filter.includes(row.status)));

    let cells = |row: TaskView| {
        vec![
            row.id.clone(),
            row.input_or_id().to_owned(),
            row.status.word().to_owned(),
            text(row.exit_code),
            text(row.run_ms.map(|ms| format!("{}.{:03}", ms / 1_000, ms % 1_000))),
            text(row.peak_mib),
            text(row.host),
            row.command,
        ]
    };
    spreadsheet::write(Output::Stdout, &CSV_COLUMNS, rows.into_iter().map(cells))
}

/// Maps the nodes of these tasks to their machines. Removed nodes are left out.
async fn fetch_node_machines(client: &Client, tasks: &[TaskView]) -> BTreeMap<String, String> {
    let mut pools: Vec<&str> =
        tasks.iter().filter_map(|task| Some(task.node.as_ref()?.pool.as_str())).collect();
    pools.sort_unstable();
    pools.dedup();

    let mut machines = BTreeMap::new();
    for pool in pools {
        machines.extend(node::fetch_machines(client, pool).await);
    }
    machines
}

/// Builds the task table. The columns for the reason and the name appear only if some task has a
/// value for them.
fn build_table(
    tasks: &[TaskView],
    machines: &BTreeMap<String, String>,
    job_has_ended: bool,
) -> (Vec<TableColumn<'static>>, Vec<Vec<String>>) {
    // The column EXIT already shows a failure by exit code.
    let reason = |task: &TaskView| match task.failure_code() {
        "FailureExitCode" => String::new(),
        code => plain_failure(code, task.failure_message().unwrap_or_default()),
    };
    let has_reasons = tasks.iter().any(|task| !reason(task).is_empty());
    // The display name of a task from a list is its input.
    let has_names = tasks.iter().any(|task| task.name.is_some());

    let row = |task: &TaskView| {
        let has_failed = task.status == TaskStatus::Failed;
        // Only a user who may read the job sees the result of each task.
        let status = if task.is_restricted && task.state == TaskState::Completed {
            "ended"
        } else {
            TaskStatus::from_state(task.state, has_failed, job_has_ended).word()
        };
        let node = or_dash(task.node.as_ref().map(|node| &node.id));
        let started = task.command_start();

        let mut row = vec![
            one_line(&task.id),
            status.to_owned(),
            or_dash(task.exit_code),
            plain_sentence(machines.get(&node).unwrap_or(&node)),
            or_dash(started.map(|at| format!("{} ago", times::age(at)))),
            or_dash(started.map(|at| times::elapsed(at, task.ended))),
        ];
        row.extend(has_reasons.then(|| reason(task)));
        row.extend(has_names.then(|| or_dash(task.name.as_ref())));
        row
    };

    let mut columns = vec![
        TableColumn::Name("TASK"),
        TableColumn::Whole("STATE"),
        TableColumn::Number("EXIT"),
        TableColumn::Name("MACHINE"),
        TableColumn::Number("STARTED"),
        TableColumn::Number("TOOK"),
    ];
    columns.extend(has_reasons.then_some(TableColumn::Whole("WHY")));
    columns.extend(has_names.then_some(TableColumn::Name("INPUT")));
    (columns, tasks.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_in_the_order_of_their_numbers() {
        let mut tasks = ["b", "10", "2", "007", "1", "a"];
        tasks.sort_by(|one, other| compare_task_ids(one, other));
        assert_eq!(tasks, ["1", "2", "007", "10", "a", "b"]);
    }

    #[test]
    fn a_task_is_a_line() {
        let failed = json!({
            "task": "7",
            "state": "completed",
            "status": "failed",
            "started": 1_000,
            "ended": 1_200,
            "exitCode": 1,
            "failure": { "code": "FailureExitCode" },
            "node": { "id": "tvm-1" },
        });
        let waits = json!({ "task": "8", "state": "active" });
        let machines = BTreeMap::from([("tvm-1".to_owned(), "n1".to_owned())]);
        let tasks = [failed, waits].map(|task| serde_json::from_value(task).unwrap());
        let (columns, rows) = build_table(&tasks, &machines, false);
        assert_eq!(
            (columns.len(), &rows[0][..4], &rows[0][5..]),
            (6, &["7", "failed", "1", "n1"].map(str::to_owned)[..], &["200 ms".to_owned()][..])
        );
        assert_eq!(rows[1], ["8", "waiting", "-", "-", "-", "-"]);
    }
}
