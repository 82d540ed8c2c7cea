//! Preemption: requeues running tasks to make room for tasks of a higher priority
//! (`jobs-and-tasks.md` §7.4).
//!
//! Preemption runs only once prefetched tasks have been recalled and nothing is in flight, so that
//! freed slots go to the first waiting task. `scheduling::victims` chooses the tasks.

use super::{DispatchDecision, Dispatcher};
use crate::scheduling::preemption_victims::{Occupancy, PreemptionSet};
use crate::scheduling::resources_and_slots::Footprint;
use crate::state::query::ReadyPool;
use crate::state::{Cluster, NodeRecord, NodeRequirements};
use lote_types::model::{JobKey, NodeKey, Timestamp};
use std::collections::BTreeMap;

/// Maximum number of tasks preempted in one check, and of waiting tasks considered per job and slot
/// count.
const VICTIMS_MAX: usize = 64;
const PREEMPTION_INTERVAL_MS: u64 = 1_000;
/// The longer interval after a check that found no task to preempt.
const PREEMPTION_BACKOFF_MS: u64 = 5_000;

/// A group of one job's tasks that have the same needs and fit on no node.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnplacedTasks {
    pub job: JobKey,
    pub priority: i16,
    pub needs: NodeRequirements,
    pub count: usize,
}

impl UnplacedTasks {
    pub fn slots(&self) -> u64 {
        u64::from(self.needs.slots).saturating_mul(self.count as u64)
    }
}

fn occupancy(now: Timestamp, cluster: &Cluster, node: &NodeRecord) -> Occupancy {
    let remaining = || cluster.attempts_on(node.key).filter(|assigned| assigned.ending.is_none());
    let used_slots = remaining().map(|assigned| u32::from(assigned.slots)).sum();
    Occupancy::from_slots(
        now,
        node.slots,
        used_slots,
        remaining().filter_map(|assigned| cluster.victim(assigned.attempt)),
    )
}

/// Returns the least harmful way to make room for one of the tasks, with the index of its node.
fn best_preemption(
    cluster: &Cluster,
    view: &ReadyPool,
    nodes: &[(&NodeRecord, Occupancy)],
    tasks: &UnplacedTasks,
) -> Option<(usize, PreemptionSet)> {
    let needs = Footprint::from_slots(tasks.needs.slots);
    let suits = |node: &NodeRecord| {
        tasks.needs.allows(node.dedicated, cluster.node_load(node.key))
            && !view.is_barred(tasks.job, node.key)
    };

    let suitable = nodes.iter().enumerate().filter(|(_, (node, _))| suits(node));
    let candidates = suitable.filter_map(|(index, (_, occupancy))| {
        Some((index, occupancy.choose_victims(needs, |victim| victim.priority < tasks.priority)?))
    });
    candidates.min_by_key(|(_, preemption)| preemption.harm())
}

impl Dispatcher {
    pub(super) fn preempt(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        unplaced: &[UnplacedTasks],
        decisions: &mut Vec<DispatchDecision>,
    ) {
        self.wants_preemption = !unplaced.is_empty();
        if unplaced.is_empty()
            || !self.pending_recalls.is_empty()
            || self.next_preemption.is_some_and(|at| now < at)
        {
            return;
        }

        let highest_priority = unplaced.iter().map(|unplaced| unplaced.priority).max();
        if !cluster
            .preemptible_jobs()
            .any(|job| job.spec.allow_task_preemption && Some(job.spec.priority) < highest_priority)
        {
            self.next_preemption = Some(now.plus_ms(PREEMPTION_BACKOFF_MS));
            return;
        }

        // Skip nodes that ask for fewer tasks than they have slots: they would not take the waiting
        // task.
        let nodes = self.requested_slots.iter().filter_map(|(key, requested)| {
            cluster
                .node(*key)
                .filter(|node| *requested >= node.slots.into() && cluster.node_accepts(*key))
        });
        let mut nodes: Vec<_> = nodes.map(|node| (node, occupancy(now, cluster, node))).collect();

        let mut victims: BTreeMap<(NodeKey, i16), Vec<_>> = BTreeMap::new();
        let mut victims_left = VICTIMS_MAX;
        for tasks in unplaced {
            for _ in 0..tasks.count.min(VICTIMS_MAX) {
                let best = best_preemption(cluster, view, &nodes, tasks);
                let Some((index, preemption)) =
                    best.filter(|(_, preemption)| preemption.victims.len() <= victims_left)
                else {
                    break; // The other tasks of this kind find no room either.
                };

                let (node, occupancy) = &mut nodes[index];
                occupancy.replace(&preemption, Footprint::from_slots(tasks.needs.slots));
                victims_left -= preemption.victims.len();
                for attempt in preemption.attempts() {
                    victims.entry((node.key, tasks.priority)).or_default().push(attempt);
                }
            }
        }

        let delay_ms =
            if victims.is_empty() { PREEMPTION_BACKOFF_MS } else { PREEMPTION_INTERVAL_MS };
        self.next_preemption = Some(now.plus_ms(delay_ms));
        decisions.extend(victims.into_iter().map(|((node, priority), attempts)| {
            DispatchDecision::Preempt { node, priority, attempts }
        }));
    }
}
