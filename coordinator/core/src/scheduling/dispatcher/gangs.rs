//! Schedules multi-node tasks (gangs), which need several empty nodes at the same time
//! (`task-execution.md` §13).
//!
//! A multi-node task queues with its job's other tasks, and starts if enough nodes are empty when
//! it is next. In a busy pool that may never happen. So the task that has waited longest, and at
//! least [`GATHER_AFTER_MS`], *gathers* (reserves) nodes: the nodes that are closest to empty get
//! no other tasks until all of them are empty. Three rules prevent starvation:
//!
//! * Only one task gathers at a time, so two tasks never wait for each other's nodes.
//! * The task gathers no more nodes than it needs, only if the pool has enough, and not while tasks
//!   of a higher priority wait.
//! * After [`GATHER_MS`] the task releases the nodes for the same time, and next time gathers twice
//!   as long. So it eventually gets its nodes however long tasks run, and other tasks have them
//!   half of the time.

use super::{DispatchDecision, Dispatcher, RECALL_MAX, ReadyTaskCursor};
use crate::state::Cluster;
use crate::state::query::ReadyPool;
use lote_types::model::{AttemptRef, NodeKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// How long a multi-node task waits for empty nodes before it starts to reserve (gather) nodes.
pub(super) const GATHER_AFTER_MS: u64 = 10_000;
/// How long a multi-node task keeps nodes reserved on its first try; the time doubles with each
/// further try.
pub(super) const GATHER_MS: u64 = 60_000;
const GATHER_MAX_MS: u64 = 64 * GATHER_MS;
/// Maximum number of waiting multi-node tasks that are tracked.
const WAITING_MAX: usize = 64;

/// The dispatcher's state for multi-node tasks.
#[derive(Debug, Default)]
pub(super) struct GangScheduler {
    /// Tasks that are proposed and not yet answered, with their nodes.
    pub in_flight: BTreeMap<TaskKey, Vec<NodeKey>>,
    /// The ranks on each node, for those of `in_flight` that are divided.
    pub ranks: BTreeMap<TaskKey, Vec<u32>>,
    /// Tasks that found too few empty nodes, and since when.
    waiting: BTreeMap<TaskKey, Timestamp>,
    reservation: Option<NodeReservation>,
    /// The time before which no task may reserve nodes.
    paused_until: Option<Timestamp>,
    /// How long the next reservation lasts.
    next_duration_ms: Option<u64>,
}

#[derive(Debug)]
struct NodeReservation {
    task: TaskKey,
    nodes: BTreeSet<NodeKey>,
    until: Timestamp,
    /// Attempts already recalled from the reserved nodes.
    recalled: BTreeSet<AttemptRef>,
}

impl GangScheduler {
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the node is reserved for a multi-node task that is waiting or whose assignment is in
    /// flight.
    pub fn reserves(&self, node: NodeKey) -> bool {
        self.gathers(node) || self.in_flight.values().any(|nodes| nodes.contains(&node))
    }

    pub fn gathers(&self, node: NodeKey) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| reservation.nodes.contains(&node))
    }

    pub fn is_in_flight(&self, task: TaskKey) -> bool {
        self.in_flight.contains_key(&task)
    }
}

impl Dispatcher {
    /// Handles an `AssignGang` that was answered or abandoned.
    pub fn on_gang_result(&mut self, task: TaskKey) {
        self.gangs.ranks.remove(&task);
        for node in self.gangs.in_flight.remove(&task).unwrap_or_default() {
            if let Some(slots) = self.in_flight_slots.get_mut(&node) {
                *slots = slots.saturating_sub(1);
                if *slots == 0 {
                    self.in_flight_slots.remove(&node);
                }
            }

            self.dirty_nodes.insert(node);
        }
    }

    /// Returns the job's next multi-node task, unless the single-node task `other` is older.
    pub(super) fn next_gang(
        &self,
        cursor: &mut ReadyTaskCursor,
        other: Option<TaskKey>,
    ) -> Option<TaskKey> {
        if cursor.starts_left == 0 || cursor.manager.is_some() {
            return None;
        }

        while cursor.gangs.first().is_some_and(|task| self.gangs.is_in_flight(*task)) {
            cursor.gangs.pop_first();
        }
        let first = cursor.gangs.first().copied()?;
        other.is_none_or(|other| first < other).then_some(first)
    }

    /// Assigns a multi-node task if enough nodes are empty; returns false otherwise.
    pub(super) fn place_gang(
        &mut self,
        cluster: &Cluster,
        task: TaskKey,
        decisions: &mut Vec<DispatchDecision>,
    ) -> bool {
        let Some(task_record) = cluster.task(task) else { return true };
        let node_count = usize::from(cluster.instances(task).unwrap_or(1));

        let is_free = |node: &NodeKey| !self.in_flight_slots.contains_key(node);
        let mut nodes: Vec<NodeKey> = match cluster.open_subtask(task) {
            // Choose no nodes: the task's previous attempt has not ended on all nodes yet.
            Some(_) => Vec::new(),
            None => cluster
                .gang_nodes(task, self.spare_slots.keys().copied().filter(is_free))
                .take(node_count)
                .collect(),
        };
        if nodes.len() < node_count {
            return false;
        }

        if let Some(index) = task_record
            .preferred_node()
            .and_then(|affinity| nodes.iter().position(|node| *node == affinity))
        {
            nodes.swap(0, index);
        }

        self.propose_gang(task, nodes, Vec::new(), decisions);
        true
    }

    /// Proposes a task for several nodes. `ranks` is empty unless the task is divided.
    pub(super) fn propose_gang(
        &mut self,
        task: TaskKey,
        nodes: Vec<NodeKey>,
        ranks: Vec<u32>,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        for node in &nodes {
            self.remove_spare_slots(*node);
            *self.in_flight_slots.entry(*node).or_default() += 1;
        }

        self.gangs.waiting.remove(&task);
        self.gangs.in_flight.insert(task, nodes.clone());

        if ranks.is_empty() {
            decisions.push(DispatchDecision::AssignGang { task, nodes });
        } else {
            self.gangs.ranks.insert(task, ranks.clone());
            decisions.push(DispatchDecision::AssignParts {
                task,
                parts: nodes.into_iter().zip(ranks).collect(),
            });
        }
    }

    /// Reserves nodes for the task that has waited longest, and assigns the task once the nodes are
    /// empty. Call this before assigning other tasks.
    pub(super) fn gather(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        let waiting = view.jobs_by_age().take(WAITING_MAX).flat_map(|job| view.gangs(job.job));
        let waiting = waiting.filter(|task| !self.gangs.is_in_flight(*task)).take(WAITING_MAX);
        let since = |task: TaskKey| (task, self.gangs.waiting.get(&task).copied().unwrap_or(now));
        self.gangs.waiting = waiting.map(since).collect();
        if self.gangs.waiting.is_empty() && self.gangs.reservation.is_none() {
            return;
        }

        if let Some(reservation) = self.gangs.reservation.take() {
            let is_still_valid =
                self.gangs.waiting.contains_key(&reservation.task) && now < reservation.until;
            self.dirty_nodes.extend(&reservation.nodes);
            let nodes = is_still_valid
                .then(|| self.soonest_empty_nodes(cluster, view, reservation.task))
                .flatten();
            match nodes {
                Some(nodes) => {
                    self.gangs.reservation = Some(NodeReservation { nodes, ..reservation })
                }
                None if now >= reservation.until => {
                    let duration_ms = self.gangs.next_duration_ms.unwrap_or(GATHER_MS);
                    self.gangs.paused_until = Some(now.plus_ms(duration_ms));
                    self.gangs.next_duration_ms =
                        Some(duration_ms.saturating_mul(2).min(GATHER_MAX_MS));
                }
                None => {}
            }
        }

        if self.gangs.reservation.is_none()
            && self.gangs.paused_until.is_none_or(|until| now >= until)
        {
            let mut longest_waiting: Vec<(Timestamp, TaskKey)> = self
                .gangs
                .waiting
                .iter()
                .filter(|(_, since)| now.since_ms(**since) >= GATHER_AFTER_MS)
                .map(|(task, since)| (*since, *task))
                .collect();
            longest_waiting.sort();

            let found = longest_waiting
                .into_iter()
                .find_map(|(_, task)| Some((task, self.soonest_empty_nodes(cluster, view, task)?)));
            self.gangs.reservation = found.map(|(task, nodes)| {
                let until = now.plus_ms(self.gangs.next_duration_ms.unwrap_or(GATHER_MS));
                NodeReservation { task, nodes, until, recalled: BTreeSet::new() }
            });
        }

        let Some(NodeReservation { task, nodes, .. }) = &self.gangs.reservation else { return };
        let task: TaskKey = *task;
        let nodes: Vec<NodeKey> = nodes.iter().copied().collect();
        let in_flight = nodes.iter().any(|node| self.in_flight_slots.contains_key(node));
        if !in_flight && cluster.gang_nodes(task, nodes.iter().copied()).count() == nodes.len() {
            self.gangs.reservation = None;
            self.gangs.next_duration_ms = None;
            self.dirty_nodes.extend(&nodes);
            self.propose_gang(task, nodes, Vec::new(), decisions);
            return;
        }

        for node in nodes {
            self.remove_spare_slots(node);
            let unstarted = cluster
                .attempts_on(node)
                .filter(|assigned| !assigned.started && assigned.ending.is_none());
            let mut attempts: Vec<_> =
                unstarted.map(|assigned| assigned.attempt).take(RECALL_MAX).collect();
            if let Some(reservation) = &mut self.gangs.reservation {
                attempts.retain(|attempt| reservation.recalled.insert(*attempt));
            }

            if !attempts.is_empty() {
                decisions.push(DispatchDecision::Recall { node, attempts });
            }
        }
    }

    /// Returns the nodes that will be empty soonest, as many as the task needs; `None` if there are
    /// too few, or other tasks come first.
    fn soonest_empty_nodes(
        &self,
        cluster: &Cluster,
        view: &ReadyPool,
        task: TaskKey,
    ) -> Option<BTreeSet<NodeKey>> {
        let job = cluster.job(cluster.task(task)?.job)?;
        if view.jobs_by_age().next().is_some_and(|first| first.priority > job.spec.priority)
            || view.parallel_left(job.key) == 0
            || cluster.open_subtask(task).is_some()
        {
            return None;
        }

        let candidates = self.requested_slots.keys().copied().filter_map(|node| {
            view.suits_gangs(job.key, node).then_some(())?;
            let load = cluster.node_load(node);
            // On equal load, prefer nodes that are already reserved.
            Some((load.slots().saturating_add(load.closing), !self.gangs.gathers(node), node))
        });
        let mut candidates: Vec<_> = candidates.collect();
        candidates.sort();

        let node_count = usize::from(cluster.instances(task)?);
        (candidates.len() >= node_count)
            .then(|| candidates.into_iter().take(node_count).map(|(_, _, node)| node).collect())
    }
}

#[cfg(test)]
mod tests;
