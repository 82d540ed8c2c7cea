//! Asks the cluster for a job's failures.

use lote_api::job_status::jobs::{FailureGroupList, FailureSummary};
use lote_api::routes;
use lote_api::task_details::task_views::{TaskFilter, TaskPart, TaskQuery};
use lote_client::jobs::views;
use lote_client::{Client, error_status};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of failed tasks that are listed individually.
const LISTED_TASKS_MAX: usize = 200;
/// Poll interval for a task's last output, which arrives shortly after the task's end.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 20;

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

    let mut rows = [list.groups, list.ungrouped].concat();
    let count = list.failed.saturating_sub(task_count(&rows));
    if count > 0 {
        rows.push(FailureSummary { count, said: reason.to_owned(), ..FailureSummary::default() });
    }
    Ok(rows)
}

/// The number of failed tasks, which every user may see.
async fn fetch_count(client: &Client, job: &str) -> anyhow::Result<FailureGroupList> {
    let failed = views::job(client, job).await?.failed;
    Ok(FailureGroupList { failed, ..FailureGroupList::default() })
}

pub(super) fn task_count(rows: &[FailureSummary]) -> u64 {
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

/// The first failed tasks, each with its last output.
pub(crate) async fn failed_tasks_json(
    client: &Client,
    job: &str,
    groups: &[FailureSummary],
) -> anyhow::Result<Value> {
    let mut failure_line: BTreeMap<String, &str> = BTreeMap::new();
    for group in groups {
        let tasks = fetch_task_ids(client, job, group.group).await?;
        failure_line.extend(tasks.into_iter().map(|task| (task, group.said.as_str())));
    }

    let query = TaskQuery {
        filter: Some(TaskFilter::Failed),
        limit: Some(LISTED_TASKS_MAX),
        ..TaskQuery::all(TaskPart::State)
    };
    let failed = views::tasks_by_run(client, job, query).await?;

    let rows = failed.iter().map(|task| {
        json!({
            "task": task.id,
            "exitCode": task.exit_code,
            "why": task.failure.as_ref().map(|failure| &failure.code),
            "said": failure_line.get(&task.id).copied().or(task.failure_message()),
        })
    });
    Ok(rows.collect())
}

/// The ids of all tasks of a group.
async fn fetch_task_ids(client: &Client, job: &str, group: u32) -> anyhow::Result<Vec<String>> {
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
