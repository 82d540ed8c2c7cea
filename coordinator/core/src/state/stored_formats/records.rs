//! An exact copy of the pool, job, schedule and array records that release 430dd06 stores.

use super::action::TaskArray;
use crate::state::reply::RecordVersion;
use lote_types::model::{
    AccountId, AllTasksAction, AllocationState, DeallocationOption, DisableTasks, FillType,
    JobConstraints, JobId, JobKey, JobOrder, JobState, NodeKey, PoolId, PoolKey, PoolState,
    Recurrence, ResizeError, ScheduleId, ScheduleKey, ScheduleState, Span, TaskConstraints,
    TaskFailureAction, TaskKey, Timestamp,
};
use lote_types::stored_formats::job::JobExtra;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct PoolRecord {
    pub key: PoolKey,
    pub account: AccountId,
    pub id: PoolId,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub state: PoolState,
    pub state_changed: Timestamp,
    pub allocation: AllocationState,
    pub allocation_changed: Timestamp,
    pub vm_size: String,
    pub target_dedicated: u32,
    pub target_low_priority: u32,
    pub resize_timeout: Span,
    pub deallocation: DeallocationOption,
    pub resize_errors: Vec<ResizeError>,
    pub slots_per_node: u16,
    pub fill_type: FillType,
    pub job_order: JobOrder,
    pub inter_node_communication: bool,
    pub image_servable: bool,
    pub next_node_number: u32,
}

#[derive(Serialize, Deserialize)]
pub struct JobRecord {
    pub key: JobKey,
    pub account: AccountId,
    pub id: JobId,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub state: JobState,
    pub state_changed: Timestamp,
    pub previous_state: Option<(JobState, Timestamp)>,
    pub ended: Option<Timestamp>,
    pub terminate_reason: Option<String>,
    pub pool: PoolId,
    pub priority: i16,
    pub max_parallel_tasks: i32,
    pub constraints: JobConstraints,
    pub on_all_tasks_complete: AllTasksAction,
    pub on_task_failure: TaskFailureAction,
    pub uses_task_dependencies: bool,
    pub allow_task_preemption: bool,
    pub disable_tasks: Option<DisableTasks>,
    pub empty_grace_until: Option<Timestamp>,
}

#[derive(Serialize, Deserialize)]
pub struct ScheduleRecord {
    pub key: ScheduleKey,
    pub account: AccountId,
    pub id: ScheduleId,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub state: ScheduleState,
    pub state_changed: Timestamp,
    pub previous_state: Option<(ScheduleState, Timestamp)>,
    pub ended: Option<Timestamp>,
    pub recurrence: Recurrence,
    pub jobs_made: u32,
    pub served: Option<Timestamp>,
    pub latest: Option<(JobKey, JobId)>,
    pub wake: Option<Timestamp>,
}

#[derive(Serialize, Deserialize)]
pub struct ArrayRecord {
    pub key: TaskKey,
    pub account: AccountId,
    pub job: JobKey,
    pub array: TaskArray,
    pub constraints: TaskConstraints,
    pub affinity: Option<NodeKey>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ScheduleExtras {
    pub extras: Vec<JobExtra>,
    pub pool: Option<PoolId>,
}
