//! The dispatcher of one pool: which ready task goes to which node (`jobs-and-tasks.md` §7).
//!
//! The dispatcher reads ready queues and node loads from the replicated state. It remembers only
//! the slots that each node requested, its unanswered proposals, and which nodes' hosts already
//! hold tasks' input files. Three rules keep the cost of a step proportional to the number of its
//! decisions:
//!
//! * A node is rechecked only after a hint (a request for tasks, a lower load, an answer), and only
//!   nodes with room are kept, ordered by free slots. In case a hint was lost, some nodes are
//!   rechecked every second, in rotation.
//! * The state returns jobs already sorted, and `scheduling::order` merges them as they come up.
//! * A job's tasks are grouped into classes by the slots they need. A class that fits on no node is
//!   skipped as a whole, so wide tasks at the front of a queue need not be skipped one by one.
//!
//! Tasks that claim cores, memory or GPUs go where the planner puts them (`planned`).

mod apply_plan;
mod gangs;
mod inputs;
mod manager_eviction;
mod node_constraints;
mod plain_slots;
mod preempt;
mod prefetch;
mod rebalance;
mod recall;

use self::gangs::GangScheduler;
use self::preempt::UnplacedTasks;
use self::prefetch::PrefetchedTasks;
use super::input_index::InputIndex;
use super::locality_rank::NodesByLocality;
use crate::state::collections::task_set;
use crate::state::query::ReadyPool;
use crate::state::{Action, Cluster, DispatchNode, NodeRequirements, held_slots_max};
use lote_types::model::{
    AccountId, AttemptRef, FillType, HostKey, JobKey, NodeKey, PoolKey, TaskKey, Timestamp,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::ops::Bound;

/// Maximum number of tasks in one `Assign`.
pub const ASSIGN_BATCH_MAX: usize = 256;
/// Maximum number of tasks that may be proposed and not yet answered.
pub const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of attempts recalled in one dispatch step; also caps the count of waiting tasks
/// per job and slot count.
const RECALL_MAX: usize = 256;
/// Maximum number of waiting retries that the later tasks of their job may overtake.
const SKIPPED_RETRIES_MAX: usize = 64;
/// Interval between rechecks of a batch of nodes, in case the dispatcher missed a notification
/// about them.
const RESYNC_INTERVAL_MS: u64 = 1_000;
/// Number of nodes in each periodic recheck.
const RESYNC_BATCH_SIZE: usize = 1_000;

/// An action for the caller to carry out, in the order returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DispatchDecision {
    /// Propose `Assign`, then call [`Dispatcher::on_assign_result`] whatever the result.
    Assign { node: NodeKey, tasks: Vec<TaskKey> },
    /// Propose `AssignGang`, then call [`Dispatcher::on_gang_result`] whatever the result.
    AssignGang { task: TaskKey, nodes: Vec<NodeKey> },
    /// Propose `AssignParts`, then call [`Dispatcher::on_gang_result`] whatever the result.
    AssignParts { task: TaskKey, parts: Vec<(NodeKey, u32)> },
    /// Ask the node's host to give back attempts that it has not started: to make room for tasks of
    /// higher priority, or because another node could start them now.
    Recall { node: NodeKey, attempts: Vec<AttemptRef> },
    /// Propose `Preempt`: requeue these running attempts to make room for tasks of this priority.
    Preempt { node: NodeKey, priority: i16, attempts: Vec<AttemptRef> },
    /// Propose `MakeRoom`: requeue these running attempts, because the job needs their cores,
    /// memory or GPUs.
    MakeRoom { job: JobKey, attempts: Vec<AttemptRef> },
    /// Propose `Evict`: requeue the running `victim` to make room for a job manager that must
    /// restart.
    Evict { manager: TaskKey, victim: AttemptRef },
}

impl DispatchDecision {
    /// Returns the command for this decision and its account; `None` if it needs no command, or its
    /// node or task no longer exists.
    pub fn command(&self, cluster: &Cluster) -> Option<(AccountId, Action)> {
        let task_account = |task: TaskKey| cluster.task(task).map(|task| task.account);
        let node_account = |node: NodeKey| cluster.node(node).map(|node| node.account);

        match self.clone() {
            DispatchDecision::Assign { node, tasks } => {
                Some((node_account(node)?, Action::Assign { node, tasks }))
            }
            DispatchDecision::AssignGang { task, nodes } => {
                Some((task_account(task)?, Action::AssignGang { task, nodes }))
            }
            DispatchDecision::AssignParts { task, parts } => {
                Some((task_account(task)?, Action::AssignParts { task, parts }))
            }
            DispatchDecision::Preempt { node, priority, attempts } => {
                Some((node_account(node)?, Action::Preempt { node, priority, attempts }))
            }
            DispatchDecision::MakeRoom { job, attempts } => {
                Some((cluster.job(job)?.account, Action::MakeRoom { job, attempts }))
            }
            DispatchDecision::Evict { manager, victim } => {
                Some((task_account(manager)?, Action::Evict { manager, victim }))
            }
            DispatchDecision::Recall { .. } => None,
        }
    }
}

#[derive(Debug)]
struct InFlightTask {
    node: NodeKey,
    job: JobKey,
    slots: u16,
}

/// The spare capacity of a node that asks for more tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SpareSlots {
    /// Slots used by neither a running nor a prefetched task; negative while the node prefetches.
    free: i64,
    /// How many more task slots the node wants filled.
    requested: u32,
    slots: u16,
}

impl SpareSlots {
    fn accepts(&self, needed_slots: u16) -> bool {
        self.slots >= needed_slots && self.requested >= u32::from(needed_slots)
    }
}

#[derive(Debug)]
pub struct Dispatcher {
    pool: PoolKey,
    requested_slots: BTreeMap<NodeKey, u32>,
    /// Nodes whose spare capacity must be recomputed.
    dirty_nodes: BTreeSet<NodeKey>,
    spare_slots: BTreeMap<NodeKey, SpareSlots>,
    /// The nodes in `self.spare_slots`, sorted by free slots (descending), then by node key.
    nodes_by_free_slots: BTreeSet<(Reverse<i64>, NodeKey)>,
    in_flight_tasks: BTreeMap<TaskKey, InFlightTask>,
    /// Whether a task in the last step found slots but lacked machine resources or hit a limit.
    lacks_resources: bool,
    locality: NodesByLocality,
    inputs: InputIndex,
    in_flight_slots: BTreeMap<NodeKey, u32>,
    /// Number of tasks and slots in flight, per job.
    in_flight_by_job: BTreeMap<JobKey, (u64, u64)>,
    /// Time of the last periodic recheck of nodes.
    last_resync: Option<Timestamp>,
    /// The last node that the periodic recheck covered.
    resync_cursor: NodeKey,
    /// Nodes that held more tasks than they have slots for at their last check.
    overloaded_nodes: BTreeSet<NodeKey>,
    /// Nodes that ask to prefetch tasks. Used only in pools with one node per machine.
    prefetching_nodes: BTreeSet<NodeKey>,
    /// The prefetched tasks of each node. Used only in pools with one node per machine.
    prefetched: BTreeMap<NodeKey, PrefetchedTasks>,
    /// Nodes whose slots are reserved. They get only the tasks that the planner starts there.
    reserved_nodes: BTreeSet<NodeKey>,
    recalled_from_reserved: BTreeSet<AttemptRef>,
    /// Recalled attempts that were still on their nodes at the last check.
    pending_recalls: BTreeSet<AttemptRef>,
    /// Lower bound on the priority of all prefetched tasks.
    lowest_prefetch_priority: i16,
    /// Earliest time of the next check for tasks to preempt.
    next_preemption: Option<Timestamp>,
    wants_preemption: bool,
    /// Earliest time of the next check for running tasks whose resources are needed by waiting
    /// tasks.
    next_resource_preemption: Option<Timestamp>,
    /// Earliest time of the next search for room for job managers.
    next_eviction: Option<Timestamp>,
    /// Whether a job manager was waiting for room at the last search.
    is_manager_waiting: bool,
    /// When prefetched tasks were last recalled so that other nodes could start them.
    last_rebalance: Option<Timestamp>,
    /// When nodes were last checked for tasks that they no longer ask for.
    last_surplus_check: Option<Timestamp>,
    /// Scheduling state of multi-node tasks.
    gangs: GangScheduler,
    /// Number of tasks examined, for tests of a step's cost.
    tasks_examined: u64,
}

/// Nodes to try first for one task, before the pool's `FillType` setting (pack or spread) picks a
/// node.
#[derive(Debug, Clone, Copy)]
struct PreferredNodes<'a> {
    /// The node that the task requests, or on which it ran before.
    affinity: Option<NodeKey>,
    /// Nodes whose hosts hold most of the task's input, at most
    /// [`RANKED_NODES_MAX`](super::locality_rank::RANKED_NODES_MAX).
    near: &'a [NodeKey],
    /// The machine that a retry must not use. Only [`Dispatcher::find_constrained_node`] reads it.
    avoided_machine: Option<HostKey>,
}

impl PreferredNodes<'_> {
    /// Returns the first preferred node that has room and satisfies `is_suitable`.
    fn find(
        &self,
        spare_slots: &BTreeMap<NodeKey, SpareSlots>,
        is_suitable: impl Fn(NodeKey, &SpareSlots) -> bool,
    ) -> Option<NodeKey> {
        let nodes = self.affinity.iter().chain(self.near).copied();
        nodes
            .into_iter()
            .find(|node| spare_slots.get(node).is_some_and(|spare| is_suitable(*node, spare)))
    }
}

/// A job's ready tasks during one step.
struct ReadyTaskCursor<'a> {
    classes: Vec<(u16, Peekable<task_set::Iter<'a>>)>,
    /// The job's multi-node tasks that were not examined yet.
    gangs: BTreeSet<TaskKey>,
    /// The job's manager task, if it must be assigned before the other tasks.
    manager: Option<(TaskKey, NodeRequirements)>,
    /// Whether the job's tasks claim resources, so that only the planner starts them.
    is_planned: bool,
    /// Whether only some nodes suit the job's tasks, for example because of a preparation task.
    is_constrained: bool,
    /// Such tasks are never prefetched, because the loss of the host would fail them unstarted.
    runs_once: bool,
    /// How many more tasks the job may start.
    starts_left: u64,
    /// How many retries were skipped because they wait for another machine.
    skipped_retries: usize,
}

impl Dispatcher {
    pub fn new(pool: PoolKey) -> Dispatcher {
        Dispatcher {
            pool,
            requested_slots: BTreeMap::new(),
            dirty_nodes: BTreeSet::new(),
            spare_slots: BTreeMap::new(),
            nodes_by_free_slots: BTreeSet::new(),
            in_flight_tasks: BTreeMap::new(),
            lacks_resources: false,
            locality: NodesByLocality::default(),
            inputs: InputIndex::default(),
            in_flight_slots: BTreeMap::new(),
            in_flight_by_job: BTreeMap::new(),
            last_resync: None,
            resync_cursor: NodeKey::default(),
            overloaded_nodes: BTreeSet::new(),
            prefetching_nodes: BTreeSet::new(),
            prefetched: BTreeMap::new(),
            reserved_nodes: BTreeSet::new(),
            recalled_from_reserved: BTreeSet::new(),
            pending_recalls: BTreeSet::new(),
            lowest_prefetch_priority: i16::MIN,
            next_preemption: None,
            wants_preemption: false,
            next_resource_preemption: None,
            next_eviction: None,
            is_manager_waiting: false,
            last_rebalance: None,
            last_surplus_check: None,
            gangs: GangScheduler::default(),
            tasks_examined: 0,
        }
    }

    /// Records that a node wants `slots` task slots filled in total.
    pub fn on_ask(&mut self, node: NodeKey, slots: u32) {
        self.requested_slots.insert(node, slots);
        self.dirty_nodes.insert(node);
    }

    /// Marks a node for a recheck after its load fell or its state changed
    /// (`StateEvent::NodeFreed`).
    pub fn on_node_changed(&mut self, node: NodeKey) {
        self.dirty_nodes.insert(node);
        self.inputs.on_node_changed(node);
    }

    /// Forgets a node that was removed or whose host's session broke. It gets no tasks until it
    /// asks again.
    pub fn on_node_gone(&mut self, node: NodeKey) {
        self.requested_slots.remove(&node);
        self.dirty_nodes.remove(&node);
        self.overloaded_nodes.remove(&node);
        self.prefetching_nodes.remove(&node);
        self.prefetched.remove(&node);
        self.inputs.on_node_gone(node);
        self.remove_spare_slots(node);
    }

    /// Handles an `Assign` that was answered or abandoned. The state shows which tasks were
    /// accepted.
    pub fn on_assign_result(&mut self, node: NodeKey, tasks: &[TaskKey]) {
        for task in tasks {
            let Some(assignment) = self.in_flight_tasks.remove(task) else { continue };
            if let Some(slots) = self.in_flight_slots.get_mut(&assignment.node) {
                *slots = slots.saturating_sub(u32::from(assignment.slots));
                if *slots == 0 {
                    self.in_flight_slots.remove(&assignment.node);
                }
            }

            if let Some((count, slots)) = self.in_flight_by_job.get_mut(&assignment.job) {
                *count = count.saturating_sub(1);
                *slots = slots.saturating_sub(u64::from(assignment.slots));
                if *count == 0 {
                    self.in_flight_by_job.remove(&assignment.job);
                }
            }
        }

        self.on_node_changed(node);
    }

    /// Returns the number of tasks whose assignment is proposed and not yet answered.
    pub fn in_flight(&self) -> usize {
        self.in_flight_tasks.len()
    }

    /// Whether any task waits for room, so that the caller should plan again shortly.
    pub fn wants_room(&self) -> bool {
        self.wants_preemption
            || self.is_manager_waiting
            || self.lacks_resources
            || self.gangs.is_waiting()
    }

    /// Returns the number of slots that each node requested, for `lote inspect`.
    pub fn asks(&self) -> impl Iterator<Item = (NodeKey, u32)> {
        self.requested_slots.iter().map(|(node, slots)| (*node, *slots))
    }

    /// Decides which tasks to assign, recall or preempt now.
    pub fn plan(&mut self, now: Timestamp, cluster: &Cluster) -> Vec<DispatchDecision> {
        let Some(view) = cluster.pool_ready(self.pool) else { return Vec::new() };
        let mut decisions = Vec::new();

        self.lacks_resources = false;
        if view.pool.spec.follows_machines {
            self.plan_machines(now, cluster, &view, &mut decisions)
        } else {
            self.plan_slots(now, cluster, &view, &mut decisions)
        }

        if decisions.is_empty() && self.in_flight_tasks.is_empty() {
            self.preempt_for_resources(now, cluster, &mut decisions);
        }

        if decisions.is_empty() && self.in_flight_tasks.is_empty() {
            self.evict(now, cluster, &view, &mut decisions);
        }

        if decisions.is_empty() && self.in_flight_tasks.is_empty() {
            self.rebalance(now, cluster, &mut decisions);
        }

        decisions
    }

    /// Assigns tasks to free slots in a pool whose nodes have an Azure VM size.
    fn plan_slots(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        view: &ReadyPool,
        decisions: &mut Vec<DispatchDecision>,
    ) {
        self.gather(now, cluster, view, decisions);
        self.resync(now);
        let plan = self.run_planner(now, cluster, view);
        self.apply_reservations(cluster, plan.reserved_nodes, decisions);
        for node in std::mem::take(&mut self.dirty_nodes) {
            self.recheck_node(cluster, node);
        }

        let mut assignments = self.start_planned(cluster, plan.starts, decisions);
        let unplaced =
            self.assign(now, cluster, view, &plan.short_of_slots, &mut assignments, decisions);
        propose_assignments(assignments, decisions);

        if let Some((priority, slots)) = unplaced.recall_for {
            self.recall(cluster, priority, slots, decisions);
        }
        self.recall_surplus(now, cluster, decisions);
        if decisions.is_empty() && self.in_flight_tasks.is_empty() {
            self.preempt(now, cluster, view, &unplaced.tasks, decisions);
        }
    }

    /// Marks the next batch of nodes for a recheck, in rotation.
    fn resync(&mut self, now: Timestamp) {
        if self.last_resync.is_some_and(|at| now.since_ms(at) < RESYNC_INTERVAL_MS) {
            return;
        }
        self.last_resync = Some(now);

        let after_cursor = (Bound::Excluded(self.resync_cursor), Bound::Unbounded);
        let batch: Vec<NodeKey> = self
            .requested_slots
            .range(after_cursor)
            .chain(self.requested_slots.range(..=self.resync_cursor))
            .map(|(node, _)| *node)
            .take(RESYNC_BATCH_SIZE)
            .collect();
        self.resync_cursor = batch.last().copied().unwrap_or_default();
        self.dirty_nodes.extend(batch);
    }

    fn recheck_node(&mut self, cluster: &Cluster, key: NodeKey) {
        let node = self.requested_slots.get(&key).copied().zip(cluster.dispatch_node(key));
        if node.is_some_and(|(_, node)| excess_slots(&node) > 0) {
            self.overloaded_nodes.insert(key);
        } else {
            self.overloaded_nodes.remove(&key);
        }

        let spare =
            node.and_then(|(requested, node)| self.compute_spare_slots(key, &node, requested));
        if self.spare_slots.get(&key) != spare.as_ref() {
            self.remove_spare_slots(key);
            spare.into_iter().for_each(|spare| self.insert_spare_slots(key, spare));
        }
    }

    fn compute_spare_slots(
        &self,
        key: NodeKey,
        node: &DispatchNode,
        requested: u32,
    ) -> Option<SpareSlots> {
        if !node.accepts
            || node.record.pool != self.pool
            || self.gangs.reserves(key)
            || self.reserved_nodes.contains(&key)
        {
            return None;
        }

        let slots = node.record.slots;
        let in_flight = self.in_flight_slots.get(&key).copied().unwrap_or(0);
        let held = node.load.slots().saturating_add(in_flight);
        let slots_max = if node.has_subtasks { slots.into() } else { held_slots_max(slots) };
        let still_requested = requested.min(slots_max).saturating_sub(held);
        (still_requested > 0).then(|| SpareSlots {
            free: i64::from(slots) - i64::from(held),
            requested: still_requested,
            slots,
        })
    }

    fn insert_spare_slots(&mut self, key: NodeKey, spare: SpareSlots) {
        self.nodes_by_free_slots.insert((Reverse(spare.free), key));
        self.spare_slots.insert(key, spare);
    }

    fn remove_spare_slots(&mut self, key: NodeKey) {
        if let Some(spare) = self.spare_slots.remove(&key) {
            self.nodes_by_free_slots.remove(&(Reverse(spare.free), key));
        }
    }

    /// Returns the job's oldest task that is not in flight and needs fewer than `too_wide` slots,
    /// with its slot count.
    fn next_task(&mut self, cursor: &mut ReadyTaskCursor, too_wide: u32) -> Option<(TaskKey, u16)> {
        if cursor.starts_left == 0 {
            return None;
        }
        if let Some((task, needs)) = cursor.manager {
            return Some((task, needs.slots)).filter(|_| !self.in_flight_tasks.contains_key(&task));
        }

        let mut best: Option<(TaskKey, u16)> = None;
        for (slots, tasks) in &mut cursor.classes {
            if u32::from(*slots) >= too_wide {
                continue;
            }

            while tasks.next_if(|task| self.in_flight_tasks.contains_key(task)).is_some() {
                self.tasks_examined += 1;
            }
            self.tasks_examined += 1;
            if let Some(task) = tasks.peek()
                && best.is_none_or(|(oldest, _)| *task < oldest)
            {
                best = Some((*task, *slots));
            }
        }

        best
    }

    /// Returns the job's tasks that fit on no node, grouped by slot count; with `only`, just the
    /// group with that slot count. Job managers are handled separately (`evict`).
    fn unplaced_tasks(
        &self,
        job: JobKey,
        priority: i16,
        cursor: &ReadyTaskCursor,
        only: Option<NodeRequirements>,
    ) -> Vec<UnplacedTasks> {
        let count_max = usize::try_from(cursor.starts_left).unwrap_or(usize::MAX).min(RECALL_MAX);
        if cursor.manager.is_some() || count_max == 0 {
            return Vec::new();
        }

        let classes = cursor
            .classes
            .iter()
            .filter(|(slots, _)| only.is_none_or(|needs| needs.slots == *slots));
        let groups = classes.map(|(slots, tasks)| {
            let mut remaining = tasks.clone();
            // Older tasks are assigned first, so usually none of the remaining tasks is in flight.
            let all_wait = remaining
                .peek()
                .is_none_or(|first| self.in_flight_tasks.range(*first..).next().is_none());
            let count = if all_wait {
                remaining.len().min(count_max)
            } else {
                remaining
                    .filter(|task| !self.in_flight_tasks.contains_key(task))
                    .take(count_max)
                    .count()
            };

            UnplacedTasks { job, priority, needs: cursor.needs(*slots), count }
        });
        groups.filter(|group| group.count > 0).collect()
    }

    /// Picks a node with free slots for a task: the requested node, else one that holds the task's
    /// input, else by the pool's `FillType` setting. If no node has free slots and `may_prefetch`
    /// is true, picks a node on which the task queues (prefetch).
    fn find_node(
        &self,
        fill_type: FillType,
        needed_slots: u16,
        preferred: PreferredNodes,
        may_prefetch: bool,
    ) -> Option<NodeKey> {
        let has_free = |spare: &SpareSlots| {
            spare.free >= i64::from(needed_slots) && spare.accepts(needed_slots)
        };
        if let Some(node) = preferred.find(&self.spare_slots, |_, spare| has_free(spare)) {
            return Some(node);
        }

        let accepts_task = |entry: &&(Reverse<i64>, NodeKey)| {
            self.spare_slots.get(&entry.1).is_some_and(|spare| spare.accepts(needed_slots))
        };
        if fill_type == FillType::Pack {
            let enough = (Reverse(i64::from(needed_slots)), NodeKey(u32::MAX));
            if let Some((fullest, _)) =
                self.nodes_by_free_slots.range(..=enough).rev().find(accepts_task)
            {
                let equally_full = (*fullest, NodeKey(0))..=(*fullest, NodeKey(u32::MAX));
                return self
                    .nodes_by_free_slots
                    .range(equally_full)
                    .find(accepts_task)
                    .map(|entry| entry.1);
            }
        }

        let best = self.nodes_by_free_slots.iter().find(accepts_task)?.1;
        // If no node has free slots, the task may as well queue on a preferred node.
        let must_queue =
            self.spare_slots.get(&best).is_some_and(|spare| spare.free < i64::from(needed_slots));
        if must_queue && !may_prefetch {
            return None;
        }

        let find_preferred =
            || preferred.find(&self.spare_slots, |_, spare| spare.accepts(needed_slots));
        must_queue.then(find_preferred).flatten().or(Some(best))
    }

    fn record_assignment(
        &mut self,
        task: TaskKey,
        job: JobKey,
        node: NodeKey,
        slots: u16,
        priority: i16,
    ) {
        if let Some(spare) = self.spare_slots.get_mut(&node) {
            self.nodes_by_free_slots.remove(&(Reverse(spare.free), node));
            spare.free -= i64::from(slots);
            spare.requested = spare.requested.saturating_sub(u32::from(slots));
            if spare.requested > 0 {
                self.nodes_by_free_slots.insert((Reverse(spare.free), node));
            } else {
                self.spare_slots.remove(&node);
            }
        }

        *self.in_flight_slots.entry(node).or_default() += u32::from(slots);
        let job_totals = self.in_flight_by_job.entry(job).or_default();
        *job_totals = (job_totals.0 + 1, job_totals.1 + u64::from(slots));
        self.in_flight_tasks.insert(task, InFlightTask { node, job, slots });
        self.inputs.on_assigned(job, task);
        self.lowest_prefetch_priority = self.lowest_prefetch_priority.min(priority);
    }
}

/// Returns by how many slots a node's assigned tasks exceed its capacity.
fn excess_slots(node: &DispatchNode) -> u32 {
    node.load.slots().saturating_sub(node.record.slots.into())
}

/// The tasks that one step gives to each node.
type TasksByNode = BTreeMap<NodeKey, Vec<TaskKey>>;

fn propose_assignments(assignments: TasksByNode, decisions: &mut Vec<DispatchDecision>) {
    for (node, tasks) in assignments {
        decisions.extend(
            tasks
                .chunks(ASSIGN_BATCH_MAX)
                .map(|tasks| DispatchDecision::Assign { node, tasks: tasks.to_vec() }),
        );
    }
}

impl ReadyTaskCursor<'_> {
    fn needs(&self, slots: u16) -> NodeRequirements {
        self.manager.map_or(NodeRequirements::from_slots(slots), |(_, needs)| needs)
    }

    /// Skips the tasks that need at least `slots` slots. No task passes its job's manager.
    fn skip_at_least(&mut self, slots: u16) {
        self.classes.retain(|(class, _)| *class < slots);
        if self.manager.is_some() {
            self.starts_left = 0;
        }
    }

    /// Advances past the task just assigned: the job manager if it was waiting, else the next task
    /// that needs `slots` slots.
    fn advance(&mut self, slots: u16) {
        if self.manager.take().is_some() {
            self.starts_left = 0;
            return;
        }

        self.drop_next(slots);
        self.starts_left = self.starts_left.saturating_sub(1);
    }

    /// Skips the next task that needs `slots` slots: a retry that waits for another machine.
    fn skip_retry(&mut self, slots: u16) {
        self.skipped_retries += 1;
        if self.skipped_retries > SKIPPED_RETRIES_MAX {
            self.skip_at_least(slots);
        } else {
            self.drop_next(slots);
        }
    }

    fn drop_next(&mut self, slots: u16) {
        let class = self.classes.iter_mut().find(|(class, _)| *class == slots);
        if let Some((_, tasks)) = class {
            tasks.next();
        }
    }
}

#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;
