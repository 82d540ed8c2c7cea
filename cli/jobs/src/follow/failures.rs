//! Shows why tasks failed, with their last output. The cluster groups equal failures.

use super::task::CLOSED_PIPE_EXIT_CODE;
use super::{last_output, stored_files};
use lote_api::job_status::jobs::{FailureGroupList, FailureSummary};
use lote_api::routes;
use lote_client::batch_types::BatchTask;
use lote_client::common_options::{
    ClientOptions, client, plain_failure_with_cause, plain_sentence, stdout_is_terminal,
};
use lote_client::jobs::latest_runs::LatestRuns;
use lote_client::jobs::{details, python_calls, reference};
use lote_client::{Client, encode_segment, error_status};
use lote_terminal::output::{self, one_line, or_dash, table};
use lote_terminal::{note, outln, say};
use lote_types::model::{EndCause, FailureInfo};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

/// Maximum number of failed tasks that are listed individually.
const LISTED_TASKS_MAX: usize = 200;
/// Maximum number of groups whose task names are fetched.
const NAMED_GROUPS_MAX: usize = 20;
/// Maximum number of groups whose standard output is quoted.
const QUOTED_GROUPS_MAX: usize = 3;
/// Higher numbers belong to the groups of a job's later runs.
const FIRST_RUN_GROUP_MAX: u32 = 1_000;
/// Poll interval for a task's last output, which arrives shortly after the task's end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 20;
/// The start of the line that Lote adds to the log of a task that it kills.
const OWN_ERROR_PREFIX: &str = "lote: error: ";

pub(crate) const CLOSED_PIPE_HINT: &str = "exit code 141 means that a command such as `head` \
    closed a pipe early; if that is intended, begin the line with `set +o pipefail;`";

/// The rows of a job's table of failures, which add up to its failed tasks: the groups, largest
/// first, and then the tasks that are in none. `is_patient` gives those a moment to join theirs.
pub async fn fetch_rows(
    client: &Client,
    job: &str,
    is_patient: bool,
) -> anyhow::Result<Vec<FailureSummary>> {
    let mut polls = 0;
    let (list, reason) = loop {
        let list = match client.ask_patiently(routes::FAILURE_GROUPS.at([job])).await {
            Err(error) if error_status(&error) == Some(403) => {
                break (fetch_count(client, job).await?, "only the job's owner can see this");
            }
            response => response?,
        };

        polls += 1;
        if !is_patient || polls == POLLS_MAX || task_count(&list.groups) >= list.failed {
            break (list, "see `lote job tasks`");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    let mut rows = add_task_names(client, job, [list.groups, list.ungrouped].concat()).await?;
    let count = list.failed.saturating_sub(task_count(&rows));
    if count > 0 {
        rows.push(FailureSummary { count, said: reason.to_owned(), ..FailureSummary::default() });
    }
    Ok(rows)
}

/// The number of failed tasks, which every user may see.
async fn fetch_count(client: &Client, job: &str) -> anyhow::Result<FailureGroupList> {
    let job = details(client, job).await?;
    let counts = job.with_retries.and_then(|summary| summary.counts).unwrap_or(job.counts);
    Ok(FailureGroupList { failed: counts.failed, ..FailureGroupList::default() })
}

fn task_count(rows: &[FailureSummary]) -> u64 {
    rows.iter().map(|row| row.count).sum()
}

pub(crate) fn only_groups(rows: &[FailureSummary]) -> Vec<FailureSummary> {
    rows.iter().filter(|row| row.group > 0).cloned().collect()
}

/// The failure groups of a job, without the failed tasks that are in no group yet.
pub async fn fetch_groups_so_far(
    client: &Client,
    job: &str,
) -> anyhow::Result<Vec<FailureSummary>> {
    Ok(only_groups(&fetch_rows(client, job, false).await?))
}

/// Adds the display names of the tasks that the groups list. A task from a list is named after its
/// input.
async fn add_task_names(
    client: &Client,
    job: &str,
    mut groups: Vec<FailureSummary>,
) -> anyhow::Result<Vec<FailureSummary>> {
    'groups: for group in groups.iter_mut().take(NAMED_GROUPS_MAX) {
        let mut names = BTreeMap::new();
        for id in &group.tasks {
            let path = format!(
                "/jobs/{}/tasks/{}?$select=displayName",
                encode_segment(job),
                encode_segment(id)
            );
            // Stop at a task that is deleted or unnamed: if one task has no name, the job's other
            // tasks have none either.
            let task: BatchTask = client.fetch(&path).await.unwrap_or_default();
            let Some(name) = task.display_name else { break 'groups };
            names.insert(id.clone(), name);
        }
        group.names = Some(names);
    }
    Ok(groups)
}

/// The ids of all tasks of a group.
pub(crate) async fn fetch_task_ids(
    client: &Client,
    job: &str,
    group: u32,
) -> anyhow::Result<Vec<String>> {
    let mut task_ids = Vec::new();
    let mut cursor = 0;
    loop {
        let request = routes::FAILED_TASKS.at([job, &group.to_string()]).query("after", &cursor);
        let page = client.ask(request).await?;
        task_ids.extend(page.tasks);
        match page.next {
            Some(next) => cursor = next,
            None => return Ok(task_ids),
        }
    }
}

/// Formats a group's exit code with the signal that it stands for.
fn format_exit_code(group: &FailureSummary) -> String {
    let Some(code) = group.exit_code else { return "-".to_owned() };

    // Do not name a signal that Lote has sent, because the failure already gives the reason.
    if group.code != "FailureExitCode" || group.said.starts_with(OWN_ERROR_PREFIX) {
        return code.to_string();
    }
    let signal = match code {
        134 => "SIGABRT",
        137 => "SIGKILL, often out of memory",
        139 => "SIGSEGV",
        143 => "SIGTERM",
        _ => return code.to_string(),
    };
    format!("{code} ({signal})")
}

const HEADINGS: [&str; 6] = ["FAILED", "GROUP", "TASKS", "EXIT CODE", "WHY", "LAST OUTPUT"];

fn row(group: &FailureSummary) -> Vec<String> {
    let name = |id: &String| match group.names.as_ref().and_then(|names| names.get(id)) {
        None => id.clone(),
        Some(name) => format!("{id} ({name})"),
    };
    let labels: Vec<String> = group.tasks.iter().map(name).collect();
    let tasks = labels.join(",") + if group.count > labels.len() as u64 { ",…" } else { "" };

    vec![
        group.count.to_string(),
        or_dash(NonZeroU32::new(group.group)),
        or_dash((!labels.is_empty()).then_some(tasks)),
        format_exit_code(group),
        if group.code.is_empty() {
            "-".to_owned()
        } else {
            plain_failure_with_cause(&group.code, group.end_cause, &group.said)
        },
        message_cell(group),
    ]
}

/// A task that has reported no error gets Azure's sentence about its exit code, which only a pipe
/// keeps.
fn message_cell(group: &FailureSummary) -> String {
    if lacks_message(group) && stdout_is_terminal() {
        return "(no message found)".to_owned();
    }
    one_line(&group.said)
}

fn lacks_message(group: &FailureSummary) -> bool {
    group.exit_code.is_some_and(|code| group.said == FailureInfo::exit_code(code).message)
}

pub fn render_table(groups: &[FailureSummary]) -> String {
    table(&HEADINGS, &groups.iter().map(row).collect::<Vec<_>>())
}

/// Explains the failures that the command itself has not reported.
pub async fn print_explanations(client: &Client, job: &str, rows: &[FailureSummary]) {
    // The tasks of later groups have their output under another job id.
    let silent = rows.iter().filter(|row| lacks_message(row) && row.group <= FIRST_RUN_GROUP_MAX);
    for task in silent.filter_map(|row| row.tasks.first()).take(QUOTED_GROUPS_MAX) {
        if let Some(text) = last_output::quote(client, job, task).await {
            note!("{text}");
        }
    }

    for text in explain(job, rows) {
        note!("{text}");
    }

    // Only the line of a stored job has `pipefail` unasked.
    if rows.iter().any(|row| row.exit_code == Some(CLOSED_PIPE_EXIT_CODE.into()))
        && stored_files::fetch(client, job).await.is_ok_and(|files| files.is_stored_job)
    {
        note!("{CLOSED_PIPE_HINT}");
    }

    if rows.iter().any(|row| row.group > FIRST_RUN_GROUP_MAX) {
        note!("each retry or resume of a job numbers its groups from 1001, 2001 and so on");
    }
}

/// Names a failed start task after which a node of the pool runs tasks anyway. Its tasks may then
/// fail for no visible reason, or succeed without a result.
pub async fn print_start_task_failure(client: &Client, pool: &str) {
    // The pool may have been deleted.
    let Ok(details) = client.ask(routes::INSPECT_POOL.at([pool])).await else { return };

    let mut working_nodes = details.nodes.iter().filter(|node| node.takes_tasks);
    let failed = working_nodes.find_map(|node| Some((&node.node, node.failure.as_ref()?)));
    if let Some((node, failure)) = failed {
        note!("{}", plain_sentence(&format!("pool {pool}: {node}: {failure}")));
    }
}

fn explain(job: &str, rows: &[FailureSummary]) -> Vec<String> {
    let tasks_with = |has_cause: fn(&FailureSummary) -> bool| match rows
        .iter()
        .filter(|row| has_cause(row))
        .map(|row| row.count)
        .sum::<u64>()
    {
        0 => None,
        1 => Some("1 task".to_owned()),
        count => Some(format!("{count} tasks")),
    };

    let mut sentences = Vec::new();
    if let Some(tasks) = tasks_with(has_reached_time_limit) {
        sentences.push(format!("{tasks} reached the time limit; {}", time_limit_advice(job)));
    }
    if let Some(tasks) = tasks_with(lacks_only_results) {
        sentences.push(format!(
            "the command of {tasks} succeeded, but its results could not be stored; \
             check that the command creates the files that --store names"
        ));
    }
    sentences
}

fn has_reached_time_limit(row: &FailureSummary) -> bool {
    let cause = row.end_cause.or_else(|| EndCause::from_failure(&row.code, &row.said));
    cause == Some(EndCause::TimeLimit)
}

pub fn lacks_only_results(row: &FailureSummary) -> bool {
    row.exit_code == Some(0) && row.code == "FileUploadMiscError" && !row.is_server_error
}

/// Whether the tasks could not store a result, because another file had its name.
pub(crate) fn is_name_conflict(row: &FailureSummary) -> bool {
    row.code == "FileUploadConflict"
}

pub(crate) fn time_limit_advice(job: &str) -> String {
    format!(
        "--retries does not cover that, but `lote retry {job} --time-limit TIME` tries again with \
         another limit"
    )
}

/// Names the machine on which all tasks of a group failed, if their pool has others.
pub(super) fn describe_machine(summary: &FailureSummary) -> Option<String> {
    let FailureSummary { group, count, machine, .. } = summary;
    Some(format!("all {count} tasks of group {group} failed on {}", one_line(machine.as_deref()?)))
}

/// The first failed tasks, each with its last output.
pub(crate) async fn failed_tasks_json(
    client: &Client,
    job: &str,
    groups: &[FailureSummary],
) -> anyhow::Result<Value> {
    let mut failure_line: BTreeMap<String, &str> = BTreeMap::new();
    for group in groups {
        failure_line.extend(
            fetch_task_ids(client, job, group.group)
                .await?
                .into_iter()
                .map(|task| (task, group.said.as_str())),
        );
    }

    let latest = LatestRuns::fetch(client, job).await?;
    let failed = latest
        .fetch_tasks(client, "?$filter=executionInfo/result eq 'failure'", LISTED_TASKS_MAX)
        .await?;

    let rows = failed.iter().map(|task| {
        let info = &task.execution_info;
        json!({
            "task": task.id,
            "exitCode": info.exit_code,
            "why": info.failure_info.as_ref().map(|failure| &failure.code),
            "said": failure_line.get(&task.id).copied().or(info.failure_message()),
        })
    });
    Ok(rows.collect())
}

/// Runs `lote job failures`.
pub async fn show(common: &ClientOptions, job: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let job = &reference::resolve_lenient(&client, job).await?;
    let rows = fetch_rows(&client, job, true).await?;
    let groups = only_groups(&rows);

    let text =
        if rows.is_empty() { "no tasks have failed".to_owned() } else { render_table(&rows) };
    let answer = json!({ "groups": groups, "failed": task_count(&rows) });
    output::print_result(common.output, &answer, &text)?;
    if common.output == output::OutputFormat::Text {
        print_explanations(&client, job, &rows).await;
        if let Ok(details) = details(&client, job).await {
            print_start_task_failure(&client, &details.pool).await;
        }
    }
    if !groups.is_empty() && common.output == output::OutputFormat::Text {
        for line in rows.iter().filter_map(describe_machine) {
            outln!("{line}");
        }

        if python_calls::is_executor_job(&client, job).await? {
            outln!("{}", python_calls::RETRY_ADVICE);
        } else {
            say!("`lote job retry {job} --group N` runs the tasks of group N again");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_a_line() {
        let read = |group| serde_json::from_value::<FailureSummary>(group).unwrap();
        let group = json!({
            "group": 2,
            "count": 9,
            "exitCode": 137,
            "code": "FailureExitCode",
            "said": "",
            "tasks": ["3", "7"],
        });
        assert!(render_table(&[read(group)]).contains("3,7,…  137 (SIGKILL"));
        let late =
            json!({ "exitCode": 137, "code": "TaskEnded", "said": "The maximum execution time" });
        assert_eq!(row(&read(late))[3], "137");
        let loud = json!({
            "exitCode": 137,
            "code": "FailureExitCode",
            "said": "lote: error: the task's log has reached its limit",
        });
        assert_eq!(row(&read(loud))[3], "137");
        let listed =
            json!({ "group": 1, "count": 1, "tasks": ["2"], "names": { "2": "broken.txt" } });
        assert_eq!(row(&read(listed))[2], "2 (broken.txt)");
        let never = json!({
            "group": 1,
            "count": 1,
            "code": "CommandProgramNotFound",
            "said": "there is no `x`",
            "tasks": ["1"],
        });
        assert_eq!(row(&read(never))[2..4], ["1", "-"]);
    }

    #[test]
    fn failures_without_an_error_of_the_command_are_explained() {
        let failed = |count, exit_code, code: &str, end_cause| FailureSummary {
            count,
            exit_code: Some(exit_code),
            code: code.to_owned(),
            end_cause,
            ..FailureSummary::default()
        };
        let others = [
            failed(1, 1, "FailureExitCode", None),
            failed(1, 143, "TaskEnded", Some(EndCause::Cancelled)),
            FailureSummary { is_server_error: true, ..failed(1, 0, "FileUploadMiscError", None) },
        ];
        assert_eq!(explain("j", &others), Vec::<String>::new());

        let rows = [
            failed(2, 143, "TaskEnded", Some(EndCause::TimeLimit)),
            failed(1, 137, "TaskEnded", Some(EndCause::TimeLimit)),
            failed(1, 0, "FileUploadMiscError", None),
        ];
        let sentences = explain("j", &rows);
        assert!(sentences[0].starts_with("3 tasks reached the time limit; --retries does not"));
        assert!(sentences[1].starts_with("the command of 1 task succeeded, but its results"));
    }
}
