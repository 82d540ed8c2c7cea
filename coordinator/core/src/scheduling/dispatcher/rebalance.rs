//! Recalls prefetched tasks from overloaded nodes while other nodes have free slots.
//!
//! A node sizes its prefetch by its recent tasks. After very short tasks it asks for many, and may
//! then queue long tasks that idle nodes could run. So when no task is left to assign, attempts
//! beyond a node's slots are recalled, youngest first, while other nodes have room.
//!
//! Tasks cannot bounce between nodes: a node keeps enough tasks to fill its slots, and free slots
//! are filled first, so a recalled task goes to a node that can start it. Only attempts that have
//! waited for [`REBALANCE_MS`] are recalled, so a task moves at most once in that time, and queues
//! of short tasks are left alone.

use super::{Decision, Dispatcher, RECALL_MAX, SpareSlots, beyond_slots};
use crate::state::{Cluster, TaskPlace};
use lote_types::model::{AttemptRef, NodeKey, Timestamp};
use std::collections::BTreeMap;

/// How long an attempt must have waited on its node before a recall; also the interval between
/// checks.
pub(super) const REBALANCE_MS: u64 = 1_000;

/// The number of slots on each node that could start a task now.
struct Free(BTreeMap<NodeKey, u32>);

impl Free {
    /// The number of slots that a node both asks for and has free.
    fn of(room: &SpareSlots) -> u32 {
        u32::try_from(room.free).unwrap_or(0).min(room.wants)
    }

    /// Takes `slots` slots from the node with the most free slots. Returns false if no node has
    /// enough.
    fn take(&mut self, slots: u16) -> bool {
        let best = self.0.iter_mut().max_by_key(|(_, free)| **free);
        let Some((_, free)) = best.filter(|(_, free)| **free >= u32::from(slots)) else {
            return false;
        };
        *free -= u32::from(slots);
        true
    }
}

impl Dispatcher {
    /// Recalls prefetched tasks that other nodes could start now. Call this only when the step
    /// assigned no task and no proposal is in flight.
    pub(super) fn rebalance(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        decisions: &mut Vec<Decision>,
    ) {
        if self.crowded.is_empty()
            || self.rebalanced.is_some_and(|at| now.since_ms(at) < REBALANCE_MS)
        {
            return;
        }

        let free = self.rooms.iter().map(|(node, room)| (*node, Free::of(room)));
        let mut free = Free(free.filter(|(_, free)| *free > 0).collect());
        if free.0.is_empty() {
            return;
        }

        self.rebalanced = Some(now);
        let mut left = RECALL_MAX;
        for node in self.crowded.iter().copied() {
            let attempts = beyond_its_slots(now, cluster, node, left, &mut free);
            left -= attempts.len();
            if !attempts.is_empty() {
                decisions.push(Decision::Recall { node, attempts });
            }
        }
    }
}

/// Whether an attempt has waited at its node for long enough to be recalled.
pub(super) fn has_waited(now: Timestamp, cluster: &Cluster, attempt: AttemptRef) -> bool {
    let place = cluster.task(attempt.task).map(|task| task.place);
    matches!(place, Some(TaskPlace::Assigned { at, .. }) if now.since_ms(at) >= REBALANCE_MS)
}

/// Returns the attempts to recall from a node, youngest first: queued attempts that have waited
/// long enough and fit into `free`.
fn beyond_its_slots(
    now: Timestamp,
    cluster: &Cluster,
    key: NodeKey,
    count_max: usize,
    free: &mut Free,
) -> Vec<AttemptRef> {
    let mut attempts = Vec::new();
    let Some(node) = cluster.carrier(key) else { return attempts };
    let mut beyond = beyond_slots(&node);
    if beyond == 0 {
        return attempts;
    }

    let waiting = cluster.attempts_on(key).filter(|held| !held.started && held.ending.is_none());
    let waiting = waiting.filter(|held| has_waited(now, cluster, held.attempt));
    for held in waiting.collect::<Vec<_>>().into_iter().rev() {
        if attempts.len() >= count_max || beyond < u32::from(held.slots) {
            break;
        }
        if !free.take(held.slots) {
            continue; // A task that needs fewer slots may fit.
        }

        beyond -= u32::from(held.slots);
        attempts.push(held.attempt);
    }
    attempts
}
