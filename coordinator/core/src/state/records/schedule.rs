//! The job schedule record of the state machine.

use super::super::reply::RecordVersion;
use lote_types::model::{
    AccountId, JobId, JobKey, PoolId, ScheduleId, ScheduleKey, ScheduleState, Timestamp,
};
use lote_types::spec::ScheduleSpec;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRecord {
    pub key: ScheduleKey,
    pub account: AccountId,
    pub id: ScheduleId,
    /// The schedule's spec. It is in an `Arc` because replies clone records.
    pub spec: Arc<ScheduleSpec>,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub state: ScheduleState,
    pub state_changed: Timestamp,
    pub previous_state: Option<(ScheduleState, Timestamp)>,
    pub ended: Option<Timestamp>,
    /// The auto pool that the schedule's jobs share; set when the first job creates it.
    pub shared_pool: Option<PoolId>,
    pub jobs_made: u32,
    /// The scheduled run time for which the latest job was created.
    pub served: Option<Timestamp>,
    /// The latest job. Its key is valid while the job exists; its id is kept for ever.
    pub latest: Option<(JobKey, JobId)>,
    /// When the schedule must next be rechecked even if nothing else happens.
    pub wake: Option<Timestamp>,
}

impl ScheduleRecord {
    pub(in crate::state) fn spec_mut(&mut self) -> &mut ScheduleSpec {
        Arc::make_mut(&mut self.spec)
    }
}

impl ScheduleRecord {
    /// Whether the schedule counts towards the quota of active jobs and schedules.
    pub(in crate::state) fn counts_towards_quota(&self) -> bool {
        !matches!(self.state, ScheduleState::Completed | ScheduleState::Deleting)
    }
}
