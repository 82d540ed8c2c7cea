//! Tracks the free resources of each machine during one plan, and finds the machine that fits a
//! task best.
//!
//! A *site* is a node of a pool. Sites of several pools share a machine, and draw on the same free
//! resources.

use super::{LocalView, PlanPurpose};
use crate::scheduling::order::{OrderEntry, ShapeKey};
use crate::scheduling::resources_and_slots::Footprint;
use crate::state::people::HeldResources;
use crate::state::planner_view::{PlannedNode, WaitingTask};
use crate::state::query::ReadyPool;
use crate::state::{AwaitedEnd, Cluster, TaskPlace, TaskRecord};
use lote_types::model::{FillType, HostKey, NodeKey, Resources};
use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

pub(super) type SiteIndex = usize;

struct NodeSite<'a> {
    node: PlannedNode<'a>,
    machine: usize,
    free_slots: u32,
    /// False in a pool of machines, where the claims of cores stand for the slots.
    counts_slots: bool,
    /// Whether a plain task that is ahead in the order takes the next free slot, so that no later
    /// task can count on this node.
    is_promised: bool,
}

/// The sites of one pool.
struct PoolSites {
    all: Range<SiteIndex>,
    /// The sites that had free resources when the plan began.
    open: Vec<SiteIndex>,
}

/// A task that this plan has added to a machine.
struct Booking<'a> {
    task: &'a TaskRecord,
    site: SiteIndex,
    footprint: Footprint,
}

pub(super) struct PlannedMachine<'a> {
    /// One of the hosts (workers) that run on the machine.
    pub host: HostKey,
    /// The resources in use: the claims in the state plus the claims that this plan has added.
    pub used: Resources,
    booked: Vec<Booking<'a>>,
    pub reservations: Vec<MachineReservation>,
    /// Whether a preempted task is still ending on the machine; found when it is first needed.
    has_ending_victim: OnceCell<bool>,
}

/// A reservation that holds a machine, and the resources that it leaves spare there.
#[derive(Debug, Clone, Copy)]
pub(super) struct MachineReservation {
    /// The index of the reservation.
    pub reservation: usize,
    /// The resources that will be free even after the reserving task has started.
    pub spare: Footprint,
    /// The site on which the reserving task will start.
    pub site: SiteIndex,
    /// Whether the reserving task needs several slots. If it needs one, it gets the next by its
    /// place in the order.
    pub collects_slots: bool,
    /// The cores that the reserving task leaves for each spare GPU. They are not part of `spare`.
    pub cores_per_gpu: u32,
}

impl MachineReservation {
    /// How much of `spare` a task with this footprint uses.
    pub fn spare_usage(&self, mut footprint: Footprint) -> Footprint {
        let gpu_cores = self.cores_per_gpu.saturating_mul(footprint.resources.gpus);
        footprint.resources.cores = footprint.resources.cores.saturating_sub(gpu_cores);
        footprint
    }

    /// Whether the task could delay the reservation by starting on `site`, which is on the same
    /// machine.
    pub fn restricts(&self, task: &WaitingTask, site: SiteIndex) -> bool {
        !task.is_plain() || (self.collects_slots && self.site == site)
    }
}

/// Sort key for how well a site (a node) fits a task; lower is better. Fields are compared in
/// order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SiteRank {
    /// Whether the machine is reserved, has a drain planned, or has a worker with an end time.
    is_restricted: bool,
    /// Whether the task prefers another node, because the task names that node or ran there before.
    lacks_affinity: bool,
    is_unprepared: bool,
    /// Whether the task would occupy a machine with GPUs although the task needs none.
    wastes_gpu_machine: bool,
    /// Whether the task would leave free GPUs without a core or memory to use them with.
    strands_gpus: bool,
    /// The node's position in the task's data locality ranking.
    distance: usize,
    fit: Fit,
    site: SiteIndex,
}

/// How closely a task fits a site; lower is better. Only sites of one pool are compared, and they
/// all have the same variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// In a pool with one node per machine, the task takes the machine that it leaves fullest,
    /// among those with the fewest GPUs.
    Machine {
        gpus: u32,
        remaining_gpus: u32,
        remaining_cores: u32,
        remaining_memory_mib: u64,
    },
    Pack {
        free_slots: u32,
    },
    Spread {
        free_slots: Reverse<u32>,
    },
}

/// The minimum free memory that a machine needs for its free GPUs to count as usable.
const MEMORY_FOR_GPU_MIB: u64 = 4_096;

/// The sites that fit tasks with identical requirements, best first. An entry may be stale, so it
/// is rechecked before use.
type SiteRanking = BinaryHeap<Reverse<SiteRank>>;

/// The requirements by which tasks share a [`SiteRanking`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RankingKey {
    shape: ShapeKey,
    slots: u16,
    machines: u16,
}

pub(super) struct MachineTable<'a> {
    cluster: &'a Cluster,
    purpose: PlanPurpose,
    sites: Vec<NodeSite<'a>>,
    by_node: BTreeMap<NodeKey, SiteIndex>,
    machines: Vec<PlannedMachine<'a>>,
    pools: Vec<PoolSites>,
    has_sized_pool: bool,
    rankings: BTreeMap<RankingKey, SiteRanking>,
}

impl<'a> MachineTable<'a> {
    pub fn new(
        cluster: &'a Cluster,
        pools: &[ReadyPool<'a>],
        local: Option<&LocalView>,
        purpose: PlanPurpose,
    ) -> MachineTable<'a> {
        let mut table = MachineTable {
            cluster,
            purpose,
            sites: Vec::new(),
            by_node: BTreeMap::new(),
            machines: Vec::new(),
            pools: Vec::new(),
            has_sized_pool: false,
            rankings: BTreeMap::new(),
        };
        let mut by_host = BTreeMap::new();

        for view in pools {
            let first_site = table.sites.len();
            let mut open_sites = Vec::new();
            let follows_machines = view.pool.spec.follows_machines;

            for node in view.planned_nodes() {
                let free_slots = match local.filter(|local| local.pool == view.pool.key) {
                    Some(local) => (local.free_slots)(node.record.key),
                    None => Some(u32::from(node.record.slots).saturating_sub(node.held_slots)),
                };
                let Some(free_slots) = free_slots else { continue };

                let machine = *by_host.entry(node.machine).or_insert_with(|| {
                    table.machines.push(PlannedMachine {
                        host: node.machine,
                        used: node.taken,
                        booked: Vec::new(),
                        reservations: Vec::new(),
                        has_ending_victim: OnceCell::new(),
                    });
                    table.machines.len() - 1
                });

                if free_slots > 0 && (!follows_machines || node.taken.cores < node.has.cores) {
                    open_sites.push(table.sites.len());
                }
                table.by_node.insert(node.record.key, table.sites.len());
                table.sites.push(NodeSite {
                    node,
                    machine,
                    free_slots,
                    counts_slots: !follows_machines,
                    is_promised: false,
                });
            }

            table.has_sized_pool |= !follows_machines;
            table.pools.push(PoolSites { all: first_site..table.sites.len(), open: open_sites });
        }

        table
    }

    /// Whether planning is worthwhile. Always true with a pool of an Azure VM size, whose
    /// dispatcher must learn which jobs lack slots.
    pub fn has_room(&self) -> bool {
        self.has_sized_pool || self.pools.iter().any(|pool| !pool.open.is_empty())
    }

    pub fn site_of(&self, node: NodeKey) -> Option<SiteIndex> {
        self.by_node.get(&node).copied()
    }

    pub fn node(&self, site: SiteIndex) -> &PlannedNode<'a> {
        &self.sites[site].node
    }

    pub fn machine(&self, site: SiteIndex) -> &PlannedMachine<'a> {
        &self.machines[self.sites[site].machine]
    }

    pub fn machine_mut(&mut self, site: SiteIndex) -> &mut PlannedMachine<'a> {
        &mut self.machines[self.sites[site].machine]
    }

    /// All resources of the site's machine, and all slots of its node.
    pub fn capacity(&self, site: SiteIndex) -> Footprint {
        let node = self.node(site);
        Footprint { resources: node.has, slots: node.record.slots.into() }
    }

    /// The part of the [capacity](MachineTable::capacity) of `reference_site` that the task takes
    /// if it runs on `site`, on the same machine.
    pub fn footprint(
        &self,
        task: &WaitingTask,
        site: SiteIndex,
        reference_site: SiteIndex,
    ) -> Footprint {
        let NodeSite { node, counts_slots, .. } = &self.sites[site];
        let slots = if *counts_slots && site == reference_site {
            task.needs.slots(node.record.slots)
        } else {
            0
        };
        Footprint { resources: task.claim(node), slots: slots.into() }
    }

    /// The tasks that hold a part of the site's capacity, including those that this plan has added.
    pub fn holders(&self, site: SiteIndex) -> Vec<(&'a TaskRecord, Footprint)> {
        let cluster = self.cluster;
        let mut slots = BTreeMap::new();
        if self.sites[site].counts_slots {
            let attempts = cluster.attempts_on(self.node(site).record.key);
            slots.extend(attempts.map(|assigned| (assigned.attempt.task, assigned.slots)));
        }

        let machine = self.machine(site);
        let mut holders = Vec::new();
        for (task, resources) in cluster.claims_on_machine(machine.host) {
            holders.push((
                task,
                Footprint { resources, slots: slots.remove(&task.key).unwrap_or(0).into() },
            ));
        }
        for (plain, slots) in slots {
            holders.extend(cluster.task(plain).map(|task| (task, Footprint::from_slots(slots))));
        }

        for &Booking { task, site: booked_site, footprint } in &machine.booked {
            holders.push((
                task,
                if booked_site == site { footprint } else { Footprint { slots: 0, ..footprint } },
            ));
        }
        holders
    }

    /// Counts the room of preempted tasks as free.
    pub fn release(&mut self, site: SiteIndex, freed: Footprint) {
        self.sites[site].free_slots += freed.slots;
        let machine = self.machine_mut(site);
        machine.used = machine.used.minus(&freed.resources);
    }

    /// Notes that a waiting plain task takes the next slot that comes free, if one slot is enough
    /// for it.
    pub fn promise_next_slots(&mut self, view: &ReadyPool, pool: usize, task: &WaitingTask) {
        if task.needs.slots > 1 || task.needs.is_alone {
            return;
        }
        for site in &mut self.sites[self.pools[pool].all.clone()] {
            site.is_promised = site.is_promised || view.suits(task, &site.node);
        }
    }

    pub fn is_promised(&self, site: SiteIndex) -> bool {
        self.sites[site].is_promised
    }

    pub fn free(&self, site: SiteIndex) -> Resources {
        self.node(site).has.minus(&self.machine(site).used)
    }

    pub fn pool_sites(&self, pool: usize) -> Range<SiteIndex> {
        self.pools[pool].all.clone()
    }

    /// The pool's sites that had free resources when the plan began.
    pub fn open_sites(&self, pool: usize) -> &[SiteIndex] {
        &self.pools[pool].open
    }

    /// Whether the site has the free resources for a task that takes one slot.
    pub fn fits_now(&self, task: &WaitingTask, site: SiteIndex) -> bool {
        self.sites[site].free_slots > 0
            && task.fits_in(self.node(site), &self.free(site))
            && !self.must_wait_for_victims(task, site)
    }

    /// No preemptible task starts on a machine while a preempted task is ending there. Victims exit
    /// one by one, so each could otherwise take its room back before the waiting job fits. Other
    /// plans ignore this short delay, or they would seek further victims elsewhere.
    fn must_wait_for_victims(&self, task: &WaitingTask, site: SiteIndex) -> bool {
        if self.purpose != PlanPurpose::Dispatch || !task.is_preemptible {
            return false;
        }

        // A multi-node task is ready again while its parts on further machines are still ending.
        let is_victim = |holder: &TaskRecord| {
            holder.ending == Some(AwaitedEnd::Requeue) || holder.place == TaskPlace::Ready
        };
        let machine = self.machine(site);
        *machine.has_ending_victim.get_or_init(|| {
            self.cluster.claims_on_machine(machine.host).any(|(holder, _)| is_victim(holder))
        })
    }

    /// Whether the site's machine is reserved, has a drain planned or has a worker with an end
    /// time, so that only backfilling may start the task there.
    pub fn is_restricted(&self, site: SiteIndex, task: &WaitingTask) -> bool {
        self.machine(site).reservations.iter().any(|reserved| reserved.restricts(task, site))
            || (self.node(site).drains_at.is_some() && !task.is_plain())
            || self.node(site).worker_end.is_some()
    }

    /// Whether any node has a worker with an end time.
    pub fn has_ending_worker(&self) -> bool {
        self.sites.iter().any(|site| site.node.worker_end.is_some())
    }

    /// Returns the pool's sites (nodes) on which the task could run if they were idle.
    pub fn suitable_sites(
        &self,
        view: &ReadyPool,
        pool: usize,
        task: &WaitingTask,
    ) -> impl Iterator<Item = SiteIndex> {
        self.pools[pool].all.clone().filter(move |site| view.suits(task, self.node(*site)))
    }

    /// Whether the task could start on idle machines: the machines are large enough, and the limits
    /// of the task's owner allow the start.
    pub fn could_start(
        &self,
        view: &ReadyPool,
        pool: usize,
        task: &WaitingTask,
        held: &HeldResources,
    ) -> bool {
        let is_allowed =
            |site: &SiteIndex| view.allows_task(task, self.node(*site).record.key, held);
        self.suitable_sites(view, pool, task)
            .filter(is_allowed)
            .nth(usize::from(task.machines) - 1)
            .is_some()
    }

    fn has_resources(
        &self,
        view: &ReadyPool,
        site: SiteIndex,
        task: &WaitingTask,
        held: &HeldResources,
    ) -> bool {
        let node = self.node(site);
        task.fits_in(node, &self.free(site))
            && view.suits(task, node)
            && view.allows_task(task, node.record.key, held)
    }

    /// Ranks a site for a task, ignoring the task's node preferences; `None` if the task does not
    /// fit there now.
    fn rank(
        &self,
        view: &ReadyPool,
        site: SiteIndex,
        task: &WaitingTask,
        held: &HeldResources,
    ) -> Option<SiteRank> {
        let NodeSite { node, free_slots, .. } = &self.sites[site];
        let has_slots = u32::from(task.needs.slots(node.record.slots)) <= *free_slots
            && (node.is_empty || !task.needs.is_alone);
        if !has_slots
            || !self.has_resources(view, site, task, held)
            || self.must_wait_for_victims(task, site)
        {
            return None;
        }

        let claim = task.claim(node);
        let spec = &view.pool.spec;
        let remaining = self.free(site).minus(&claim);
        let wastes_gpu_machine = spec.follows_machines && claim.gpus == 0 && node.has.gpus > 0;
        let for_gpus = Resources {
            cores: remaining.gpus,
            memory_mib: u64::from(remaining.gpus) * MEMORY_FOR_GPU_MIB,
            gpus: 0,
        };

        Some(SiteRank {
            is_restricted: self.is_restricted(site, task),
            lacks_affinity: true,
            is_unprepared: !task.is_typical && !view.is_prepared(task.record.job, node.record.key),
            wastes_gpu_machine,
            strands_gpus: wastes_gpu_machine && !for_gpus.fit_in(&remaining),
            distance: usize::MAX,
            fit: match spec.fill_type {
                _ if spec.follows_machines => Fit::Machine {
                    gpus: node.has.gpus,
                    remaining_gpus: remaining.gpus,
                    remaining_cores: remaining.cores,
                    remaining_memory_mib: remaining.memory_mib,
                },
                FillType::Pack => Fit::Pack { free_slots: *free_slots },
                FillType::Spread => Fit::Spread { free_slots: Reverse(*free_slots) },
            },
            site,
        })
    }

    /// Whether the task fits on `site` now, and `best` is preferred only for fit or locality.
    pub fn differs_only_in_fit(
        &self,
        view: &ReadyPool,
        task: &WaitingTask,
        held: &HeldResources,
        site: SiteIndex,
        best: SiteIndex,
    ) -> bool {
        let ranks = self.rank(view, site, task, held).zip(self.rank(view, best, task, held));
        task.record.preferred_node().is_none()
            && ranks.is_some_and(|(rank, best)| {
                SiteRank { fit: best.fit, site: best.site, ..rank } <= best
            })
    }

    /// Calls `read` with the site ranking for this task. Tasks with identical requirements share a
    /// cached ranking, so each checks few sites.
    fn with_ranking<T>(
        &mut self,
        view: &ReadyPool,
        entry: OrderEntry,
        task: &WaitingTask,
        held: &HeldResources,
        read: impl FnOnce(&Self, &mut SiteRanking) -> T,
    ) -> T {
        let key = task.is_typical.then_some(RankingKey {
            shape: entry.shape(),
            slots: task.needs.slots,
            machines: task.machines,
        });
        let mut ranking = key.and_then(|key| self.rankings.remove(&key)).unwrap_or_else(|| {
            self.pools[entry.pool]
                .open
                .iter()
                .filter_map(|site| self.rank(view, *site, task, held))
                .map(Reverse)
                .collect()
        });

        let result = read(self, &mut ranking);
        self.rankings.extend(key.map(|key| (key, ranking)));
        result
    }

    /// Returns the sites (nodes) on which the task fits best now, as many as the task needs. `near`
    /// lists the nodes that hold most of the task's input.
    pub fn best_sites(
        &mut self,
        view: &ReadyPool,
        entry: OrderEntry,
        task: &WaitingTask,
        held: &HeldResources,
        near: &[NodeKey],
    ) -> Option<Vec<SiteIndex>> {
        let site_count = usize::from(task.machines);
        let mut best = self.with_ranking(view, entry, task, held, |machines, ranking| {
            let mut best = Vec::with_capacity(site_count);
            while best.len() < site_count
                && let Some(Reverse(cached)) = ranking.pop()
            {
                match machines.rank(view, cached.site, task, held) {
                    Some(rank) if rank <= cached => best.push(rank),
                    worse => ranking.extend(worse.map(Reverse)),
                }
            }
            ranking.extend(best.iter().copied().map(Reverse));
            best
        });

        if let [only] = &mut best[..]
            && site_count == 1
        {
            let rank = |node: NodeKey| {
                self.site_of(node)
                    .filter(|site| self.pools[entry.pool].all.contains(site))
                    .and_then(|site| self.rank(view, site, task, held))
            };
            let affinity_rank = task
                .record
                .preferred_node()
                .and_then(rank)
                .map(|rank| SiteRank { lacks_affinity: false, ..rank });
            let near = near
                .iter()
                .zip(0..)
                .filter_map(|(node, distance)| Some(SiteRank { distance, ..rank(*node)? }));
            *only = near.chain(affinity_rank).fold(*only, SiteRank::min);
        }

        (best.len() == site_count).then(|| best.into_iter().map(|rank| rank.site).collect())
    }

    /// All sites on which the task fits now, best first.
    pub fn fitting_sites(
        &mut self,
        view: &ReadyPool,
        entry: OrderEntry,
        task: &WaitingTask,
        held: &HeldResources,
    ) -> Vec<SiteIndex> {
        self.with_ranking(view, entry, task, held, |machines, ranking| {
            let mut ranks: Vec<SiteRank> = ranking
                .drain()
                .filter_map(|Reverse(cached)| machines.rank(view, cached.site, task, held))
                .collect();
            ranks.sort_unstable();
            ranking.extend(ranks.iter().copied().map(Reverse));
            ranks.into_iter().map(|rank| rank.site).collect()
        })
    }

    /// Adds the task's claim to the site's machine.
    pub fn book_claim(&mut self, site: SiteIndex, task: &WaitingTask<'a>) {
        let footprint = self.footprint(task, site, site);
        let machine = self.machine_mut(site);
        machine.used = machine.used.plus(&footprint.resources);
        machine.booked.push(Booking { task: task.record, site, footprint });
    }

    /// Allocates the task's resources and slots on a site (a node). Returns the number of slots.
    pub fn book(&mut self, site: SiteIndex, task: &WaitingTask<'a>) -> u16 {
        self.book_claim(site, task);
        let NodeSite { node, free_slots, .. } = &mut self.sites[site];
        let slots = task.needs.slots(node.record.slots);
        *free_slots = free_slots.saturating_sub(slots.into());
        slots
    }
}
