//! Handles a nearly full disk on a node.

use super::{Effect, Leaving, NodeMachine, Note, SWEEP_EVERY_MS, SWEEP_MAX};
use crate::machine::clock::Now;
use lote_types::model::{AttemptOutcome, NodeError};
use lote_types::protocol::host::NodePhase;

impl NodeMachine {
    /// Records whether the disk is too full for more tasks. Running tasks continue, and queued
    /// tasks return to the leader. The node resumes once there is free space.
    pub fn on_disk(&mut self, now: Now, is_full: bool) -> Vec<Effect> {
        let known = self.errors.iter().position(|error| error.code == NodeError::DISK_FULL);
        match known {
            None if is_full && self.phase == NodePhase::Ready && self.leaving == Leaving::No => {
                self.phase = NodePhase::Unusable;
                self.errors.push(NodeError {
                    code: NodeError::DISK_FULL.into(),
                    message: "the node's disk has less room, or room for fewer files, than is \
                              kept for the node itself"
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
            Some(at) if !is_full => {
                self.errors.remove(at);
                if self.errors.is_empty() {
                    self.phase = NodePhase::Ready;
                }
            }
            // Delete old directories only while no task runs, because a running task may be the
            // cause of the full disk.
            Some(_) if self.running.is_empty() && now.ms >= self.swept_ms + SWEEP_EVERY_MS => {
                self.swept_ms = now.ms;
                let mut old = self.retention.expired(now.time, SWEEP_MAX);
                if old.is_empty() {
                    old = self.retention.give_up_kept(now.time, SWEEP_MAX);
                }

                self.notes.extend(old.iter().cloned().map(Note::Removed));
                let effects =
                    Vec::from_iter((!old.is_empty()).then_some(Effect::RemoveDirectories(old)));
                return self.out(now, effects);
            }
            _ => return Vec::new(),
        }

        let tell = self.tell_phase();
        self.out(now, vec![tell])
    }

    /// Whether a full disk is the node's only problem.
    pub(super) fn is_full(&self) -> bool {
        self.phase == NodePhase::Unusable
            && !self.errors.is_empty()
            && self.errors.iter().all(|error| error.code == NodeError::DISK_FULL)
    }
}
