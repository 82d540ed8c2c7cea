//! How a worker and a keeper learn each other's features.
//!
//! The worker does not know the keeper's build yet, so it greets in a frame that every keeper
//! reads. It acknowledges keys that no attempt has. A keeper answers the keys that it knows, and
//! the others have no effect.

use crate::attempt_table::AttemptTable;
use crate::process::LEVEL;
use crate::protocol::wire;
use crate::protocol::wire::{CgroupSupport, KeeperEvent, KeeperRequest};

pub const PROBES: [&str; 7] = [
    wire::USAGE_PROBE,
    wire::PEAKS_PROBE,
    wire::RESULTS_PROBE,
    wire::SHUTDOWNS_PROBE,
    wire::CREDENTIALS_PROBE,
    wire::TERMINALS_PROBE,
    wire::START_PROBE,
];

/// The worker's first frame. The keeper's answer ends with its listing.
pub fn first_frame() -> Result<Vec<u8>, wire::Error> {
    let mut requests = vec![KeeperRequest::Hello];
    requests.extend(PROBES.map(|key| KeeperRequest::Acknowledge { key: key.to_owned() }));
    requests.push(KeeperRequest::List);
    wire::encode(&requests)
}

/// Forgets the features of the previous worker.
pub fn reset(table: &mut AttemptTable) {
    table.reports_usage = false;
    table.reports_peaks = false;
    table.reports_results = false;
    table.reports_shutdowns = false;
}

pub fn answer_probe(probe: &str, cgroup_support: Option<CgroupSupport>, table: &mut AttemptTable) {
    match probe {
        wire::USAGE_PROBE => table.reports_usage = true,
        wire::PEAKS_PROBE => table.reports_peaks = true,
        wire::RESULTS_PROBE => table.reports_results = true,
        wire::SHUTDOWNS_PROBE => table.reports_shutdowns = true,
        wire::CREDENTIALS_PROBE => table.outbox.push_back(KeeperEvent::KnowsMore),
        wire::TERMINALS_PROBE => table.outbox.push_back(KeeperEvent::KnowsTerminals),
        wire::START_PROBE => {
            table.outbox.push_back(KeeperEvent::KnowsStart(LEVEL));
            table.outbox.extend(cgroup_support.map(KeeperEvent::KnowsGroups));
        }
        _ => {}
    }
}

pub fn is_reply(event: &KeeperEvent) -> bool {
    matches!(
        event,
        KeeperEvent::Hello { .. }
            | KeeperEvent::KnowsMore
            | KeeperEvent::KnowsTerminals
            | KeeperEvent::KnowsStart(_)
            | KeeperEvent::KnowsGroups(_)
    )
}
