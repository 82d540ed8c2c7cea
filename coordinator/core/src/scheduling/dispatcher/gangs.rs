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

use super::{Decision, Dispatcher, RECALL_MAX, ReadyTaskCursor};
use crate::state::Cluster;
use crate::state::query::ReadyPool;
use lote_types::model::{AttemptRef, NodeKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// How long a multi-node task waits for empty nodes before it starts to reserve (gather) nodes.
pub(super) const GATHER_AFTER_MS: u64 = 10_000;
/// How long a multi-node task keeps nodes reserved on its first try; the time doubles with each
/// further try.
pub(super) const GATHER_MS: u64 = 60_000;
const GATHER_MOST_MS: u64 = 64 * GATHER_MS;
/// Maximum number of waiting multi-node tasks that are tracked.
const WAITING_MAX: usize = 64;

/// The dispatcher's state for multi-node tasks.
#[derive(Debug, Default)]
pub(super) struct Gangs {
    /// Tasks that are proposed and not yet answered, with their nodes.
    pub flights: BTreeMap<TaskKey, Vec<NodeKey>>,
    /// The ranks on each node, for those of `flights` that are divided.
    pub ranks: BTreeMap<TaskKey, Vec<u32>>,
    /// Tasks that found too few empty nodes, and since when.
    waiting: BTreeMap<TaskKey, Timestamp>,
    gathering: Option<NodeReservation>,
    /// The time before which no task may reserve nodes.
    rests_until: Option<Timestamp>,
    /// How long the next reservation lasts.
    next_ms: Option<u64>,
}

#[derive(Debug)]
struct NodeReservation {
    task: TaskKey,
    nodes: BTreeSet<NodeKey>,
    until: Timestamp,
    /// Attempts already recalled from the reserved nodes.
    recalled: BTreeSet<AttemptRef>,
}

impl Gangs {
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the node is reserved for a multi-node task that is waiting or whose assignment is in
    /// flight.
    pub fn reserves(&self, node: NodeKey) -> bool {
        self.gathers(node) || self.flights.values().any(|nodes| nodes.contains(&node))
    }

    pub fn gathers(&self, node: NodeKey) -> bool {
        self.gathering.as_ref().is_some_and(|gathering| gathering.nodes.contains(&node))
    }

    pub fn is_in_flight(&self, task: TaskKey) -> bool {
        self.flights.contains_key(&task)
    }
}

impl Dispatcher {
    /// Handles an `AssignGang` that was answered or abandoned.
    pub fn on_gang_result(&mut self, task: TaskKey) {
        self.gangs.ranks.remove(&task);
        for node in self.gangs.flights.remove(&task).unwrap_or_default() {
            if let Some(slots) = self.slots_to_node.get_mut(&node) {
                *slots = slots.saturating_sub(1);
                if *slots == 0 {
                    self.slots_to_node.remove(&node);
                }
            }

            self.dirty.insert(node);
        }
    }

    /// Returns the job's next multi-node task, unless the single-node task `other` is older.
    pub(super) fn next_gang(
        &self,
        walk: &mut ReadyTaskCursor,
        other: Option<TaskKey>,
    ) -> Option<TaskKey> {
        if walk.left == 0 || walk.manager.is_some() {
            return None;
        }

        while walk.gangs.first().is_some_and(|task| self.gangs.is_in_flight(*task)) {
            walk.gangs.pop_first();
        }
        let first = walk.gangs.first().copied()?;
        other.is_none_or(|other| first < other).then_some(first)
    }

    /// Assigns a multi-node task if enough nodes are empty; returns false otherwise.
    pub(super) fn place_gang(
        &mut self,
        cluster: &Cluster,
        task: TaskKey,
        decisions: &mut Vec<Decision>,
    ) -> bool {
        let Some(task_record) = cluster.task(task) else { return true };
        let needs = usize::from(cluster.instances(task).unwrap_or(1));

        let is_free = |node: &NodeKey| !self.slots_to_node.contains_key(node);
        let mut nodes: Vec<NodeKey> = match cluster.open_subtask(task) {
            // Choose no nodes: the task's previous attempt has not ended on all nodes yet.
            Some(_) => Vec::new(),
            None => cluster
                .gang_nodes(task, self.rooms.keys().copied().filter(is_free))
                .take(needs)
                .collect(),
        };
        if nodes.len() < needs {
            return false;
        }

        if let Some(at) =
            task_record.wish().and_then(|wish| nodes.iter().position(|node| *node == wish))
        {
            nodes.swap(0, at);
        }

        self.give_gang(task, nodes, Vec::new(), decisions);
        true
    }

    /// Proposes a task for several nodes. `ranks` is empty unless the task is divided.
    pub(super) fn give_gang(
        &mut self,
        task: TaskKey,
        nodes: Vec<NodeKey>,
        ranks: Vec<u32>,
        decisions: &mut Vec<Decision>,
    ) {
        for node in &nodes {
            self.forget_room(*node);
            *self.slots_to_node.entry(*node).or_default() += 1;
        }

        self.gangs.waiting.remove(&task);
        self.gangs.flights.insert(task, nodes.clone());

        if ranks.is_empty() {
            decisions.push(Decision::AssignGang { task, nodes });
        } else {
            self.gangs.ranks.insert(task, ranks.clone());
            decisions.push(Decision::AssignParts {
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
        decisions: &mut Vec<Decision>,
    ) {
        let waiting = view.jobs_by_age().take(WAITING_MAX).flat_map(|job| view.gangs(job.job));
        let waiting = waiting.filter(|task| !self.gangs.is_in_flight(*task)).take(WAITING_MAX);
        let since = |task: TaskKey| (task, self.gangs.waiting.get(&task).copied().unwrap_or(now));
        self.gangs.waiting = waiting.map(since).collect();
        if self.gangs.waiting.is_empty() && self.gangs.gathering.is_none() {
            return;
        }

        if let Some(gathering) = self.gangs.gathering.take() {
            let still = self.gangs.waiting.contains_key(&gathering.task) && now < gathering.until;
            self.dirty.extend(&gathering.nodes);
            let nodes = still.then(|| self.nearest(cluster, view, gathering.task)).flatten();
            match nodes {
                Some(nodes) => self.gangs.gathering = Some(NodeReservation { nodes, ..gathering }),
                None if now >= gathering.until => {
                    let ms = self.gangs.next_ms.unwrap_or(GATHER_MS);
                    self.gangs.rests_until = Some(now.plus_ms(ms));
                    self.gangs.next_ms = Some(ms.saturating_mul(2).min(GATHER_MOST_MS));
                }
                None => {}
            }
        }

        if self.gangs.gathering.is_none() && self.gangs.rests_until.is_none_or(|until| now >= until)
        {
            let mut longest: Vec<(Timestamp, TaskKey)> = self
                .gangs
                .waiting
                .iter()
                .filter(|(_, since)| now.since_ms(**since) >= GATHER_AFTER_MS)
                .map(|(task, since)| (*since, *task))
                .collect();
            longest.sort();

            let found = longest
                .into_iter()
                .find_map(|(_, task)| Some((task, self.nearest(cluster, view, task)?)));
            self.gangs.gathering = found.map(|(task, nodes)| {
                let until = now.plus_ms(self.gangs.next_ms.unwrap_or(GATHER_MS));
                NodeReservation { task, nodes, until, recalled: BTreeSet::new() }
            });
        }

        let Some(NodeReservation { task, nodes, .. }) = &self.gangs.gathering else { return };
        let task: TaskKey = *task;
        let nodes: Vec<NodeKey> = nodes.iter().copied().collect();
        let in_flight = nodes.iter().any(|node| self.slots_to_node.contains_key(node));
        if !in_flight && cluster.gang_nodes(task, nodes.iter().copied()).count() == nodes.len() {
            self.gangs.gathering = None;
            self.gangs.next_ms = None;
            self.dirty.extend(&nodes);
            self.give_gang(task, nodes, Vec::new(), decisions);
            return;
        }

        for node in nodes {
            self.forget_room(node);
            let unstarted =
                cluster.attempts_on(node).filter(|held| !held.started && held.ending.is_none());
            let mut attempts: Vec<_> =
                unstarted.map(|held| held.attempt).take(RECALL_MAX).collect();
            if let Some(gathering) = &mut self.gangs.gathering {
                attempts.retain(|attempt| gathering.recalled.insert(*attempt));
            }

            if !attempts.is_empty() {
                decisions.push(Decision::Recall { node, attempts });
            }
        }
    }

    /// Returns the nodes that will be empty soonest, as many as the task needs; `None` if there are
    /// too few, or other tasks come first.
    fn nearest(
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

        let suiting = self.asks.keys().copied().filter_map(|node| {
            view.suits_gangs(job.key, node).then_some(())?;
            let load = cluster.node_load(node);
            // On equal load, prefer nodes that are already reserved.
            Some((load.slots().saturating_add(load.closing), !self.gangs.gathers(node), node))
        });
        let mut suiting: Vec<_> = suiting.collect();
        suiting.sort();

        let needs = usize::from(cluster.instances(task)?);
        (suiting.len() >= needs)
            .then(|| suiting.into_iter().take(needs).map(|(_, _, node)| node).collect())
    }
}

#[cfg(test)]
mod tests;
