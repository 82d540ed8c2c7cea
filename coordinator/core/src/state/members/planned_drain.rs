//! The time and reason of each host's drain. Before a planned drain, the planner starts a task on
//! the host only if the task's time limit ends before the drain begins.

use super::history::HostEvent;
use crate::state::cluster::{Cluster, Event, LoadError};
use crate::state::index::Deadline;
use crate::state::keys;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply};
use crate::state::step::Step;
use crate::state::version::ClusterVersion;
use lote_types::model::{HostKey, Timestamp};
use lote_types::words::printable;
use serde::{Deserialize, Serialize};

/// Maximum length of a drain's reason, in characters.
const REASON_MAX: usize = 200;
const NO_REASON: &str = "drained by an operator";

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
        step: &mut Step,
        peer: &str,
        at: Timestamp,
        reason: &str,
    ) -> Reply {
        if reason.chars().count() > REASON_MAX || reason.contains(char::is_control) {
            let why =
                format!("The reason of a drain is one line of at most {REASON_MAX} characters.");
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        }

        let reason = if reason.is_empty() { NO_REASON } else { reason };
        // A host whose drain is planned for later takes tasks until then.
        let has_begun = at <= step.now;
        let drain = PlannedDrain {
            at: at.max(step.now),
            reason: reason.to_owned(),
            has_begun,
            is_fault: false,
        };

        if let Some(host) = self.peers.get(peer).copied()
            && self.drain_after_reboot(step, host, &drain)
        {
            return Ok(Outcome::Done);
        }

        self.maintain_host(step, peer, has_begun)?;
        let host = self.peers.get(peer).copied().ok_or(RefusalCode::Fenced)?;
        self.forget_hook_faults(step, host);
        self.set_drain(step, host, Some(drain));
        Ok(Outcome::Done)
    }

    /// Begins or ends a drain for which an operator has given neither a time nor a reason.
    pub(in crate::state) fn maintain_on_request(
        &mut self,
        step: &mut Step,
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
            && self.version() >= ClusterVersion::V11
            && !drain.is_some_and(|drain| drain.has_begun)
        {
            let reason = drain.map(|drain| drain.reason.clone()).unwrap_or_default();
            return self.plan_drain(step, peer, step.now, &reason);
        }

        let done = self.maintain_host(step, peer, begins)?;
        if let Some(host) = host {
            self.forget_hook_faults(step, host);
            if !begins {
                self.forget_unfit_host(step, host);
            }
        }

        Ok(done)
    }

    /// Drains a host that has failed, until an operator resumes it. If the host already has such a
    /// drain, the earlier reason is kept.
    pub(in crate::state) fn drain_failed_host(
        &mut self,
        step: &mut Step,
        host: HostKey,
        reason: &str,
    ) -> Reply {
        if self.stays_drained(host) {
            return Err(RefusalCode::Fenced.into());
        }

        let drain = PlannedDrain::for_fault(step.now, reason);
        if self.drain_after_reboot(step, host, &drain) {
            return Ok(Outcome::Done);
        }

        let peer = self.host(host).ok_or(RefusalCode::Fenced)?.peer.clone();
        self.maintain_host(step, &peer, true)?;
        self.forget_hook_faults(step, host);
        self.set_drain(step, host, Some(drain));
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn begin_planned_drain(
        &mut self,
        step: &mut Step,
        host: HostKey,
    ) -> Reply {
        let due = self.planned_drain(host).filter(|drain| !drain.has_begun && drain.at <= step.now);
        let (drain, peer) = due
            .cloned()
            .zip(self.host(host).map(|host| host.peer.clone()))
            .ok_or(RefusalCode::Fenced)?;

        // A host that was removed in the meantime needs no drain.
        let has_begun = self.maintain_host(step, &peer, true).is_ok();
        self.forget_hook_faults(step, host);
        self.set_drain(step, host, has_begun.then_some(PlannedDrain { has_begun, ..drain }));
        Ok(Outcome::Done)
    }

    pub(super) fn set_drain(
        &mut self,
        step: &mut Step,
        host: HostKey,
        drain: Option<PlannedDrain>,
    ) {
        match (&drain, self.planned_drain(host)) {
            (Some(drain), _) => step.put(keys::planned_drain(host), drain),
            (None, Some(_)) => step.delete(keys::planned_drain(host)),
            (None, None) => return,
        }

        if drain.as_ref().is_some_and(|drain| drain.is_fault) {
            step.event(Event::HostFailed(host));
        }
        self.note_host_event(
            step,
            host,
            drain.clone().map_or(HostEvent::Resumed, HostEvent::Drain),
        );

        self.enter_drain(host, drain);
        step.event(Event::HostsChanged);
        step.dispatch.extend(self.nodes_on_host(host).map(|node| node.pool));
    }

    pub(in crate::state) fn load_planned_drain(
        &mut self,
        host: HostKey,
        drain: PlannedDrain,
    ) -> Result<(), LoadError> {
        if !self.hosts.contains_key(&host) {
            return Err(LoadError::Inconsistent(format!(
                "host {host} is to be drained and is missing"
            )));
        }

        self.enter_drain(host, Some(drain));
        Ok(())
    }

    fn enter_drain(&mut self, key: HostKey, drain: Option<PlannedDrain>) {
        let Some(host) = self.hosts.get_mut(&key) else { return };
        if let Some(old) = std::mem::replace(&mut host.drain, drain) {
            self.deadlines.remove(&(old.at, Deadline::Drain(key)));
        }

        let pending = host.drain.iter().filter(|drain| !drain.has_begun);
        self.deadlines.extend(pending.map(|drain| (drain.at, Deadline::Drain(key))));
    }
}
