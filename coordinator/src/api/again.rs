//! How a job runs again that takes no tasks any more: what a new one and its tasks have of the old ones, as the Batch interface tells them.

use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// What the new job has of the old one, and its tasks of theirs.
const OF_JOB: [&str; 16] = [
    "allowTaskPreemption",
    "commonEnvironmentSettings",
    "constraints",
    "displayName",
    "hosts",
    "jobPreparationTask",
    "jobReleaseTask",
    "keep",
    "maxParallelTasks",
    "metadata",
    "networkConfiguration",
    "onTaskFailure",
    "poolInfo",
    "priority",
    "share",
    "usesTaskDependencies",
];
const OF_TASK: [&str; 17] = [
    "affinityInfo",
    "applicationPackageReferences",
    "authenticationTokenSettings",
    "commandLine",
    "constraints",
    "containerSettings",
    "displayName",
    "environmentSettings",
    "exitConditions",
    "id",
    "multiInstanceSettings",
    "outputFiles",
    "outputTo",
    "requiredSlots",
    "resourceFiles",
    "userIdentity",
    "warnBefore",
];
/// What a job is that takes no tasks any more.
const OVER: [&str; 3] = ["terminating", "completed", "deleting"];
/// Of the old job's name in that of the new one: together they may have 64 characters.
const NAME_KEPT: usize = 50;

/// Whether a job takes no tasks any more.
pub fn is_over(job: &Value) -> bool {
    OVER.iter().any(|over| job["state"] == *over)
}

/// The name of the new job, of several for the same one.
pub fn name(job: &str, number: u32) -> String {
    // Jobs of schedules have a colon, which others must not have.
    let kept: String = job.replace(':', "-").chars().take(NAME_KEPT).collect();
    format!("{kept}-retry-{number}")
}

/// A job like the old one, without its name and tasks. The Batch interface does not show the job's request for cores, memory, GPUs and
/// limits, so the caller copies that before it adds a task.
pub fn job_like(old: &Value) -> Map<String, Value> {
    only(old, &OF_JOB)
}

fn only(of: &Value, names: &[&str]) -> Map<String, Value> {
    let there = names.iter().filter(|name| !of[**name].is_null());
    there.map(|name| ((*name).to_owned(), of[*name].clone())).collect()
}

/// The ids of all tasks that run again.
#[derive(Debug, Default)]
pub struct Ids<'a> {
    ids: BTreeSet<&'a str>,
    numbers: BTreeSet<i64>,
}

impl<'a> FromIterator<&'a str> for Ids<'a> {
    fn from_iter<I: IntoIterator<Item = &'a str>>(ids: I) -> Ids<'a> {
        let ids: BTreeSet<&str> = ids.into_iter().collect();
        Ids { numbers: ids.iter().filter_map(|id| id.parse().ok()).collect(), ids }
    }
}

/// The tasks, to be added again.
pub fn tasks_like(tasks: &[Value]) -> Vec<Value> {
    some_like(tasks, &tasks.iter().filter_map(|task| task["id"].as_str()).collect())
}

/// Some of the tasks, to be added again. They wait only for dependencies that run again too: the others have succeeded.
pub fn some_like(tasks: &[Value], Ids { ids, numbers }: &Ids) -> Vec<Value> {
    let copy = |task: &Value| {
        let mut copy = only(task, &OF_TASK);
        let on = &task["dependsOn"];
        let elements = |name: &str| on[name].as_array().into_iter().flatten();
        let named: Vec<&str> =
            elements("taskIds").filter_map(Value::as_str).filter(|id| ids.contains(id)).collect();
        let ranges = elements("taskIdRanges").flat_map(|range| among(numbers, range));
        let ranges: Vec<Value> = ranges.map(|(start, end)| json!({ "start": start, "end": end })).collect();
        if !named.is_empty() || !ranges.is_empty() {
            copy.insert("dependsOn".to_owned(), json!({ "taskIds": named, "taskIdRanges": ranges }));
        }
        Value::Object(copy)
    };
    tasks.iter().map(copy).collect()
}

/// What of a range is among these numbers, as ranges.
fn among(numbers: &BTreeSet<i64>, range: &Value) -> Vec<(i64, i64)> {
    let (Some(start), Some(end)) = (range["start"].as_i64(), range["end"].as_i64()) else {
        return Vec::new();
    };
    let mut found: Vec<(i64, i64)> = Vec::new();
    // A range that ends before it begins is none to a set.
    for number in numbers.range(start..=end.max(start)).copied().filter(|number| *number <= end) {
        match found.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => found.push((number, number)),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::batch::schema::schema;

    /// A new member of jobs or tasks fails this test until a retry copies it, or it is listed here.
    #[test]
    fn a_retry_copies_every_member_but_those_listed() {
        let others = |model: &str, copied: &[&str]| -> Vec<&str> {
            schema().model(model).unwrap().keys().copied().filter(|name| !copied.contains(name)).collect()
        };
        // The retry starts now, has a name of its own, has the manager as an ordinary task, and ends with its tasks.
        assert_eq!(
            others("BatchJobCreateOptions", &OF_JOB),
            ["enableAt", "id", "jobManagerTask", "onAllTasksComplete"]
        );
        // Dependencies are rewritten, and no terminal is connected to a retry.
        assert_eq!(others("BatchTaskCreateOptions", &OF_TASK), ["dependsOn", "terminal"]);
    }

    #[test]
    fn copies_are_what_can_be_added_and_wait_only_for_each_other() {
        let task = |id: &str, on: Value| json!({ "id": id, "state": "completed", "commandLine": "x", "dependsOn": on });
        let tasks = [
            task("1", Value::Null),
            task("2", json!({ "taskIds": ["a", "b"] })),
            task("4", Value::Null),
            task(
                "b",
                json!({ "taskIds": ["a"], "taskIdRanges": [{ "start": 0, "end": 9 }, { "start": 9, "end": 3 }] }),
            ),
        ];
        let expected = [
            json!({ "id": "1", "commandLine": "x" }),
            json!({ "id": "2", "commandLine": "x", "dependsOn": { "taskIds": ["b"], "taskIdRanges": [] } }),
            json!({ "id": "4", "commandLine": "x" }),
            json!({ "id": "b", "commandLine": "x", "dependsOn": {
                "taskIds": [], "taskIdRanges": [{ "start": 1, "end": 2 }, { "start": 4, "end": 4 }] } }),
        ];
        assert_eq!(tasks_like(&tasks), expected);
    }
}
