//! Closes a node while its disk fails, hangs or is not mounted. Unlike a full disk, this deletes
//! nothing.

use super::{NodeEffect, NodeMachine};
use crate::disk::health::node_error;
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, NodeError};
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::host::NodePhase;

impl NodeMachine {
    /// Records the verdict on the disk. During a fault, running tasks continue, and all queued
    /// tasks return to the leader.
    pub fn on_disk_state(&mut self, now: HostTime, state: DiskState) -> Vec<NodeEffect> {
        let fault = state.is_fault().then_some(state);
        if fault == self.disk_fault {
            return Vec::new();
        }
        self.disk_fault = fault;

        if self.has_disk_fault() {
            for work in std::mem::take(&mut self.queue) {
                let outcome = AttemptOutcome::Killed { exit_code: None };
                self.report_unstarted(now, work.launch.attempt, outcome);
            }
        }

        // The phase goes first, so that the leader does not assign those tasks to this node again.
        self.finish_step(now, vec![self.phase_report()])
    }

    pub(crate) fn has_disk_fault(&self) -> bool {
        self.disk_fault.is_some()
    }

    pub(super) fn reported_phase(&self) -> NodePhase {
        match self.phase {
            NodePhase::Ready if self.has_disk_fault() => NodePhase::Unusable,
            phase => phase,
        }
    }

    pub(super) fn disk_fault_error(&self) -> Option<NodeError> {
        self.disk_fault.map(node_error)
    }

    /// The start task is repeated only on a disk that works.
    pub(super) fn start_retry_due_ms(&self) -> Option<u64> {
        if self.has_disk_fault() { None } else { self.start_retry_ms }
    }
}
