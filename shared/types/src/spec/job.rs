//! The specification of a job, as the user submits it (`jobs-and-tasks.md` §2, §8, §9,
//! `task-execution.md` §11, §12).

use super::folder_snapshot::Snapshot;
use super::process::InheritedVariables;
use super::slurm::SlurmJobOptions;
use super::stored_job::{Project, StoredJob};
use super::{JobProperties, PoolSpec, StartConditions, TaskSpec, is_default};
use crate::model::{
    AllTasksAction, EnvironmentSetting, FaultRules, JobConstraints, JobId, JobKey, MetadataItem,
    Owner, PoolId, RemoteChoice, Span, TaskConstraints, TaskFailureAction, TaskResources,
};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "camelCase")]
pub struct JobSpec {
    pub id: JobId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub display_name: Option<String>,
    /// The pool that runs the job. With an auto pool, this is a placeholder until the job is
    /// created.
    pub pool: PoolId,
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_pool: Option<Box<AutoPool>>,
    /// The job's priority, from −1000 to 1000.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i16,
    /// The maximum number of tasks that run at once; −1 means unlimited.
    pub max_parallel_tasks: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub constraints: JobConstraints,
    pub on_all_tasks_complete: AllTasksAction,
    pub on_task_failure: TaskFailureAction,
    #[serde(default, skip_serializing_if = "is_default")]
    pub uses_task_dependencies: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_task_preemption: bool,
    /// The cores, memory, GPUs and limits that each of the job's tasks asks for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: Option<Box<TaskResources>>,
    /// The job's tasks run only on workers with at least this version of the hosts' protocol.
    #[serde(default, skip_serializing_if = "is_default")]
    pub worker_protocol: u32,
    /// Whether the job was created through one of Azure's host names. Its tasks can then use those
    /// names too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uses_azure_names: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub manager: Option<Box<ManagerTask>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub preparation: Option<Box<PreparationTask>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub release: Option<Box<ReleaseTask>>,
    /// Only in the template of a schedule: the template of the job that reports each job's end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub notification: Option<Box<JobSpec>>,
    /// Environment variables for all tasks of the job (`commonEnvironmentSettings`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub environment: Vec<EnvironmentSetting>,
    /// All other variables take precedence over these. Since cluster version 20.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inherited_variables: Option<Box<InheritedVariables>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Vec<MetadataItem>,
    /// The conditions that still keep the job, or some of its tasks, from starting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub start: Option<Box<StartConditions>>,
    /// The dependencies that `start` had until they were met, because a power cut can revoke a
    /// success. The state machine sets this field, since cluster version 20.
    #[serde(default, skip_serializing_if = "is_default")]
    pub met_dependencies: Option<Box<StartConditions>>,
    /// The original job, if this job is a retry. A retry counts as a part of the original job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retry_of: Option<JobKey>,
    /// Whether this run was submitted with `--resume`. If so, its specs are new instead of copied
    /// from the earlier run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_resumed: bool,
    /// The options of a job from Slurm's commands; read them with [`JobSpec::slurm_options`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub slurm: Option<Box<SlurmJobOptions>>,
    /// The snapshot of the job's folder, if the folder is sent with the job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshot: Option<Box<Snapshot>>,
    /// Whether the job's submitter is still adding tasks. If so, no task starts yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_partial: bool,
    /// Whether a person waits for the job at a terminal. Such a job goes first among its owner's
    /// jobs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_interactive: bool,
    /// Whether an operator has exempted the job from its pool's rule for idle GPUs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub may_idle: bool,
    /// The limit of `--max-failures`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure_limit: Option<FailureLimit>,
    /// The container that was granted for `--store`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub store: Option<Box<GrantedStore>>,
    /// Set if the job's inputs and results are named files in the cluster's storage.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stored: Option<Box<StoredJob>>,
    /// The remotes on which the job may run; `None` if it runs only on the cluster's own machines.
    /// Such a job has a snapshot, or needs no folder.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remotes: Option<Box<RemoteChoice>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub faults: FaultRules,
    /// What the job's submitter asked for. Retries have none. Since cluster version 20.
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: Option<StoredDescription>,
    /// The owner's user id, if an earlier user had the same name ([`Owner::later_id`]). Read it
    /// with [`JobSpec::owner`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub later_owner_id: Option<u32>,
    /// The owner's name, `share`, `keep`, `hosts`, `enableAt`, and Azure's `networkConfiguration`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub others: JobProperties,
}
stored_as_text!(JobSpec);

/// A job's description, which `lote_api::job_control::description` defines. No rule of the cluster
/// reads it, so it stays JSON text: that takes less memory, and can gain members without a new
/// cluster version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoredDescription(Box<str>);

impl StoredDescription {
    /// Coordinators have all job specs in memory.
    pub const BYTES_MAX: usize = 48 << 10;

    /// Returns `None` if the text is too long.
    pub fn new(json: String) -> Option<StoredDescription> {
        (json.len() <= StoredDescription::BYTES_MAX).then(|| StoredDescription(json.into()))
    }

    pub fn as_json(&self) -> &str {
        &self.0
    }
}

/// The right of a job's tasks to store results in a container. The leader signs it at each launch,
/// so it outlasts the account's key and the coordinator's address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GrantedStore {
    pub container: String,
    /// The container's URL in the specs of the tasks, without its signature.
    pub address: String,
    /// The right lasts only while this user owns the container; `None` if the account has it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Whether all results go there, and none to a real folder or to `--collect`. Since cluster
    /// version 20.
    #[serde(default, skip_serializing_if = "is_default")]
    pub takes_all_results: bool,
}

impl JobSpec {
    /// A preemptible job of this priority uses only idle resources: it preempts no task, and does
    /// not keep a machine from other jobs.
    pub const LOWEST_PRIORITY: i16 = -1_000;

    pub fn project(&self) -> Option<&Project> {
        self.stored.as_ref()?.project.as_deref()
    }

    /// Whether the job's tasks run only on machines that can mount snapshots.
    pub fn needs_mounts(&self) -> bool {
        self.snapshot.is_some() || self.project().is_some()
    }

    /// Returns the job's owner; `None` if the account itself owns the job.
    pub fn owner(&self) -> Option<Owner> {
        let name = self.others.owner_name()?.to_string();
        Some(Owner { name, later_id: self.later_owner_id })
    }

    pub fn set_owner(&mut self, owner: Option<&Owner>) {
        if self.owner().as_ref() != owner {
            self.others.set_owner_name(owner.map(|owner| owner.name.as_str()));
            self.later_owner_id = owner.and_then(|owner| owner.later_id);
        }
    }

    /// Lets the job's tasks, and the start task of its auto pool, use Azure's host names.
    pub fn enable_azure_names(&mut self) {
        self.uses_azure_names = true;
        if let Some(auto_pool) = &mut self.auto_pool {
            auto_pool.pool.uses_azure_names = true;
        }
    }

    /// Returns a job spec with the API's default values.
    pub fn new(id: JobId, pool: PoolId) -> JobSpec {
        JobSpec {
            id,
            display_name: None,
            pool,
            auto_pool: None,
            priority: 0,
            max_parallel_tasks: -1,
            constraints: JobConstraints::default(),
            on_all_tasks_complete: AllTasksAction::NoAction,
            on_task_failure: TaskFailureAction::NoAction,
            uses_task_dependencies: false,
            allow_task_preemption: false,
            request: None,
            worker_protocol: 0,
            uses_azure_names: false,
            manager: None,
            preparation: None,
            release: None,
            notification: None,
            inherited_variables: None,
            environment: Vec::new(),
            metadata: Vec::new(),
            start: None,
            met_dependencies: None,
            retry_of: None,
            slurm: None,
            snapshot: None,
            is_resumed: false,
            is_partial: false,
            is_interactive: false,
            may_idle: false,
            failure_limit: None,
            store: None,
            stored: None,
            remotes: None,
            faults: FaultRules::default(),
            description: None,
            later_owner_id: None,
            others: JobProperties::default(),
        }
    }
}

/// The number of failed tasks at which the cluster cancels the rest of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureLimit {
    pub max: NonZeroU32,
    /// The failed tasks of this run that count towards the limit. The cluster keeps this number.
    #[serde(default, skip_serializing_if = "is_default")]
    pub counted: u32,
}

impl FailureLimit {
    /// The terminate reason of a job that has reached its limit.
    pub const TERMINATE_REASON: &str = "MaxFailuresReached";

    pub fn new(max: NonZeroU32) -> FailureLimit {
        FailureLimit { max, counted: 0 }
    }

    pub fn is_reached(self) -> bool {
        self.counted >= self.max.get()
    }
}

/// A pool that is made for a job, or for all jobs of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoPool {
    /// The prefix of the pool's id. At most 20 characters; may be empty.
    pub prefix: String,
    pub lifetime: PoolLifetime,
    /// Whether the pool stays after its job or schedule has ended.
    pub keep_alive: bool,
    /// The spec of the pool to create; its id is a placeholder.
    pub pool: PoolSpec,
}

/// Whether an auto pool serves one job or all jobs of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolLifetime {
    Job,
    JobSchedule,
}

/// The task that starts first in a job, and usually adds the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManagerTask {
    pub spec: TaskSpec,
    /// The slots that the task takes; ignored if `run_exclusive` is set.
    pub slots: u16,
    pub max_wall_clock: Span,
    pub retention: Span,
    /// The retry limit; `None` uses the job's limit.
    pub max_retry_count: Option<i32>,
    /// Whether the job ends when the manager task completes, successfully or not.
    pub kill_job_on_completion: bool,
    /// Whether the manager task gets a node to itself.
    pub run_exclusive: bool,
    pub allow_low_priority_node: bool,
}

/// The task that runs on a node before the job's first task there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreparationTask {
    pub spec: TaskSpec,
    pub constraints: TaskConstraints,
    /// Whether the job's tasks wait for the preparation task to succeed. If it fails, they run on
    /// other nodes.
    pub wait_for_success: bool,
    /// Whether a preparation task that succeeded runs again after the node reboots.
    pub rerun_on_reboot: bool,
}

/// The clean-up task that runs when the job ends, on each node that ran the job's preparation task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseTask {
    pub spec: TaskSpec,
    pub max_wall_clock: Span,
    pub retention: Span,
}
