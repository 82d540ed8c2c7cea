//! Handles a nearly full disk on a node.

use super::{JournalRecord, NodeEffect, NodeMachine, RemovalState, SWEEP_INTERVAL_MS, SWEEP_MAX};
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, FullWorkerDisk, NodeError};
use lote_types::protocol::host::NodePhase;

impl NodeMachine {
    /// Records whether the disk is too full for more tasks. Running tasks continue, and queued
    /// tasks return to the leader. The node resumes once there is free space.
    pub fn on_disk(&mut self, now: HostTime, is_full: bool) -> Vec<NodeEffect> {
        let disk_error = self.errors.iter().position(|error| error.code == NodeError::DISK_FULL);
        match disk_error {
            None if is_full
                && self.phase == NodePhase::Ready
                && self.removal == RemovalState::No =>
            {
                self.phase = NodePhase::Unusable;
                self.errors.push(NodeError {
                    code: NodeError::DISK_FULL.into(),
                    message: "the node's disk is almost full: its free space or free inodes have \
                              fallen below the reserved minimum"
                        .into(),
                    details: Vec::new(),
                });

                // Keep job preparation and release tasks queued, because a release task may free
                // disk space.
                let (chores, queued): (Vec<_>, Vec<_>) =
                    self.queue.drain(..).partition(|work| work.is_chore());
                self.queue = chores.into();
                for work in queued {
                    self.report_unstarted(
                        now,
                        work.launch.attempt,
                        AttemptOutcome::Killed { exit_code: None },
                    );
                }
            }
            Some(index) if !is_full => {
                self.errors.remove(index);
                if self.errors.is_empty() {
                    self.phase = NodePhase::Ready;
                }
            }
            // Delete old directories only while no task runs, because a running task may be the
            // cause of the full disk.
            Some(_) if self.running.is_empty() && now.ms >= self.swept_ms + SWEEP_INTERVAL_MS => {
                self.swept_ms = now.ms;
                let mut removable = self.retention.expired(now.age_time, SWEEP_MAX);
                if removable.is_empty() {
                    removable = self.retention.evict_extended(now.age_time, SWEEP_MAX);
                }

                self.notes.extend(removable.iter().cloned().map(JournalRecord::Removed));
                let effects = Vec::from_iter(
                    (!removable.is_empty()).then_some(NodeEffect::RemoveDirectories(removable)),
                );
                return self.finish_step(now, effects);
            }
            _ => return Vec::new(),
        }

        let phase_report = self.phase_report();
        self.finish_step(now, vec![phase_report])
    }

    /// Tells the leader what fills the disk, unless the disk has room again.
    pub(crate) fn on_disk_examined(
        &mut self,
        now: HostTime,
        disk: &FullWorkerDisk,
    ) -> Vec<NodeEffect> {
        let details = vec![disk.to_detail()];
        match self.errors.iter_mut().find(|error| error.code == NodeError::DISK_FULL) {
            Some(error) if error.details != details => error.details = details,
            _ => return Vec::new(),
        }

        let phase_report = self.phase_report();
        self.finish_step(now, vec![phase_report])
    }

    /// Whether a full disk is the node's only problem.
    pub(crate) fn is_full(&self) -> bool {
        self.phase == NodePhase::Unusable
            && !self.errors.is_empty()
            && self.errors.iter().all(|error| error.code == NodeError::DISK_FULL)
    }
}
