//! How a job reacts when a machine fails, and why a task started again.

use crate::model::TaskKey;
use crate::model::azure_names::AzureRoute;
use crate::model::files::result_stamp::{StampedInputs, TaskStamp};
use crate::model::owner::Owner;
use crate::model::tasks::task::FailureInfo;
use crate::spec::folder_snapshot::MountedSnapshot;
use crate::spec::is_default;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The time after which a prolog or epilog counts as failed.
pub const TASK_HOOK_TIMEOUT_MS: u64 = 300_000;

/// The behaviour of a running task when its worker's lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum IfCutOff {
    /// The task is ended, so that it never runs twice at the same time.
    Stop,
    /// The task keeps running, and reports later.
    Run,
}

impl FromStr for IfCutOff {
    type Err = String;

    fn from_str(text: &str) -> Result<IfCutOff, String> {
        match text {
            "stop" => Ok(IfCutOff::Stop),
            "run" => Ok(IfCutOff::Run),
            _ => Err(format!("`{text}` must be `run` or `stop`")),
        }
    }
}

/// A job's rules for machine failures, where they differ from Azure Batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FaultRules {
    /// Whether tasks keep running when their worker's lease expires ([`IfCutOff::Run`]).
    #[serde(skip_serializing_if = "is_default")]
    pub outlives_lease: bool,
    /// Whether such a task may start again while its first copy may still run: it writes in no real
    /// folder, or `--if-cut-off run` was given. Since cluster version 19.
    #[serde(skip_serializing_if = "is_default")]
    pub may_overlap: bool,
    /// Whether a task that may have started fails instead of starting again.
    #[serde(skip_serializing_if = "is_default")]
    pub runs_once: bool,
    /// Whether a task that cannot start on one machine is moved to another machine.
    #[serde(skip_serializing_if = "is_default")]
    pub tries_other_hosts: bool,
}

impl FaultRules {
    /// Whether the job came through Lote's own interface or Slurm's commands. Only those set
    /// `tries_other_hosts`.
    pub fn is_native(self) -> bool {
        self.tries_other_hosts
    }
}

/// When a keeper without a lease ends a task that outlives the lease, even if its worker hangs. The
/// cluster starts the task again after these times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CutOffBounds {
    /// The time after the task's time limit.
    pub overtime_ms: u64,
    /// The time after the end of the lease; `None`: unlimited.
    pub without_lease_ms: Option<u64>,
}

/// Why a task was restarted. Variants are encoded by position, so add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RestartCause {
    Failed,
    OverMemory,
    Requeued,
    Preempted,
    JobDisabled,
    NodeTakenOut,
    NodeFault,
    HostLost,
    HostRestarted,
    LeaseExpired,
    WorkerStopped,
    PrologFailed,
    /// The cause is not known. A cause that only a newer build knows is also read as this variant.
    #[serde(other)]
    Unknown,
}

impl RestartCause {
    /// Converts the cause to a failure, for a task that must not run twice and so cannot restart.
    ///
    /// [`FailureInfo::is_preemption`] recognises stored failures by the message for `Preempted`, so
    /// that message must never change.
    pub fn as_failure(self) -> FailureInfo {
        let message = format!("The task ended because {self}, and its job must not run twice");
        match self {
            RestartCause::Requeued | RestartCause::Preempted | RestartCause::JobDisabled => {
                FailureInfo::user("TaskEnded", message)
            }
            _ => FailureInfo::server(FailureInfo::INTERRUPTED, message),
        }
    }
}

impl fmt::Display for RestartCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RestartCause::Failed => "it failed",
            RestartCause::OverMemory => "it ran out of memory",
            RestartCause::Requeued => "a user requeued it",
            RestartCause::Preempted => "it made room for another job",
            RestartCause::JobDisabled => "its job was disabled",
            RestartCause::NodeTakenOut => "its node was removed, rebooted or taken out of service",
            RestartCause::NodeFault => "one of its nodes failed",
            RestartCause::HostLost => "its machine stopped answering",
            RestartCause::HostRestarted => "its machine restarted",
            RestartCause::LeaseExpired => {
                "its worker lost contact with the coordinators for too long"
            }
            RestartCause::WorkerStopped => "its worker was stopped",
            RestartCause::PrologFailed => "the prolog failed on its machine",
            RestartCause::Unknown => "its worker stopped it",
        })
    }
}

/// A result of an operator's hook that can drain a machine for a while. Variants are encoded by
/// position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookReport {
    /// The health check has passed often enough in a row to end its drain.
    Healthy,
    Unhealthy {
        reason: String,
    },
    PrologFailed {
        task: TaskKey,
        reason: String,
    },
}

impl HookReport {
    /// Why the hook failed; `None` if it passed.
    pub fn failure(&self) -> Option<&str> {
        match self {
            HookReport::Healthy => None,
            HookReport::Unhealthy { reason } | HookReport::PrologFailed { reason, .. } => {
                Some(reason)
            }
        }
    }
}

/// The details of an attempt that the leader sends to a worker in addition to the user's spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Assignment {
    /// The job's number.
    pub job: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    #[serde(skip_serializing_if = "is_default")]
    pub outlives_lease: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub cut_off_bounds: Option<CutOffBounds>,
    /// How often the task has started before.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: u32,
    /// Why the previous run ended.
    #[serde(skip_serializing_if = "is_default")]
    pub cause: Option<RestartCause>,
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: VisibleGpus,
    /// The type that the driver's name of each of the task's cards must have.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_type: Option<String>,
    /// Whether the task is forbidden to run in a container. Set for a person's job in a pool that
    /// is not configured for containers.
    #[serde(skip_serializing_if = "is_default")]
    pub forbids_containers: bool,
    /// Whether the default `PATH` includes the node's shared directory. Every task can write there,
    /// so in a cluster with users, one of them could supply a command to another's task.
    #[serde(skip_serializing_if = "is_default")]
    pub has_shared_on_path: bool,
    /// Whether the task gets its own `/tmp` and `/dev/shm`; see
    /// [`PoolRules::private_tmp`](crate::model::PoolRules::private_tmp).
    #[serde(skip_serializing_if = "is_default")]
    pub private_tmp: bool,
    /// Whether `sbatch`, `srun` or `salloc` submitted the job.
    #[serde(skip_serializing_if = "is_default")]
    pub is_of_slurm: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub mounted: Option<Box<MountedSnapshot>>,
    /// See [`FaultRules::runs_once`].
    #[serde(skip_serializing_if = "is_default")]
    pub runs_once: bool,
    /// Whether other tasks of the job may read this task's directory until the job has ended.
    #[serde(skip_serializing_if = "is_default")]
    pub is_read_by_job: bool,
    /// The folder that a further machine of a multi-node task must be able to enter before the task
    /// starts.
    #[serde(skip_serializing_if = "is_default")]
    pub needed_folder: Option<String>,
    /// The pool's rule of that name. If it is set, the worker reports when the task leaves its GPUs
    /// idle.
    #[serde(skip_serializing_if = "is_default")]
    pub reclaim_idle_s: Option<u32>,
    /// The number of the node's slots that the owner's tasks may fill, while tasks of several users
    /// wait on the node. The number in an owner's latest assignment applies to all of them.
    #[serde(skip_serializing_if = "is_default")]
    pub owner_slots: Option<u16>,
    /// Set if the task reaches the cluster by Azure's host names.
    #[serde(skip_serializing_if = "is_default")]
    pub azure_route: Option<Box<AzureRoute>>,
    /// Why the task could not store its results. It then fails before it runs.
    #[serde(skip_serializing_if = "is_default")]
    pub store_refusal: Option<String>,
    /// Set if a fault has kept the leader from preparing the task. The spec is then a placeholder,
    /// and the task fails before it runs.
    #[serde(skip_serializing_if = "is_default")]
    pub is_unprepared: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub store_rules: StoreRules,
    /// Accompanies [`StoreRules::Stamped`].
    #[serde(skip_serializing_if = "is_default")]
    pub stamped_inputs: Option<Box<StampedInputs>>,
    /// Whether the attempt may give up its slots, cores, memory and GPUs while it stores its
    /// results.
    #[serde(skip_serializing_if = "is_default")]
    pub may_free_slots: bool,
    /// See [`FaultRules::is_native`].
    #[serde(skip_serializing_if = "is_default")]
    pub is_native: bool,
}

/// How a task's output files are found and named.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StoreRules {
    /// By the rules of Azure Batch.
    #[default]
    Batch,
    /// The same, but a pattern may also name a folder. This is `--store` in an ordinary job.
    WithFolders,
    /// By the rules of a stored job. The results get this stamp.
    Stamped(Box<TaskStamp>),
    /// The task of a stored job cannot have the inputs that it asks for, for this reason. It fails
    /// before it runs.
    WithoutInputs(String),
}

/// The GPUs that are visible to a task that has requested no GPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VisibleGpus {
    /// All GPUs of the machine, as in Azure.
    #[default]
    All,
    /// The GPUs that no other task holds when this task starts.
    Free,
    /// The task is isolated from all GPUs that it has not requested.
    Nothing,
}

/// The task's process exited before it executed the program, because it could not access a file or
/// folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetupFailure {
    pub exit_code: i32,
    /// The failure to upload the output files, if any.
    pub upload: Option<Box<FailureInfo>>,
    /// The error message that the process wrote.
    pub reason: String,
    pub lack: InaccessibleResource,
}

/// The resource that a process could not access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InaccessibleResource {
    Program,
    /// The task's folder, input or output.
    Path,
    /// The task's folder is inaccessible, although a task has run in it on this machine before.
    KnownFolder,
}
