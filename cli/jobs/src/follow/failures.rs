//! Shows why tasks failed, with their last output. The cluster groups equal failures.

use lote_api::jobs::{FailedTasks, FailureSummary, Failures};
use lote_client::jobs::reference;
use lote_client::jobs::runs::Latest;
use lote_client::options::{ClientOptions, client, plain_failure};
use lote_client::{Client, code_of, part};
use lote_terminal::output::{self, cell, one_line, table};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of failed tasks that are listed individually.
const LISTED_MAX: usize = 200;
/// Maximum number of groups whose task names are fetched.
const NAMED_MAX: usize = 20;
/// Poll interval for a task's last output, which arrives shortly after the task's end.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
const LOOKS: u32 = 20;

/// The failure groups of a job, largest first. Cancelled tasks belong to no group, and clusters of
/// earlier builds have no groups.
pub async fn groups(client: &Client, job: &str) -> anyhow::Result<Vec<FailureSummary>> {
    let path = format!("/lote/jobs/{}/failures", part(job));
    for look in 1.. {
        let found = match client.get(&path).await {
            Err(error) if code_of(&error) == "JobNotFound" => return Err(error),
            // An older cluster does not group failures.
            Err(_) => break,
            Ok(found) => found,
        };

        let Failures { failed, groups } = serde_json::from_value(found)?;
        let counted: u64 = groups.iter().map(|group| group.count).sum();
        if look == LOOKS || counted >= failed {
            return named(client, job, groups).await;
        }

        tokio::time::sleep(LOOK_AGAIN).await;
    }
    Ok(Vec::new())
}

/// Adds the display names of the tasks that the groups list. A task from a list is named after its
/// input.
async fn named(
    client: &Client,
    job: &str,
    mut groups: Vec<FailureSummary>,
) -> anyhow::Result<Vec<FailureSummary>> {
    'groups: for group in groups.iter_mut().take(NAMED_MAX) {
        let mut names = BTreeMap::new();
        for id in &group.tasks {
            let path = format!("/jobs/{}/tasks/{}?$select=displayName", part(job), part(id));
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
pub async fn tasks(client: &Client, job: &str, group: u32) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    let mut after = 0;
    loop {
        let path = format!("/lote/jobs/{}/failures/{group}?after={after}", part(job));
        let page: FailedTasks = serde_json::from_value(client.get(&path).await?)?;
        all.extend(page.tasks);
        match page.next {
            Some(next) => after = next,
            None => return Ok(all),
        }
    }
}

/// Formats an exit code with the signal that it stands for. `why` is the failure's error code.
fn ended(code: Option<i32>, why: &str) -> String {
    let signal = match code {
        None => return "-".to_owned(),
        // Do not name a signal that the cluster sent, because the failure already gives the reason.
        Some(code) if why != "FailureExitCode" => return code.to_string(),
        Some(134) => "SIGABRT",
        Some(137) => "SIGKILL, often for want of memory",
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
    let named: Vec<String> = group.tasks.iter().map(name).collect();
    let tasks = named.join(",") + if group.count > named.len() as u64 { ",…" } else { "" };

    vec![
        group.count.to_string(),
        group.group.to_string(),
        one_line(&tasks),
        ended(group.exit_code, &group.code),
        plain_failure(&group.code, &group.said),
        one_line(&group.said),
    ]
}

pub fn text(groups: &[FailureSummary]) -> String {
    table(&HEADINGS, &groups.iter().map(row).collect::<Vec<_>>())
}

/// The first failed tasks, each with its last output.
pub async fn json(client: &Client, job: &str, groups: &[FailureSummary]) -> anyhow::Result<Value> {
    let mut said: BTreeMap<String, &str> = BTreeMap::new();
    for group in groups {
        said.extend(
            tasks(client, job, group.group)
                .await?
                .into_iter()
                .map(|task| (task, group.said.as_str())),
        );
    }

    let latest = Latest::of(client, job).await?;
    let failed =
        latest.tasks(client, "?$filter=executionInfo/result eq 'failure'", LISTED_MAX).await?;

    let shown = failed.iter().map(|task| {
        let info = &task["executionInfo"];
        let said = said.get(&cell(&task["id"])).copied();
        json!({
            "task": task["id"], "exitCode": info["exitCode"], "why": info["failureInfo"]["code"],
            "said": said.or(info["failureInfo"]["message"].as_str()),
        })
    });
    Ok(shown.collect())
}

/// Runs `lote job failures`.
pub async fn show(common: &ClientOptions, job: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let job = &reference::to_read(&client, job).await?;
    let groups = groups(&client, job).await?;

    output::list(common.output, "groups", &groups, &HEADINGS, row)?;
    if !groups.is_empty() && common.output == output::Output::Text {
        println!("`lote job retry {job} --group N` runs those of one again");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_a_line() {
        let read = |group| serde_json::from_value::<FailureSummary>(group).unwrap();
        let group = json!({ "group": 2, "count": 9, "exitCode": 137, "code": "FailureExitCode", "said": "", "tasks": ["3", "7"] });
        assert!(text(&[read(group)]).contains("3,7,…  137 (SIGKILL"));
        let late =
            json!({ "exitCode": 137, "code": "TaskEnded", "said": "The maximum execution time" });
        assert_eq!(row(&read(late))[3], "137");
        let listed =
            json!({ "group": 1, "count": 1, "tasks": ["2"], "names": { "2": "broken.txt" } });
        assert_eq!(row(&read(listed))[2], "2 (broken.txt)");
        let never = json!({ "group": 1, "count": 1, "code": "CommandProgramNotFound", "said": "there is no `x`", "tasks": ["1"] });
        assert_eq!(row(&read(never))[2..4], ["1", "-"]);
    }
}
