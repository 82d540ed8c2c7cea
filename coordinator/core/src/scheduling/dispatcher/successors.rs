//! Queues short tasks in advance on the full nodes of a pool with one node per machine, and recalls them. These prefetched tasks are called
//! *successors* (`state/pools/successors.rs`).
//!
//! Prefetching cannot violate the planner's order, because it happens only while no other job waits for a machine.

use super::rebalance::{REBALANCE_MS, has_waited};
use super::{Decision, Dispatcher, IN_FLIGHT_MAX, beyond_slots};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, held_slots_max};
use lote_types::model::{AttemptRef, JobKey, NodeKey, TaskKey, Timestamp};
use std::collections::BTreeMap;

/// The prefetched tasks of one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Successors {
    job: JobKey,
    is_recalled: bool,
}

impl Dispatcher {
    /// Adds prefetched tasks to `chunks` for the nodes that ask for more tasks than they have slots.
    pub(super) fn send_ahead(
        &mut self,
        cluster: &Cluster,
        view: &ReadyPool,
        job: JobKey,
        chunks: &mut BTreeMap<NodeKey, Vec<TaskKey>>,
    ) {
        let mut classes = view.tasks(job);
        let (Some((1, tasks)), None) = (classes.next(), classes.next()) else { return };
        let is_here = cluster
            .job(job)
            .is_some_and(|job| (job.account, &job.spec.pool) == (view.pool.account, &view.pool.id));
        if !is_here || view.gangs(job).next().is_some() {
            return;
        }
        let mut tasks = tasks.iter().peekable();
        for node in self.eager.clone() {
            let (Some(carrier), Some(asked)) = (cluster.carrier(node), self.asks.get(&node)) else {
                continue;
            };
            let held = carrier.load.slots() + self.slots_to_node.get(&node).copied().unwrap_or(0);
            let is_recalled = self.successors.get(&node).is_some_and(|sent| sent.is_recalled);
            if held < u32::from(carrier.record.slots) || is_recalled {
                continue;
            }
            for _ in held..held_slots_max(carrier.record.slots).min(*asked) {
                while tasks.next_if(|task| self.flights.contains_key(task)).is_some() {}
                let (proposed, _) = self.of_job.get(&job).copied().unwrap_or_default();
                if proposed >= view.parallel_left(job) || self.flights.len() >= IN_FLIGHT_MAX {
                    return;
                }
                let count = u16::try_from(proposed + 1).unwrap_or(u16::MAX);
                let Some(task) = tasks.next_if(|task| view.takes_successors(*task, node, count)) else {
                    break;
                };
                self.take((task, job), node, 1, i16::MAX);
                chunks.entry(node).or_default().push(task);
                self.successors.insert(node, Successors { job, is_recalled: false });
            }
        }
    }

    /// Records which of the changed nodes ask to prefetch tasks, and which hold prefetched tasks from an earlier leader.
    pub(super) fn look_for_successors(&mut self, cluster: &Cluster) {
        for node in std::mem::take(&mut self.dirty) {
            let Some(carrier) = cluster.carrier(node) else { continue };
            match self.asks.get(&node).is_some_and(|asked| *asked > carrier.record.slots.into()) {
                true => self.eager.insert(node),
                false => self.eager.remove(&node),
            };
            if beyond_slots(&carrier) > 0
                && !self.successors.contains_key(&node)
                && let Some(task) = cluster.attempts_on(node).find_map(|held| cluster.task(held.attempt.task))
            {
                self.successors.insert(node, Successors { job: task.job, is_recalled: false });
            }
        }
    }

    /// Recalls prefetched tasks if another job waits, or if the tasks ahead of them run longer than expected.
    pub(super) fn recall_successors(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        waiting: &[JobKey],
        decisions: &mut Vec<Decision>,
    ) {
        self.successors.retain(|node, _| {
            self.slots_to_node.contains_key(node)
                || cluster.carrier(*node).is_some_and(|node| beyond_slots(&node) > 0)
        });
        // Keep polling while nodes hold prefetched tasks: no event signals that they have waited too long.
        self.lacks |= !self.successors.is_empty();
        let is_time_to_look = self.rebalanced.is_none_or(|at| now.since_ms(at) >= REBALANCE_MS);
        if is_time_to_look {
            self.rebalanced = Some(now);
        }
        for (node, sent) in &mut self.successors {
            let is_in_the_way = waiting.iter().any(|job| *job != sent.job);
            // Delay an urgent recall while assignments to the node are in flight, so that the recall includes them.
            let is_urgent = is_in_the_way && !sent.is_recalled && !self.slots_to_node.contains_key(node);
            if !is_urgent && !is_time_to_look {
                continue;
            }
            // Recall every attempt that is not reported as started. The node returns only the attempts that really have not started.
            let unstarted = cluster.attempts_on(*node).filter(|held| !held.started && held.ending.is_none());
            let attempts: Vec<AttemptRef> = unstarted.map(|held| held.attempt).collect();
            if !attempts.is_empty()
                && (is_in_the_way || attempts.iter().any(|attempt| has_waited(now, cluster, *attempt)))
            {
                sent.is_recalled = true;
                decisions.push(Decision::Recall { node: *node, attempts });
            }
        }
    }
}
