//! What has happened to each worker, for `lote host show`. No rule depends on it.

use crate::state::cluster::Cluster;
use crate::state::records::{HostRecord, HostState};
use crate::state::subjects::hosts::history::HostEvent;
use lote_types::format::printable;
use lote_types::model::{HostKey, Machine, Timestamp};

/// Maximum length of a name that a worker reports, in characters.
pub(crate) const REPORTED_NAME_MAX: usize = 64;

impl Cluster {
    /// The host's latest events, oldest first.
    pub fn host_history(&self, host: HostKey) -> impl Iterator<Item = &(Timestamp, HostEvent)> {
        self.hosts.get(&host).into_iter().flat_map(|host| &host.history)
    }

    /// How a connecting host differs from its stored record. A mere reconnection, as after a change
    /// of leader, is no event.
    pub(in crate::state) fn arrival_events(&self, new: &HostRecord) -> Vec<HostEvent> {
        let stored = self.host(new.key);
        let arrival = match stored {
            None => Some(HostEvent::Joined),
            Some(stored) if stored.boot != new.boot => Some(HostEvent::StartedAfresh),
            Some(stored) if stored.state == HostState::Lost => Some(HostEvent::Returned),
            Some(_) => None,
        };

        let mut events = Vec::from_iter(arrival);
        if stored.is_none() && self.members.is_trusted(&new.peer) {
            events.push(HostEvent::Trusted(true));
        }
        if stored.is_none_or(|stored| stored.software != new.software) {
            events.push(HostEvent::Software(printable(&new.software, REPORTED_NAME_MAX)));
        }
        let offered_resources =
            |host: &HostRecord| Machine::of(&host.capacity).map(|machine| machine.has);
        if stored.and_then(offered_resources) != offered_resources(new) {
            events.extend(offered_resources(new).map(HostEvent::Offers));
        }

        events
    }
}
