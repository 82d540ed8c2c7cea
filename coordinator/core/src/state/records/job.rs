//! The job record of the state machine.

use super::super::reply::RecordVersion;
use lote_types::model::{
    AccountId, AwaitedJob, DisableTasks, FailureInfo, JobId, JobKey, JobState, NodeKey, Timestamp,
};
use lote_types::spec::JobSpec;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A job's task counts and required slots, by task state. The completed count is `succeeded` +
/// `failed`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTaskCounts {
    pub active: u64,
    /// Tasks that are preparing or running.
    pub running: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub active_slots: u64,
    pub running_slots: u64,
    pub succeeded_slots: u64,
    pub failed_slots: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    pub key: JobKey,
    pub account: AccountId,
    pub id: JobId,
    /// The job's spec. It is in an `Arc` because replies clone records.
    pub spec: Arc<JobSpec>,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub state: JobState,
    pub state_changed: Timestamp,
    /// The previous state and when the job entered it. Never a transitional state such as
    /// `Disabling` (spec §1.3).
    pub previous_state: Option<(JobState, Timestamp)>,
    pub ended: Option<Timestamp>,
    pub terminate_reason: Option<String>,
    /// Why the job could not start at all.
    pub scheduling_error: Option<Box<FailureInfo>>,
    /// The jobs that must end before this job begins.
    pub awaited: Vec<AwaitedJob>,
    /// The job's preparation directories have been removed on all nodes up to this key.
    pub preparations_removed: Option<NodeKey>,
    /// How to treat running tasks while the job is being disabled.
    pub disable_tasks: Option<DisableTasks>,
    /// The deadline for receiving tasks: the first task of a job created with `terminatejob`, or
    /// the next batch of a partial job.
    pub empty_grace_until: Option<Timestamp>,
    /// The job's task counts. They are not stored in the job's row, but rebuilt from the tasks on
    /// load.
    #[serde(skip)]
    pub counts: JobTaskCounts,
}

impl JobRecord {
    pub(in crate::state) fn spec_mut(&mut self) -> &mut JobSpec {
        Arc::make_mut(&mut self.spec)
    }
}
