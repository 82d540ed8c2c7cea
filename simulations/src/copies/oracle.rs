//! The invariants of a run. They look at the disks and the log, never at what a coordinator
//! believes.

use super::log::SMALL_ENTRY_BYTES;
use super::simulation::Simulation;
use super::uploads::{Upload, file_number};
use lote_coordinator::replication::MemberId;
use lote_shared::chunks::ChunkId;

/// A client gives up on a write after about this time.
const WRITE_TIMEOUT_MS: u64 = 10_000;
/// Allows for several of the longest pauses between two passes that have found work.
const SAFE_TIMEOUT_MS: u64 = 240_000;

impl Simulation {
    /// After "safe", every acknowledged file has its copies, and a write commits without any one
    /// coordinator.
    pub fn check_safe_is_true(&mut self) {
        let mut acknowledged = self.files.iter().filter(|(_, file)| file.is_acknowledged);
        if let Some((id, _)) = acknowledged.find(|(id, _)| self.is_short(**id)) {
            let holders = self.staying_holders(*id);
            let message = format!("file {} is only on {holders:?}", file_number(*id));
            return self.report_violation("safe_keeps_every_file", message);
        }

        let mut voters = self.log.newest_membership().voters.iter().copied();
        if let Some(lost) = voters.find(|lost| !self.write_commits_without(*lost)) {
            let message = format!("without member {lost}, a write would not commit in time");
            return self.report_violation("safe_keeps_a_majority", message);
        }

        // An open upload is no violation yet, because it may fail or make its copies again.
        let short: Vec<ChunkId> =
            self.uploads.keys().copied().filter(|id| self.is_short(*id)).collect();
        for (id, upload) in &mut self.uploads {
            upload.was_short_when_safe |= short.contains(id);
        }
    }

    /// "Safe" also covers the uploads that were open then, and are acknowledged later.
    pub fn check_acknowledged_upload(&mut self, id: ChunkId, upload: &Upload) {
        if upload.was_short_when_safe && self.is_short(id) {
            let message = format!(
                "file {} is acknowledged, but has lacked a copy since before the last \"safe\"",
                file_number(id)
            );
            self.report_violation("safe_keeps_every_file", message);
        }
    }

    /// A file needs a majority of the coordinators, but only two if their disks may lack room.
    fn is_short(&self, id: ChunkId) -> bool {
        let majority = self.settings.coordinators as usize / 2 + 1;
        let needed = if self.settings.scarce_disks > 0 { 2 } else { majority };
        self.staying_holders(id).len() < needed
    }

    /// Whether a majority of the voters can receive all that they lack, and one more entry.
    fn write_commits_without(&self, lost: MemberId) -> bool {
        let is_in_time = |voter: &MemberId| {
            let machine = &self.machines[voter];
            let backlog_bytes: u64 = self.log.sizes_after(machine.received).sum();
            machine.transfer_ms(backlog_bytes + SMALL_ENTRY_BYTES) <= WRITE_TIMEOUT_MS
        };

        let membership = self.log.newest_membership();
        let voters = membership.voters.iter().copied();
        let remaining = voters.filter(|voter| *voter != lost && self.is_online(*voter));
        remaining.filter(is_in_time).count() >= membership.majority()
    }

    /// Call this after a disk is gone. A file that was never acknowledged may go with it, and its
    /// user then deletes the record.
    pub fn check_no_file_is_lost(&mut self) {
        let has_copy =
            |id: &ChunkId| self.machines.values().any(|machine| machine.chunks.contains(id));
        let lost: Vec<ChunkId> = self.files.keys().copied().filter(|id| !has_copy(id)).collect();

        for id in lost {
            if self.files.remove(&id).is_some_and(|file| file.is_acknowledged) {
                let message = format!("the last copy of file {} is gone", file_number(id));
                self.report_violation("no_acknowledged_write_lost", message);
            }
        }
    }

    pub fn check_safe_comes(&mut self) {
        if self.now_ms() > self.faults_end_ms + SAFE_TIMEOUT_MS {
            let message =
                format!("the operator still waits: {}", self.operator.waits_for.join("; "));
            self.report_violation("safe_comes", message);
        }
    }

    /// Call this only before the first fault.
    pub fn check_no_false_alarm(&mut self, member: MemberId) {
        if let Some(problem) = self.health_inputs(member, true).assess().problems.first() {
            let message = format!("member {member} reports: {}", problem.text);
            self.report_violation("no_false_alarm", message);
        }
    }
}
