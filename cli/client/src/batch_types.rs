//! What commands read of the Batch API's answers.
//!
//! Every member may be missing: the coordinator may be older, the caller may not be allowed to see
//! it, or the request has not selected it. Times and durations stay in their ISO form.

use anyhow::Context;
use lote_api::states::Reported;
use lote_types::model::{AllocationState, JobState, NodeState, PoolState};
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
    pub start_task_info: StartTaskExecution,
    pub errors: Vec<BatchFailure>,
}

/// A schedule's specification of its jobs, or one of those jobs.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchJob {
    pub id: String,
    pub state: Reported<JobState>,
    pub creation_time: Option<String>,
    pub pool_info: Placement,
    pub job_manager_task: ManagerTask,
    pub execution_info: JobExecution,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobExecution {
    pub end_time: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ManagerTask {
    pub command_line: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StartTaskExecution {
    pub exit_code: Option<i64>,
    pub failure_info: Option<BatchFailure>,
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

/// Reads a pool that is at hand as JSON. `null` counts as a pool without members.
pub fn read_pool(json: &Value) -> anyhow::Result<BatchPool> {
    let pool =
        Option::<BatchPool>::deserialize(json).context("could not read the cluster's answer")?;
    Ok(pool.unwrap_or_default())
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
        let node = WithJson::<BatchNode>::deserialize(&answer).unwrap();

        assert_eq!((node.id.as_str(), node.state.as_str()), ("1", "hibernating"));
        assert!(node.errors.is_empty());
        assert_eq!(json!(node), answer);
    }

    #[test]
    fn a_member_without_a_value_changes_nothing() {
        let mut request = json!({ "kept": 1, "changed": 1 });
        add_members(&mut request, json!({ "kept": null, "changed": 2, "new": false }));
        assert_eq!(request, json!({ "kept": 1, "changed": 2, "new": false }));
    }
}
