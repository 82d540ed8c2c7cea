//! Decides whether an attempt's failure counts against its task or against the node's disk. Pure.

use lote_types::model::{AttemptOutcome, RestartCause};
use lote_types::protocol::disk_health::DiskState;

/// Whether a faulty disk could explain this outcome, so that the disk has to be probed.
pub fn needs_probe(outcome: &AttemptOutcome) -> bool {
    match outcome {
        AttemptOutcome::Exited { exit_code, upload } => *exit_code != 0 || upload.is_some(),
        AttemptOutcome::NotStarted(_)
        | AttemptOutcome::SetupFailed(_)
        | AttemptOutcome::WallClock { .. } => true,
        AttemptOutcome::OverMemory { .. }
        | AttemptOutcome::Killed { .. }
        | AttemptOutcome::Lost { .. }
        | AttemptOutcome::Interrupted { .. } => false,
    }
}

/// The outcome to report, given the disk's state after the attempt. A full disk excuses nothing
/// here, because the task may have filled it.
pub fn outcome_after_probe(outcome: AttemptOutcome, disk: DiskState) -> AttemptOutcome {
    if !disk.is_fault() || !needs_probe(&outcome) {
        return outcome;
    }

    match outcome {
        // No process has run, so even a task that must not run twice can start elsewhere.
        AttemptOutcome::NotStarted(_) => {
            AttemptOutcome::Interrupted { exit_code: None, cause: RestartCause::NodeFault }
        }
        _ => AttemptOutcome::Lost { reason: format!("the node's disk {disk}") },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::FailureInfo;

    #[test]
    fn only_a_failure_on_a_faulty_disk_is_excused() {
        let failure = || Box::new(FailureInfo::server("Any", ""));
        for outcome in [
            AttemptOutcome::Exited { exit_code: 1, upload: None },
            AttemptOutcome::Exited { exit_code: 0, upload: Some(failure()) },
            AttemptOutcome::NotStarted(failure()),
            AttemptOutcome::WallClock { exit_code: None },
        ] {
            for disk in [DiskState::Good, DiskState::Full] {
                assert_eq!(outcome_after_probe(outcome.clone(), disk), outcome);
            }
            for disk in [DiskState::ReadOnly, DiskState::Failed, DiskState::Stalled] {
                assert!(outcome_after_probe(outcome.clone(), disk).is_cut_short());
            }
        }

        let success = AttemptOutcome::Exited { exit_code: 0, upload: None };
        assert_eq!(outcome_after_probe(success.clone(), DiskState::Failed), success);
    }
}
