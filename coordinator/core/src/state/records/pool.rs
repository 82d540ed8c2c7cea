//! The pool record of the state machine.

use super::super::reply::RecordVersion;
use crate::autoscale::Targets;
use lote_types::model::{
    AccountId, AllocationState, DeallocationOption, PoolId, PoolKey, PoolState, ResizeError,
    Timestamp,
};
use lote_types::spec::PoolSpec;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRecord {
    pub key: PoolKey,
    pub account: AccountId,
    pub id: PoolId,
    /// The pool's spec. It is in an `Arc` because replies clone records.
    pub spec: Arc<PoolSpec>,
    pub version: RecordVersion,
    pub created: Timestamp,
    pub state: PoolState,
    pub state_changed: Timestamp,
    pub allocation: AllocationState,
    pub allocation_changed: Timestamp,
    /// The deallocation option of the resize in progress.
    pub deallocation: DeallocationOption,
    pub resize_errors: Vec<ResizeError>,
    /// Number in the next node's name.
    pub next_node_number: u32,
}

impl PoolRecord {
    pub(in crate::state) fn spec_mut(&mut self) -> &mut PoolSpec {
        Arc::make_mut(&mut self.spec)
    }

    /// Begins a resize to these targets, and clears the errors of the previous resize.
    pub(in crate::state) fn begin_resize(
        &mut self,
        version: RecordVersion,
        targets: Targets,
        option: DeallocationOption,
    ) {
        let spec = self.spec_mut();
        spec.target_dedicated = targets.dedicated;
        spec.target_low_priority = targets.low_priority;

        self.deallocation = option;
        self.resize_errors.clear();
        self.allocation = AllocationState::Resizing;
        self.allocation_changed = version.modified;
        self.version = version;
    }
}
