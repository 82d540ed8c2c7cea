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

mod choosy;
mod evict;
mod gangs;
mod planned;
mod preempt;
mod rebalance;
mod recall;
mod successors;
mod turns;

use self::gangs::Gangs;
use self::preempt::UnplacedTasks;
use self::successors::Successors;
use super::near::NodesByLocality;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::{Action, Cluster, DispatchNode, Needs, held_slots_max, task_set};
use lote_types::model::{
    AccountId, AttemptRef, FillType, JobKey, NodeKey, PoolKey, TaskKey, Timestamp,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::ops::Bound;

/// Maximum number of tasks in one `Assign`.
pub const CHUNK_MAX: usize = 256;
/// Maximum number of tasks that may be proposed and not yet answered.
pub const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of attempts recalled in one dispatch step; also caps the count of waiting tasks
/// per job and slot count.
const RECALL_MAX: usize = 256;
/// Interval between rechecks of a batch of nodes, in case the dispatcher missed a notification
/// about them.
const RESYNC_MS: u64 = 1_000;
/// Number of nodes in each periodic recheck.
const RESYNC_NODES: usize = 1_000;

/// An action for the caller to carry out, in the order returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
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

impl Decision {
    /// Returns the command for this decision and its account; `None` if it needs no command, or its
    /// node or task no longer exists.
    pub fn command(&self, cluster: &Cluster) -> Option<(AccountId, Action)> {
        let of_task = |task: TaskKey| cluster.task(task).map(|task| task.account);
        let of_node = |node: NodeKey| cluster.node(node).map(|node| node.account);

        match self.clone() {
            Decision::Assign { node, tasks } => {
                Some((of_node(node)?, Action::Assign { node, tasks }))
            }
            Decision::AssignGang { task, nodes } => {
                Some((of_task(task)?, Action::AssignGang { task, nodes }))
            }
            Decision::AssignParts { task, parts } => {
                Some((of_task(task)?, Action::AssignParts { task, parts }))
            }
            Decision::Preempt { node, priority, attempts } => {
                Some((of_node(node)?, Action::Preempt { node, priority, attempts }))
            }
            Decision::MakeRoom { job, attempts } => {
                Some((cluster.job(job)?.account, Action::MakeRoom { job, attempts }))
            }
            Decision::Evict { manager, victim } => {
                Some((of_task(manager)?, Action::Evict { manager, victim }))
            }
            Decision::Recall { .. } => None,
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
    wants: u32,
    slots: u16,
}

impl SpareSlots {
    fn takes(&self, needs: u16) -> bool {
        self.slots >= needs && self.wants >= u32::from(needs)
    }
}

#[derive(Debug)]
pub struct Dispatcher {
    pool: PoolKey,
    asks: BTreeMap<NodeKey, u32>,
    /// Nodes whose spare capacity must be recomputed.
    dirty: BTreeSet<NodeKey>,
    rooms: BTreeMap<NodeKey, SpareSlots>,
    /// The nodes in `self.rooms`, sorted by free slots (descending), then by node key.
    by_free: BTreeSet<(Reverse<i64>, NodeKey)>,
    flights: BTreeMap<TaskKey, InFlightTask>,
    /// Whether a task in the last step found slots but lacked machine resources or hit a limit.
    lacks: bool,
    near: NodesByLocality,
    slots_to_node: BTreeMap<NodeKey, u32>,
    /// Number of tasks and slots in flight, per job.
    of_job: BTreeMap<JobKey, (u64, u64)>,
    /// Time of the last periodic recheck of nodes.
    resynced: Option<Timestamp>,
    /// The last node that the periodic recheck covered.
    resynced_to: NodeKey,
    /// Nodes that held more tasks than they have slots for at their last check.
    crowded: BTreeSet<NodeKey>,
    /// Nodes that ask to prefetch tasks. Used only in pools with one node per machine.
    eager: BTreeSet<NodeKey>,
    /// The prefetched tasks of each node. Used only in pools with one node per machine.
    successors: BTreeMap<NodeKey, Successors>,
    /// Nodes whose slots are reserved. They get only the tasks that the planner starts there.
    reserved: BTreeSet<NodeKey>,
    recalled_from_reserved: BTreeSet<AttemptRef>,
    /// Recalled attempts that were still on their nodes at the last check.
    recalls: BTreeSet<AttemptRef>,
    /// Lower bound on the priority of all prefetched tasks.
    lowest_given: i16,
    /// Earliest time of the next check for tasks to preempt.
    next_preemption: Option<Timestamp>,
    wants_room: bool,
    /// Earliest time of the next check for running tasks whose resources are needed by waiting
    /// tasks.
    next_clearing: Option<Timestamp>,
    /// Earliest time of the next search for room for job managers.
    next_eviction: Option<Timestamp>,
    /// Whether a job manager was waiting for room at the last search.
    manager_waits: bool,
    /// When prefetched tasks were last recalled so that other nodes could start them.
    rebalanced: Option<Timestamp>,
    /// Scheduling state of multi-node tasks.
    gangs: Gangs,
    /// Number of tasks examined, for tests of a step's cost.
    looked_at: u64,
}

/// Nodes to try first for one task, before the pool's `FillType` setting (pack or spread) picks a
/// node.
#[derive(Debug, Clone, Copy)]
struct PreferredNodes<'a> {
    /// The node that the task requests, or on which it ran before.
    wish: Option<NodeKey>,
    /// Nodes whose hosts hold most of the task's input, at most
    /// [`near::NEAR_MAX`](super::near::NEAR_MAX).
    near: &'a [NodeKey],
}

impl PreferredNodes<'_> {
    /// Returns the first preferred node that has room and satisfies `will_do`.
    fn first(
        &self,
        rooms: &BTreeMap<NodeKey, SpareSlots>,
        will_do: impl Fn(NodeKey, &SpareSlots) -> bool,
    ) -> Option<NodeKey> {
        let nodes = self.wish.iter().chain(self.near).copied();
        nodes.into_iter().find(|node| rooms.get(node).is_some_and(|room| will_do(*node, room)))
    }
}

/// A job's ready tasks during one step.
struct ReadyTaskCursor<'a> {
    classes: Vec<(u16, Peekable<task_set::Iter<'a>>)>,
    /// The job's multi-node tasks that were not examined yet.
    gangs: BTreeSet<TaskKey>,
    /// The job's manager task, if it must be assigned before the other tasks.
    manager: Option<(TaskKey, Needs)>,
    /// Whether the job's tasks claim resources, so that only the planner starts them.
    is_planned: bool,
    /// Whether only some nodes suit the job's tasks, for example because of a preparation task.
    is_choosy: bool,
    /// How many more tasks the job may start.
    left: u64,
}

impl Dispatcher {
    pub fn new(pool: PoolKey) -> Dispatcher {
        Dispatcher {
            pool,
            asks: BTreeMap::new(),
            dirty: BTreeSet::new(),
            rooms: BTreeMap::new(),
            by_free: BTreeSet::new(),
            flights: BTreeMap::new(),
            lacks: false,
            near: NodesByLocality::default(),
            slots_to_node: BTreeMap::new(),
            of_job: BTreeMap::new(),
            resynced: None,
            resynced_to: NodeKey::default(),
            crowded: BTreeSet::new(),
            eager: BTreeSet::new(),
            successors: BTreeMap::new(),
            reserved: BTreeSet::new(),
            recalled_from_reserved: BTreeSet::new(),
            recalls: BTreeSet::new(),
            lowest_given: i16::MIN,
            next_preemption: None,
            wants_room: false,
            next_clearing: None,
            next_eviction: None,
            manager_waits: false,
            rebalanced: None,
            gangs: Gangs::default(),
            looked_at: 0,
        }
    }

    /// Records that a node wants `slots` task slots filled in total.
    pub fn on_ask(&mut self, node: NodeKey, slots: u32) {
        self.asks.insert(node, slots);
        self.dirty.insert(node);
    }

    /// Marks a node for a recheck after its load fell or its state changed (`Event::NodeFreed`).
    pub fn on_node_changed(&mut self, node: NodeKey) {
        self.dirty.insert(node);
    }

    /// Forgets a node that was removed or whose host's session broke. It gets no tasks until it
    /// asks again.
    pub fn on_node_gone(&mut self, node: NodeKey) {
        self.asks.remove(&node);
        self.dirty.remove(&node);
        self.crowded.remove(&node);
        self.eager.remove(&node);
        self.successors.remove(&node);
        self.forget_room(node);
    }

    /// Handles an `Assign` that was answered or abandoned. The state shows which tasks were
    /// accepted.
    pub fn on_assign_result(&mut self, node: NodeKey, tasks: &[TaskKey]) {
        for task in tasks {
            let Some(flight) = self.flights.remove(task) else { continue };
            if let Some(slots) = self.slots_to_node.get_mut(&flight.node) {
                *slots = slots.saturating_sub(u32::from(flight.slots));
                if *slots == 0 {
                    self.slots_to_node.remove(&flight.node);
                }
            }

            if let Some((count, slots)) = self.of_job.get_mut(&flight.job) {
                *count = count.saturating_sub(1);
                *slots = slots.saturating_sub(u64::from(flight.slots));
                if *count == 0 {
                    self.of_job.remove(&flight.job);
                }
            }
        }

        self.dirty.insert(node);
    }

    /// Replaces the locality data: which nodes hold the input of the
    /// [`upcoming`](Dispatcher::upcoming) tasks.
    pub fn on_near(&mut self, near: NodesByLocality) {
        self.near = near;
    }

    /// Returns at most `max` tasks that may be assigned next, from any job with ready tasks.
    pub fn upcoming(&self, cluster: &Cluster, max: usize) -> Vec<TaskKey> {
        let Some(view) = cluster.pool_ready(self.pool) else { return Vec::new() };

        let of_job = |job: ReadyJob| {
            let waits = |task: &TaskKey| !self.flights.contains_key(task);
            let of_class =
                view.tasks(job.job).map(move |(_, tasks)| tasks.iter().filter(waits).take(max));
            let manager = view.manager(job.job).map(|(task, _)| task).filter(waits);
            manager.into_iter().chain(of_class.flatten())
        };
        // Any user may be served next, so take an equal number of tasks from each.
        let of_each = max.div_ceil(view.people().count().max(1));
        view.people().flat_map(|(_, jobs)| jobs.flat_map(of_job).take(of_each)).take(max).collect()
    }

    /// Returns the number of tasks whose assignment is proposed and not yet answered.
    pub fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// Whether any task waits for room, so that the caller should plan again shortly.
    pub fn wants_room(&self) -> bool {
        self.wants_room || self.manager_waits || self.lacks || self.gangs.is_waiting()
    }

    /// Returns the number of slots that each node requested, for `lote inspect`.
    pub fn asks(&self) -> impl Iterator<Item = (NodeKey, u32)> {
        self.asks.iter().map(|(node, slots)| (*node, *slots))
    }

    /// Decides which tasks to assign, recall or preempt now.
    pub fn plan(&mut self, now: Timestamp, cluster: &Cluster) -> Vec<Decision> {
        let Some(view) = cluster.pool_ready(self.pool) else { return Vec::new() };
        let mut decisions = Vec::new();

        self.lacks = false;
        if view.pool.spec.follows_machines {
            self.plan_machines(now, cluster, &view, &mut decisions)
        } else {
            self.plan_slots(now, cluster, &view, &mut decisions)
        }

        if decisions.is_empty() && self.flights.is_empty() {
            self.make_room(now, cluster, &mut decisions);
        }

        if decisions.is_empty() && self.flights.is_empty() {
            self.evict(now, cluster, &view, &mut decisions);
        }

        if decisions.is_empty() && self.flights.is_empty() {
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
        decisions: &mut Vec<Decision>,
    ) {
        self.gather(now, cluster, view, decisions);
        self.resync(now);
        let plan = self.planned(now, cluster, view);
        self.keep_reserved(cluster, plan.reserved_nodes, decisions);
        for node in std::mem::take(&mut self.dirty) {
            self.look_at_node(cluster, node);
        }

        let mut chunks = self.start_planned(cluster, plan.starts, decisions);
        let unplaced =
            self.assign(now, cluster, view, &plan.short_of_slots, &mut chunks, decisions);
        propose(chunks, decisions);

        if let Some((priority, slots)) = unplaced.first {
            self.recall(cluster, priority, slots, decisions);
        }
        if decisions.is_empty() && self.flights.is_empty() {
            self.preempt(now, cluster, view, &unplaced.tasks, decisions);
        }
    }

    /// Marks the next batch of nodes for a recheck, in rotation.
    fn resync(&mut self, now: Timestamp) {
        if self.resynced.is_some_and(|at| now.since_ms(at) < RESYNC_MS) {
            return;
        }
        self.resynced = Some(now);

        let next = (Bound::Excluded(self.resynced_to), Bound::Unbounded);
        let next: Vec<NodeKey> =
            self.asks.range(next).map(|(node, _)| *node).take(RESYNC_NODES).collect();
        self.resynced_to =
            next.last().copied().filter(|_| next.len() == RESYNC_NODES).unwrap_or_default();
        self.dirty.extend(next);
    }

    fn look_at_node(&mut self, cluster: &Cluster, key: NodeKey) {
        let node = self.asks.get(&key).copied().zip(cluster.carrier(key));
        if node.is_some_and(|(_, node)| beyond_slots(&node) > 0) {
            self.crowded.insert(key);
        } else {
            self.crowded.remove(&key);
        }

        let room = node.and_then(|(asked, node)| self.room_of(key, &node, asked));
        if self.rooms.get(&key) != room.as_ref() {
            self.forget_room(key);
            room.into_iter().for_each(|room| self.keep_room(key, room));
        }
    }

    fn room_of(&self, key: NodeKey, node: &DispatchNode, asked: u32) -> Option<SpareSlots> {
        if !node.accepts
            || node.record.pool != self.pool
            || self.gangs.reserves(key)
            || self.reserved.contains(&key)
        {
            return None;
        }

        let slots = node.record.slots;
        let in_flight = self.slots_to_node.get(&key).copied().unwrap_or(0);
        let held = node.load.slots().saturating_add(in_flight);
        let most = if node.has_subtasks { slots.into() } else { held_slots_max(slots) };
        let wants = asked.min(most).saturating_sub(held);
        (wants > 0).then(|| SpareSlots { free: i64::from(slots) - i64::from(held), wants, slots })
    }

    fn keep_room(&mut self, key: NodeKey, room: SpareSlots) {
        self.by_free.insert((Reverse(room.free), key));
        self.rooms.insert(key, room);
    }

    fn forget_room(&mut self, key: NodeKey) {
        if let Some(room) = self.rooms.remove(&key) {
            self.by_free.remove(&(Reverse(room.free), key));
        }
    }

    /// Returns the job's oldest task that is not in flight and needs fewer than `too_wide` slots,
    /// with its slot count.
    fn next_task(&mut self, walk: &mut ReadyTaskCursor, too_wide: u32) -> Option<(TaskKey, u16)> {
        if walk.left == 0 {
            return None;
        }
        if let Some((task, needs)) = walk.manager {
            return Some((task, needs.slots)).filter(|_| !self.flights.contains_key(&task));
        }

        let mut best: Option<(TaskKey, u16)> = None;
        for (slots, tasks) in &mut walk.classes {
            if u32::from(*slots) >= too_wide {
                continue;
            }

            while tasks.next_if(|task| self.flights.contains_key(task)).is_some() {
                self.looked_at += 1;
            }
            self.looked_at += 1;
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
    fn wanting(
        &self,
        job: JobKey,
        priority: i16,
        walk: &ReadyTaskCursor,
        only: Option<Needs>,
    ) -> Vec<UnplacedTasks> {
        let most = usize::try_from(walk.left).unwrap_or(usize::MAX).min(RECALL_MAX);
        if walk.manager.is_some() || most == 0 {
            return Vec::new();
        }

        let classes =
            walk.classes.iter().filter(|(slots, _)| only.is_none_or(|needs| needs.slots == *slots));
        let of_class = classes.map(|(slots, tasks)| {
            let mut left = tasks.clone();
            // Older tasks are assigned first, so usually none of the remaining tasks is in flight.
            let all_wait =
                left.peek().is_none_or(|first| self.flights.range(*first..).next().is_none());
            let count = if all_wait {
                left.len().min(most)
            } else {
                left.filter(|task| !self.flights.contains_key(task)).take(most).count()
            };

            UnplacedTasks { job, priority, needs: walk.needs(*slots), count }
        });
        of_class.filter(|wanting| wanting.count > 0).collect()
    }

    /// Picks a node with free slots for a task: the requested node, else one that holds the task's
    /// input, else by the pool's `FillType` setting. If no node has free slots and `queues` is
    /// true, picks a node on which the task queues (prefetch).
    fn find_node(
        &self,
        fill: FillType,
        needs: u16,
        preferred: PreferredNodes,
        queues: bool,
    ) -> Option<NodeKey> {
        let has_free = |room: &SpareSlots| room.free >= i64::from(needs) && room.takes(needs);
        if let Some(node) = preferred.first(&self.rooms, |_, room| has_free(room)) {
            return Some(node);
        }

        let takes = |place: &&(Reverse<i64>, NodeKey)| {
            self.rooms.get(&place.1).is_some_and(|room| room.takes(needs))
        };
        if fill == FillType::Pack {
            let enough = (Reverse(i64::from(needs)), NodeKey(u32::MAX));
            if let Some((fullest, _)) = self.by_free.range(..=enough).rev().find(takes) {
                let alike = (*fullest, NodeKey(0))..=(*fullest, NodeKey(u32::MAX));
                return self.by_free.range(alike).find(takes).map(|place| place.1);
            }
        }

        let best = self.by_free.iter().find(takes)?.1;
        // If no node has free slots, the task may as well queue on a preferred node.
        let queued = self.rooms.get(&best).is_some_and(|room| room.free < i64::from(needs));
        if queued && !queues {
            return None;
        }

        let belongs = || preferred.first(&self.rooms, |_, room| room.takes(needs));
        queued.then(belongs).flatten().or(Some(best))
    }

    fn take(&mut self, (task, job): (TaskKey, JobKey), node: NodeKey, slots: u16, priority: i16) {
        if let Some(room) = self.rooms.get_mut(&node) {
            self.by_free.remove(&(Reverse(room.free), node));
            room.free -= i64::from(slots);
            room.wants = room.wants.saturating_sub(u32::from(slots));
            if room.wants > 0 {
                self.by_free.insert((Reverse(room.free), node));
            } else {
                self.rooms.remove(&node);
            }
        }

        *self.slots_to_node.entry(node).or_default() += u32::from(slots);
        let of_job = self.of_job.entry(job).or_default();
        *of_job = (of_job.0 + 1, of_job.1 + u64::from(slots));
        self.flights.insert(task, InFlightTask { node, job, slots });
        self.lowest_given = self.lowest_given.min(priority);
    }
}

/// Returns by how many slots a node's assigned tasks exceed its capacity.
fn beyond_slots(node: &DispatchNode) -> u32 {
    node.load.slots().saturating_sub(node.record.slots.into())
}

/// The tasks that one step gives to each node.
type Chunks = BTreeMap<NodeKey, Vec<TaskKey>>;

fn propose(chunks: Chunks, decisions: &mut Vec<Decision>) {
    for (node, tasks) in chunks {
        decisions.extend(
            tasks.chunks(CHUNK_MAX).map(|tasks| Decision::Assign { node, tasks: tasks.to_vec() }),
        );
    }
}

impl ReadyTaskCursor<'_> {
    fn needs(&self, slots: u16) -> Needs {
        self.manager.map_or(Needs::of(slots), |(_, needs)| needs)
    }

    /// Skips the tasks that need at least `slots` slots. No task passes its job's manager.
    fn skip_from(&mut self, slots: u16) {
        self.classes.retain(|(class, _)| *class < slots);
        if self.manager.is_some() {
            self.left = 0;
        }
    }

    /// Advances past the task just assigned: the job manager if it was waiting, else the next task
    /// that needs `slots` slots.
    fn take(&mut self, slots: u16) {
        if self.manager.take().is_some() {
            self.left = 0;
            return;
        }

        let class = self.classes.iter_mut().find(|(class, _)| *class == slots);
        if let Some((_, tasks)) = class {
            tasks.next();
        }
        self.left = self.left.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests;
