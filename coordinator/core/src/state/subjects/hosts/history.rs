//! The latest events of each host, which `lote host show` lists.

use super::drains::PlannedDrain;
use super::{Hosts, IndexedHost};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::stored_formats::since;
use lote_types::model::{HostKey, Resources, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;

/// How many events of one host are kept.
pub(crate) const HISTORY_MAX: usize = 100;

pub type HostEventLog = VecDeque<(Timestamp, HostEvent)>;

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

impl Hosts {
    pub fn record_event(&mut self, context: &mut ApplyContext, key: HostKey, event: HostEvent) {
        if let Some(host) = self.by_key.get_mut(&key) {
            host.record_event(context, event);
        }
    }
}

impl IndexedHost {
    pub(super) fn record_event(&mut self, context: &mut ApplyContext, event: HostEvent) {
        if context.version < since::HOST_HISTORIES {
            return;
        }

        if self.history.len() >= HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back((context.now, event));
        context.put(keys::host_history(self.record.key), &self.history);
    }
}
