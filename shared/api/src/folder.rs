//! Requests about a job's folder: which machines have it, and which results have been written back to it.

use lote_types::model::{HostChoice, HostKey, TaskId, Timestamp};
use lote_types::protocol::folder::{Delivery, Sight};
use lote_types::spec::JobDependency;
use lote_types::spec::folder::{Awaited, Snapshot};
use serde::{Deserialize, Serialize};

/// Checks which hosts see a folder. Takes a `POST` with a [`Look`] and an optional voucher, and returns [`Sights`].
pub const LOOK_PATH: &str = "/lote/folders/look";

/// The path that lists a job's [`Results`]. A `GET` passes the name of the last known result in the parameter `after`.
pub fn results_path(job: &str) -> String {
    format!("/lote/jobs/{job}/folder")
}

/// The path of one result, selected by the parameter `name`. `GET` returns the result's tree, and `POST` records its [`Delivery`].
pub fn result_path(job: &str) -> String {
    format!("/lote/jobs/{job}/folder/result")
}

/// Asks a new job's candidate hosts whether they see the marker file that the client has put into the job's folder.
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
    /// This and the following fields are values for the job's [`Snapshot`]. `container` is `None` until the cluster is upgraded.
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
    /// `None` if the job runs directly in the submitter's folder.
    pub snapshot: Option<Snapshot>,
    /// A worker is writing results back, or a task that has ended is storing its result. `results` is then empty.
    pub is_busy: bool,
    /// The ids of the job's first run and its retries, if one of them has a snapshot. Each has its own results.
    pub runs: Vec<String>,
    pub results: Vec<TaskResult>,
    pub has_more: bool,
    /// Whether the job belongs to the caller. False for an operator who asks about a person's job.
    pub is_callers: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskResult {
    pub name: String,
    pub task: TaskId,

    pub delivery: Option<Delivery>,
}
