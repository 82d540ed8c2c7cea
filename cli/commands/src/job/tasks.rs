//! `lote job tasks`: the tasks of a job, where they ran and how they ended.

use crate::operate::node;
use crate::{spreadsheet, times};
use lote_api::states::NamedState;
use lote_api::tasks::{TaskRow, TaskStatus};
use lote_client::Client;
use lote_client::jobs::reference;
use lote_client::jobs::runs::{self, Latest, by_number};
use lote_client::options::{ClientOptions, client, plain_failure, plain_sentence};
use lote_terminal::output::{self, Column, Output, cell};
use lote_types::model::{JobState, TaskState};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of tasks in the table.
const SHOWN_MAX: usize = 10_000;
/// How long to wait for usage figures. Workers collect the usage of short tasks for two seconds
/// before they report it.
const USAGE_WITHIN: Duration = Duration::from_millis(2_300);
const CSV_COLUMNS: [&str; 8] =
    ["task", "input", "result", "exitCode", "seconds", "peakMemoryMiB", "machine", "command"];

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Which {
    #[value(name = "waiting", alias = "active")]
    Active,
    Running,
    Completed,
    #[value(name = "done", alias = "succeeded")]
    Succeeded,
    Failed,
}

impl Which {
    fn includes(self, status: TaskStatus) -> bool {
        matches!(
            (self, status),
            (Which::Active, TaskStatus::Waiting | TaskStatus::NotRun)
                | (Which::Running, TaskStatus::Running)
                | (Which::Succeeded | Which::Completed, TaskStatus::Done)
                | (Which::Failed | Which::Completed, TaskStatus::Failed)
        )
    }
}

#[derive(Debug, clap::Args)]
pub struct Tasks {
    /// Id of the job, @NUMBER or @last
    job: String,
    /// Only tasks in this state.
    #[arg(long, value_enum)]
    state: Option<Which>,
    /// Print all tasks as CSV: input, result, exit code, seconds, peak memory, machine and command
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(tasks: &Tasks) -> anyhow::Result<()> {
    if tasks.csv {
        return print_csv(tasks).await;
    }

    let filter = match tasks.state {
        None => "",
        Some(Which::Active) => "?$filter=state eq 'active'",
        Some(Which::Running) => "?$filter=state eq 'running'",
        Some(Which::Completed) => "?$filter=state eq 'completed'",
        Some(Which::Succeeded) => "?$filter=executionInfo/result eq 'success'",
        Some(Which::Failed) => "?$filter=executionInfo/result eq 'failure'",
    };

    let client = client(&tasks.common)?;
    let job = reference::to_read(&client, &tasks.job).await?;
    let mut found = Latest::of(&client, &job).await?.tasks(&client, filter, SHOWN_MAX).await?;

    if tasks.common.output == Output::Json {
        output::say(Output::Json, &json!({ "tasks": found }), "")?;
    } else {
        found.sort_by(|one, other| by_number(&cell(&one["id"]), &cell(&other["id"])));
        let machines = machines_of(&client, &found).await;
        let has_ended = runs::of(&client, &job).await?.state == JobState::Completed;
        let (columns, rows) = table(&found, &machines, has_ended);
        let text =
            if rows.is_empty() { "no tasks".to_owned() } else { output::table(&columns, &rows) };
        println!("{text}");
    }

    if found.len() == SHOWN_MAX {
        eprintln!("lote: there may be more; --state narrows it down, and --csv prints all");
    }
    Ok(())
}

async fn print_csv(tasks: &Tasks) -> anyhow::Result<()> {
    fn text(value: Option<impl ToString>) -> String {
        value.map(|value| value.to_string()).unwrap_or_default()
    }

    let client = client(&tasks.common)?;
    let job = reference::to_read(&client, &tasks.job).await?;
    let mut rows = runs::rows(&client, &job).await?;
    if rows.iter().any(|row| row.awaits_usage) && !rows.iter().any(|row| row.status.is_open()) {
        tokio::time::sleep(USAGE_WITHIN).await;
        rows = runs::rows(&client, &job).await?;
    }
    rows.retain(|row| tasks.state.is_none_or(|wanted| wanted.includes(row.status)));

    let cells = |row: TaskRow| {
        vec![
            row.id.clone(),
            row.input_or_id().to_owned(),
            row.status.word().to_owned(),
            text(row.exit_code),
            text(row.run_ms.map(|ms| format!("{}.{:03}", ms / 1_000, ms % 1_000))),
            text(row.peak_mib),
            text(row.machine),
            row.command,
        ]
    };
    spreadsheet::write(std::io::stdout(), &CSV_COLUMNS, rows.into_iter().map(cells))
}

/// Maps the nodes of these tasks to their machines. Removed nodes are left out.
async fn machines_of(client: &Client, tasks: &[Value]) -> BTreeMap<String, String> {
    let mut pools: Vec<&str> =
        tasks.iter().filter_map(|task| task["nodeInfo"]["poolId"].as_str()).collect();
    pools.sort_unstable();
    pools.dedup();

    let mut machines = BTreeMap::new();
    for pool in pools {
        machines.extend(node::machines(client, pool).await);
    }
    machines
}

/// Builds the task table. The columns for the reason and the name appear only if some task has a
/// value for them.
fn table(
    tasks: &[Value],
    machines: &BTreeMap<String, String>,
    job_has_ended: bool,
) -> (Vec<Column<'static>>, Vec<Vec<String>>) {
    // The column EXIT already shows a failure by exit code.
    let why = |task: &Value| {
        let failure = &task["executionInfo"]["failureInfo"];
        let code = failure["code"].as_str().unwrap_or_default();
        if code == "FailureExitCode" {
            String::new()
        } else {
            plain_failure(code, failure["message"].as_str().unwrap_or_default())
        }
    };
    let have_why = tasks.iter().any(|task| !why(task).is_empty());
    // The display name of a task from a list is its input.
    let have_names = tasks.iter().any(|task| task["displayName"].is_string());

    let row = |task: &Value| {
        let info = &task["executionInfo"];
        let state =
            task["state"].as_str().and_then(TaskState::from_name).unwrap_or(TaskState::Active);
        let status = TaskStatus::of(state, info["result"] == "failure", job_has_ended);
        let node = cell(&task["nodeInfo"]["nodeId"]);
        let machine = plain_sentence(machines.get(&node).unwrap_or(&node));
        // A requeued task still has the start time of its previous attempt.
        let has_begun = task["state"] != "active" && !info["startTime"].is_null();
        let time = |text: String| if has_begun { text } else { "-".to_owned() };

        let mut row = vec![
            cell(&task["id"]),
            status.word().to_owned(),
            cell(&info["exitCode"]),
            machine,
            time(times::ago(&info["startTime"])),
            time(times::took(&info["startTime"], &info["endTime"])),
        ];
        row.extend(have_why.then(|| why(task)));
        row.extend(have_names.then(|| cell(&task["displayName"])));
        row
    };

    let mut columns = vec![
        Column::Name("TASK"),
        Column::Whole("STATE"),
        Column::Number("EXIT"),
        Column::Name("MACHINE"),
        Column::Number("STARTED"),
        Column::Number("TOOK"),
    ];
    columns.extend(have_why.then_some(Column::Words("WHY")));
    columns.extend(have_names.then_some(Column::Words("INPUT")));
    (columns, tasks.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_in_the_order_of_their_numbers() {
        let mut tasks = ["b", "10", "2", "007", "1", "a"];
        tasks.sort_by(|one, other| by_number(one, other));
        assert_eq!(tasks, ["1", "2", "007", "10", "a", "b"]);
    }

    #[test]
    fn a_task_is_a_line() {
        let times =
            json!({ "startTime": "2026-12-22T18:46:35Z", "endTime": "2026-12-22T18:46:35.2Z" });
        let mut failed = json!({ "id": "7", "state": "completed", "executionInfo": times, "nodeInfo": { "nodeId": "tvm-1" } });
        failed["executionInfo"]["result"] = json!("failure");
        failed["executionInfo"]["exitCode"] = json!(1);
        failed["executionInfo"]["failureInfo"] = json!({ "code": "FailureExitCode" });
        let waits = json!({ "id": "8", "state": "active" });
        let machines = BTreeMap::from([("tvm-1".to_owned(), "n1".to_owned())]);
        let (columns, rows) = table(&[failed, waits], &machines, false);
        assert_eq!(
            (columns.len(), &rows[0][..4], &rows[0][5..]),
            (6, &["7", "failed", "1", "n1"].map(str::to_owned)[..], &["200 ms".to_owned()][..])
        );
        assert_eq!(rows[1], ["8", "waiting", "-", "-", "-", "-"]);
    }
}
