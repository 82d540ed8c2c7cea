//! Handles a nearly full disk on a node.

use super::{JournalRecord, NodeEffect, NodeMachine, RemovalState};
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, FullWorkerDisk, NodeError, OldOutput, TaskKey};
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
            _ => return Vec::new(),
        }

        let phase_report = self.phase_report();
        self.finish_step(now, vec![phase_report])
    }

    /// The rank of the output that [`NodeMachine::delete_oldest_output`] would delete.
    pub fn oldest_output(&self, now: HostTime) -> Option<OldOutput> {
        let (rank, _) = self.retention.oldest_spare(now.age_time)?;
        (self.removal == RemovalState::No && !self.has_disk_fault()).then_some(rank)
    }

    pub fn delete_oldest_output(&mut self, now: HostTime) -> Vec<NodeEffect> {
        let Some((_, directory)) = self.retention.oldest_spare(now.age_time) else {
            return Vec::new();
        };
        let directory = directory.clone();

        self.retention.forget(&directory);
        self.notes.push(JournalRecord::Removed(directory.clone()));
        self.finish_step(now, vec![NodeEffect::RemoveDirectories(vec![directory])])
    }

    /// The tasks that have left a directory here, in the order of their keys.
    pub fn tasks_with_output(&self) -> Vec<TaskKey> {
        let mut tasks: Vec<TaskKey> = self.retention.after(None).map(|(_, task)| task).collect();
        tasks.sort_unstable();
        tasks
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
