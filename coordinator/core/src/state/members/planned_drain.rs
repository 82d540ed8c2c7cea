//! The time and reason of each host's drain. Before a planned drain, the planner starts a task on
//! the host only if the task's time limit ends before the drain begins.

use super::worker_history::HostEvent;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::{Cluster, LoadError, StateEvent};
use crate::state::index::Deadline;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::format::printable;
use lote_types::model::{HostKey, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum length of a drain's reason, in characters.
const REASON_MAX: usize = 200;
const DEFAULT_REASON: &str = "drained by an operator";

/// When and why a host is drained. The record is kept until the host is resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedDrain {
    pub at: Timestamp,
    pub reason: String,
    pub has_begun: bool,
    /// Whether the host was drained because it failed, rather than by an operator.
    pub is_fault: bool,
}

impl PlannedDrain {
    pub(super) fn for_fault(now: Timestamp, reason: &str) -> PlannedDrain {
        let reason = printable(reason, REASON_MAX);
        PlannedDrain { at: now, reason, has_begun: true, is_fault: true }
    }

    /// A drain that was set aside, as it applies at this time.
    pub(super) fn restored_at(self, now: Timestamp) -> PlannedDrain {
        PlannedDrain { has_begun: self.at <= now, ..self }
    }
}

impl Cluster {
    pub fn planned_drain(&self, host: HostKey) -> Option<&PlannedDrain> {
        self.hosts.get(&host)?.drain.as_ref()
    }

    /// Plans a drain, replacing an earlier plan.
    pub(in crate::state) fn plan_drain(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        at: Timestamp,
        reason: &str,
    ) -> Reply {
        if reason.chars().count() > REASON_MAX || reason.contains(char::is_control) {
            let message =
                StoredMessage::InvalidDrainReason { max: REASON_MAX }.text(context.version);
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(message));
        }

        let reason = if reason.is_empty() { DEFAULT_REASON } else { reason };
        // A host whose drain is planned for later takes tasks until then.
        let has_begun = at <= context.now;
        let drain = PlannedDrain {
            at: at.max(context.now),
            reason: reason.to_owned(),
            has_begun,
            is_fault: false,
        };

        if let Some(host) = self.peers.get(peer).copied()
            && self.drain_after_reboot(context, host, &drain)
        {
            return Ok(CommandOutcome::Done);
        }

        self.set_maintenance(context, peer, has_begun)?;
        let host = self.peers.get(peer).copied().ok_or(RefusalCode::Fenced)?;
        self.clear_hook_faults(context, host);
        self.set_drain(context, host, Some(drain));
        Ok(CommandOutcome::Done)
    }

    /// Begins or ends a drain for which an operator has given neither a time nor a reason.
    pub(in crate::state) fn set_maintenance_on_request(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        begins: bool,
    ) -> Reply {
        let host = self.peers.get(peer).copied();
        // The drain for a reboot does not count, because it ends by itself.
        let drain = host.and_then(|host| match self.pending_reboot(host) {
            Some(reboot) => reboot.drain_afterwards.as_ref(),
            None => self.planned_drain(host),
        });

        if begins
            && self.version() >= since::PLANNED_DRAINS
            && !drain.is_some_and(|drain| drain.has_begun)
        {
            let reason = drain.map(|drain| drain.reason.clone()).unwrap_or_default();
            return self.plan_drain(context, peer, context.now, &reason);
        }

        let outcome = self.set_maintenance(context, peer, begins)?;
        if let Some(host) = host {
            self.clear_hook_faults(context, host);
            if !begins {
                self.forget_unfit_host(context, host);
            }
        }

        Ok(outcome)
    }

    /// Drains a host that has failed, until an operator resumes it. If the host already has such a
    /// drain, the earlier reason is kept.
    pub(in crate::state) fn drain_failed_host(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        reason: &str,
    ) -> Reply {
        if self.stays_drained(host) {
            return Err(RefusalCode::Fenced.into());
        }

        let drain = PlannedDrain::for_fault(context.now, reason);
        if self.drain_after_reboot(context, host, &drain) {
            return Ok(CommandOutcome::Done);
        }

        let peer = self.host(host).ok_or(RefusalCode::Fenced)?.peer.clone();
        self.set_maintenance(context, &peer, true)?;
        self.clear_hook_faults(context, host);
        self.set_drain(context, host, Some(drain));
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn begin_planned_drain(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
    ) -> Reply {
        let due =
            self.planned_drain(host).filter(|drain| !drain.has_begun && drain.at <= context.now);
        let (drain, peer) = due
            .cloned()
            .zip(self.host(host).map(|host| host.peer.clone()))
            .ok_or(RefusalCode::Fenced)?;

        // A host that was removed in the meantime needs no drain.
        let has_begun = self.set_maintenance(context, &peer, true).is_ok();
        self.clear_hook_faults(context, host);
        self.set_drain(context, host, has_begun.then_some(PlannedDrain { has_begun, ..drain }));
        Ok(CommandOutcome::Done)
    }

    pub(super) fn set_drain(
        &mut self,
        context: &mut ApplyContext,
        host: HostKey,
        drain: Option<PlannedDrain>,
    ) {
        match (&drain, self.planned_drain(host)) {
            (Some(drain), _) => context.put(keys::planned_drain(host), drain),
            (None, Some(_)) => context.delete(keys::planned_drain(host)),
            (None, None) => return,
        }

        if drain.as_ref().is_some_and(|drain| drain.is_fault) {
            context.event(StateEvent::HostFailed(host));
        }
        self.record_host_event(
            context,
            host,
            drain.clone().map_or(HostEvent::Resumed, HostEvent::Drain),
        );

        self.index_drain(host, drain);
        context.event(StateEvent::HostsChanged);
        context.dispatch.extend(self.nodes_on_host(host).map(|node| node.pool));
    }

    pub(in crate::state) fn load_planned_drain(
        &mut self,
        host: HostKey,
        drain: PlannedDrain,
    ) -> Result<(), LoadError> {
        if !self.hosts.contains_key(&host) {
            return Err(LoadError::Inconsistent(format!(
                "a drain is planned for host {host}, which does not exist"
            )));
        }

        self.index_drain(host, Some(drain));
        Ok(())
    }

    fn index_drain(&mut self, key: HostKey, drain: Option<PlannedDrain>) {
        let Some(host) = self.hosts.get_mut(&key) else { return };
        if let Some(old) = std::mem::replace(&mut host.drain, drain) {
            self.deadlines.remove(&(old.at, Deadline::Drain(key)));
        }

        let pending = host.drain.iter().filter(|drain| !drain.has_begun);
        self.deadlines.extend(pending.map(|drain| (drain.at, Deadline::Drain(key))));
    }
}
