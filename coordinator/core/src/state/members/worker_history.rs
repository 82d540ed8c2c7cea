//! What has happened to each worker, for `lote host show`. No rule depends on it.

use super::planned_drain::PlannedDrain;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::records::{HostRecord, HostState};
use crate::state::stored_formats::since;
use lote_types::format::printable;
use lote_types::model::{HostKey, Machine, Resources, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;

/// How many events of one host are kept.
pub(crate) const HISTORY_MAX: usize = 100;
/// Maximum length of a name that a worker reports, in characters.
pub(crate) const REPORTED_NAME_MAX: usize = 64;

pub(in crate::state) type HostEventLog = VecDeque<(Timestamp, HostEvent)>;

/// Variants are encoded by position, so add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostEvent {
    Joined,
    Lost,
    Returned,
    /// The worker came back with a new keeper, and so without tasks.
    StartedAfresh,
    Removed,
    Software(String),
    Offers(Resources),
    Trusted(bool),
    Drain(PlannedDrain),
    Resumed,
    RebootIssued,
    Rebooted {
        kernel: String,
        was_requested: bool,
    },
}

impl fmt::Display for HostEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HostEvent::Joined => f.write_str("joined the cluster"),
            HostEvent::Lost => f.write_str("lost: the worker stopped answering"),
            HostEvent::Returned => f.write_str("the worker is answering again"),
            HostEvent::StartedAfresh => {
                f.write_str("the worker started again and lost its earlier tasks")
            }
            HostEvent::Removed => f.write_str("removed from the cluster"),
            HostEvent::Software(software) => write!(f, "runs lote {software}"),
            HostEvent::Offers(resources) => write!(f, "offers {resources}"),
            HostEvent::Trusted(true) => {
                f.write_str("marked as trusted, so the users of this machine may sign in")
            }
            HostEvent::Trusted(false) => f.write_str("no longer trusted"),
            HostEvent::Drain(drain) if drain.has_begun => write!(f, "drain: {}", drain.reason),
            HostEvent::Drain(drain) => {
                write!(f, "drain planned for {}: {}", drain.at, drain.reason)
            }
            HostEvent::Resumed => f.write_str("resumed"),
            HostEvent::RebootIssued => {
                f.write_str("the reboot command was sent, after the machine's tasks had finished")
            }
            HostEvent::Rebooted { kernel, was_requested: true } => {
                write!(f, "rebooted into Linux {kernel}")
            }
            HostEvent::Rebooted { kernel, was_requested: false } => {
                write!(f, "rebooted into Linux {kernel}; Lote did not request this reboot")
            }
        }
    }
}

impl Cluster {
    /// The host's latest events, oldest first.
    pub fn host_history(&self, host: HostKey) -> impl Iterator<Item = &(Timestamp, HostEvent)> {
        self.host_histories.get(&host).into_iter().flatten()
    }

    pub(in crate::state) fn record_host_event(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        event: HostEvent,
    ) {
        if context.version < since::HOST_HISTORIES {
            return;
        }

        let history = self.host_histories.entry(host).or_default();
        if history.len() >= HISTORY_MAX {
            history.pop_front();
        }
        history.push_back((context.now, event));
        context.put(keys::host_history(host), history);
    }

    /// Records how a connecting host differs from its stored record. A mere reconnection, as after
    /// a change of leader, is no event.
    pub(in crate::state) fn record_host_arrival(
        &mut self,
        context: &mut ApplyContext,
        new: &HostRecord,
    ) {
        let stored = self.host(new.key);
        let arrival = match stored {
            None => Some(HostEvent::Joined),
            Some(stored) if stored.boot != new.boot => Some(HostEvent::StartedAfresh),
            Some(stored) if stored.state == HostState::Lost => Some(HostEvent::Returned),
            Some(_) => None,
        };

        let mut events = Vec::from_iter(arrival);
        if stored.is_none() && self.membership.trusted.contains(&new.peer) {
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

        for event in events {
            self.record_host_event(context, new.key, event);
        }
    }
}
