//! The job record of the state machine.

use super::Deadline;
use crate::state::reply::{RecordVersion, Refusal, RefusalCode};
use lote_types::model::{
    AccountId, AwaitedJob, DisableTasks, FailureInfo, JobId, JobKey, JobState, NodeKey, Timestamp,
};
use lote_types::spec::{ClusterHold, JobSpec};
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

/// Returns the refusal that most operations get if the job is terminating, completed or being
/// deleted.
pub fn check_not_ended(state: JobState) -> Result<(), Refusal> {
    match state {
        JobState::Terminating => Err(RefusalCode::JobBeingTerminated.into()),
        JobState::Completed => Err(RefusalCode::JobCompleted.into()),
        JobState::Deleting => Err(RefusalCode::JobBeingDeleted.into()),
        JobState::Active | JobState::Disabling | JobState::Disabled | JobState::Enabling => Ok(()),
    }
}

/// Sorts after every node key. In `preparations_removed` it means that the directories are removed
/// on all nodes.
pub const ALL_NODES: NodeKey = NodeKey(u32::MAX);

/// The deadline for removing the directories of a job's preparations, unless they are already
/// removed.
pub fn preparation_removal_deadline(record: &JobRecord) -> Option<(Timestamp, Deadline)> {
    let ended = record.ended.filter(|_| record.state == JobState::Completed)?;
    let retention_ms = record.spec.preparation.as_ref()?.constraints.retention.as_limit_ms()?;
    let is_removed = record.preparations_removed == Some(ALL_NODES);
    (!is_removed).then(|| (ended.plus_ms(retention_ms), Deadline::Preparations(record.key)))
}

/// Whether a job counts for the quota. A job that a schedule made does not; the schedule counts
/// instead.
pub fn counts_as_active(record: &JobRecord) -> bool {
    !matches!(record.state, JobState::Completed | JobState::Deleting)
        && record.id.schedule().is_none()
}

impl JobRecord {
    /// When the whole job is ended, whether its tasks run or wait; `None` if the job has no such
    /// limit, or has ended.
    pub fn deadline(&self) -> Option<Timestamp> {
        let limit_ms = self.spec.constraints.max_wall_clock.as_limit_ms()?;
        check_not_ended(self.state).is_ok().then(|| self.created.plus_ms(limit_ms))
    }

    /// Refuses to add or reactivate tasks if the job is ending or has ended.
    pub fn takes_tasks(&self) -> Result<(), Refusal> {
        check_not_ended(self.state)
    }

    /// The time at which [`Action::JobBegin`](crate::state::Action::JobBegin) is due.
    pub(in crate::state) fn begins_at(&self) -> Option<Timestamp> {
        self.spec.start.as_ref()?.not_before.filter(|_| self.takes_tasks().is_ok())
    }

    pub fn cluster_hold(&self) -> Option<ClusterHold> {
        self.spec.start.as_ref()?.cluster_hold
    }
}
