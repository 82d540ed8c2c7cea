//! The planner: which of the tasks that claim cores, memory or GPUs start now, and on which
//! machines (`docs/scheduling.md`).
//!
//! A plan goes through the waiting tasks of all pools in one [order](super::order). A task starts
//! on the machine that [fits best](machines). The first task that fits nowhere
//! [reserves](reservations) the machines on which it can start soonest, and later tasks start there
//! only if they do not delay it ([backfilling](backfill)). *Plain* tasks, which take only slots,
//! take part while their pool has such tasks waiting. They respect reservations, but make none.
//!
//! A plan is a function of the replicated state and the time, and is never stored. So the
//! dispatchers of all pools, the next leader, and every coordinator that tells users when their
//! jobs start come to the same reservations without sharing anything. A dispatcher carries out the
//! part of the plan that is in its own pool.

mod backfill;
mod division;
mod forecast;
mod machines;
mod make_room;
mod reservations;
mod tasks;
#[cfg(test)]
mod tests;
mod timeline;

pub use self::forecast::Forecast;
pub use self::reservations::Reservation;

use self::machines::{Machines, SiteIndex};
use self::reservations::Reservations;
use self::tasks::ReadyTasks;
use super::near::NodesByLocality;
use super::order::{Order, Turn, Verdict};
use crate::state::Cluster;
use crate::state::people::{HeldResources, Work};
use crate::state::planning::WaitingTask;
use crate::state::query::ReadyPool;
use lote_types::model::{AttemptRef, JobKey, NodeKey, PoolKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// The local state of one pool's dispatcher, which the replicated state lacks.
pub struct LocalView<'a> {
    pub pool: PoolKey,
    /// Returns the free slots of a node of the pool; `None` if the node asks for no tasks.
    pub free_slots: &'a dyn Fn(NodeKey) -> Option<u32>,
    /// Assignments that are proposed and not applied yet.
    pub proposed: &'a [(TaskKey, &'a [NodeKey])],
    /// The ranks on each node, for those of `proposed` that are divided.
    pub proposed_ranks: &'a BTreeMap<TaskKey, Vec<u32>>,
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
    /// The task's ranks on each node; empty unless it is divided.
    pub ranks: Vec<u32>,
    /// The slots that the task takes on each node.
    pub slots: u16,
    pub priority: i16,
}

#[derive(Debug, Default)]
pub struct Plan {
    pub starts: Vec<Start>,
    /// Jobs whose next task fits a machine's free resources, but finds too few free slots on the
    /// node there.
    pub short_of_slots: BTreeSet<JobKey>,
    /// Nodes whose slots are collected for a task that needs several.
    pub reserved_nodes: BTreeSet<NodeKey>,
    /// Whether any task has to wait.
    pub has_waiting: bool,
}

/// Why the planner runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// To start tasks. Reservations are computed only once a later task fits, which keeps planning
    /// cheap on a full cluster.
    Dispatch,
    Forecast,
    MakeRoom,
}

/// Maximum number of task starts in a plan if no dispatcher sets a limit.
const STARTS_MAX: usize = 4_096;
/// Maximum number of tasks of one user that a plan tries without starting them.
const MISSES_MAX: usize = 1_000;

/// Decides which tasks start now.
pub fn plan(now: Timestamp, cluster: &Cluster, local: &LocalView) -> Plan {
    Planner::new(now, cluster, Some(local), Purpose::Dispatch).run().plan
}

/// Returns the running attempts to preempt now, grouped by the waiting job that needs their
/// resources.
pub fn make_room(
    now: Timestamp,
    cluster: &Cluster,
    local: &LocalView,
) -> BTreeMap<JobKey, Vec<AttemptRef>> {
    Planner::new(now, cluster, Some(local), Purpose::MakeRoom).run().victims.by_waiter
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
    /// Units of named concurrency limits that this plan has allocated to starting tasks or reserved
    /// for overdue tasks.
    limits: HeldResources,
    /// For each user of the order, the number of tasks that were tried and not started.
    misses: BTreeMap<usize, usize>,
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
            order: Order::new(now, cluster),
            ready: ReadyTasks::default(),
            machines: Machines::new(&pools, local),
            reservations: Reservations::default(),
            limits: HeldResources::default(),
            misses: BTreeMap::new(),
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
        let Some(pool) = self.pools.iter().position(|view| view.pool.key == local.pool) else {
            return;
        };

        for (key, nodes) in local.proposed {
            let Some(task) = self.pools[pool].waiting_task(*key) else { continue };
            self.ready.note_start(task.record);
            if let Some(ranks) = local.proposed_ranks.get(key) {
                self.book_proposed_parts(pool, &task, nodes, ranks);
                continue;
            }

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

        self.order.fill(&self.pools);
        while self.starts_left > 0
            && let Some(turn) = self.order.next()
        {
            let verdict = self.serve(turn);
            if self.misses.get(&turn.user).is_none_or(|misses| *misses < MISSES_MAX) {
                self.order.settle(turn, verdict);
            }
        }
        self
    }

    /// Starts the job's next task, or notes why the task waits.
    fn serve(&mut self, turn: Turn) -> Verdict {
        let view = self.pools[turn.pool];
        let Some(task) = self.ready.next(self.cluster, &view, turn.job) else {
            return Verdict::Finished;
        };

        let lacks = Verdict::Lacks(task.width());
        if task.is_typical && self.order.is_known_to_lack(turn, task.width()) {
            return self.wait(turn, &task, Verdict::Waits);
        }
        if self.is_limit_reached(&task) {
            return self.wait(turn, &task, lacks);
        }
        if !view.pool.spec.follows_machines && self.cluster.instances(task.record.key).is_some() {
            return self.serve_on_empty_nodes(turn, &task);
        }

        // Before this task starts, let the blocked tasks ahead of it make their reservations.
        let mut sites = self.best_sites(turn, &task);
        if sites.is_some() && !task.is_plain() && self.reserve_for_blocked() {
            sites = self.best_sites(turn, &task);
        }

        let Some(sites) = sites else { return self.block(turn, &task, lacks) };
        if !sites.iter().any(|site| self.machines.is_restricted(*site, &task)) {
            return self.start(turn, &task, &sites);
        }

        if let Some(sites) = self.backfill_sites(turn, &task) {
            return self.start(turn, &task, &sites);
        }

        let length = task.length(&self.cluster.estimate(turn.job, self.now));
        self.block(turn, &task, Verdict::TooLong(task.width(), length))
    }

    /// Serves a multi-node task in a pool of slots. If the task waits, its dispatcher gathers nodes
    /// for it.
    fn serve_on_empty_nodes(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Verdict {
        let held = self.order.held(task.record.account, task.owner);
        let fitting = self.machines.fitting(&self.pools[turn.pool], turn, task, held);
        let nodes = fitting.into_iter().map(|site| self.machines.node(site).record.key);
        let mut nodes: Vec<NodeKey> =
            self.cluster.gang_nodes(task.record.key, nodes).take(task.machines.into()).collect();
        if nodes.len() < task.machines.into() {
            return self.wait(turn, task, Verdict::Lacks(task.width()));
        }

        nodes.sort_by_key(|node| Some(*node) != task.record.wish());
        let sites: Vec<SiteIndex> =
            nodes.into_iter().filter_map(|node| self.machines.site_of(node)).collect();
        self.start(turn, task, &sites)
    }

    fn best_sites(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Option<Vec<SiteIndex>> {
        let near = self.local.map_or(&[][..], |local| local.near.to(task.record.key));
        let held = self.order.held(task.record.account, task.owner);
        self.machines.best(&self.pools[turn.pool], turn, task, held, near)
    }

    /// Handles a task that can start nowhere now: it is divided, preempts other tasks, or reserves
    /// machines and waits with `verdict`.
    fn block(&mut self, turn: Turn, task: &WaitingTask<'a>, verdict: Verdict) -> Verdict {
        if task.ranks.is_some() {
            return self.serve_in_parts(turn, task, verdict);
        }

        let view = self.pools[turn.pool];
        if !self.machines.could_start(
            &view,
            turn.pool,
            task,
            self.order.held(task.record.account, task.owner),
        ) {
            return self.wait(turn, task, verdict);
        }

        if task.is_plain() {
            self.machines.promise_next_slots(&view, turn.pool, task);
            return self.wait(turn, task, verdict);
        }

        if self.purpose == Purpose::MakeRoom
            && let Some(sites) = self.clear_sites(turn, task)
        {
            return self.start(turn, task, &sites);
        }

        let counts_slots = !view.pool.spec.follows_machines;
        if counts_slots && self.lacks_only_slots(turn, task) {
            self.plan.short_of_slots.insert(turn.job);
        }

        self.reservations.note_blocked(turn, *task);
        // The dispatcher must know reserved slots even if no later task fits, because it prefetches
        // tasks.
        let collects_slots = counts_slots && (task.needs.slots > 1 || task.needs.is_alone);
        if self.purpose != Purpose::Dispatch || collects_slots {
            self.reserve_for_blocked();
        }

        self.wait(turn, task, verdict)
    }

    fn lacks_only_slots(&self, turn: Turn, task: &WaitingTask<'a>) -> bool {
        let mut sites = self.machines.suitable(&self.pools[turn.pool], turn.pool, task);
        sites.any(|site| {
            task.fits_in(self.machines.node(site), &self.machines.free(site))
                && self.may_start(task, site, self.now)
        })
    }

    /// Passes a task. `verdict` is returned only if it holds for the task's equals too.
    fn wait(&mut self, turn: Turn, task: &WaitingTask<'a>, verdict: Verdict) -> Verdict {
        self.plan.has_waiting = true;
        *self.misses.entry(turn.user).or_default() += 1;
        if turn.is_overdue() {
            // Charge this task's units of named limits now, so that no later task takes them.
            let site =
                self.machines.suitable(&self.pools[turn.pool], turn.pool, &task.part(1)).next();
            self.charge(turn.pool, task, site);
        }

        self.ready.pass(task);
        if task.is_typical { verdict } else { Verdict::Waits }
    }

    fn is_limit_reached(&self, task: &WaitingTask) -> bool {
        let given = |name: &String| self.limits.limits.get(name).copied().unwrap_or(0);
        task.limits.iter().any(|name| self.cluster.limit_reached(name, given(name)).is_some())
    }

    /// Adds a task to the usage of its named concurrency limits and of its owner.
    fn charge(&mut self, pool: usize, task: &WaitingTask<'a>, primary: Option<SiteIndex>) {
        let view = &self.pools[pool];
        let work = primary
            .map(|site| view.task_work(task, self.machines.node(site).record.key))
            .unwrap_or_default();
        self.charge_work(pool, task, work);
    }

    fn charge_work(&mut self, pool: usize, task: &WaitingTask<'a>, work: Work) {
        self.limits.take(work, task.limits, 1);
        self.order.charge(&self.pools[pool], task.owner, work, task.limits, 1);
    }

    fn start(&mut self, turn: Turn, task: &WaitingTask<'a>, sites: &[SiteIndex]) -> Verdict {
        self.use_reserved_room(task, sites);
        let slots = sites.iter().map(|site| self.machines.book(*site, task)).max().unwrap_or(0);
        self.charge(turn.pool, task, sites.first().copied());
        self.note_start(turn, task, sites, slots, Vec::new())
    }

    /// Adds a task to the plan, once its resources are booked and charged.
    fn note_start(
        &mut self,
        turn: Turn,
        task: &WaitingTask<'a>,
        sites: &[SiteIndex],
        slots: u16,
        ranks: Vec<u32>,
    ) -> Verdict {
        self.ready.note_start(task.record);
        let pool = self.pools[turn.pool].pool.key;
        if self.local.is_none_or(|local| local.pool == pool) {
            self.starts_left -= 1;
        }

        let nodes = sites.iter().map(|site| self.machines.node(*site).record.key).collect();
        self.plan.starts.push(Start {
            pool,
            job: turn.job,
            task: task.record.key,
            nodes,
            ranks,
            slots,
            priority: turn.priority(),
        });
        Verdict::Started { slots: u64::from(slots) * sites.len() as u64 }
    }
}
