//! Follows how far another coordinator has applied the log, from one health report to the next.

/// A coordinator that lags and applies nothing for this long is reported as a problem.
pub(crate) const STALLED_AFTER_MS: u64 = 30_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VoterProgress {
    pub applied: u64,
    /// Whether it lacks entries that this coordinator had applied at the previous report. Newer
    /// entries may simply be on their way.
    pub is_lagging: bool,
    pub is_stalled: bool,
    own_applied: u64,
    progressed_ms: u64,
}

impl VoterProgress {
    /// Takes a report. `own_applied` is this coordinator's position before it asked.
    pub fn after_report(
        previous: Option<VoterProgress>,
        applied: u64,
        own_applied: u64,
        now_ms: u64,
    ) -> VoterProgress {
        let is_lagging = applied < previous.map_or(own_applied, |previous| previous.own_applied);
        let progressed_ms = previous
            .filter(|previous| is_lagging && previous.applied == applied)
            .map_or(now_ms, |previous| previous.progressed_ms);
        let is_stalled = now_ms.saturating_sub(progressed_ms) >= STALLED_AFTER_MS;
        VoterProgress { applied, is_lagging, is_stalled, own_applied, progressed_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_voter_that_lags_without_progress_is_stalled() {
        let mut previous = None;
        // Columns: the second, its position, our position, whether it lags, whether it is stalled.
        for (second, applied, own_applied, is_lagging, is_stalled) in [
            (0, 5, 5, false, false),
            (100, 5, 9, false, false),
            (101, 9, 20, false, false),
            (102, 9, 20, true, false),
            (131, 9, 20, true, true),
            (132, 10, 20, true, false),
            (133, 20, 20, false, false),
        ] {
            let progress =
                VoterProgress::after_report(previous, applied, own_applied, second * 1_000);
            assert_eq!((progress.is_lagging, progress.is_stalled), (is_lagging, is_stalled));
            previous = Some(progress);
        }
    }
}
