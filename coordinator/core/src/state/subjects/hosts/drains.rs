//! Why a host takes no work: a planned drain, its removal, or the faults that its hooks found.

use super::history::HostEvent;
use super::{Hosts, IndexedHost};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::events::StateEvent;
use crate::state::persistence::keys;
use crate::state::records::Deadline;
use lote_types::format::printable;
use lote_types::model::{HostKey, JobKey, NodeKey, TaskKey, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum length of a drain's reason, in characters.
pub const REASON_MAX: usize = 200;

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
    pub(in crate::state) fn for_fault(now: Timestamp, reason: &str) -> PlannedDrain {
        let reason = printable(reason, REASON_MAX);
        PlannedDrain { at: now, reason, has_begun: true, is_fault: true }
    }

    /// A drain that was set aside, as it applies at this time.
    pub(in crate::state) fn restored_at(self, now: Timestamp) -> PlannedDrain {
        PlannedDrain { has_begun: self.at <= now, ..self }
    }
}

/// Why a host gets no new nodes. The first two variants replaced a boolean and keep its encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainGoal {
    Leaves,
    /// The host is no longer a member.
    IsOut,
    Stays,
    /// A task has ended without the host, which therefore keeps its nodes until it returns. If it
    /// left now, a retry could not tell that the first copy may still be writing.
    LeavesOnReturn,
}

/// A host that gets no new nodes, because it is being removed or is in maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draining {
    since: Timestamp,
    aim: DrainGoal,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookFaults {
    /// Why the health check failed, until the host has recovered.
    pub health: Option<String>,
    pub prolog: Option<PrologFailure>,
    /// A drain that an operator planned for later. It applies again when the hooks' drain ends.
    pub displaced_plan: Option<PlannedDrain>,
    /// The nodes that were disabled before the hooks' drain, and stay so after it.
    pub disabled_nodes: Vec<NodeKey>,
}

impl HookFaults {
    /// Why these faults drain their host, if they do.
    pub fn drain_reason(&self) -> Option<&String> {
        let suspicion = self.prolog.as_ref().filter(|failure| !failure.is_on_trial);
        suspicion.map(|failure| &failure.reason).or(self.health.as_ref())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrologFailure {
    pub job: JobKey,
    pub(in crate::state) task: TaskKey,
    pub(in crate::state) owner: Option<String>,
    pub reason: String,
    pub is_on_trial: bool,
}

impl IndexedHost {
    pub(super) fn drain_deadline(&self) -> Option<(Timestamp, Deadline)> {
        let drain = self.drain.as_ref().filter(|drain| !drain.has_begun)?;
        Some((drain.at, Deadline::Drain(self.record.key)))
    }
}

impl Hosts {
    /// Why the host gets no new nodes, if it gets none.
    pub fn drain_goal(&self, key: HostKey) -> Option<DrainGoal> {
        Some(self.by_key.get(&key)?.draining?.aim)
    }

    pub fn hook_faults(&self, key: HostKey) -> Option<&HookFaults> {
        self.by_key.get(&key)?.hook_faults.as_ref()
    }

    pub fn all_hook_faults(&self) -> impl Iterator<Item = (HostKey, &HookFaults)> {
        self.with_hook_faults.iter().filter_map(|key| Some((*key, self.hook_faults(*key)?)))
    }

    pub fn has_hook_faults(&self) -> bool {
        !self.with_hook_faults.is_empty()
    }

    /// Replaces the host's planned drain. Returns false if it had none, and gets none.
    pub fn set_drain(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        drain: Option<PlannedDrain>,
    ) -> bool {
        let Some(host) = self.by_key.get_mut(&key) else { return false };
        match (&drain, &host.drain) {
            (Some(drain), _) => context.put(keys::planned_drain(key), drain),
            (None, Some(_)) => context.delete(keys::planned_drain(key)),
            (None, None) => return false,
        }

        if drain.as_ref().is_some_and(|drain| drain.is_fault) {
            context.event(StateEvent::HostFailed(key));
        }
        host.record_event(context, drain.clone().map_or(HostEvent::Resumed, HostEvent::Drain));

        let deadline_before = host.drain_deadline();
        host.drain = drain;
        self.deadlines.replace(deadline_before, host.drain_deadline());
        context.event(StateEvent::HostsChanged);
        true
    }

    /// From now on, the host gets no new nodes.
    pub fn begin_draining(&mut self, context: &mut ApplyContext, key: HostKey, goal: DrainGoal) {
        if let Some(host) = self.by_key.get_mut(&key) {
            let draining = host.draining.insert(Draining { since: context.now, aim: goal });
            context.put(keys::draining(key), draining);
        }
    }

    /// Makes the host's removal, if one has begun, wait for its return or for force.
    pub fn delay_removal(&mut self, context: &mut ApplyContext, key: HostKey) {
        if let Some(draining) = self.by_key.get_mut(&key).and_then(|host| host.draining.as_mut())
            && draining.aim == DrainGoal::Leaves
        {
            draining.aim = DrainGoal::LeavesOnReturn;
            context.put(keys::draining(key), draining);
        }
    }

    /// Lets the host get nodes again, and withdraws a reboot that waited for the drain.
    pub fn clear_draining(&mut self, context: &mut ApplyContext, key: HostKey) {
        self.take_reboot(context, key);
        if self.by_key.get_mut(&key).and_then(|host| host.draining.take()).is_some() {
            context.delete(keys::draining(key));
        }
    }

    /// Replaces the host's faults, and leaves it drained or not.
    pub fn set_hook_faults(
        &mut self,
        context: &mut ApplyContext,
        key: HostKey,
        faults: Option<HookFaults>,
    ) {
        let Some(host) = self.by_key.get_mut(&key) else { return };
        if let Some(faults) = &faults {
            context.put(keys::hook_faults(key), faults);
            self.with_hook_faults.insert(key);
        } else if self.with_hook_faults.remove(&key) {
            context.delete(keys::hook_faults(key));
        }
        host.hook_faults = faults;
    }
}
