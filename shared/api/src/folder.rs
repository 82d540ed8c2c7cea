//! Requests about a job's folder: which machines have it, and which results have come back to it.

use lote_types::model::{HostChoice, HostKey, TaskId, Timestamp};
use lote_types::protocol::folder::{Delivery, Sight};
use lote_types::spec::JobDependency;
use lote_types::spec::folder::{Awaited, Snapshot};
use serde::{Deserialize, Serialize};

/// `POST`, with a [`Look`] and perhaps a voucher; the answer is [`Sights`].
pub const LOOK_PATH: &str = "/lote/folders/look";

/// `GET`, with the name of the last known result as `after`; the answer is [`Results`].
pub fn results_path(job: &str) -> String {
    format!("/lote/jobs/{job}/folder")
}

/// With the parameter `name`. `GET` gives the result's tree, and `POST` records a [`Delivery`] of it.
pub fn result_path(job: &str) -> String {
    format!("/lote/jobs/{job}/folder/result")
}

/// Asks the hosts that a new job may use whether they see a file that the client has put into the job's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Look {
    pub folder: String,
    /// Identifies the marker file; if `None`, no host is asked.
    pub marker: Option<u64>,
    /// The ids under which workers may know the submitting machine.
    pub machine: Vec<String>,
    pub pool: String,
    pub hosts: HostChoice,
    pub name: String,
    pub after: Vec<JobDependency>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Sights {
    pub hosts: Vec<HostSight>,
    /// The other fields are those of a [`Snapshot`]. There is no container until the cluster is upgraded.
    pub container: Option<String>,
    pub now: Timestamp,
    pub courier: Option<HostKey>,
    pub after: Vec<Awaited>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostSight {
    pub key: HostKey,
    pub name: String,
    pub sight: Sight,
    /// The host is on the submitting machine.
    pub is_own: bool,
    /// The host's worker is of an earlier release.
    pub is_old: bool,
    pub mount_obstacle: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Results {
    /// `None` if the job runs in place.
    pub snapshot: Option<Snapshot>,
    /// A worker is writing results back, or a task that has ended is storing its result. The list is then empty.
    pub is_busy: bool,
    /// The ids of the job's first run and its retries, if one of them has a snapshot. Each has its own results.
    pub runs: Vec<String>,
    pub results: Vec<TaskResult>,
    pub has_more: bool,
    /// False for an operator who asks about a person's job.
    pub is_callers: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskResult {
    pub name: String,
    pub task: TaskId,

    pub delivery: Option<Delivery>,
}
