//! How a worker and a keeper learn each other's features.
//!
//! The worker does not know the keeper's build yet, so it greets with the requests of the first
//! release. It acknowledges keys that no attempt has. A keeper answers the keys that it knows, and
//! the others have no effect.

use super::forms::ReleasedRequest;
use crate::process::LEVEL;
use crate::table::Table;
use crate::wire::{self, Event, GroupSupport};

pub const PROBES: [&str; 9] = [
    wire::NOTHING,
    wire::PEAKS,
    wire::RESULTS,
    wire::SHUTDOWNS,
    wire::MORE,
    wire::TERMS,
    wire::BOUNDS,
    wire::TERMINALS,
    wire::START,
];

/// The worker's first frame. The keeper's answer ends with its listing.
pub fn frame() -> Result<Vec<u8>, wire::Error> {
    let mut requests = vec![ReleasedRequest::Hello];
    requests.extend(PROBES.map(|key| ReleasedRequest::Acknowledge { key: key.to_owned() }));
    requests.push(ReleasedRequest::List);
    wire::encode(&requests)
}

/// Forgets the features of the previous worker.
pub fn reset(table: &mut Table) {
    table.tells_usage = false;
    table.tells_peaks = false;
    table.tells_results = false;
    table.tells_shutdowns = false;
}

pub fn answer(probe: &str, groups: Option<GroupSupport>, table: &mut Table) {
    match probe {
        wire::NOTHING => table.tells_usage = true,
        wire::PEAKS => table.tells_peaks = true,
        wire::RESULTS => table.tells_results = true,
        wire::SHUTDOWNS => table.tells_shutdowns = true,
        wire::MORE => table.outbox.push_back(Event::KnowsMore),
        wire::TERMS => table.outbox.push_back(Event::KnowsTerms),
        wire::BOUNDS => table.outbox.push_back(Event::KnowsBounds),
        wire::TERMINALS => table.outbox.push_back(Event::KnowsTerminals),
        wire::START => {
            table.outbox.push_back(Event::KnowsStart(LEVEL));
            table.outbox.extend(groups.map(Event::KnowsGroups));
        }
        _ => {}
    }
}

pub fn is_reply(event: &Event) -> bool {
    matches!(
        event,
        Event::Hello { .. }
            | Event::KnowsMore
            | Event::KnowsTerms
            | Event::KnowsBounds
            | Event::KnowsTerminals
            | Event::KnowsStart(_)
            | Event::KnowsGroups(_)
    )
}
