//! Jobs, schedules and their patches in the format of the older releases.

use super::pool::{PoolExtra, PoolSpec};
use super::task::{TaskExtra, TaskSpec};
use crate::model::{
    AllTasksAction, AwaitedJob, EnvironmentSetting, ExtraProperties, FailureInfo, JobConstraints,
    JobId, MetadataItem, NodeKey, PoolId, Recurrence, Resources, ScheduleId, Span, TaskConstraints,
    TaskFailureAction, TaskResources,
};
use crate::spec::{self, JobProperties, PoolLifetime};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    pub id: JobId,
    pub pool: PoolId,
    pub priority: i16,
    pub max_parallel_tasks: i32,
    pub constraints: JobConstraints,
    pub on_all_tasks_complete: AllTasksAction,
    pub on_task_failure: TaskFailureAction,
    pub uses_task_dependencies: bool,
    pub allow_task_preemption: bool,
    pub cold: JobCold,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCold {
    display_name: Option<String>,
    environment: Vec<EnvironmentSetting>,
    metadata: Vec<MetadataItem>,
    echo: JobProperties,
}

/// A job field that the old format stores separately. Today `SchedulingError`,
/// `PreparationsRemoved` and `Awaits` are in the job's record, and the others are in its spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobExtra {
    AutoPool(Box<AutoPool>),
    Manager(Box<ManagerTask>),
    Preparation(Box<PreparationTask>),
    Release(Box<ReleaseTask>),
    SchedulingError(Box<FailureInfo>),
    PreparationsRemoved(NodeKey),
    Awaits(Vec<AwaitedJob>),
    Request(Box<ResourceRequest>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoPool {
    prefix: String,
    lifetime: PoolLifetime,
    pub keep_alive: bool,
    pool: PoolSpec,
    extras: Vec<PoolExtra>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerTask {
    spec: TaskSpec,
    slots: u16,
    max_wall_clock: Span,
    retention: Span,
    max_retry_count: Option<i32>,
    kill_job_on_completion: bool,
    run_exclusive: bool,
    allow_low_priority_node: bool,
    extras: Vec<TaskExtra>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationTask {
    spec: TaskSpec,
    constraints: TaskConstraints,
    wait_for_success: bool,
    rerun_on_reboot: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseTask {
    spec: TaskSpec,
    max_wall_clock: Span,
    retention: Span,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPatch {
    priority: Option<i16>,
    max_parallel_tasks: Option<i32>,
    allow_task_preemption: Option<bool>,
    constraints: Option<JobConstraints>,
    pool: Option<PoolId>,
    on_all_tasks_complete: Option<AllTasksAction>,
    metadata: Option<Vec<MetadataItem>>,
    echo: Option<ExtraProperties>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    pub id: ScheduleId,
    pub recurrence: Recurrence,
    pub cold: ScheduleCold,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleCold {
    display_name: Option<String>,
    metadata: Vec<MetadataItem>,
    job: JobSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulePatch {
    recurrence: Option<Recurrence>,
    job: Option<JobSpec>,
    metadata: Option<Vec<MetadataItem>>,
}

impl JobSpec {
    /// Converts a job spec to the old format: the base spec, and its additional fields in the order
    /// that the older releases use.
    pub fn split(job: spec::JobSpec) -> (JobSpec, Vec<JobExtra>) {
        let extras = [
            job.manager.map(|task| JobExtra::Manager(Box::new((*task).into()))),
            job.preparation.map(|task| JobExtra::Preparation(Box::new((*task).into()))),
            job.release.map(|task| JobExtra::Release(Box::new((*task).into()))),
            job.auto_pool.map(|auto_pool| JobExtra::AutoPool(Box::new((*auto_pool).into()))),
            job.request.map(|demand| JobExtra::Request(Box::new((*demand).into()))),
        ];

        let released = JobSpec {
            id: job.id,
            pool: job.pool,
            priority: job.priority,
            max_parallel_tasks: job.max_parallel_tasks,
            constraints: job.constraints,
            on_all_tasks_complete: job.on_all_tasks_complete,
            on_task_failure: job.on_task_failure,
            uses_task_dependencies: job.uses_task_dependencies,
            allow_task_preemption: job.allow_task_preemption,
            cold: JobCold {
                display_name: job.display_name,
                environment: job.environment,
                metadata: job.metadata,
                echo: job.others,
            },
        };

        (released, extras.into_iter().flatten().collect())
    }

    pub fn join(self, extras: Vec<JobExtra>) -> spec::JobSpec {
        let mut job = spec::JobSpec {
            display_name: self.cold.display_name,
            priority: self.priority,
            max_parallel_tasks: self.max_parallel_tasks,
            constraints: self.constraints,
            on_all_tasks_complete: self.on_all_tasks_complete,
            on_task_failure: self.on_task_failure,
            uses_task_dependencies: self.uses_task_dependencies,
            allow_task_preemption: self.allow_task_preemption,
            environment: self.cold.environment,
            metadata: self.cold.metadata,
            others: self.cold.echo,
            ..spec::JobSpec::new(self.id, self.pool)
        };

        for extra in extras {
            match extra {
                JobExtra::AutoPool(auto) => job.auto_pool = Some(Box::new((*auto).into())),
                JobExtra::Manager(task) => job.manager = Some(Box::new((*task).into())),
                JobExtra::Preparation(task) => job.preparation = Some(Box::new((*task).into())),
                JobExtra::Release(task) => job.release = Some(Box::new((*task).into())),
                JobExtra::Request(request) => job.request = Some(Box::new((*request).into())),
                JobExtra::SchedulingError(_)
                | JobExtra::PreparationsRemoved(_)
                | JobExtra::Awaits(_) => {}
            }
        }
        job
    }
}

impl From<spec::AutoPool> for AutoPool {
    fn from(auto: spec::AutoPool) -> AutoPool {
        let (pool, extras) = PoolSpec::split(auto.pool);
        AutoPool {
            prefix: auto.prefix,
            lifetime: auto.lifetime,
            keep_alive: auto.keep_alive,
            pool,
            extras,
        }
    }
}

impl From<AutoPool> for spec::AutoPool {
    fn from(AutoPool { prefix, lifetime, keep_alive, pool, extras }: AutoPool) -> spec::AutoPool {
        spec::AutoPool { prefix, lifetime, keep_alive, pool: pool.join(extras) }
    }
}

impl From<spec::ManagerTask> for ManagerTask {
    fn from(task: spec::ManagerTask) -> ManagerTask {
        let (spec, extras) = TaskSpec::split(task.spec);
        ManagerTask {
            spec,
            slots: task.slots,
            max_wall_clock: task.max_wall_clock,
            retention: task.retention,
            max_retry_count: task.max_retry_count,
            kill_job_on_completion: task.kill_job_on_completion,
            run_exclusive: task.run_exclusive,
            allow_low_priority_node: task.allow_low_priority_node,
            extras,
        }
    }
}

impl From<ManagerTask> for spec::ManagerTask {
    fn from(task: ManagerTask) -> spec::ManagerTask {
        spec::ManagerTask {
            spec: task.spec.join(task.extras),
            slots: task.slots,
            max_wall_clock: task.max_wall_clock,
            retention: task.retention,
            max_retry_count: task.max_retry_count,
            kill_job_on_completion: task.kill_job_on_completion,
            run_exclusive: task.run_exclusive,
            allow_low_priority_node: task.allow_low_priority_node,
        }
    }
}

impl From<spec::PreparationTask> for PreparationTask {
    fn from(task: spec::PreparationTask) -> PreparationTask {
        let spec::PreparationTask { spec, constraints, wait_for_success, rerun_on_reboot, .. } =
            task;
        PreparationTask { spec: spec.into(), constraints, wait_for_success, rerun_on_reboot }
    }
}

impl From<PreparationTask> for spec::PreparationTask {
    fn from(task: PreparationTask) -> spec::PreparationTask {
        let PreparationTask { spec, constraints, wait_for_success, rerun_on_reboot } = task;
        spec::PreparationTask { spec: spec.into(), constraints, wait_for_success, rerun_on_reboot }
    }
}

impl From<spec::ReleaseTask> for ReleaseTask {
    fn from(task: spec::ReleaseTask) -> ReleaseTask {
        ReleaseTask {
            spec: task.spec.into(),
            max_wall_clock: task.max_wall_clock,
            retention: task.retention,
        }
    }
}

impl From<ReleaseTask> for spec::ReleaseTask {
    fn from(ReleaseTask { spec, max_wall_clock, retention }: ReleaseTask) -> spec::ReleaseTask {
        spec::ReleaseTask { spec: spec.into(), max_wall_clock, retention }
    }
}

impl JobPatch {
    pub fn split(patch: spec::JobPatch) -> (JobPatch, Option<AutoPool>) {
        let released = JobPatch {
            priority: patch.priority,
            max_parallel_tasks: patch.max_parallel_tasks,
            allow_task_preemption: patch.allow_task_preemption,
            constraints: patch.constraints,
            pool: patch.pool,
            on_all_tasks_complete: patch.on_all_tasks_complete,
            metadata: patch.metadata,
            echo: patch.others,
        };
        (released, patch.auto_pool.map(|auto| (*auto).into()))
    }

    pub fn join(self, auto_pool: Option<AutoPool>) -> spec::JobPatch {
        spec::JobPatch {
            may_idle: None,
            faults: None,
            priority: self.priority,
            max_parallel_tasks: self.max_parallel_tasks,
            allow_task_preemption: self.allow_task_preemption,
            constraints: self.constraints,
            pool: self.pool,
            auto_pool: auto_pool.map(|auto| Box::new(auto.into())),
            on_all_tasks_complete: self.on_all_tasks_complete,
            metadata: self.metadata,
            slurm: None,
            display_name: None,
            request: None,
            others: self.echo,
        }
    }
}

impl ScheduleSpec {
    pub fn split(schedule: spec::ScheduleSpec) -> (ScheduleSpec, Vec<JobExtra>) {
        let (job, extras) = JobSpec::split(schedule.job);
        let cold =
            ScheduleCold { display_name: schedule.display_name, metadata: schedule.metadata, job };
        (ScheduleSpec { id: schedule.id, recurrence: schedule.recurrence, cold }, extras)
    }

    pub fn join(self, extras: Vec<JobExtra>) -> spec::ScheduleSpec {
        let ScheduleCold { display_name, metadata, job } = self.cold;
        let plain = spec::ScheduleSpec::new(self.id, self.recurrence, job.join(extras));
        spec::ScheduleSpec { display_name, metadata, ..plain }
    }
}

impl SchedulePatch {
    pub fn split(patch: spec::SchedulePatch) -> (SchedulePatch, Vec<JobExtra>) {
        let (job, extras) = patch.job.map(JobSpec::split).unzip();
        let released =
            SchedulePatch { recurrence: patch.recurrence, job, metadata: patch.metadata };
        (released, extras.unwrap_or_default())
    }

    pub fn join(self, extras: Vec<JobExtra>) -> spec::SchedulePatch {
        let job = self.job.map(|job| job.join(extras));
        spec::SchedulePatch { recurrence: self.recurrence, job, metadata: self.metadata }
    }
}

/// A [`TaskResources`] as older releases encode it in bincode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceRequest {
    pub resources: Resources,
    pub memory_growth: u8,
    pub limits: Vec<String>,
}

impl From<ResourceRequest> for TaskResources {
    fn from(
        ResourceRequest { resources, memory_growth, limits }: ResourceRequest,
    ) -> TaskResources {
        TaskResources { resources, memory_growth, limits, ..TaskResources::default() }
    }
}

/// Drops the fields that older releases cannot store.
impl From<TaskResources> for ResourceRequest {
    fn from(
        TaskResources { resources, memory_growth, limits, .. }: TaskResources,
    ) -> ResourceRequest {
        ResourceRequest { resources, memory_growth, limits }
    }
}
