//! The time and reason of each host's drain. Before a planned drain, the planner starts a task on
//! the host only if the task's time limit ends before the drain begins.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::hosts::drains::{PlannedDrain, REASON_MAX};
use lote_types::model::{HostKey, Timestamp};

const DEFAULT_REASON: &str = "drained by an operator";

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

        if let Some(host) = self.hosts.key_of(peer)
            && self.drain_after_reboot(context, host, &drain)
        {
            return Ok(CommandOutcome::Done);
        }

        self.set_maintenance(context, peer, has_begun)?;
        let host = self.hosts.key_of(peer).ok_or(RefusalCode::Fenced)?;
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
        let host = self.hosts.key_of(peer);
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
                self.jobs.forget_unfit_host(context, host, &self.pools);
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
        if self.hosts.set_drain(context, host, drain) {
            context.dispatch.extend(self.nodes_on_host(host).map(|node| node.pool));
        }
    }
}
