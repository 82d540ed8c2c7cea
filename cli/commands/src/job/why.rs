//! Shows why tasks failed, with their last output. The cluster groups equal failures.

use crate::client::{Client, code_of, part};
use crate::common::{Common, client};
use crate::job::runs::Latest;
use crate::output::{self, cell, table};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of failed tasks that are listed individually.
const LISTED_MAX: usize = 200;
/// Maximum number of groups whose task names are fetched.
const NAMED_MAX: usize = 20;
/// Poll interval for a task's last output, which arrives shortly after the task's end.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
const LOOKS: u32 = 20;

/// The failure groups of a job, largest first. Cancelled tasks belong to no group, and clusters of earlier builds have no groups.
pub async fn groups(client: &Client, job: &str) -> anyhow::Result<Vec<Value>> {
    let path = format!("/lote/jobs/{}/failures", part(job));
    for look in 1.. {
        let found = match client.get(&path).await {
            Err(error) if code_of(&error) == "JobNotFound" => return Err(error),
            // A cluster of an early build has no groups.
            Err(_) => break,
            Ok(found) => found,
        };
        let groups = found["groups"].as_array().cloned().unwrap_or_default();
        let counted: u64 = groups.iter().filter_map(|group| group["count"].as_u64()).sum();
        if look == LOOKS || found["failed"].as_u64().is_none_or(|failed| counted >= failed) {
            return named(client, job, groups).await;
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    Ok(Vec::new())
}

/// Adds the display names of the tasks that the groups list. A task from a list is named after its input.
async fn named(client: &Client, job: &str, mut groups: Vec<Value>) -> anyhow::Result<Vec<Value>> {
    'groups: for group in groups.iter_mut().take(NAMED_MAX) {
        let ids: Vec<String> = group["tasks"].as_array().into_iter().flatten().map(cell).collect();
        let mut names = Map::new();
        for id in ids {
            let path = format!("/jobs/{}/tasks/{}?$select=displayName", part(job), part(&id));
            // Stop at a task that is deleted or unnamed: if one task has no name, the job's other tasks have none either.
            match client.get(&path).await {
                Ok(task) if task["displayName"].is_string() => names.insert(id, task["displayName"].clone()),
                _ => break 'groups,
            };
        }
        group["names"] = names.into();
    }
    Ok(groups)
}

/// The ids of all tasks of a group.
pub async fn tasks(client: &Client, job: &str, group: u32) -> anyhow::Result<Vec<String>> {
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let path = format!("/lote/jobs/{}/failures/{group}?after={after}", part(job));
        let page = client.get(&path).await?;
        let ids = page["tasks"].as_array().into_iter().flatten().filter_map(Value::as_str);
        all.extend(ids.map(str::to_owned));
        match page["next"].as_u64() {
            Some(next) => after = next,
            None => return Ok(all),
        }
    }
}

/// Formats an exit code with the signal that it stands for. `why` is the failure's error code.
fn ended(code: Option<i64>, why: &Value) -> String {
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

fn row(group: &Value) -> Vec<String> {
    let name = |id: &Value| match &group["names"][cell(id)] {
        Value::Null => cell(id),
        name => format!("{} ({})", cell(id), cell(name)),
    };
    let named: Vec<String> = group["tasks"].as_array().into_iter().flatten().map(name).collect();
    let are_more = group["count"].as_u64().is_some_and(|count| count > named.len() as u64);
    let tasks = named.join(",") + if are_more { ",…" } else { "" };
    let code = ended(group["exitCode"].as_i64(), &group["code"]);
    vec![
        cell(&group["count"]),
        cell(&group["group"]),
        tasks,
        code,
        cell(&group["code"]),
        cell(&group["said"]),
    ]
}

pub fn text(groups: &[Value]) -> String {
    table(&HEADINGS, &groups.iter().map(row).collect::<Vec<_>>())
}

/// The first failed tasks, each with its last output.
pub async fn json(client: &Client, job: &str, groups: &[Value]) -> anyhow::Result<Value> {
    let mut said: BTreeMap<String, &Value> = BTreeMap::new();
    for group in groups {
        let number = group["group"].as_u64().and_then(|number| u32::try_from(number).ok()).unwrap_or(0);
        said.extend(tasks(client, job, number).await?.into_iter().map(|task| (task, &group["said"])));
    }
    let latest = Latest::of(client, job).await?;
    let failed = latest.tasks(client, "?$filter=executionInfo/result eq 'failure'", LISTED_MAX).await?;
    let shown = failed.iter().map(|task| {
        let info = &task["executionInfo"];
        let said = said.get(&cell(&task["id"])).copied();
        json!({
            "task": task["id"], "exitCode": info["exitCode"], "why": info["failureInfo"]["code"],
            "said": said.unwrap_or(&info["failureInfo"]["message"]),
        })
    });
    Ok(shown.collect())
}

/// Runs `lote job failures`.
pub async fn show(common: &Common, job: &str) -> anyhow::Result<()> {
    let groups = groups(&client(common)?, job).await?;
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
        let group = json!({ "group": 2, "count": 9, "exitCode": 137, "code": "FailureExitCode", "said": "", "tasks": ["3", "7"] });
        assert!(text(&[group]).contains("3,7,…  137 (SIGKILL"));
        let late = json!({ "exitCode": 137, "code": "TaskEnded", "said": "The maximum execution time" });
        assert_eq!(row(&late)[3..5], ["137", "TaskEnded"]);
        let listed = json!({ "group": 1, "count": 1, "tasks": ["2"], "names": { "2": "broken.txt" } });
        assert_eq!(row(&listed)[2], "2 (broken.txt)");
        let never = json!({ "group": 1, "count": 1, "code": "CommandProgramNotFound", "said": "there is no `x`", "tasks": ["1"] });
        assert_eq!(row(&never)[2..4], ["1", "-"]);
    }
}
