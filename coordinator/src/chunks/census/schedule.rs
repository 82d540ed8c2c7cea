//! Decides when the next pass of repair begins, and when the other coordinators are asked for one.

use super::silent_holders::SilenceFilter;
use crate::chunks::peer_coordinators::PeerCoordinators;
use crate::chunks::repair::UnreachableSince;
use lote_shared::network::PeerId;
use lote_types::protocol::coordinator_health::CopiesHealth;
use std::collections::BTreeSet;
use std::time::Duration;

/// Minimum pause between repair passes while copies are missing or a coordinator does not answer.
pub(crate) const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause between repair passes while copies are missing or a coordinator does not answer,
/// unless a pass itself takes longer.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause between repair passes while a coordinator waits for repair before it can leave the
/// cluster.
const LEAVING_PAUSE: Duration = Duration::from_secs(1);
/// After this many passes without progress, which take about three minutes, the other coordinators
/// are asked again, because the first request may have been lost.
const PASSES_BEFORE_REMINDER: u32 = 8;

/// What one coordinator remembers from one pass of repair to the next.
#[derive(Debug)]
pub struct RepairSchedule {
    own_peer: PeerId,
    /// The pause after a pass that has found nothing to do.
    every: Duration,
    pub unreachable_since: UnreachableSince<PeerId>,
    silences: SilenceFilter,
    previous_silent: BTreeSet<PeerId>,
    previous_peers: Option<PeerCoordinators>,
    pause: Duration,
    waited: Duration,
    /// The number of chunks with too few copies in the last pass; `None` if it left nothing to do.
    missing: Option<u64>,
    passes_without_progress: u32,
}

/// What the driver sees when it looks for work.
#[derive(Debug)]
pub struct Observation<'a> {
    pub peers: &'a PeerCoordinators,
    /// The holders whose stores are out of reach, which may include this one.
    pub silent: BTreeSet<PeerId>,
    /// Whether an operator or another coordinator has asked for a pass.
    pub is_requested: bool,
    /// Whether the [`super::Census`] calls for a count.
    pub is_count_due: bool,
    pub now_ms: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct PassOutcome {
    /// Whether the pass ended without an error.
    pub has_succeeded: bool,
    /// This coordinator's report after the pass.
    pub report: CopiesHealth,
    /// Whether a leaving coordinator still waits for repair.
    pub is_departure_pending: bool,
    /// The duration of the pass, without the time for its copies.
    pub scan_time: Duration,
}

impl RepairSchedule {
    /// How often the driver calls [`RepairSchedule::should_begin`] between passes.
    pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

    pub fn new(own_peer: PeerId, every: Duration) -> RepairSchedule {
        RepairSchedule {
            own_peer,
            every,
            unreachable_since: UnreachableSince::default(),
            silences: SilenceFilter::default(),
            previous_silent: BTreeSet::new(),
            previous_peers: None,
            pause: Duration::ZERO,
            waited: Duration::ZERO,
            missing: None,
            passes_without_progress: 0,
        }
    }

    /// Whether a pass begins now. If so, the next call must be [`RepairSchedule::end_pass`].
    pub fn should_begin(&mut self, observation: Observation<'_>) -> bool {
        let Observation { peers, silent, is_requested, is_count_due, now_ms } = observation;
        self.waited += RepairSchedule::POLL_INTERVAL;
        let silent = self.silences.lasting(silent, now_ms);

        let has_changed =
            self.previous_peers.as_ref() != Some(peers) || self.previous_silent != silent;
        if has_changed || is_count_due {
            self.passes_without_progress = 0;
        } else if !is_requested && self.waited < self.pause {
            return false;
        }

        for returned in self.previous_silent.difference(&silent) {
            self.unreachable_since.answered(*returned);
        }
        if self.previous_silent.contains(&self.own_peer) {
            // After an outage of a shared file server, the others need time to return too.
            self.unreachable_since.keep(&[]);
        }
        self.unreachable_since.keep(&peers.all());

        self.previous_silent = silent;
        self.previous_peers = Some(peers.clone());
        self.waited = Duration::ZERO;
        true
    }

    /// Sets the next pause, and returns whether to ask the other coordinators for a pass. A chunk's
    /// hash decides who copies it, and the others may not know of the loss.
    pub fn end_pass(&mut self, outcome: PassOutcome) -> bool {
        let missing = outcome.report.missing;
        let is_done = outcome.has_succeeded && outcome.report.are_whole;
        let is_new_loss = missing > 0 && self.missing.is_none_or(|before| before == 0);

        let has_progressed = is_done || self.missing.is_none_or(|before| missing < before);
        self.passes_without_progress =
            if has_progressed { 0 } else { self.passes_without_progress + 1 };
        self.missing = (!is_done).then_some(missing);

        self.pause = if outcome.is_departure_pending {
            self.every.min(LEAVING_PAUSE)
        } else if is_done {
            self.every
        } else {
            self.every.min(retry_pause(outcome.scan_time, self.passes_without_progress))
        };

        // The intervals double, so that two coordinators cannot keep each other busy.
        let is_reminder_due = self.passes_without_progress >= PASSES_BEFORE_REMINDER
            && self.passes_without_progress.is_power_of_two();
        is_new_loss || (missing > 0 && is_reminder_due)
    }
}

/// Returns the pause after a repair pass that scanned for `elapsed` and found work.
/// `passes_without_progress` counts consecutive passes without progress. So repair scans half of
/// the time while other coordinators make copies, and backs off while one is down.
fn retry_pause(elapsed: Duration, passes_without_progress: u32) -> Duration {
    elapsed
        .max(RETRY_PAUSE_MIN)
        .saturating_mul(1 << passes_without_progress.min(10))
        .min(elapsed.max(RETRY_PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_are_asked_again_while_no_copy_arrives() {
        let mut schedule = RepairSchedule::new(PeerId::random(), Duration::from_secs(1_800));
        let outcome = PassOutcome {
            has_succeeded: true,
            report: CopiesHealth { missing: 3, are_whole: false, ..CopiesHealth::default() },
            is_departure_pending: false,
            scan_time: Duration::ZERO,
        };

        let asking_passes: Vec<u32> = (0..40).filter(|_| schedule.end_pass(outcome)).collect();
        assert_eq!(asking_passes, [0, 8, 16, 32]);
    }

    #[test]
    fn repair_looks_again_soon_and_ever_less_often_if_nothing_changes() {
        let ms = Duration::from_millis;
        for (elapsed, passes_without_progress, expected) in [
            (50, 0, 1_000),
            (50, 3, 8_000),
            (50, u32::MAX, 60_000),
            (5_000, 0, 5_000),
            (5_000, 9, 60_000),
            (600_000, 0, 600_000),
            (600_000, 9, 600_000),
        ] {
            assert_eq!(
                retry_pause(ms(elapsed), passes_without_progress),
                ms(expected),
                "{elapsed} ms, {passes_without_progress}"
            );
        }
    }
}
