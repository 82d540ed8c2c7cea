//! What commands read of the Batch API's answers.
//!
//! Every member may be missing: the coordinator may be older, the caller may not be allowed to see
//! it, or the request has not selected it. Times and durations stay in their ISO form.

use anyhow::Context;
use lote_api::job_status::jobs::ReportedTaskCounts;
use lote_api::states::Reported;
use lote_types::model::{AllocationState, JobState, NodeState, OutputTo, PoolState, TaskState};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::ops::Deref;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchPool {
    pub id: String,
    pub state: Reported<PoolState>,
    pub allocation_state: Reported<AllocationState>,
    pub vm_size: String,
    pub task_slots_per_node: Option<u16>,
    pub current_dedicated_nodes: u64,
    pub current_low_priority_nodes: u64,
    pub target_dedicated_nodes: u64,
    pub target_low_priority_nodes: u64,
    pub resize_errors: Vec<BatchFailure>,
    pub enable_auto_scale: bool,
    pub auto_scale_run: Option<AutoScaleRun>,
    pub application_package_references: Vec<WithJson<PackageName>>,
    pub metadata: Vec<NameValue>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PackageName {
    pub application_id: String,
    /// `None` for the default version.
    pub version: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AutoScaleRun {
    pub error: Option<BatchFailure>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchNode {
    pub id: String,
    pub state: Reported<NodeState>,
    pub ip_address: Option<String>,
    pub is_dedicated: Option<bool>,
    pub running_tasks_count: Option<u64>,
    pub total_tasks_run: Option<u64>,
    pub start_task_info: TaskExecution,
    pub errors: Vec<BatchFailure>,
}

/// A job, or a schedule's specification of its jobs.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchJob {
    pub id: String,
    pub state: Reported<JobState>,
    pub creation_time: Option<String>,
    pub constraints: JobConstraints,
    pub pool_info: Placement,
    pub job_manager_task: BatchTask,
    pub common_environment_settings: Vec<NameValue>,
    pub metadata: Vec<NameValue>,
    pub execution_info: JobExecution,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobConstraints {
    pub max_task_retry_count: Option<i32>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobExecution {
    pub pool_id: Option<String>,
    pub end_time: Option<String>,
    pub terminate_reason: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobTaskCounts {
    pub task_counts: Option<ReportedTaskCounts>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchTask {
    pub id: String,
    pub state: Reported<TaskState>,
    pub display_name: Option<String>,
    pub command_line: Option<String>,
    pub environment_settings: Vec<NameValue>,
    pub output_to: Option<OutputTo>,
    pub node_info: Placement,
    pub execution_info: TaskExecution,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskExecution {
    pub start_time: Option<String>,
    pub end_time: Option<String>,
    pub exit_code: Option<i64>,
    pub result: Option<String>,
    pub failure_info: Option<BatchFailure>,
}

impl TaskExecution {
    pub fn has_failed(&self) -> bool {
        self.result.as_deref() == Some("failure")
    }

    /// Empty if there is no failure.
    pub fn failure_code(&self) -> &str {
        self.failure_info.as_ref().map_or("", |failure| &failure.code)
    }

    pub fn failure_message(&self) -> Option<&str> {
        self.failure_info.as_ref().map(|failure| failure.message.as_str())
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Placement {
    pub pool_id: Option<String>,
    pub node_id: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchSchedule {
    pub id: String,
    pub state: String,
    pub schedule: WithJson<Recurrence>,
    pub job_specification: WithJson<BatchJob>,
    pub execution_info: ScheduleExecution,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Recurrence {
    pub do_not_run_until: Option<String>,
    pub do_not_run_after: Option<String>,
    pub start_window: Option<String>,
    pub recurrence_interval: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleExecution {
    pub next_run_time: Option<String>,
    pub recent_job: Option<ResourceId>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchFile {
    pub name: String,
    pub is_directory: bool,
    pub properties: FileProperties,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FileProperties {
    pub content_length: Option<String>,
    pub last_modified: Option<String>,
    pub file_mode: Option<String>,
}

impl FileProperties {
    /// The file's type and permission bits, which the API writes like `0o100644`.
    pub fn mode(&self) -> Option<u32> {
        u32::from_str_radix(self.file_mode.as_ref()?.trim_start_matches("0o"), 8).ok()
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchFailure {
    pub code: String,
    pub message: String,
    pub values: Vec<NameValue>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NameValue {
    /// The error of a request calls it `key`.
    #[serde(alias = "key")]
    pub name: String,
    pub value: String,
}

/// Any resource, when only its id matters.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceId {
    pub id: String,
}

/// One page of a list. `Client::ask_list` fetches all pages.
#[derive(Debug, Deserialize)]
pub struct ListPage<T> {
    #[serde(rename = "value", default = "Vec::new")]
    pub elements: Vec<T>,
    #[serde(rename = "odata.nextLink")]
    pub(crate) next_link: Option<String>,
}

/// A typed answer with all of its JSON, which is what `--output json` prints.
#[derive(Debug, Clone, Default)]
pub struct WithJson<T> {
    pub(crate) typed: T,
    pub json: Value,
}

impl<T> Deref for WithJson<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(WithJson { typed: T::deserialize(&json).map_err(D::Error::custom)?, json })
    }
}

impl<T> Serialize for WithJson<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

/// An answer of the Batch API. Unlike `deserialize`, these methods are not generic, so each type's
/// deserializer is compiled only in this crate.
pub trait BatchAnswer: Sized {
    fn from_borrowed_json(json: &Value) -> serde_json::Result<Self>;

    fn from_json(json: Value) -> serde_json::Result<Self> {
        Self::from_borrowed_json(&json)
    }
}

macro_rules! batch_answers {
    ($($answer:ty),*) => {
        $(
            impl BatchAnswer for $answer {
                fn from_borrowed_json(json: &Value) -> serde_json::Result<Self> {
                    Self::deserialize(json)
                }
            }
        )*
    };
}

batch_answers!(BatchPool, BatchNode, BatchJob, JobTaskCounts, BatchTask);
batch_answers!(BatchSchedule, BatchFile, ResourceId);

impl BatchAnswer for Value {
    fn from_borrowed_json(json: &Value) -> serde_json::Result<Self> {
        Ok(json.clone())
    }

    fn from_json(json: Value) -> serde_json::Result<Self> {
        Ok(json)
    }
}

impl<T: BatchAnswer> BatchAnswer for WithJson<T> {
    fn from_borrowed_json(json: &Value) -> serde_json::Result<Self> {
        Self::from_json(json.clone())
    }

    fn from_json(json: Value) -> serde_json::Result<Self> {
        Ok(WithJson { typed: T::from_borrowed_json(&json)?, json })
    }
}

/// Reads an answer that is at hand as JSON. `null` counts as an answer without members.
pub fn read<T: BatchAnswer + Default>(json: &Value) -> anyhow::Result<T> {
    if json.is_null() {
        return Ok(T::default());
    }
    T::from_borrowed_json(json).context("could not read the cluster's answer")
}

/// Sets those of `members` in the object `target` that are not `null`.
pub fn add_members(target: &mut Value, members: Value) {
    let Value::Object(members) = members else { return };
    for (name, value) in members.into_iter().filter(|(_, value)| !value.is_null()) {
        target[name] = value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_answer_of_another_build_is_read_and_passed_on_unchanged() {
        let answer = json!({ "id": "1", "state": "hibernating", "newMember": [1] });
        let task: WithJson<BatchTask> = read(&answer).unwrap();

        assert_eq!((task.id.as_str(), task.state.as_str()), ("1", "hibernating"));
        assert_eq!(task.execution_info.failure_code(), "");
        assert_eq!(json!(task), answer);
    }

    #[test]
    fn a_member_without_a_value_changes_nothing() {
        let mut request = json!({ "kept": 1, "changed": 1 });
        add_members(&mut request, json!({ "kept": null, "changed": 2, "new": false }));
        assert_eq!(request, json!({ "kept": 1, "changed": 2, "new": false }));
    }
}
