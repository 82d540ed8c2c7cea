//! Bugs planted on purpose, to show that the checks find such bugs. Each falsifies one input of the
//! coordinator's code, which then behaves as if it lacked the rule that reads this input.

use crate::planted_bugs::bugs;
use lote_coordinator::api::native::cluster::health::SafetyRequest;
use lote_coordinator::chunks::census::{OldestWrite, StoreEpoch, Ticket};

bugs! { CopiesBug:
    /// A count from before the operator's question is enough for "safe".
    TrustOldCount in "copies",
    /// A restart or a damaged chunk does not void a count.
    IgnoreEpochs in "copies",
    /// A count does not wait for the uploads from before a restart.
    IgnoreOpenWrites in "copies",
    /// "Safe" does not wait for the voters to catch up.
    IgnoreVoters in "copies",
    /// A voter need not catch up on the entries that it missed during the operator's question.
    IgnoreAbsence in "copies",
}

pub fn epoch(bug: Option<CopiesBug>, real: StoreEpoch) -> StoreEpoch {
    if bug == Some(CopiesBug::IgnoreEpochs) { StoreEpoch { process: 0, faults: 0 } } else { real }
}

pub fn oldest_write(bug: Option<CopiesBug>, real: OldestWrite) -> OldestWrite {
    if bug == Some(CopiesBug::IgnoreOpenWrites) { OldestWrite::NoneOpen } else { real }
}

pub fn applied(bug: Option<CopiesBug>, real: u64) -> u64 {
    if bug == Some(CopiesBug::IgnoreVoters) { u64::MAX } else { real }
}

/// `process` is the process that receives the request.
pub fn request(bug: Option<CopiesBug>, process: u64, real: SafetyRequest) -> SafetyRequest {
    let Some(committed_index) = real.committed_index else { return real };
    let shown = real.ticket.filter(|ticket| ticket.process == process);
    let index = shown.map_or(committed_index, |ticket| ticket.index);

    match bug {
        Some(CopiesBug::TrustOldCount) => {
            SafetyRequest { ticket: Some(Ticket { process, count: 0, index }), ..real }
        }
        Some(CopiesBug::IgnoreAbsence) => SafetyRequest { committed_index: Some(index), ..real },
        _ => real,
    }
}
