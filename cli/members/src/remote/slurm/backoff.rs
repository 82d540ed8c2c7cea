//! Counts failed allocations, and pauses the requests for more. It reads no clock.

use lote_api::cluster::remotes::{RemoteFailure, RemotePause};
use std::time::Duration;

/// The pauses after the first and the second failure in a row. The third stops the requests.
const PAUSES: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(5 * 60)];

/// The allocations that were requested between two failures.
///
/// They count as one attempt, because one outage makes all of them fail together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Round(u64);

#[derive(Debug, Default)]
pub struct Backoff {
    round: Round,
    /// The first failure of each round since the last success.
    failures: Vec<RemoteFailure>,
    paused_until: Duration,
    is_stopped: bool,
    /// Whether one of the failures is an allocation that was aborted.
    has_abort: bool,
}

impl Backoff {
    /// The round of an allocation that is requested now.
    pub fn round(&self) -> Round {
        self.round
    }

    /// Records the failure of an allocation of `round`, unless that round has already failed.
    pub fn record(&mut self, now: Duration, round: Round, failure: RemoteFailure) {
        if round != self.round || self.is_stopped {
            return;
        }

        match PAUSES.get(self.failures.len()) {
            Some(pause) => self.paused_until = now + *pause,
            None => self.is_stopped = true,
        }
        self.failures.push(failure);
        self.round = Round(round.0 + 1);
    }

    /// Records an allocation that was killed or cancelled, or whose worker failed during its work.
    pub fn record_abort(&mut self, now: Duration, mut round: Round, failure: RemoteFailure) {
        // Earlier refusals may only have meant that this allocation used up the site's limit.
        if !self.has_abort {
            self.reset();
            round = self.round;
        }

        self.has_abort = true;
        self.record(now, round, failure);
    }

    /// An allocation has started its first task. That disproves every failure but an abort, which
    /// this very task may cause again.
    pub fn on_first_task(&mut self) {
        if !self.has_abort {
            self.reset();
        }
    }

    /// Stops the requests after a failure that would only repeat itself.
    pub fn stop(&mut self) {
        self.is_stopped = self.has_failures();
    }

    /// Forgets the failures, because an allocation has done work and has ended well.
    ///
    /// This also lets a remote continue on a site that limits the jobs of a user: `sbatch`
    /// refuses more until one of them has ended.
    pub fn reset(&mut self) {
        *self = Backoff { round: self.round, ..Backoff::default() };
    }

    pub fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    pub fn failures(&self) -> &[RemoteFailure] {
        &self.failures
    }

    pub fn pause(&self, now: Duration) -> Option<RemotePause> {
        if self.is_stopped {
            return Some(RemotePause::Stopped);
        }

        let remaining = self.paused_until.saturating_sub(now);
        let seconds = remaining.as_secs() + u64::from(remaining.subsec_nanos() > 0);
        (seconds > 0).then_some(RemotePause::AfterFailure { seconds })
    }
}
