//! Decides when an attempt's transfers have stalled, and what follows. Pure.
//!
//! Lote's own faults are retried without a count. This clock is their only limit: it starts again
//! at each progress, and pauses while no progress can be expected.

use super::transfer_timer::TransferPhase;
use crate::transfer::progress::{Fault, TransferReport};
use lote_types::format::duration;
use lote_types::model::FailureInfo;

/// The clock is read this often within its limit.
const CHECKS_PER_LIMIT: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StallRules {
    pub limit_ms: u64,
    /// Whether the task may go back to the queue. Azure's tasks may not, because their programs
    /// expect a failure.
    pub may_run_again: bool,
    /// Whether the results wait without a limit for storage that is full or absent.
    pub waits_for_storage: bool,
}

impl Default for StallRules {
    fn default() -> StallRules {
        StallRules { limit_ms: 15 * 60_000, may_run_again: false, waits_for_storage: false }
    }
}

/// A transfer that is given up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stall {
    pub failure: FailureInfo,
    /// Whether another attempt is allowed, and might do better.
    pub may_run_again: bool,
}

#[derive(Debug)]
pub(super) struct StallClock {
    rules: StallRules,
    phase: TransferPhase,
    checked_ms: u64,
    gains: u64,
    stalled_ms: u64,
}

impl StallClock {
    pub fn start(rules: StallRules, phase: TransferPhase, now_ms: u64) -> StallClock {
        StallClock { rules, phase, checked_ms: now_ms, gains: 0, stalled_ms: 0 }
    }

    pub(crate) fn next_check_ms(&self) -> u64 {
        self.checked_ms.saturating_add(self.interval_ms())
    }

    fn interval_ms(&self) -> u64 {
        (self.rules.limit_ms / CHECKS_PER_LIMIT).max(1)
    }

    pub fn check(
        &mut self,
        now_ms: u64,
        report: &TransferReport,
        has_session: bool,
    ) -> Option<Stall> {
        // A check that comes late, as after a suspended machine, says nothing about the gap.
        let elapsed_ms = now_ms.saturating_sub(self.checked_ms).min(2 * self.interval_ms());
        self.checked_ms = now_ms;

        if report.gains != self.gains {
            self.gains = report.gains;
            self.stalled_ms = 0;
            return None;
        }
        // Without a session, the leader decides whether the attempt is given up.
        if !has_session || self.is_paused(report) {
            return None;
        }

        self.stalled_ms += elapsed_ms;
        (self.stalled_ms >= self.rules.limit_ms).then(|| self.describe_stall(report))
    }

    fn is_paused(&self, report: &TransferReport) -> bool {
        let is_excused = report.excused == report.running;
        match self.phase {
            // Between downloads, the attempt may unpack for a long time.
            TransferPhase::Inputs => is_excused,
            // Between uploads, it may only hang while it searches or opens its files.
            TransferPhase::Results => {
                (is_excused && report.running > 0)
                    || (self.rules.waits_for_storage && is_refused(report))
            }
        }
    }

    fn describe_stall(&self, report: &TransferReport) -> Stall {
        let is_timeout = report.trouble.as_ref().is_none_or(|trouble| trouble.is_timeout);
        let (activity, code) = match (self.phase, is_timeout) {
            (TransferPhase::Inputs, true) => ("downloading the inputs", "BlobDownloadTimedOut"),
            (TransferPhase::Inputs, false) => ("downloading the inputs", "BlobDownloadMiscError"),
            (TransferPhase::Results, true) => ("storing the results", "FileUploadTimedOut"),
            (TransferPhase::Results, false) => ("storing the results", "FileUploadMiscError"),
        };

        let mut message =
            format!("{activity} made no progress for {}", duration(self.rules.limit_ms));
        if let Some(trouble) = &report.trouble {
            message = format!("{message}; {}", trouble.message);
        }
        Stall {
            failure: FailureInfo::server(code, message),
            may_run_again: self.rules.may_run_again && !is_refused(report),
        }
    }
}

fn is_refused(report: &TransferReport) -> bool {
    report.trouble.as_ref().is_some_and(|trouble| trouble.fault == Fault::Refused)
}

#[cfg(test)]
mod tests {
    use super::TransferPhase::{Inputs, Results};
    use super::*;
    use crate::transfer::progress::Trouble;

    const LIMIT_MS: u64 = 10_000;
    const RULES: StallRules =
        StallRules { limit_ms: LIMIT_MS, may_run_again: true, waits_for_storage: false };

    fn failing(fault: Fault) -> TransferReport {
        let trouble = Trouble { fault, is_timeout: false, message: "`a`: broken".to_owned() };
        TransferReport { running: 1, trouble: Some(trouble), ..TransferReport::default() }
    }

    /// Checks the clock whenever it is due, and returns the first stall and its time.
    fn first_stall(
        rules: StallRules,
        phase: TransferPhase,
        observe: impl Fn(u64) -> (TransferReport, bool),
    ) -> Option<(u64, Stall)> {
        let mut clock = StallClock::start(rules, phase, 0);
        while clock.next_check_ms() <= 10 * LIMIT_MS {
            let now_ms = clock.next_check_ms();
            let (report, has_session) = observe(now_ms);
            if let Some(stall) = clock.check(now_ms, &report, has_session) {
                return Some((now_ms, stall));
            }
        }
        None
    }

    #[test]
    fn the_limit_counts_from_the_last_progress_and_only_with_a_session() {
        let stalls_at = |observe: fn(u64) -> (u64, bool)| {
            let stall = first_stall(RULES, Results, |now_ms| {
                let (gains, has_session) = observe(now_ms);
                (TransferReport { gains, ..failing(Fault::Lote) }, has_session)
            });
            stall.map(|(at_ms, _)| at_ms)
        };

        assert_eq!(stalls_at(|_| (0, true)), Some(LIMIT_MS));
        assert_eq!(stalls_at(|now_ms| (now_ms.min(30_000), true)), Some(30_000 + LIMIT_MS));
        assert_eq!(stalls_at(|now_ms| (now_ms / (LIMIT_MS - 100), true)), None);
        assert_eq!(stalls_at(|now_ms| (0, !(5_001..=55_000).contains(&now_ms))), Some(60_000));
    }

    #[test]
    fn the_clock_pauses_only_if_no_transfer_should_make_progress() {
        for (phase, running, excused, stalls) in [
            (Results, 0, 0, true),
            (Results, 2, 1, true),
            (Results, 2, 2, false),
            (Inputs, 0, 0, false),
            (Inputs, 2, 1, true),
            (Inputs, 2, 2, false),
        ] {
            let report = TransferReport { running, excused, ..TransferReport::default() };
            let stall = first_stall(RULES, phase, |_| (report.clone(), true));
            assert_eq!(stall.is_some(), stalls, "{phase:?} with {report:?}");
        }
    }

    #[test]
    fn the_fault_decides_what_follows() {
        let patient = StallRules { waits_for_storage: true, ..RULES };
        let runs_once = StallRules { may_run_again: false, ..RULES };
        let hung = TransferReport::default();

        for (rules, phase, report, expected) in [
            (RULES, Results, failing(Fault::Lote), Some(("FileUploadMiscError", true))),
            (RULES, Results, hung, Some(("FileUploadTimedOut", true))),
            (RULES, Results, failing(Fault::Refused), Some(("FileUploadMiscError", false))),
            (runs_once, Results, failing(Fault::Lote), Some(("FileUploadMiscError", false))),
            (patient, Results, failing(Fault::Lote), Some(("FileUploadMiscError", true))),
            (patient, Results, failing(Fault::Refused), None),
            (patient, Inputs, failing(Fault::Refused), Some(("BlobDownloadMiscError", false))),
        ] {
            let stall = first_stall(rules, phase, |_| (report.clone(), true));
            let found = stall.as_ref().map(|(_, it)| (it.failure.code.as_str(), it.may_run_again));
            assert_eq!(found, expected, "{rules:?}, {phase:?}, {report:?}");
        }
    }

    #[test]
    fn a_suspended_machine_is_no_stall() {
        let mut clock = StallClock::start(RULES, Results, 0);
        assert_eq!(clock.check(100 * LIMIT_MS, &failing(Fault::Lote), true), None);
    }
}
