//! Tells a warm task whether other jobs need what it holds (`task-execution.md` §18). Such a task
//! decides for itself when to end, so the planner's estimates and time limits do not bound it.

use super::{Forecast, TaskReservation};
use crate::state::people::HeldResources;
use crate::state::planner_view::{PlannedNode, WaitingTask};
use crate::state::query::ReadyPool;
use crate::state::{Cluster, JobRecord, TaskRecord};
use lote_types::model::{HostKey, JobKey, NodeKey, Resources, Timestamp};
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// If more kinds of tasks wait, one of them is assumed to wait for every machine.
const WAITING_KINDS_MAX: usize = 256;

/// What other jobs want of one running task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RoomDemand {
    /// Whether another job waits for something that the task holds, or its node is being emptied.
    pub is_awaited: bool,
    /// For a task without a time limit that has overtaken a job which reserves its machine: the
    /// time until that job could start without it.
    pub gap_ms: Option<u64>,
}

/// The waiting tasks of one pool, and its nodes.
struct WaitingPool<'a> {
    view: ReadyPool<'a>,
    /// One task of each kind that only a lack of room keeps from starting.
    tasks: Vec<WaitingTask<'a>>,
    nodes_by_machine: BTreeMap<HostKey, Vec<PlannedNode<'a>>>,
}

/// The jobs of all accounts that wait, as the running tasks of one job see them.
pub struct OtherWaitingJobs<'a> {
    cluster: &'a Cluster,
    job: &'a JobRecord,
    now: Timestamp,
    pools: Vec<WaitingPool<'a>>,
    /// Whether a job waits for all tasks of `job`, wherever they run, as it does for a limit.
    needs_all_tasks: bool,
    /// The answers so far. The tasks of one job on one node hold the same.
    awaited_nodes: BTreeMap<NodeKey, bool>,
    reservations: OnceCell<Vec<TaskReservation>>,
}

impl<'a> OtherWaitingJobs<'a> {
    pub fn beside(cluster: &'a Cluster, job: &'a JobRecord, now: Timestamp) -> Self {
        let mut others = OtherWaitingJobs {
            cluster,
            job,
            now,
            pools: Vec::new(),
            needs_all_tasks: false,
            awaited_nodes: BTreeMap::new(),
            reservations: OnceCell::new(),
        };
        for view in cluster.all_pools().filter_map(|pool| cluster.pool_ready(pool.key)) {
            others.add_pool(view);
        }
        others
    }

    fn add_pool(&mut self, view: ReadyPool<'a>) {
        let may_start = |job: &JobKey| *job != self.job.key && view.parallel_left(*job) > 0;
        let jobs = view.shapes().filter_map(|(_, _, same_shape)| {
            same_shape.in_order().map(|ready| ready.job).find(may_start)
        });
        let mut tasks: Vec<WaitingTask<'a>> =
            jobs.flat_map(|job| view.first_tasks(job)).take(WAITING_KINDS_MAX).collect();
        self.needs_all_tasks |= tasks.len() == WAITING_KINDS_MAX;

        tasks.retain(|task| {
            let limit_is_held_by_job = self.find_reached_limit(&view, task);
            self.needs_all_tasks |= limit_is_held_by_job == Some(true);
            limit_is_held_by_job.is_none()
        });
        if tasks.is_empty() {
            return;
        }

        let mut nodes_by_machine: BTreeMap<HostKey, Vec<PlannedNode<'a>>> = BTreeMap::new();
        for node in view.planned_nodes() {
            nodes_by_machine.entry(node.machine).or_default().push(node);
        }
        self.pools.push(WaitingPool { view, tasks, nodes_by_machine });
    }

    /// If a limit keeps the task from starting, returns whether the job's tasks count against it.
    fn find_reached_limit(&self, view: &ReadyPool, task: &WaitingTask) -> Option<bool> {
        let is_reached = |name: &&String| self.cluster.limit_reached(name, 0).is_some();
        let reached: Vec<&String> = task.limits.iter().filter(is_reached).collect();
        if !reached.is_empty() {
            let mut own_limits = self.job.spec.request.iter().flat_map(|request| &request.limits);
            return Some(own_limits.any(|name| reached.contains(&name)));
        }

        let (work, _) = view.work(task.record.job, task.needs.slots);
        let is_allowed = |held: &HeldResources| view.allows_share(task.record.job, work, held);
        if is_allowed(&view.held(task.owner)) {
            return None;
        }
        let has_same_owner = task.record.account == self.job.account
            && task.owner == self.cluster.person(self.job.key);
        Some(has_same_owner && is_allowed(&HeldResources::default()))
    }

    /// `task` must be one of the job's.
    pub fn demand_on(&mut self, task: &TaskRecord) -> RoomDemand {
        let Some(node) = task.held_by().and_then(|node| self.cluster.node(node)) else {
            return RoomDemand::default();
        };

        let is_room_awaited = match self.awaited_nodes.get(&node.key) {
            Some(is_awaited) => *is_awaited,
            None => self.needs_all_tasks || self.is_room_awaited(task, node.key, node.host),
        };
        self.awaited_nodes.insert(node.key, is_room_awaited);

        RoomDemand {
            is_awaited: is_room_awaited || !self.cluster.may_borrow(task.attempt_ref()),
            gap_ms: if is_room_awaited { self.gap_ms(task, node.host) } else { None },
        }
    }

    fn is_room_awaited(&self, holder: &TaskRecord, own_node: NodeKey, host: HostKey) -> bool {
        let cluster = self.cluster;
        let mut on_node =
            cluster.attempts_on(own_node).filter_map(|run| cluster.task(run.attempt.task));
        if on_node.any(|task| task.job != self.job.key && cluster.may_be_prefetched(task)) {
            return true;
        }
        if self.pools.is_empty() {
            return false;
        }

        let claim = cluster.claims_on_machine(host).find(|(task, _)| task.key == holder.key);
        let held = claim.map(|(_, resources)| resources).unwrap_or_default();
        let machine = cluster.machine_key(host);

        self.pools.iter().any(|pool| {
            pool.nodes_by_machine.get(&machine).into_iter().flatten().any(|node| {
                // In a pool of machines, the claims of cores stand for the slots.
                let holds_slots =
                    node.record.key == own_node && !pool.view.pool.spec.follows_machines;
                pool.tasks.iter().any(|task| {
                    let is_in_the_way =
                        lacks_any_of(task, node, &held) || (holds_slots && lacks_slots(task, node));
                    is_in_the_way && pool.view.suits(&task.part(1), node)
                })
            })
        })
    }

    fn gap_ms(&self, task: &TaskRecord, host: HostKey) -> Option<u64> {
        // Such a task was backfilled by its limit, which ends it in time.
        if task.time_limit_ms().is_some() {
            return None;
        }

        let cluster = self.cluster;
        let machine = cluster.machine_key(host);
        let started = task.running_since().unwrap_or(self.now);
        let is_overtaken = |reservation: &&TaskReservation| {
            let waited_before =
                |pool: &WaitingPool| pool.view.waiting_since(reservation.job) <= started;
            reservation.hosts.iter().any(|host| cluster.machine_key(*host) == machine)
                && self.pools.first().is_some_and(waited_before)
        };

        let reservations = self
            .reservations
            .get_or_init(|| Forecast::reservations_around(cluster, self.job.key, self.now));
        let overtaken = reservations.iter().filter(is_overtaken);
        overtaken.map(|reservation| reservation.needed_from.since_ms(self.now)).min()
    }
}

/// Whether the task finds too little of a resource on the node's machine of which `held` has some.
fn lacks_any_of(task: &WaitingTask, node: &PlannedNode, held: &Resources) -> bool {
    let free = node.has.minus(&node.taken);
    let missing = task.needs_free(node, free.gpus).minus(&free);
    (missing.cores > 0 && held.cores > 0)
        || (missing.memory_mib > 0 && held.memory_mib > 0)
        || (missing.gpus > 0 && held.gpus > 0)
}

fn lacks_slots(task: &WaitingTask, node: &PlannedNode) -> bool {
    let slots = node.record.slots;
    node.held_slots + u32::from(task.needs.slots(slots)) > u32::from(slots)
}
