//! The answers of `/lote/events` and `/lote/audit`. Times are in RFC 3339.

use crate::states::{AgentKind, Reported};
use lote_types::model::EndCause;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EventPage<T = DiagnosticEvent> {
    pub events: Vec<T>,
    /// The value of the parameter `after` for the next page.
    pub next: Option<String>,
    /// Whether the coordinator has forgotten events since `after`.
    pub missed: bool,
}

/// A task's event in the form of Azure's diagnostic events, with an added id.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiagnosticEvent {
    pub id: String,
    pub time: String,
    pub category: String,
    pub operation_name: String,
    pub operation_version: String,
    pub properties: EventProperties,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventProperties {
    pub job_id: String,
    pub id: String,
    pub task_type: String,
    /// The number of the attempt.
    pub system_task_version: u32,
    pub required_slots: u16,
    pub node_info: EventNode,
    pub constraints: EventConstraints,
    pub execution_info: EventExecution,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub multi_instance_settings: Option<EventInstances>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventNode {
    pub pool_id: Option<String>,
    pub node_id: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventConstraints {
    pub max_task_retry_count: i32,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventInstances {
    pub number_of_instances: u16,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventExecution {
    pub retry_count: u32,
    pub requeue_count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Absent without a failure, and null for a caller who may not read the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduling_error: Option<Option<EventFailure>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventFailure {
    pub category: String,
    pub code: String,
    /// Set with the code `TaskEnded`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_cause: Option<EndCause>,
    pub message: String,
}

/// The newest entry comes first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditEntries {
    pub entries: Vec<AuditEntry>,
    /// The number of stored entries that could not be read, and may be missing from the list.
    pub unreadable: u64,
}

/// A change, or `count` equal changes from `first` to `time`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditEntry {
    pub time: String,
    pub first: String,
    pub count: u32,
    pub kind: Reported<AgentKind>,
    pub by: Option<String>,
    pub action: String,
    pub object: String,
    /// The account that an operator had selected, unless it has been removed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The name of the machine whose peer id is `object`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
}
