//! Shows why tasks failed, with their last output. The cluster groups equal failures.

use crate::piped;
use lote_api::jobs::{FailedTasks, FailureGroupList, FailureSummary};
use lote_client::common_options::{ClientOptions, client, plain_failure_with_cause};
use lote_client::jobs::latest_runs::LatestRuns;
use lote_client::jobs::{python_calls, reference};
use lote_client::{Client, encode_segment, error_code};
use lote_terminal::output::{self, cell, one_line, table};
use lote_terminal::{outln, say};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

#[doc(hidden)]
pub use crate::released_paths::follow_failures::*;

/// Maximum number of failed tasks that are listed individually.
const LISTED_TASKS_MAX: usize = 200;
/// Maximum number of groups whose task names are fetched.
const NAMED_GROUPS_MAX: usize = 20;
/// Poll interval for a task's last output, which arrives shortly after the task's end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 20;

/// The failure groups of a job, largest first. Cancelled tasks belong to no group, and clusters of
/// earlier builds have no groups.
pub async fn fetch_groups(client: &Client, job: &str) -> anyhow::Result<Vec<FailureSummary>> {
    poll_groups(client, job, POLLS_MAX).await
}

/// Like [`fetch_groups`], but does not wait for failed tasks that are in no group yet.
pub async fn fetch_groups_so_far(
    client: &Client,
    job: &str,
) -> anyhow::Result<Vec<FailureSummary>> {
    poll_groups(client, job, 1).await
}

async fn poll_groups(
    client: &Client,
    job: &str,
    polls_max: u32,
) -> anyhow::Result<Vec<FailureSummary>> {
    let path = format!("/lote/jobs/{}/failures", encode_segment(job));
    for poll in 1.. {
        let response = match client.get(&path).await {
            Err(error) if error_code(&error) == "JobNotFound" => return Err(error),
            // An older cluster does not group failures.
            Err(_) => break,
            Ok(response) => response,
        };

        let FailureGroupList { failed, groups } = serde_json::from_value(response)?;
        let counted: u64 = groups.iter().map(|group| group.count).sum();
        if poll == polls_max || counted >= failed {
            return add_task_names(client, job, groups).await;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Vec::new())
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
            let task = client.get(&path).await.unwrap_or_default();
            let Some(name) = task["displayName"].as_str() else { break 'groups };
            names.insert(id.clone(), name.to_owned());
        }
        group.names = Some(names);
    }
    Ok(groups)
}

/// The ids of all tasks of a group.
pub async fn fetch_task_ids(client: &Client, job: &str, group: u32) -> anyhow::Result<Vec<String>> {
    let mut task_ids = Vec::new();
    let mut cursor = 0;
    loop {
        let path = format!("/lote/jobs/{}/failures/{group}?after={cursor}", encode_segment(job));
        let page: FailedTasks = serde_json::from_value(client.get(&path).await?)?;
        task_ids.extend(page.tasks);
        match page.next {
            Some(next) => cursor = next,
            None => return Ok(task_ids),
        }
    }
}

/// Formats an exit code with the signal that it stands for. `failure_code` is the failure's error
/// code.
fn format_exit_code(code: Option<i32>, failure_code: &str) -> String {
    let signal = match code {
        None => return "-".to_owned(),
        // Do not name a signal that the cluster sent, because the failure already gives the reason.
        Some(code) if failure_code != "FailureExitCode" => return code.to_string(),
        Some(134) => "SIGABRT",
        Some(137) => "SIGKILL, often out of memory",
        Some(139) => "SIGSEGV",
        Some(143) => "SIGTERM",
        Some(code) => return code.to_string(),
    };
    format!("{} ({signal})", code.unwrap_or_default())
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
        group.group.to_string(),
        one_line(&tasks),
        format_exit_code(group.exit_code, &group.code),
        plain_failure_with_cause(&group.code, group.end_cause, &group.said),
        one_line(&group.said),
    ]
}

pub fn render_table(groups: &[FailureSummary]) -> String {
    table(&HEADINGS, &groups.iter().map(row).collect::<Vec<_>>())
}

/// The first failed tasks, each with its last output.
pub async fn failed_tasks_json(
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
        .tasks(client, "?$filter=executionInfo/result eq 'failure'", LISTED_TASKS_MAX)
        .await?;

    let rows = failed.iter().map(|task| {
        let info = &task["executionInfo"];
        let failure_line = failure_line.get(&cell(&task["id"])).copied();
        json!({
            "task": task["id"], "exitCode": info["exitCode"], "why": info["failureInfo"]["code"],
            "said": failure_line.or(info["failureInfo"]["message"].as_str()),
        })
    });
    Ok(rows.collect())
}

/// Runs `lote job failures`.
pub async fn show(common: &ClientOptions, job: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let job = &reference::resolve_lenient(&client, job).await?;
    let groups = fetch_groups(&client, job).await?;

    output::print_list(common.output, "groups", &groups, &HEADINGS, row)?;
    if !groups.is_empty() && common.output == output::OutputFormat::Text {
        if python_calls::is_executor_job(&client, job).await? {
            outln!("{}", python_calls::RETRY_ADVICE);
        } else {
            say!("`lote job retry {job} --group N` {}", piped::retries_group());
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
}
