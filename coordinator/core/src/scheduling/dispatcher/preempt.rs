//! Preemption: requeues running tasks to make room for tasks of a higher priority (`jobs-and-tasks.md` §7.4).
//!
//! Preemption runs only once prefetched tasks have been recalled and nothing is in flight, so that freed slots go to the first waiting
//! task. For each waiting task it picks the smallest set of victims on one node: lowest priority first, then the youngest. Slots of
//! attempts that are already ending count as free, so they are not freed twice.

use super::{Decision, Dispatcher};
use crate::state::preemption::{PREEMPTED_AFTER_MS, Victim};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, Needs};
use lote_types::model::{JobKey, NodeKey, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of tasks preempted in one check, and of waiting tasks considered per job and slot count.
const VICTIMS_MAX: usize = 64;
/// Interval between preemption checks.
const LOOK_MS: u64 = 1_000;
/// The longer interval after a check that found no task to preempt.
const LOOK_IN_VAIN_MS: u64 = 5_000;

/// A group of one job's tasks that have the same needs and fit on no node.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnplacedTasks {
    pub job: JobKey,
    pub priority: i16,
    pub needs: Needs,
    pub count: usize,
}

impl UnplacedTasks {
    pub fn slots(&self) -> u64 {
        u64::from(self.needs.slots).saturating_mul(self.count as u64)
    }
}

/// A node's free slots and the attempts that could be preempted on it.
struct PreemptionCandidate {
    slots: u16,
    dedicated: bool,
    /// Slots that are unused, or used by attempts that are already ending.
    free: i64,
    /// The attempts that could be preempted, sorted so that the best choice is last.
    victims: Vec<Victim>,
}

impl PreemptionCandidate {
    fn of(now: Timestamp, cluster: &Cluster, key: NodeKey) -> Option<PreemptionCandidate> {
        let node = cluster.node(key).filter(|_| cluster.node_accepts(key))?;
        let mut standing = PreemptionCandidate {
            slots: node.slots,
            dedicated: node.dedicated,
            free: i64::from(node.slots),
            victims: Vec::new(),
        };
        for held in cluster.attempts_on(key).filter(|held| held.ending.is_none()) {
            standing.free -= i64::from(held.slots);
            let old_enough = |victim: &Victim| now.since_ms(victim.started) >= PREEMPTED_AFTER_MS;
            standing.victims.extend(cluster.victim(held.attempt).filter(old_enough));
        }
        standing.victims.sort_by_key(|victim| (Reverse(victim.priority), victim.started, victim.attempt));
        Some(standing)
    }

    /// Returns how many tasks must be preempted, from the end of `victims`, to free `slots` slots for a task of `priority`.
    fn count_for(&self, slots: u16, priority: i16) -> Option<usize> {
        let mut free = self.free;
        let lower = self.victims.iter().rev().take_while(|victim| victim.priority < priority);
        for (count, victim) in (1..).zip(lower) {
            free += i64::from(victim.slots);
            if free >= i64::from(slots) {
                return Some(count);
            }
        }
        None
    }
}

impl Dispatcher {
    pub(super) fn preempt(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        wanting: &[UnplacedTasks],
        decisions: &mut Vec<Decision>,
    ) {
        self.wants_room = !wanting.is_empty();
        if wanting.is_empty() || !self.recalls.is_empty() || self.next_preemption.is_some_and(|at| now < at) {
            return;
        }
        let highest = wanting.iter().map(|wanting| wanting.priority).max();
        if !cluster.open_jobs().any(|job| job.spec.allow_task_preemption && Some(job.spec.priority) < highest)
        {
            self.next_preemption = Some(now.plus_ms(LOOK_IN_VAIN_MS));
            return;
        }
        // Skip nodes that ask for fewer tasks than they have slots: they would not take the waiting task.
        let asks = |node: &NodeKey| cluster.node(*node).map_or(0, |node| u32::from(node.slots));
        let whole = self.asks.iter().filter(|(node, asked)| **asked >= asks(node));
        let mut standings: BTreeMap<NodeKey, PreemptionCandidate> = whole
            .filter_map(|(node, _)| Some((*node, PreemptionCandidate::of(now, cluster, *node)?)))
            .collect();
        let mut victims: BTreeMap<(NodeKey, i16), Vec<_>> = BTreeMap::new();
        let mut left = VICTIMS_MAX;
        for wanting in wanting {
            for _ in 0..wanting.count.min(VICTIMS_MAX) {
                let fits = |key: NodeKey, node: &PreemptionCandidate| {
                    let allows = wanting.needs.allows(node.dedicated, cluster.node_load(key));
                    wanting.needs.slots <= node.slots && allows && !view.is_barred(wanting.job, key)
                };
                let slots = wanting.needs.slots;
                let mut fitting = standings.iter_mut().filter(|(key, node)| fits(**key, node));
                if let Some((_, node)) = fitting.find(|(_, node)| node.free >= i64::from(slots)) {
                    node.free -= i64::from(slots);
                    continue;
                }
                let best =
                    standings.iter().filter(|(key, node)| fits(**key, node)).filter_map(|(key, node)| {
                        let count = node.count_for(slots, wanting.priority)?;
                        let last =
                            node.victims.len().checked_sub(count).and_then(|at| node.victims.get(at))?;
                        // Rank each node by the highest-priority task that it would have to preempt.
                        Some(((last.priority, count, Reverse(last.started), *key), count))
                    });
                let Some(((_, _, _, key), count)) = best.min().filter(|(_, count)| *count <= left) else {
                    break; // The other tasks of this kind find no room either.
                };
                let Some(node) = standings.get_mut(&key) else { break };
                let taken = node.victims.split_off(node.victims.len() - count);
                node.free +=
                    taken.iter().map(|victim| i64::from(victim.slots)).sum::<i64>() - i64::from(slots);
                left -= count;
                let attempts = victims.entry((key, wanting.priority)).or_default();
                attempts.extend(taken.iter().rev().map(|victim| victim.attempt));
            }
        }
        let wait = if victims.is_empty() { LOOK_IN_VAIN_MS } else { LOOK_MS };
        self.next_preemption = Some(now.plus_ms(wait));
        decisions.extend(victims.into_iter().map(|((node, priority), attempts)| Decision::Preempt {
            node,
            priority,
            attempts,
        }));
    }
}
