//! The planner: which of the tasks that claim cores, memory or GPUs start now, and on which
//! machines (`docs/development/behaviour/scheduling.md`).
//!
//! A plan goes through the waiting tasks of all pools in one [order](super::order). A task starts
//! on the machine that [fits best](free_resources). The first task that fits nowhere
//! [reserves](reservations) the machines on which it can start soonest, and later tasks start there
//! only if they do not delay it ([backfilling](backfill)). *Plain* tasks, which take only slots,
//! take part while their pool has such tasks waiting. They respect reservations, but make none.
//!
//! A plan is a function of the replicated state and the time, and is never stored. So the
//! dispatchers of all pools, the next leader, and every coordinator that tells users when their
//! jobs start come to the same reservations without sharing anything. A dispatcher carries out the
//! part of the plan that is in its own pool.

mod backfill;
mod forecast;
mod free_resources;
mod free_resources_over_time;
mod preempt;
mod rank_division;
mod ready_tasks;
mod reservations;
mod spread_downloads;
#[cfg(test)]
mod tests;

pub use self::forecast::Forecast;
pub use self::reservations::TaskReservation;

use self::free_resources::{MachineTable, SiteIndex};
use self::ready_tasks::ReadyTasks;
use self::reservations::ReservationTable;
use super::input_index::InputIndex;
use super::locality_rank::NodesByLocality;
use super::order::{OrderEntry, QueueOrder, TurnOutcome};
use crate::state::Cluster;
use crate::state::people::run_time_estimates::EstimateBasis;
use crate::state::people::{HeldAmounts, HeldResources};
use crate::state::planner_view::WaitingTask;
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
    pub(crate) inputs: &'a InputIndex,
    /// Maximum number of task starts that the dispatcher accepts from this plan.
    pub starts_max: usize,
}

/// A task that can start now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedStart {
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
pub struct SchedulingPlan {
    pub starts: Vec<PlannedStart>,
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
enum PlanPurpose {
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
pub fn plan(now: Timestamp, cluster: &Cluster, local: &LocalView) -> SchedulingPlan {
    ResourcePlanner::new(now, cluster, Some(local), PlanPurpose::Dispatch).run().plan
}

/// Returns the running attempts to preempt now, grouped by the waiting job that needs their
/// resources.
pub fn plan_preemptions(
    now: Timestamp,
    cluster: &Cluster,
    local: &LocalView,
) -> BTreeMap<JobKey, Vec<AttemptRef>> {
    ResourcePlanner::new(now, cluster, Some(local), PlanPurpose::MakeRoom).run().victims.by_waiter
}

struct ResourcePlanner<'a> {
    now: Timestamp,
    cluster: &'a Cluster,
    local: Option<&'a LocalView<'a>>,
    purpose: PlanPurpose,
    /// A job whose tasks are assumed to leave their machines whenever a reservation needs that.
    yielding_job: Option<JobKey>,
    pools: Vec<ReadyPool<'a>>,
    order: QueueOrder<'a>,
    ready: ReadyTasks<'a>,
    machines: MachineTable<'a>,
    reservations: ReservationTable<'a>,
    /// Units of named concurrency limits that this plan has allocated to starting tasks or reserved
    /// for overdue tasks.
    limit_usage: HeldResources,
    /// For each user of the order, the number of tasks that were tried and not started.
    misses: BTreeMap<usize, usize>,
    victims: preempt::PlannedVictims,
    starts_left: usize,
    plan: SchedulingPlan,
}

impl<'a> ResourcePlanner<'a> {
    fn new(
        now: Timestamp,
        cluster: &'a Cluster,
        local: Option<&'a LocalView<'a>>,
        purpose: PlanPurpose,
    ) -> ResourcePlanner<'a> {
        let pools: Vec<ReadyPool> = cluster.planned_pools().collect();
        let mut planner = ResourcePlanner {
            now,
            cluster,
            local,
            purpose,
            yielding_job: None,
            order: QueueOrder::new(now, cluster),
            ready: ReadyTasks::default(),
            machines: MachineTable::new(cluster, &pools, local, purpose),
            reservations: ReservationTable::default(),
            limit_usage: HeldResources::default(),
            misses: BTreeMap::new(),
            victims: preempt::PlannedVictims::default(),
            starts_left: local.map_or(STARTS_MAX, |local| local.starts_max),
            plan: SchedulingPlan::default(),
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
            self.ready.record_start(task.record);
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

    fn run(mut self) -> ResourcePlanner<'a> {
        if self.purpose == PlanPurpose::Dispatch && !self.machines.has_room() {
            self.plan.has_waiting = !self.pools.is_empty();
            return self;
        }

        self.order.fill(&self.pools);
        while self.starts_left > 0
            && let Some(entry) = self.order.next()
        {
            let outcome = self.serve(entry);
            if self.misses.get(&entry.user).is_none_or(|misses| *misses < MISSES_MAX) {
                self.order.settle(entry, outcome);
            }
        }
        self
    }

    /// Starts the job's next task, or notes why the task waits.
    fn serve(&mut self, entry: OrderEntry) -> TurnOutcome {
        let view = self.pools[entry.pool];
        let Some(mut task) = self.ready.next(self.cluster, &view, entry.job) else {
            return TurnOutcome::Finished;
        };
        if let Some(machine) = view.avoided_machine(task.record, self.now) {
            task.avoid(machine);
        }

        let too_wide = TurnOutcome::TooWide(task.width());
        if task.is_typical && self.order.is_known_too_wide(entry, task.width()) {
            return self.wait(entry, &task, TurnOutcome::Waits);
        }
        if self.is_limit_reached(&task) {
            return self.wait(entry, &task, too_wide);
        }
        if !view.pool.spec.follows_machines && self.cluster.instances(task.record.key).is_some() {
            return self.serve_on_empty_nodes(entry, &task);
        }

        // Before this task starts, let the blocked tasks ahead of it make their reservations.
        let mut sites = self.best_sites(entry, &task);
        if sites.is_some() && !task.is_plain() && self.reserve_for_blocked() {
            sites = self.best_sites(entry, &task);
        }

        let Some(sites) = sites else { return self.block(entry, &task, too_wide) };
        let is_restricted = sites.iter().any(|site| self.machines.is_restricted(*site, &task));
        let sites = if is_restricted { self.backfill_sites(entry, &task) } else { Some(sites) };
        if let Some(sites) = sites {
            let chosen = self.choose_task(entry, &task, &sites);
            return self.start(entry, &chosen, &sites);
        }

        let length = task.run_time_rank(&self.cluster.estimate(entry.job, self.now));
        // A worker's end is compared with successful runs alone, so a job whose failed runs rank it
        // as longer may still fit.
        if length.basis == EstimateBasis::Job && self.machines.has_ending_worker() {
            return self.block(entry, &task, TurnOutcome::Waits);
        }
        self.block(entry, &task, TurnOutcome::TooLong(task.width(), length))
    }

    /// Serves a multi-node task in a pool of slots. If the task waits, its dispatcher gathers nodes
    /// for it.
    fn serve_on_empty_nodes(&mut self, entry: OrderEntry, task: &WaitingTask<'a>) -> TurnOutcome {
        let held = self.order.held(task.record.account, task.owner);
        let fitting = self.machines.fitting_sites(&self.pools[entry.pool], entry, task, held);
        let nodes = fitting.into_iter().map(|site| self.machines.node(site).record.key);
        let mut nodes: Vec<NodeKey> =
            self.cluster.gang_nodes(task.record.key, nodes).take(task.machines.into()).collect();
        if nodes.len() < task.machines.into() {
            return self.wait(entry, task, TurnOutcome::TooWide(task.width()));
        }

        nodes.sort_by_key(|node| Some(*node) != task.record.preferred_node());
        let sites: Vec<SiteIndex> =
            nodes.into_iter().filter_map(|node| self.machines.site_of(node)).collect();
        self.start(entry, task, &sites)
    }

    fn best_sites(&mut self, entry: OrderEntry, task: &WaitingTask<'a>) -> Option<Vec<SiteIndex>> {
        let near = self.local.map_or(&[][..], |local| local.near.for_task(task.record.key));
        let held = self.order.held(task.record.account, task.owner);
        let mut sites =
            self.machines.best_sites(&self.pools[entry.pool], entry, task, held, near)?;

        if let [site] = &mut sites[..] {
            *site = self.spread_download(entry, task, *site);
        }
        Some(sites)
    }

    /// Returns the task that starts on the sites that were found for its job's `oldest` task.
    fn choose_task(
        &self,
        entry: OrderEntry,
        oldest: &WaitingTask<'a>,
        sites: &[SiteIndex],
    ) -> WaitingTask<'a> {
        let (Some(local), &[site]) = (self.local, sites) else { return *oldest };
        let view = &self.pools[entry.pool];
        let node = self.machines.node(site).record.key;

        let is_taken = |task: TaskKey| self.ready.is_started(task);
        let chosen =
            local.inputs.choose_task(self.cluster, view, oldest.record.key, node, is_taken);
        if chosen == oldest.record.key {
            return *oldest;
        }
        view.waiting_task(chosen).unwrap_or(*oldest)
    }

    /// Handles a task that can start nowhere now: it is divided, preempts other tasks, or reserves
    /// machines and waits with `outcome`.
    fn block(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        outcome: TurnOutcome,
    ) -> TurnOutcome {
        if task.ranks.is_some() {
            return self.serve_in_parts(entry, task, outcome);
        }

        let view = self.pools[entry.pool];
        if !self.machines.could_start(
            &view,
            entry.pool,
            task,
            self.order.held(task.record.account, task.owner),
        ) {
            return self.wait(entry, task, outcome);
        }

        if task.is_plain() {
            self.machines.promise_next_slots(&view, entry.pool, task);
            return self.wait(entry, task, outcome);
        }

        if self.purpose == PlanPurpose::MakeRoom
            && let Some(sites) = self.preempt_on_sites(entry, task)
        {
            return self.start(entry, task, &sites);
        }

        let counts_slots = !view.pool.spec.follows_machines;
        if counts_slots && self.lacks_only_slots(entry, task) {
            self.plan.short_of_slots.insert(entry.job);
        }

        self.reservations.record_blocked(entry, *task);
        // The dispatcher must know reserved slots even if no later task fits, because it prefetches
        // tasks.
        let collects_slots = counts_slots && (task.needs.slots > 1 || task.needs.is_alone);
        if self.purpose != PlanPurpose::Dispatch || collects_slots {
            self.reserve_for_blocked();
        }

        self.wait(entry, task, outcome)
    }

    fn lacks_only_slots(&self, entry: OrderEntry, task: &WaitingTask<'a>) -> bool {
        let mut sites = self.machines.suitable_sites(&self.pools[entry.pool], entry.pool, task);
        sites.any(|site| {
            task.fits_in(self.machines.node(site), &self.machines.free(site))
                && self.may_start(task, site, self.now)
        })
    }

    /// Passes a task. `outcome` is returned only if it holds for the task's equals too.
    fn wait(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        outcome: TurnOutcome,
    ) -> TurnOutcome {
        self.plan.has_waiting = true;
        *self.misses.entry(entry.user).or_default() += 1;
        if entry.is_overdue() {
            // Charge this task's units of named limits now, so that no later task takes them.
            let site = self
                .machines
                .suitable_sites(&self.pools[entry.pool], entry.pool, &task.part(1))
                .next();
            self.charge(entry.pool, task, site);
        }

        self.ready.skip(task);
        if task.is_typical { outcome } else { TurnOutcome::Waits }
    }

    fn is_limit_reached(&self, task: &WaitingTask) -> bool {
        let allocated = |name: &String| self.limit_usage.limits.get(name).copied().unwrap_or(0);
        task.limits.iter().any(|name| self.cluster.limit_reached(name, allocated(name)).is_some())
    }

    /// Adds a task to the usage of its named concurrency limits and of its owner.
    fn charge(&mut self, pool: usize, task: &WaitingTask<'a>, primary: Option<SiteIndex>) {
        let view = &self.pools[pool];
        let work = primary
            .map(|site| view.task_work(task, self.machines.node(site).record.key))
            .unwrap_or_default();
        self.charge_work(pool, task, work);
    }

    fn charge_work(&mut self, pool: usize, task: &WaitingTask<'a>, work: HeldAmounts) {
        self.limit_usage.take(work, task.limits, 1);
        self.order.charge(&self.pools[pool], task.owner, work, task.limits, 1);
    }

    fn start(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        sites: &[SiteIndex],
    ) -> TurnOutcome {
        self.charge_reservations(task, sites);
        let slots = sites.iter().map(|site| self.machines.book(*site, task)).max().unwrap_or(0);
        self.charge(entry.pool, task, sites.first().copied());
        self.record_start(entry, task, sites, slots, Vec::new())
    }

    /// Adds a task to the plan, once its resources are booked and charged.
    fn record_start(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        sites: &[SiteIndex],
        slots: u16,
        ranks: Vec<u32>,
    ) -> TurnOutcome {
        self.ready.record_start(task.record);
        let pool = self.pools[entry.pool].pool.key;
        if self.local.is_none_or(|local| local.pool == pool) {
            self.starts_left -= 1;
        }

        let nodes = sites.iter().map(|site| self.machines.node(*site).record.key).collect();
        self.plan.starts.push(PlannedStart {
            pool,
            job: entry.job,
            task: task.record.key,
            nodes,
            ranks,
            slots,
            priority: entry.priority(),
        });
        TurnOutcome::Started { slots: u64::from(slots) * sites.len() as u64 }
    }
}
