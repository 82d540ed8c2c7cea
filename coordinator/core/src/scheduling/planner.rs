//! The planner: which of the tasks that claim cores, memory or GPUs start now, and on which machines (`docs/scheduling.md`).
//!
//! A plan goes through the waiting tasks of all pools in one [order](order). A task starts on the machine that [fits best](machines).
//! The first task that fits nowhere [reserves](reservations) the machines on which it can start soonest, and later tasks start there
//! only if they do not delay it (backfilling).
//!
//! A plan is a function of the replicated state and the time, and is never stored. So the dispatchers of all pools, the next leader, and
//! every coordinator that tells users when their jobs start come to the same reservations without sharing anything. A dispatcher carries
//! out the part of the plan that is in its own pool.

mod forecast;
mod machines;
mod make_room;
mod order;
mod reservations;
mod tasks;
#[cfg(test)]
mod tests;
mod timeline;

pub use self::forecast::Forecast;
pub use self::reservations::Reservation;

use self::machines::{Machines, SiteIndex};
use self::order::{Order, Turn, Verdict};
use self::reservations::Reservations;
use self::tasks::{ReadyTasks, TaskLine};
use super::near::NodesByLocality;
use crate::state::Cluster;
use crate::state::people::HeldResources;
use crate::state::planning::WaitingTask;
use crate::state::query::ReadyPool;
use lote_types::model::{AttemptRef, JobKey, NodeKey, PoolKey, TaskKey, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The local state of one pool's dispatcher, which the replicated state lacks.
pub struct LocalView<'a> {
    pub pool: PoolKey,
    /// Returns the free slots of a node of the pool; `None` if the node asks for no tasks.
    pub free_slots: &'a dyn Fn(NodeKey) -> Option<u32>,
    /// Assignments that are proposed and not applied yet.
    pub proposed: &'a [(TaskKey, &'a [NodeKey])],
    pub near: &'a NodesByLocality,
    /// Maximum number of task starts that the dispatcher accepts from this plan.
    pub starts_max: usize,
}

/// A task that can start now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    pub pool: PoolKey,
    pub job: JobKey,
    pub task: TaskKey,
    /// One node for each machine that the task needs, the primary first.
    pub nodes: Vec<NodeKey>,
    /// The slots that the task takes on each node.
    pub slots: u16,
}

#[derive(Debug, Default)]
pub struct Plan {
    pub starts: Vec<Start>,
    /// Jobs whose next task fits a machine's free resources, but finds too few free slots on the node there.
    pub short_of_slots: BTreeSet<JobKey>,
    /// Whether any task has to wait.
    pub has_waiting: bool,
}

/// Why the planner runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// To start tasks. Reservations are computed only once a later task fits, which keeps planning cheap on a full cluster.
    Dispatch,
    Forecast,
    MakeRoom,
}

/// Maximum number of task starts in a plan if no dispatcher sets a limit.
const STARTS_MAX: usize = 4_096;

/// Decides which tasks start now.
pub fn plan(now: Timestamp, cluster: &Cluster, local: &LocalView) -> Plan {
    Planner::new(now, cluster, Some(local), Purpose::Dispatch).run().plan
}

/// Returns the running attempts to preempt now, grouped by the waiting job that needs their resources.
pub fn make_room(now: Timestamp, cluster: &Cluster, local: &LocalView) -> BTreeMap<JobKey, Vec<AttemptRef>> {
    Planner::new(now, cluster, Some(local), Purpose::MakeRoom).run().victims.by_waiter
}

/// One job's candidates for backfilling: tasks that fit only on reserved machines.
struct Deferred<'a> {
    turn: Turn,
    tasks: TaskLine<'a>,
    /// The time limit of the first of these tasks, or its estimated run time.
    takes_ms: u64,
}

struct Planner<'a> {
    now: Timestamp,
    cluster: &'a Cluster,
    local: Option<&'a LocalView<'a>>,
    purpose: Purpose,
    pools: Vec<ReadyPool<'a>>,
    order: Order<'a>,
    ready: ReadyTasks<'a>,
    machines: Machines<'a>,
    reservations: Reservations<'a>,
    /// Units of named concurrency limits that this plan has allocated to starting tasks or reserved for overdue tasks.
    limits: HeldResources,
    deferred: Vec<Deferred<'a>>,
    victims: make_room::Victims,
    starts_left: usize,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn new(
        now: Timestamp,
        cluster: &'a Cluster,
        local: Option<&'a LocalView<'a>>,
        purpose: Purpose,
    ) -> Planner<'a> {
        let pools: Vec<ReadyPool> = cluster.planned_pools().collect();
        let mut planner = Planner {
            now,
            cluster,
            local,
            purpose,
            order: Order::default(),
            ready: ReadyTasks::default(),
            machines: Machines::new(&pools, local),
            reservations: Reservations::default(),
            limits: HeldResources::default(),
            deferred: Vec::new(),
            victims: make_room::Victims::default(),
            starts_left: local.map_or(STARTS_MAX, |local| local.starts_max),
            plan: Plan::default(),
            pools,
        };
        local.into_iter().for_each(|local| planner.book_proposed(local));
        planner
    }

    /// Counts the dispatcher's unapplied assignments as started. Their slots are counted already.
    fn book_proposed(&mut self, local: &LocalView) {
        let Some(pool) = self.pools.iter().position(|view| view.pool.key == local.pool) else { return };
        for (key, nodes) in local.proposed {
            let Some(task) = self.pools[pool].waiting_task(*key) else { continue };
            self.ready.note_start(task.record);
            let sites: Vec<SiteIndex> =
                nodes.iter().filter_map(|node| self.machines.site_of(*node)).collect();
            sites.iter().for_each(|site| self.machines.book_claim(*site, &task));
            self.charge(pool, &task, sites.first().copied());
        }
    }

    fn run(mut self) -> Planner<'a> {
        if self.purpose == Purpose::Dispatch && !self.machines.has_room() {
            self.plan.has_waiting = !self.pools.is_empty();
            return self;
        }
        self.order.fill(self.now, self.cluster, &self.pools);
        while self.starts_left > 0
            && let Some(turn) = self.order.next()
        {
            let verdict = self.serve(turn);
            self.order.settle(turn, verdict);
        }
        self.backfill();
        self
    }

    /// Starts the job's next task, or notes why the task waits.
    fn serve(&mut self, turn: Turn) -> Verdict {
        let view = self.pools[turn.pool];
        let Some(task) = self.ready.next(self.cluster, &view, turn.job) else { return Verdict::Finished };
        if task.is_typical && self.order.is_known_to_lack(turn, &task) {
            self.ready.pass(&task);
            return Verdict::Waits { lacking: None };
        }
        if self.is_limit_reached(&task) {
            return self.wait(turn, &task);
        }
        // Before this task starts, let the blocked tasks ahead of it make their reservations.
        let mut sites = self.best_sites(turn, &task);
        if sites.is_some() && self.reserve_for_blocked() {
            sites = self.best_sites(turn, &task);
        }
        match sites {
            Some(sites) if sites.iter().any(|site| self.machines.is_restricted(*site)) => {
                let takes_ms = self.takes_ms(&task);
                self.deferred.push(Deferred { turn, tasks: self.ready.set_aside(&task), takes_ms });
                Verdict::Waits { lacking: None }
            }
            Some(sites) => self.start(turn, &task, &sites),
            None => self.block(turn, &task),
        }
    }

    fn best_sites(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Option<Vec<SiteIndex>> {
        let near = self.local.map_or(&[][..], |local| local.near.to(task.record.key));
        self.machines.best(&self.pools[turn.pool], turn, task, self.order.held(task), near)
    }

    /// Handles a task that fits nowhere now.
    fn block(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Verdict {
        let view = self.pools[turn.pool];
        if self.machines.lacks_only_slots(&view, turn.pool, task, self.order.held(task)) {
            self.plan.short_of_slots.insert(turn.job);
        } else if self.machines.could_start(&view, turn.pool, task, self.order.held(task)) {
            if self.purpose == Purpose::MakeRoom
                && let Some(sites) = self.clear_sites(turn, task)
            {
                return self.start(turn, task, &sites);
            }
            self.reservations.note_blocked(turn, *task);
            if self.purpose != Purpose::Dispatch {
                self.reserve_for_blocked();
            }
        }
        self.wait(turn, task)
    }

    fn wait(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Verdict {
        self.plan.has_waiting = true;
        if turn.is_overdue {
            // Charge this task's units of named limits now, so that no later task takes them.
            let site = self.machines.suitable(&self.pools[turn.pool], turn.pool, task).next();
            self.charge(turn.pool, task, site);
        }
        self.ready.pass(task);
        Verdict::Waits { lacking: task.is_typical.then_some((task.needs.slots, task.machines)) }
    }

    fn is_limit_reached(&self, task: &WaitingTask) -> bool {
        let given = |name: &String| self.limits.limits.get(name).copied().unwrap_or(0);
        task.limits.iter().any(|name| self.cluster.limit_reached(name, given(name)).is_some())
    }

    /// Adds a task to the usage of its named concurrency limits and of its owner.
    fn charge(&mut self, pool: usize, task: &WaitingTask<'a>, primary: Option<SiteIndex>) {
        let view = &self.pools[pool];
        let work =
            primary.map(|site| view.task_work(task, self.machines.node(site).record.key)).unwrap_or_default();
        self.limits.take(work, task.limits, 1);
        self.order.charge(self.now, view, task, work);
    }

    fn start(&mut self, turn: Turn, task: &WaitingTask<'a>, sites: &[SiteIndex]) -> Verdict {
        let slots = sites.iter().map(|site| self.machines.book(*site, task)).max().unwrap_or(0);
        self.charge(turn.pool, task, sites.first().copied());
        self.ready.note_start(task.record);
        let pool = self.pools[turn.pool].pool.key;
        if self.local.is_none_or(|local| local.pool == pool) {
            self.starts_left -= 1;
        }
        let nodes = sites.iter().map(|site| self.machines.node(*site).record.key).collect();
        self.plan.starts.push(Start { pool, job: turn.job, task: task.record.key, nodes, slots });
        Verdict::Started { slots: u64::from(slots) * sites.len() as u64 }
    }

    /// Returns the task's time limit, or its estimated run time if it has no limit.
    fn takes_ms(&self, task: &WaitingTask) -> u64 {
        task.time_limit_ms().unwrap_or_else(|| self.cluster.estimate_ms(task.record.job, self.now))
    }

    /// Starts tasks on reserved machines if they delay no reservation: higher priorities first, then the shortest tasks.
    fn backfill(&mut self) {
        let mut deferred = std::mem::take(&mut self.deferred);
        deferred.sort_by_key(|deferred| {
            (Reverse(deferred.turn.priority), deferred.turn.is_preemptible, deferred.takes_ms)
        });
        for Deferred { turn, mut tasks, .. } in deferred {
            let view = self.pools[turn.pool];
            while self.starts_left > 0
                && let Some(task) = self.ready.next_of(self.cluster, &view, turn.job, &mut tasks)
            {
                let sites =
                    (!self.is_limit_reached(&task)).then(|| self.backfill_sites(turn, &task)).flatten();
                let Some(sites) = sites else {
                    self.plan.has_waiting = true;
                    break;
                };
                self.use_reserved_room(&task, &sites);
                self.start(turn, &task, &sites);
            }
        }
    }
}
