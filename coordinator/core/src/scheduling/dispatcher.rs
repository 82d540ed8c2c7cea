//! The dispatcher of one pool: which ready task goes to which node (`jobs-and-tasks.md` §7).
//!
//! The dispatcher reads ready queues and node loads from the replicated state. It remembers only the slots that each node requested, its
//! unanswered proposals, and which nodes' hosts already hold tasks' input files. Three rules keep the cost of a step proportional to the
//! number of its decisions:
//!
//! * A node is rechecked only after a hint (a request for tasks, a lower load, an answer), and only nodes with room are kept,
//!   ordered by free slots. In case a hint was lost, some nodes are rechecked every second, in rotation.
//! * The state returns jobs already sorted; jobs with proposals in flight are merged in as they come up.
//! * A job's tasks are grouped into classes by the slots they need. A class that fits on no node is skipped as a whole, so
//!   wide tasks at the front of a queue need not be skipped one by one.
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
use self::turns::{PersonQueue, Round};
use super::near::NodesByLocality;
use super::planner::Start;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::task_set;
use crate::state::{Action, Cluster, DispatchNode, Needs, held_slots_max};
use lote_types::model::{
    AccountId, AttemptRef, FillType, JobKey, JobOrder, NodeKey, PoolKey, TaskKey, Timestamp,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::Peekable;
use std::ops::Bound;

/// Maximum number of tasks in one `Assign`.
pub const CHUNK_MAX: usize = 256;
/// Maximum number of tasks that may be proposed and not yet answered.
pub const IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of groups of unplaced tasks (same job, same slot count) that one dispatch step considers for preemption.
const WANTING_MAX: usize = 64;
/// Maximum number of multi-node tasks of one job that one step considers.
const GANGS_MAX: usize = 16;
/// Maximum number of resource requests that one dispatch step remembers as unsatisfiable, to skip other jobs with the same request.
const LACKING_MAX: usize = 16;
/// Maximum number of attempts recalled in one dispatch step; also caps the count of waiting tasks per job and slot count.
const RECALL_MAX: usize = 256;
/// Interval between rechecks of a batch of nodes, in case the dispatcher missed a notification about them.
const RESYNC_MS: u64 = 1_000;
/// Number of nodes in each periodic recheck.
const RESYNC_NODES: usize = 1_000;
/// First round-robin sequence number that the dispatcher gives to jobs itself; greater than all such numbers in the state.
const LOCAL_TURN: u64 = 1 << 63;

/// An action for the caller to carry out, in the order returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Propose `Assign`, then call [`Dispatcher::on_assign_result`] whatever the result.
    Assign { node: NodeKey, tasks: Vec<TaskKey> },
    /// Propose `AssignGang`, then call [`Dispatcher::on_gang_result`] whatever the result.
    AssignGang { task: TaskKey, nodes: Vec<NodeKey> },
    /// Ask the node's host to give back attempts that it has not started: to make room for tasks of higher priority, or because another
    /// node could start them now.
    Recall { node: NodeKey, attempts: Vec<AttemptRef> },
    /// Propose `Preempt`: requeue these running attempts to make room for tasks of this priority.
    Preempt { node: NodeKey, priority: i16, attempts: Vec<AttemptRef> },
    /// Propose `MakeRoom`: requeue these running attempts, because the job needs their cores, memory or GPUs.
    MakeRoom { job: JobKey, attempts: Vec<AttemptRef> },
    /// Propose `Evict`: requeue the running `victim` to make room for a job manager that must restart.
    Evict { manager: TaskKey, victim: AttemptRef },
}

impl Decision {
    /// Returns the command for this decision and its account; `None` if it needs no command, or its node or task no longer exists.
    pub fn command(&self, cluster: &Cluster) -> Option<(AccountId, Action)> {
        let of_task = |task: TaskKey| cluster.task(task).map(|task| task.account);
        let of_node = |node: NodeKey| cluster.node(node).map(|node| node.account);
        match self.clone() {
            Decision::Assign { node, tasks } => Some((of_node(node)?, Action::Assign { node, tasks })),
            Decision::AssignGang { task, nodes } => {
                Some((of_task(task)?, Action::AssignGang { task, nodes }))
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
    turns: u64,
    /// Recalled attempts that were still on their nodes at the last check.
    recalls: BTreeSet<AttemptRef>,
    /// Lower bound on the priority of all prefetched tasks.
    lowest_given: i16,
    /// Earliest time of the next check for tasks to preempt.
    next_preemption: Option<Timestamp>,
    wants_room: bool,
    /// Earliest time of the next check for running tasks whose resources are needed by waiting tasks.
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

/// Nodes to try first for one task, before the pool's `FillType` setting (pack or spread) picks a node.
#[derive(Debug, Clone, Copy)]
struct PreferredNodes<'a> {
    /// The node that the task requests, or on which it ran before.
    wish: Option<NodeKey>,
    /// Nodes whose hosts hold most of the task's input, at most [`near::NEAR_MAX`](super::near::NEAR_MAX).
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

/// Sort key that orders one user's jobs in a dispatch step: priority, slots in use, round-robin number, job key.
type JobRank = (Reverse<i16>, u64, u64, JobKey);

/// A job's ready tasks during one step.
struct ReadyTaskCursor<'a> {
    classes: Vec<(u16, Peekable<task_set::Iter<'a>>)>,
    /// The job's multi-node tasks that were not examined yet.
    gangs: BTreeSet<TaskKey>,
    /// The job's manager task, if it must be assigned before the other tasks.
    manager: Option<(TaskKey, Needs)>,
    /// The job's tasks that the planner chose to start, with their nodes; `None` unless the tasks claim resources.
    planned: Option<VecDeque<Start>>,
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
            turns: LOCAL_TURN,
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

    /// Forgets a node that was removed or whose host's session broke. It gets no tasks until it asks again.
    pub fn on_node_gone(&mut self, node: NodeKey) {
        self.asks.remove(&node);
        self.dirty.remove(&node);
        self.crowded.remove(&node);
        self.eager.remove(&node);
        self.successors.remove(&node);
        self.forget_room(node);
    }

    /// Handles an `Assign` that was answered or abandoned. The state shows which tasks were accepted.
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

    /// Replaces the locality data: which nodes hold the input of the [`upcoming`](Dispatcher::upcoming) tasks.
    pub fn on_near(&mut self, near: NodesByLocality) {
        self.near = near;
    }

    /// Returns at most `max` tasks that may be assigned next, from any job with ready tasks.
    pub fn upcoming(&self, cluster: &Cluster, max: usize) -> Vec<TaskKey> {
        let Some(view) = cluster.pool_ready(self.pool) else { return Vec::new() };
        let of_job = |job: ReadyJob| {
            let waits = |task: &TaskKey| !self.flights.contains_key(task);
            let of_class = view.tasks(job.job).map(move |(_, tasks)| tasks.iter().filter(waits).take(max));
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
        match view.pool.spec.follows_machines {
            true => self.plan_machines(now, cluster, &view, &mut decisions),
            false => self.plan_slots(now, cluster, &view, &mut decisions),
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
        for node in std::mem::take(&mut self.dirty) {
            self.look_at_node(cluster, node);
        }
        let mut wanting = Vec::new();
        let round = Round::new(view.pool.spec.job_order == JobOrder::None, self.planned(now, cluster, view));
        let waiting = match view.pool.spec.job_order {
            _ if view.is_empty() => None,
            JobOrder::None => {
                self.assign(cluster, view, self.lines(now, cluster, view), round, decisions, &mut wanting)
            }
            JobOrder::CreationTime => {
                let lines = vec![PersonQueue::new(view.jobs_by_age(), None)];
                self.assign(cluster, view, lines, round, decisions, &mut wanting)
            }
        };
        if let Some((priority, slots)) = waiting {
            self.recall(cluster, priority, slots, decisions);
        }
        if decisions.is_empty() && self.flights.is_empty() {
            self.preempt(now, cluster, view, &wanting, decisions);
        }
    }

    /// Marks the next batch of nodes for a recheck, in rotation.
    fn resync(&mut self, now: Timestamp) {
        if self.resynced.is_some_and(|at| now.since_ms(at) < RESYNC_MS) {
            return;
        }
        self.resynced = Some(now);
        let next = (Bound::Excluded(self.resynced_to), Bound::Unbounded);
        let next: Vec<NodeKey> = self.asks.range(next).map(|(node, _)| *node).take(RESYNC_NODES).collect();
        self.resynced_to = next.last().copied().filter(|_| next.len() == RESYNC_NODES).unwrap_or_default();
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
        if !node.accepts || node.record.pool != self.pool || self.gangs.reserves(key) {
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

    /// Tries to assign the next task from the job queue `line` to a node.
    fn serve<'a, J: Iterator<Item = ReadyJob>>(
        &mut self,
        cluster: &Cluster,
        view: &ReadyPool<'a>,
        round: &mut Round<'a>,
        line: &mut PersonQueue<'a, J>,
        decisions: &mut Vec<Decision>,
        wanting: &mut Vec<UnplacedTasks>,
    ) {
        let by_use = round.by_use;
        while let Some(next) = line.jobs.peek() {
            let place: JobRank = (Reverse(next.priority), next.used_slots, next.turn, next.job);
            if line.served.iter().chain(line.places.first()).any(|first| *first < place) {
                break;
            }
            let next = *next;
            line.jobs.next();
            let planned = view.requests(next.job).then(|| round.starts.remove(&next.job).unwrap_or_default());
            let has_gangs = || view.gangs(next.job).next().is_some();
            if planned.as_ref().is_none_or(VecDeque::is_empty) && line.lacks(view, next.job) && !has_gangs() {
                continue;
            }
            let (count, slots) = self.of_job.get(&next.job).copied().unwrap_or_default();
            let classes = view.tasks(next.job).map(|(slots, tasks)| (slots, tasks.iter().peekable()));
            let left = view.parallel_left(next.job).saturating_sub(count);
            let manager = view.manager(next.job);
            let is_choosy = manager.is_some() || view.chooses_nodes(next.job) || planned.is_some();
            let (classes, gangs) = (classes.collect(), view.gangs(next.job).take(GANGS_MAX).collect());
            round
                .walks
                .insert(next.job, ReadyTaskCursor { classes, gangs, manager, planned, is_choosy, left });
            let used = if by_use { next.used_slots.saturating_add(slots) } else { 0 };
            line.places.insert((place.0, used, place.2, next.job));
        }
        let is_first =
            line.served.is_some_and(|served| line.places.first().is_none_or(|first| served < *first));
        if !is_first {
            line.places.extend(line.served.take());
        }
        let Some((priority, used, _, job)) = line.served.take().or_else(|| line.places.pop_first()) else {
            return;
        };
        let Some(walk) = round.walks.get_mut(&job) else { return };
        let start = walk.planned.as_ref().and_then(VecDeque::front).map(|start| (start.task, start.slots));
        let next = start.or_else(|| self.next_task(walk, round.too_wide));
        if let Some(gang) = self.next_gang(walk, next.map(|(task, _)| task)) {
            walk.gangs.remove(&gang);
            let mut now_used = used;
            if self.place_gang(cluster, gang, decisions) {
                walk.left = walk.left.saturating_sub(1);
                let instances = cluster.instances(gang).unwrap_or(1);
                now_used = now_used.saturating_add(instances.into());
                line.take(view, job, 1, instances);
            }
            line.places.insert((priority, if by_use { now_used } else { 0 }, 0, job));
            return;
        }
        let Some((task, slots)) = next else {
            let found = self.wanting(job, priority.0, walk, None);
            if round.waiting.is_none() && !found.is_empty() && self.lowest_given < priority.0 {
                round.waiting = Some((priority.0, found.iter().map(UnplacedTasks::slots).sum()));
            }
            keep(wanting, found);
            round.walks.remove(&job);
            round.is_over = round.too_wide <= 1;
            return;
        };
        if !line.may_take(view, job, slots) {
            self.lacks = true;
            line.note_lack(view, job, slots);
            round.walks.remove(&job);
            return;
        }
        let wish = cluster.task(task).and_then(|task| task.wish());
        let near = self.near.to(task);
        let (is_choosy, needs) = (walk.is_choosy, walk.needs(slots));
        let preferred = PreferredNodes { wish, near };
        let start = walk.planned.as_mut().and_then(VecDeque::pop_front);
        let node = match (&walk.planned, &start) {
            (Some(_), start) => start.as_ref().and_then(|start| self.planned_node(start)),
            _ if is_choosy => self.find_node_for(cluster, view, job, needs, preferred, round.queues),
            _ => self.find_node(view.pool.spec.fill_type, slots, preferred, round.queues),
        };
        let Some(node) = node else {
            if start.is_some() && !self.flights.is_empty() {
                // End this step: another task took the slots that the planner counted on. The answer to that assignment
                // triggers a new plan.
                round.is_over = true;
                return;
            }
            if is_choosy && walk.manager.is_some() {
                // Skip only this job: its manager found no node, but other jobs still might.
                round.walks.remove(&job);
                return;
            }
            if let Some(planned) = &mut walk.planned {
                planned.clear();
                if start.is_none() && !round.short_of_slots.contains(&job) {
                    line.note_lack(view, job, 0);
                    round.walks.remove(&job);
                    return;
                }
            }
            if is_choosy {
                let found = self.wanting(job, priority.0, walk, Some(needs));
                if self.some_node_will_do(cluster, view, job, needs) {
                    round.queues = false;
                    if round.waiting.is_none() && self.lowest_given < priority.0 {
                        round.waiting = Some((priority.0, found.iter().map(UnplacedTasks::slots).sum()));
                    }
                }
                keep(wanting, found);
                if wanting.len() >= WANTING_MAX && !view.chooses_nodes(job) {
                    line.note_lack(view, job, slots);
                }
                walk.classes.retain(|(class, _)| *class < slots);
                line.places.insert((priority, used, 0, job));
                return;
            }
            round.too_wide = round.too_wide.min(u32::from(slots));
            line.places.insert((priority, used, 0, job));
            return;
        };
        walk.take(slots);
        let slots = self.rooms.get(&node).map_or(slots, |room| needs.slots(room.slots));
        self.take((task, job), node, slots, priority.0);
        let chunk = round.chunks.entry(node).or_default();
        chunk.push(task);
        if chunk.len() >= CHUNK_MAX {
            decisions.push(Decision::Assign { node, tasks: std::mem::take(chunk) });
        }
        self.turns = self.turns.wrapping_add(1).max(LOCAL_TURN);
        line.take(view, job, slots, 1);
        let used = if by_use { used.saturating_add(u64::from(slots)) } else { 0 };
        line.served = Some((priority, used, if by_use { self.turns } else { 0 }, job));
    }

    /// Returns the job's oldest task that is not in flight and needs fewer than `too_wide` slots, with its slot count.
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

    /// Returns the job's tasks that fit on no node, grouped by slot count; with `only`, just the group with that slot count. Job managers
    /// are handled separately (`evict`).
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
        let classes = walk.classes.iter().filter(|(slots, _)| only.is_none_or(|needs| needs.slots == *slots));
        let of_class = classes.map(|(slots, tasks)| {
            let mut left = tasks.clone();
            // Older tasks are assigned first, so usually none of the remaining tasks is in flight.
            let all_wait = left.peek().is_none_or(|first| self.flights.range(*first..).next().is_none());
            let count = match all_wait {
                true => left.len().min(most),
                false => left.filter(|task| !self.flights.contains_key(task)).take(most).count(),
            };
            UnplacedTasks { job, priority, needs: walk.needs(*slots), count }
        });
        of_class.filter(|wanting| wanting.count > 0).collect()
    }

    /// Picks a node with free slots for a task: the requested node, else one that holds the task's input, else by the pool's `FillType`
    /// setting. If no node has free slots and `queues` is true, picks a node on which the task queues (prefetch).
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
        let takes =
            |place: &&(Reverse<i64>, NodeKey)| self.rooms.get(&place.1).is_some_and(|room| room.takes(needs));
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

/// Appends `found` to `wanting`, up to `WANTING_MAX` entries.
fn keep(wanting: &mut Vec<UnplacedTasks>, found: Vec<UnplacedTasks>) {
    wanting.extend(found);
    wanting.truncate(WANTING_MAX);
}

impl ReadyTaskCursor<'_> {
    fn needs(&self, slots: u16) -> Needs {
        self.manager.map_or(Needs::of(slots), |(_, needs)| needs)
    }

    /// Advances past the task just assigned: the job manager if it was waiting, else the next task that needs `slots` slots.
    fn take(&mut self, slots: u16) {
        if self.manager.take().is_some() {
            self.left = 0;
            return;
        }
        // Do not advance for a planned job: the planner may have chosen a later task with this slot count instead of the first.
        let class = self.classes.iter_mut().find(|(class, _)| *class == slots && self.planned.is_none());
        if let Some((_, tasks)) = class {
            tasks.next();
        }
        self.left = self.left.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests;
