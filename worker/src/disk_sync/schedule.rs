//! Decides when the worker syncs, and where the mark then is. Pure.
//!
//! The leader compares the mark with the end times of tasks, which it has moved to fit its own
//! clock. So a mark keeps a margin from the successes on both of its sides.

use crate::machine::clock::HostTime;
use lote_types::model::{AttemptOutcome, Timestamp};
use lote_types::protocol::host::{AttemptRole, TaskLaunch};

/// The time from a success to the sync that covers it.
pub const SYNC_DELAY_MS: u64 = 30_000;
/// How far the host's idea of cluster time may be from the leader's.
const MARGIN_MS: u64 = 1_000;

/// Whether the leader may count this end as a success, which a power cut would revoke.
pub fn needs_sync(launch: &TaskLaunch, outcome: &AttemptOutcome) -> bool {
    let is_native = launch.spec.assignment.as_ref().is_some_and(|task| task.is_native);
    // A warm task succeeds with any exit code, and a subtask normally ends by being killed.
    let may_succeed = !outcome.is_cut_short() || launch.part != AttemptRole::Whole;
    is_native && may_succeed
}

/// The mark that an earlier worker has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavedMark {
    pub mark: Timestamp,
    pub is_of_this_boot: bool,
}

/// Sync the file systems if `syncs_files` is set, and then save the mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncRound {
    pub syncs_files: bool,
    pub mark: Timestamp,
}

#[derive(Debug, Default)]
pub struct SyncSchedule {
    saved: Option<SavedMark>,
    /// Until a leader has welcomed it, the worker does not know the cluster's time, and the saved
    /// mark is still needed.
    is_welcomed: bool,
    /// The marks that are to be saved at once, after the first welcome and at a stop.
    first_mark: Option<Timestamp>,
    last_mark: Option<Timestamp>,
    /// Set while successes await a sync.
    due_ms: Option<u64>,
    latest_success_ms: Option<u64>,
}

impl SyncSchedule {
    pub fn new(saved: Option<SavedMark>) -> SyncSchedule {
        SyncSchedule { saved, ..SyncSchedule::default() }
    }

    /// The mark of the machine's previous boot, until a leader has acted on it.
    pub fn unsynced_since(&self) -> Option<Timestamp> {
        self.saved.filter(|saved| !saved.is_of_this_boot).map(|saved| saved.mark)
    }

    pub fn on_welcome(&mut self, now: HostTime) {
        if std::mem::replace(&mut self.is_welcomed, true) {
            return;
        }

        match self.saved.take().filter(|saved| saved.is_of_this_boot) {
            // The previous worker may have been killed before it could sync.
            Some(saved) => {
                self.first_mark = Some(saved.mark.min(now.time));
                self.latest_success_ms = Some(now.ms);
                self.due_ms = Some(now.ms);
            }
            None => self.first_mark = Some(now.time),
        }
    }

    /// Returns whether [`SyncSchedule::due_ms`] may have changed.
    pub fn on_success(&mut self, now: HostTime) -> bool {
        self.latest_success_ms = Some(now.ms);
        let is_first = self.due_ms.is_none();
        self.due_ms.get_or_insert(now.ms + SYNC_DELAY_MS);
        is_first
    }

    pub fn on_failure(&mut self, now: HostTime) {
        self.due_ms.get_or_insert(now.ms + SYNC_DELAY_MS);
    }

    /// No success follows within the margin, so the last mark can lie after all of them.
    pub fn on_stop(&mut self, now: HostTime) {
        self.last_mark = self.is_welcomed.then(|| now.time.plus_ms(MARGIN_MS));
    }

    /// Whether the round of a stop has yet to begin.
    pub fn is_stopping(&self) -> bool {
        self.last_mark.is_some()
    }

    /// When the next regular round begins, by the boot clock.
    pub fn due_ms(&self) -> Option<u64> {
        self.due_ms.filter(|_| self.is_welcomed)
    }

    /// Begins a round, if one is due. The previous round must have ended.
    pub fn next_round(&mut self, now: HostTime) -> Option<SyncRound> {
        if let Some(mark) = self.first_mark.take() {
            return Some(SyncRound { syncs_files: false, mark });
        }
        if let Some(mark) = self.last_mark.take() {
            return Some(SyncRound { syncs_files: self.due_ms.take().is_some(), mark });
        }
        if self.due_ms()? > now.ms {
            return None;
        }

        let needs_another = self.latest_success_ms.is_some_and(|ms| now.ms < ms + 2 * MARGIN_MS);
        self.due_ms = needs_another.then_some(now.ms + SYNC_DELAY_MS);
        Some(SyncRound { syncs_files: true, mark: Timestamp(now.time.0.saturating_sub(MARGIN_MS)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> HostTime {
        HostTime::new(ms, Timestamp(ms))
    }

    fn round(syncs_files: bool, mark_ms: u64) -> SyncRound {
        SyncRound { syncs_files, mark: Timestamp(mark_ms) }
    }

    fn welcomed() -> SyncSchedule {
        let mut schedule = SyncSchedule::new(None);
        schedule.on_welcome(at(0));
        assert_eq!(schedule.next_round(at(0)), Some(round(false, 0)));
        schedule
    }

    #[test]
    fn syncs_go_on_until_the_mark_has_passed_every_success() {
        let mut schedule = welcomed();
        assert_eq!(schedule.due_ms(), None);

        assert!(schedule.on_success(at(5_000)));
        assert!(!schedule.on_success(at(34_500)));
        assert_eq!(schedule.next_round(at(34_999)), None);
        assert_eq!(schedule.next_round(at(35_000)), Some(round(true, 34_000)));
        assert_eq!(schedule.next_round(at(65_000)), Some(round(true, 64_000)));
        assert_eq!(schedule.due_ms(), None);
    }

    #[test]
    fn a_stop_repeats_a_sync_that_has_failed() {
        let mut schedule = welcomed();
        schedule.on_success(at(0));
        schedule.next_round(at(30_000));
        schedule.on_stop(at(31_000));
        schedule.on_failure(at(32_000));

        assert_eq!(schedule.next_round(at(32_000)), Some(round(true, 32_000)));
        assert!(!schedule.is_stopping());
    }

    #[test]
    fn the_mark_of_an_earlier_boot_stays_until_a_leader_has_it() {
        let mark = Timestamp(7);
        let mut schedule = SyncSchedule::new(Some(SavedMark { mark, is_of_this_boot: false }));
        schedule.on_stop(at(50_000));
        assert_eq!(schedule.next_round(at(50_000)), None);
        assert_eq!(schedule.unsynced_since(), Some(mark));

        schedule.on_welcome(at(60_000));
        assert_eq!(schedule.unsynced_since(), None);
        assert_eq!(schedule.next_round(at(60_000)), Some(round(false, 60_000)));
    }

    #[test]
    fn a_worker_syncs_for_a_predecessor_that_was_killed() {
        let mark = Timestamp(7);
        let mut schedule = SyncSchedule::new(Some(SavedMark { mark, is_of_this_boot: true }));
        assert_eq!(schedule.unsynced_since(), None);

        schedule.on_welcome(at(60_000));
        assert_eq!(schedule.next_round(at(60_000)), Some(round(false, 7)));
        assert_eq!(schedule.next_round(at(60_000)), Some(round(true, 59_000)));
        assert_eq!(schedule.next_round(at(90_000)), Some(round(true, 89_000)));
        assert_eq!(schedule.due_ms(), None);
    }
}
