//! Preemption: requeues running tasks to make room for tasks of a higher priority
//! (`jobs-and-tasks.md` §7.4).
//!
//! Preemption runs only once prefetched tasks have been recalled and nothing is in flight, so that
//! freed slots go to the first waiting task. `scheduling::victims` chooses the tasks.

use super::{Decision, Dispatcher};
use crate::scheduling::footprint::Footprint;
use crate::scheduling::victims::{Clearing, Occupancy};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, Needs, NodeRecord};
use lote_types::model::{JobKey, NodeKey, Timestamp};
use std::collections::BTreeMap;

/// Maximum number of tasks preempted in one check, and of waiting tasks considered per job and slot
/// count.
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

fn occupancy(now: Timestamp, cluster: &Cluster, node: &NodeRecord) -> Occupancy {
    let staying = || cluster.attempts_on(node.key).filter(|held| held.ending.is_none());
    let taken = staying().map(|held| u32::from(held.slots)).sum();
    Occupancy::of_slots(
        now,
        node.slots,
        taken,
        staying().filter_map(|held| cluster.victim(held.attempt)),
    )
}

/// Returns the least harmful way to make room for one of the tasks, with the index of its node.
fn best_clearing(
    cluster: &Cluster,
    view: &ReadyPool,
    nodes: &[(&NodeRecord, Occupancy)],
    tasks: &UnplacedTasks,
) -> Option<(usize, Clearing)> {
    let needs = Footprint::of_slots(tasks.needs.slots);
    let suits = |node: &NodeRecord| {
        tasks.needs.allows(node.dedicated, cluster.node_load(node.key))
            && !view.is_barred(tasks.job, node.key)
    };

    let suitable = nodes.iter().enumerate().filter(|(_, (node, _))| suits(node));
    let clearings = suitable.filter_map(|(index, (_, occupancy))| {
        Some((index, occupancy.clearing(needs, |victim| victim.priority < tasks.priority)?))
    });
    clearings.min_by_key(|(_, clearing)| clearing.harm())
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
        if wanting.is_empty()
            || !self.recalls.is_empty()
            || self.next_preemption.is_some_and(|at| now < at)
        {
            return;
        }

        let highest = wanting.iter().map(|wanting| wanting.priority).max();
        if !cluster
            .preemptible_jobs()
            .any(|job| job.spec.allow_task_preemption && Some(job.spec.priority) < highest)
        {
            self.next_preemption = Some(now.plus_ms(LOOK_IN_VAIN_MS));
            return;
        }

        // Skip nodes that ask for fewer tasks than they have slots: they would not take the waiting
        // task.
        let nodes = self.asks.iter().filter_map(|(key, asked)| {
            cluster
                .node(*key)
                .filter(|node| *asked >= node.slots.into() && cluster.node_accepts(*key))
        });
        let mut nodes: Vec<_> = nodes.map(|node| (node, occupancy(now, cluster, node))).collect();

        let mut victims: BTreeMap<(NodeKey, i16), Vec<_>> = BTreeMap::new();
        let mut left = VICTIMS_MAX;
        for tasks in wanting {
            for _ in 0..tasks.count.min(VICTIMS_MAX) {
                let best = best_clearing(cluster, view, &nodes, tasks);
                let Some((index, clearing)) =
                    best.filter(|(_, clearing)| clearing.victims.len() <= left)
                else {
                    break; // The other tasks of this kind find no room either.
                };

                let (node, occupancy) = &mut nodes[index];
                occupancy.replace(&clearing, Footprint::of_slots(tasks.needs.slots));
                left -= clearing.victims.len();
                for victim in clearing.victims {
                    victims.entry((node.key, tasks.priority)).or_default().push(victim.attempt);
                }
            }
        }

        let wait = if victims.is_empty() { LOOK_IN_VAIN_MS } else { LOOK_MS };
        self.next_preemption = Some(now.plus_ms(wait));
        decisions.extend(
            victims.into_iter().map(|((node, priority), attempts)| Decision::Preempt {
                node,
                priority,
                attempts,
            }),
        );
    }
}
