//! Hints: the leader sends a busy node the list of inputs of the tasks that it will pick next, so
//! that its host can fetch them in advance.
//!
//! A hint assigns nothing. Its bytes count as held, and so the node picks that task when it comes
//! free ([`super::task_choice`]); another node that would otherwise be idle still takes it. A node
//! has at most one hint for each task of the same job that it runs.

use super::task_choice::{PASSES_MAX, is_exchangeable, may_reorder};
use super::{InputIndex, PoolLayout};
use crate::scheduling::locality::ContentHolders;
use crate::scheduling::locality_rank::InputFile;
use crate::state::Cluster;
use crate::state::query::ReadyPool;
use lote_types::model::{HostKey, JobKey, NodeKey, TaskKey};
use lote_types::protocol::input_hints::HINTED_TASKS_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of hints in a pool. A hinted task is passed about once for each of them, and must
/// not be forced onto another node before its own comes free.
const POOL_HINTS_MAX: usize = PASSES_MAX / 2;

/// How a node's hints have changed. The caller checks the rights of the tasks' owners, and sends
/// the change as [`InputHints`](lote_types::protocol::input_hints::InputHints).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HintChange {
    pub node: NodeKey,
    /// The tasks of earlier changes that are still hinted.
    pub kept: Vec<TaskKey>,
    pub added: Vec<TaskToHint>,
}

/// A task, and those of its large inputs that not every task of its job reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskToHint {
    pub task: TaskKey,
    pub files: Arc<[InputFile]>,
}

#[derive(Debug)]
struct Hint {
    job: JobKey,
    hinted: TaskToHint,
    is_sent: bool,
}

#[derive(Debug, Clone, Copy)]
struct HintedNode {
    node: NodeKey,
    host: HostKey,
}

#[derive(Debug, Default)]
pub(super) struct HintTable {
    /// Each node's hints, oldest first.
    by_node: BTreeMap<NodeKey, Vec<Hint>>,
    by_task: BTreeMap<TaskKey, HintedNode>,
    /// The nodes whose hints differ from what their hosts were told.
    changed: BTreeSet<NodeKey>,
    /// The nodes whose tasks have changed since their hints were chosen.
    unchecked: BTreeSet<NodeKey>,
    are_all_unchecked: bool,
}

impl HintTable {
    pub fn host_of(&self, task: TaskKey) -> Option<HostKey> {
        self.by_task.get(&task).map(|target| target.host)
    }

    pub fn tasks_of(&self, node: NodeKey) -> impl Iterator<Item = TaskKey> {
        self.hints_of(node).iter().map(|hint| hint.hinted.task)
    }

    pub fn recheck_all_nodes(&mut self) {
        self.are_all_unchecked = true;
    }

    pub fn withdraw(&mut self, task: TaskKey) {
        let Some(HintedNode { node, .. }) = self.by_task.remove(&task) else { return };
        if let Some(hints) = self.by_node.get_mut(&node) {
            hints.retain(|hint| hint.hinted.task != task);
            if hints.is_empty() {
                self.by_node.remove(&node);
            }
        }

        self.changed.insert(node);
        self.unchecked.insert(node);
    }

    fn hints_of(&self, node: NodeKey) -> &[Hint] {
        self.by_node.get(&node).map_or(&[], Vec::as_slice)
    }

    fn add(&mut self, target: HintedNode, job: JobKey, hinted: TaskToHint) {
        self.by_task.insert(hinted.task, target);
        self.by_node.entry(target.node).or_default().push(Hint { job, hinted, is_sent: false });
        self.changed.insert(target.node);
    }
}

/// A hint that a node may get.
#[derive(Debug, Clone, Copy)]
struct OpenHint {
    /// The number of hints that the node gets before this one.
    position: usize,
    target: HintedNode,
    job: JobKey,
}

impl InputIndex {
    /// Notes that a node's tasks or its state have changed.
    pub(in crate::scheduling) fn on_node_changed(&mut self, node: NodeKey) {
        if !self.jobs.is_empty() {
            self.hints.unchecked.insert(node);
        }
    }

    /// Forgets a node's hints, as its host does when a new session begins.
    pub(in crate::scheduling) fn on_node_gone(&mut self, node: NodeKey) {
        let tasks: Vec<TaskKey> = self.hints.tasks_of(node).collect();
        tasks.into_iter().for_each(|task| self.hints.withdraw(task));
        self.hints.changed.remove(&node);
        self.hints.unchecked.remove(&node);
    }

    /// Withdraws the hints that cannot come true, and chooses new ones. `requested_slots` has the
    /// nodes whose hosts are connected.
    pub(in crate::scheduling) fn plan_hints(
        &mut self,
        cluster: &Cluster,
        view: &ReadyPool,
        requested_slots: &BTreeMap<NodeKey, u32>,
        holders: &impl ContentHolders,
    ) {
        if self.jobs.is_empty() && self.hints.by_task.is_empty() {
            self.hints.unchecked.clear();
            return;
        }

        let is_waiting = |task: TaskKey| {
            cluster.task(task).is_some_and(|record| is_exchangeable(cluster, view, record))
        };
        let hinted = self.hints.by_task.keys().copied();
        let obsolete: Vec<TaskKey> = hinted.filter(|task| !is_waiting(*task)).collect();
        obsolete.into_iter().for_each(|task| self.hints.withdraw(task));

        let hints_max = (POOL_HINTS_MAX / requested_slots.len().max(1)).min(HINTED_TASKS_MAX);
        let mut nodes = std::mem::take(&mut self.hints.unchecked);
        if std::mem::take(&mut self.hints.are_all_unchecked) {
            nodes.extend(requested_slots.keys());
        }

        let mut open: Vec<OpenHint> = Vec::new();
        for node in nodes {
            let is_asking = requested_slots.get(&node).is_some_and(|slots| *slots > 0);
            let host = host_for_hints(cluster, node, holders).filter(|_| is_asking);
            let hints_max = if host.is_some() { hints_max } else { 0 };

            let jobs = self.jobs_lacking_hints(cluster, node, hints_max);
            let Some(host) = host else { continue };
            let target = HintedNode { node, host };
            let positions = self.hints.hints_of(node).len()..hints_max;
            open.extend(positions.zip(jobs).map(|(position, job)| OpenHint {
                position,
                target,
                job,
            }));
        }

        // The nodes take turns, and each gets what it holds before any takes what another holds.
        open.sort_by_key(|hint| hint.position);
        for deficit_max in [0, i128::MAX] {
            open.retain(|hint| !self.fill_hint(*hint, deficit_max, is_waiting));
        }
    }

    /// Returns the job of each task on the node for which the node has no hint, and withdraws the
    /// hints that no task of the node justifies.
    fn jobs_lacking_hints(
        &mut self,
        cluster: &Cluster,
        node: NodeKey,
        hints_max: usize,
    ) -> Vec<JobKey> {
        let mut jobs: Vec<JobKey> = Vec::new();
        if hints_max > 0 {
            let busy =
                cluster.attempts_on(node).filter(|run| run.slots > 0 && run.ending.is_none());
            jobs.extend(busy.map(|run| run.job).filter(|job| self.jobs.contains_key(job)));
            jobs.retain(|job| self.layout == PoolLayout::OneHost || may_reorder(cluster, *job));
        }

        let mut surplus = Vec::new();
        for (position, hint) in self.hints.hints_of(node).iter().enumerate() {
            match jobs.iter().position(|job| *job == hint.job) {
                Some(index) if position < hints_max => _ = jobs.remove(index),
                _ => surplus.push(hint.hinted.task),
            }
        }
        surplus.into_iter().for_each(|task| self.hints.withdraw(task));
        jobs
    }

    /// Hints the best task to the node, unless another host holds over `deficit_max` bytes more of
    /// it. Returns whether it has added a hint.
    fn fill_hint(
        &mut self,
        OpenHint { target, job, .. }: OpenHint,
        deficit_max: i128,
        is_waiting: impl Fn(TaskKey) -> bool,
    ) -> bool {
        let Some(inputs) = self.jobs.get_mut(&job) else { return false };
        let is_available = |task: TaskKey| self.hints.host_of(task).is_none() && is_waiting(task);
        let next = match self.layout {
            PoolLayout::OneHost => inputs.tasks.keys().copied().find(|task| is_available(*task)),
            PoolLayout::SeveralMachines => {
                let best = inputs.best_for(target.host, is_available);
                best.filter(|rank| rank.deficit <= deficit_max).map(|rank| rank.task)
            }
        };
        let Some(task) = next else { return false };
        let Some(mut holders) = inputs.remove(task) else { return false };

        self.hints.add(target, job, TaskToHint { task, files: Arc::clone(&holders.files) });
        holders.count_as_held(target.host);
        inputs.insert(task, holders);
        true
    }

    /// Returns what the hosts have to be told since the last call.
    pub(in crate::scheduling) fn take_hint_changes(&mut self) -> Vec<HintChange> {
        let mut changes = Vec::new();
        for node in std::mem::take(&mut self.hints.changed) {
            let mut change = HintChange { node, kept: Vec::new(), added: Vec::new() };
            for hint in self.hints.by_node.get_mut(&node).into_iter().flatten() {
                if std::mem::replace(&mut hint.is_sent, true) {
                    change.kept.push(hint.hinted.task);
                } else {
                    change.added.push(hint.hinted.clone());
                }
            }
            changes.push(change);
        }
        changes
    }
}

/// Returns the node's host, if it understands hints and is likely to profit from them. The workers
/// of remotes are temporary too.
fn host_for_hints(
    cluster: &Cluster,
    node: NodeKey,
    holders: &impl ContentHolders,
) -> Option<HostKey> {
    let node = cluster.dispatch_node(node).filter(|node| node.accepts)?;
    let host = cluster.host(node.record.host)?;
    let is_suitable = cluster.temporary_host(host.key).is_none()
        && cluster.planned_drain(host.key).is_none()
        && !holders.is_slow(&host.peer);
    is_suitable.then_some(host.key)
}
