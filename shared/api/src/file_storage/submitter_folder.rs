//! Requests about the folder from which a job was submitted: which machines can access it, and
//! which task results were copied into it.

use crate::routes;
use lote_types::model::{HostChoice, HostKey, JobKey, JobLabel, Resources, TaskId, Timestamp};
use lote_types::protocol::folder::{Delivery, FolderVisibility};
use lote_types::protocol::results_delivery::ResultDelay;
use lote_types::protocol::snapshot_results::ResultOrigin;
use lote_types::spec::JobDependency;
use lote_types::spec::folder_snapshot::{AwaitedResults, Snapshot};
use serde::{Deserialize, Serialize};

/// The query with which a probe waits longer, and for all hosts.
pub const WAIT_FOR_ALL_QUERY: &str = "patient=true";
/// The query with which a probe fills in [`FolderProbeResults::unseen`]. That reads from
/// disk, so a client asks only for a job that takes a snapshot.
pub const UNSEEN_JOBS_QUERY: &str = "unseen=true";
/// The query with which a probe asks only the workers of the submitting machine, in order to
/// find the [`FolderProbeResults::courier`], and lists no hosts.
pub const COURIER_ONLY_QUERY: &str = "courierOnly=true";

/// The path that lists a job's [`FolderResults`]. A `GET` passes the name of the last known result
/// in the parameter `after`. A `DELETE` discards the results that have not reached the folder.
pub fn results_path(job: &str) -> String {
    routes::LIST_RESULTS.path_with([job])
}

/// Asks a new job's candidate hosts whether they see the marker file that the client has put into
/// the job's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct FolderProbe {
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
pub struct FolderProbeResults {
    pub hosts: Vec<HostProbeResult>,
    /// The hosts that the job may use once they return.
    pub lost: Vec<HostProbeResult>,
    /// Whether the job's pool has one node on each machine. In another pool, one machine can have
    /// all nodes of a task.
    pub has_node_per_machine: bool,
    /// The storage container for the job's [`Snapshot`]; `None` until the cluster is upgraded.
    pub container: Option<String>,
    /// The cluster's time, for [`Snapshot::taken`].
    pub now: Timestamp,
    /// The worker that will copy the results into the submitter's folder, for
    /// [`Snapshot::courier`].
    pub courier: Option<HostKey>,
    /// Whether there is no `courier` because a worker of the submitting machine did not answer.
    pub is_courier_silent: bool,
    /// The jobs whose results the new job's tasks will see, for [`Snapshot::after`].
    pub after: Vec<AwaitedResults>,
    /// The unfinished runs with `--sync` that the job awaits, directly or not, each with the time
    /// of its submission. They select [`Snapshot::from_rounds`].
    pub syncing: Vec<(JobKey, Timestamp)>,
    /// The jobs whose results the new job's tasks will not see, the newest first.
    pub unseen: Vec<UnseenJob>,
}

/// An unfinished or undelivered job of the caller in the probed folder, above it or below it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UnseenJob {
    pub id: String,
    pub label: JobLabel,
    /// Whether the new job depends on it. It then runs in place, or in another folder.
    pub is_dependency: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostProbeResult {
    pub key: HostKey,
    pub name: String,
    pub sight: FolderVisibility,
    /// Whether the host is on the submitting machine.
    pub is_own: bool,
    /// Always false. The commands of version 19 cannot read an answer without this member.
    #[serde(default)]
    pub is_old: bool,
    /// Whether the host should have answered, and did not.
    #[serde(default)]
    pub is_silent: bool,
    pub mount_obstacle: Option<String>,
    #[serde(default)]
    pub size: HostSize,
}

/// The most that a host can give to one task. `None` means unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostSize {
    pub resources: Option<Resources>,
    pub gpu_type: Option<String>,
    /// The slots of the host's largest node in the job's pool.
    pub slots: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FolderResults {
    /// `None` for a deleted job.
    pub label: Option<JobLabel>,
    /// The copy of the submitter's folder in which the job runs; `None` if the job runs directly in
    /// that folder.
    pub snapshot: Option<Snapshot>,
    /// Whether results are still in transit: a worker is copying them into the submitter's folder,
    /// or an ended task is uploading its result to the cluster. If so, `results` is empty.
    pub is_busy: bool,
    /// The ids of the job's first run and its retries, if one of them has a snapshot. Each has its
    /// own results.
    pub runs: Vec<String>,
    pub results: Vec<FolderTaskResult>,
    pub has_more: bool,
    /// Whether the job belongs to the caller. False for an operator who asks about a person's job.
    pub is_callers: bool,
    /// Why a machine of a multi-node task could not store its files.
    pub unsaved: Option<String>,
    /// Why a worker still has files of the job's current run.
    pub delay: Option<ResultDelay>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FolderTaskResult {
    pub name: String,
    pub task: TaskId,
    /// Results are written in the order of this number.
    #[serde(default)]
    pub serial: u64,
    pub origin: Option<ResultOrigin>,
    pub delivery: Option<Delivery>,
}
