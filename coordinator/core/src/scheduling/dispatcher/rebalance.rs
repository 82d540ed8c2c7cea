//! Recalls prefetched tasks from overloaded nodes.
//!
//! A node sizes its prefetch by its recent tasks. After very short tasks it asks for many, and may
//! then queue long tasks that idle nodes could run. So when no task is left to assign, attempts
//! beyond a node's slots are recalled, youngest first, while other nodes have room.
//!
//! Tasks cannot bounce between nodes: a node keeps enough tasks to fill its slots, and free slots
//! are filled first, so a recalled task goes to a node that can start it. Only attempts that have
//! waited for [`REBALANCE_MS`] are recalled, so a task moves at most once in that time, and queues
//! of short tasks are left alone.
//!
//! A node asks for less once it notices that its tasks are long. What it holds beyond that is
//! recalled even if no node has room, because other jobs would wait behind all of it.

use super::{DispatchDecision, Dispatcher, RECALL_MAX, SpareSlots};
use crate::state::{Cluster, TaskPlace};
use lote_types::model::{AttemptRef, JobKey, NodeKey, Timestamp};
use std::collections::BTreeMap;

/// How long an attempt must have waited on its node before a recall; also the interval between
/// checks.
pub(super) const REBALANCE_MS: u64 = 1_000;

/// The number of slots on each node that could start a task now.
struct FreeSlots(BTreeMap<NodeKey, u32>);

impl FreeSlots {
    /// The number of slots that a node both asks for and has free.
    fn usable(spare: &SpareSlots) -> u32 {
        u32::try_from(spare.free).unwrap_or(0).min(spare.requested)
    }

    /// Takes `slots` slots from the usable node with the most free slots. Returns false if no such
    /// node has enough.
    fn take(&mut self, slots: u16, is_usable: impl Fn(NodeKey) -> bool) -> bool {
        let usable = self.0.iter_mut().filter(|(node, _)| is_usable(**node));
        let best = usable.max_by_key(|(_, free)| **free);
        let Some((_, free)) = best.filter(|(_, free)| **free >= u32::from(slots)) else {
            return false;
        };
        *free -= u32::from(slots);
        true
    }
}

impl Dispatcher {
    /// Recalls the prefetched tasks that their nodes no longer ask for.
    pub(super) fn recall_surplus(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        if self.overloaded_nodes.is_empty() {
            return;
        }

        // Keep polling, because no event signals that a task has waited long enough.
        self.lacks_resources = true;
        if self.last_surplus_check.is_some_and(|at| now.since_ms(at) < REBALANCE_MS) {
            return;
        }
        self.last_surplus_check = Some(now);

        for node in self.overloaded_nodes.iter().copied() {
            let requested = self.requested_slots.get(&node).copied().unwrap_or(0);
            let attempts =
                attempts_to_recall(now, cluster, node, requested, RECALL_MAX, |_, _| true);
            if !attempts.is_empty() {
                decisions.push(DispatchDecision::Recall { node, attempts });
            }
        }
    }

    /// Recalls prefetched tasks that other nodes could start now. Call this only when the step
    /// assigned no task and no proposal is in flight.
    pub(super) fn rebalance(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        if self.overloaded_nodes.is_empty()
            || self.last_rebalance.is_some_and(|at| now.since_ms(at) < REBALANCE_MS)
        {
            return;
        }

        let free = self.spare_slots.iter().map(|(node, spare)| (*node, FreeSlots::usable(spare)));
        let mut free = FreeSlots(free.filter(|(_, free)| *free > 0).collect());
        if free.0.is_empty() {
            return;
        }

        self.last_rebalance = Some(now);
        let mut recalls_left = RECALL_MAX;
        for node in self.overloaded_nodes.iter().copied() {
            let fits_elsewhere = |job, slots| {
                free.take(slots, |other| {
                    cluster.node(other).is_none_or(|other| cluster.is_place_of_job(other.host, job))
                })
            };
            let attempts = attempts_to_recall(now, cluster, node, 0, recalls_left, fits_elsewhere);
            recalls_left -= attempts.len();
            if !attempts.is_empty() {
                decisions.push(DispatchDecision::Recall { node, attempts });
            }
        }
    }
}

/// Whether an attempt has waited at its node for long enough to be recalled.
pub(super) fn has_waited(now: Timestamp, cluster: &Cluster, attempt: AttemptRef) -> bool {
    let state = cluster.task(attempt.task).map(|task| task.place);
    matches!(state, Some(TaskPlace::Assigned { at, .. }) if now.since_ms(at) >= REBALANCE_MS)
}

/// Returns the attempts to recall from a node, youngest first: queued attempts that have waited
/// long enough and whose job and slots `accept` agrees to. The node keeps `kept_slots`, and at
/// least enough to fill its own slots.
fn attempts_to_recall(
    now: Timestamp,
    cluster: &Cluster,
    key: NodeKey,
    kept_slots: u32,
    count_max: usize,
    mut accept: impl FnMut(JobKey, u16) -> bool,
) -> Vec<AttemptRef> {
    let mut attempts = Vec::new();
    let Some(node) = cluster.dispatch_node(key) else { return attempts };
    let mut excess = node.load.slots().saturating_sub(kept_slots.max(node.record.slots.into()));
    if excess == 0 {
        return attempts;
    }

    let waiting =
        cluster.attempts_on(key).filter(|assigned| !assigned.started && assigned.ending.is_none());
    let waiting = waiting.filter(|assigned| has_waited(now, cluster, assigned.attempt));
    for assigned in waiting.collect::<Vec<_>>().into_iter().rev() {
        if attempts.len() >= count_max || excess < u32::from(assigned.slots) {
            break;
        }

        let Some(job) = cluster.task(assigned.attempt.task).map(|task| task.job) else { continue };
        if !accept(job, assigned.slots) {
            continue; // A task that needs fewer slots may fit.
        }

        excess -= u32::from(assigned.slots);
        attempts.push(assigned.attempt);
    }
    attempts
}
