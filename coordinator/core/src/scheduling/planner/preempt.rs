//! Preempts running tasks for a task that fits nowhere. `scheduling::victims` chooses them on each
//! machine.

use super::ResourcePlanner;
use super::free_resources::SiteIndex;
use super::rank_division::Division;
use crate::scheduling::order::OrderEntry;
use crate::scheduling::preemption_victims::{Candidate, Occupancy, PreemptionSet};
use crate::scheduling::resources_and_slots::Footprint;
use crate::state::TaskRecord;
use crate::state::attempts::preemption::{PreemptionGround, RUN_BEFORE_PREEMPTION_MS};
use crate::state::planner_view::WaitingTask;
use lote_types::model::{AttemptRef, HostKey, JobKey, Resources, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of waiting tasks for which one plan seeks tasks to preempt. Each search reads all
/// claims on the suitable machines.
const SEARCHES_MAX: usize = 16;
/// A task that cannot be preempted keeps its whole machine from large jobs. Each GPU of that machine
/// therefore counts as this much lost GPU time. In simulated labs, less left large jobs waiting,
/// and more lost too much work.
const BLOCKED_GPU_COST_MS: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct PlannedVictims {
    pub by_waiter: BTreeMap<JobKey, Vec<AttemptRef>>,
    chosen: BTreeSet<TaskKey>,
    /// The claims that this plan already counts as released.
    released: BTreeSet<(HostKey, TaskKey)>,
    searches: usize,
}

/// The preemptions that would make a task fit on one site (node).
struct SitePreemption {
    site: SiteIndex,
    preemption: PreemptionSet,
    /// The tasks that are already ending. Their room counts as free, to avoid needless preemptions.
    leaving: Vec<(TaskKey, Footprint)>,
}

impl<'a> ResourcePlanner<'a> {
    /// Whether `holder`, which started at `started`, is to be preempted for a waiting task with
    /// this claim. The state allows more, but the order must put the waiting job ahead of its
    /// victim, or the victim would take the room back.
    pub(super) fn gives_way(
        &self,
        holder: &TaskRecord,
        started: Timestamp,
        waiter: OrderEntry,
        claim: &Resources,
    ) -> bool {
        let borrowers = &self.order.borrowers;
        let exceeded_limits = || borrowers.exceeded_limits(self.cluster, holder);

        match self.cluster.preemption_ground(holder, started, waiter.job, borrowers) {
            None => false,
            Some(PreemptionGround::Outranked) => {
                !waiter.is_beyond_limit || exceeded_limits().is_some()
            }
            Some(PreemptionGround::BeyondLimit) if !waiter.is_preemptible() => true,
            Some(PreemptionGround::BeyondLimit) => {
                waiter.claims_its_share()
                    && exceeded_limits().is_some_and(|limits| limits.concern(claim))
            }
        }
    }

    /// Chooses victims on as many sites as the task needs, and returns these sites; `None` if too
    /// few tasks can be preempted.
    pub(super) fn preempt_on_sites(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
    ) -> Option<Vec<SiteIndex>> {
        self.victims.searches += 1;
        if self.victims.searches > SEARCHES_MAX {
            return None;
        }

        let sites = self.machines.suitable_sites(&self.pools[entry.pool], entry.pool, task);
        let sites = sites.filter(|site| {
            !self.machines.is_promised(*site) && self.may_start(task, *site, self.now)
        });
        let mut found: Vec<SitePreemption> =
            sites.filter_map(|site| self.find_site_preemption(entry, task, site)).collect();
        found.sort_by_cached_key(|found| {
            let preemption = &found.preemption;
            (preemption.highest_worth(), self.gpu_cost_ms(task, found), preemption.harm())
        });
        let best = found.get(..task.machines.into())?;

        self.preempt(entry, best);
        Some(best.iter().map(|found| found.site).collect())
    }

    /// The GPU time that the cluster loses if the task starts by this preemption.
    fn gpu_cost_ms(&self, task: &WaitingTask, found: &SitePreemption) -> u64 {
        let lost_ms = found.preemption.lost_gpu_ms(self.now);

        // A preemptible task gives way to large jobs, and most shells end soon.
        if task.is_preemptible || task.is_interactive() {
            return lost_ms;
        }

        let blocked_gpus = u64::from(self.machines.node(found.site).has.gpus);
        lost_ms.saturating_add(blocked_gpus * BLOCKED_GPU_COST_MS)
    }

    /// Like [`ResourcePlanner::preempt_on_sites`], for a task that may be divided. The parts take
    /// all free room first, so that few tasks are preempted.
    pub(super) fn preempt_for_parts(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
    ) -> Option<Division> {
        self.victims.searches += 1;
        if self.victims.searches > SEARCHES_MAX {
            return None;
        }

        let find_preemption = |part: &WaitingTask<'a>, site| {
            self.may_start(part, site, self.now)
                .then(|| self.find_site_preemption(entry, part, site))?
        };
        let view = &self.pools[entry.pool];
        let rank_capacity = |site, may_preempt: bool| {
            view.room_for_ranks(task, self.machines.node(site), |part| {
                find_preemption(part, site)
                    .is_some_and(|found| may_preempt || found.preemption.victims.is_empty())
            })
        };

        let mut ranks_by_site: BTreeMap<_, _> = self
            .machines
            .pool_sites(entry.pool)
            .map(|site| (site, rank_capacity(site, false)))
            .collect();
        let mut missing =
            ranks_by_site.values().fold(task.ranks?.count, |missing, rank_capacity| {
                missing.saturating_sub(*rank_capacity)
            });
        for (site, free) in &mut ranks_by_site {
            let gained = rank_capacity(*site, true).saturating_sub(*free).min(missing);
            *free += gained;
            missing -= gained;
        }

        let least_harmful = self.divide(entry, task, |part, site| {
            let node = self.machines.node(site);
            part.claim(node).fit_in(&task.part(ranks_by_site[&site]).claim(node))
                && ranks_by_site[&site] > 0
        });
        // That may need more machines than the task is allowed.
        let division = least_harmful.or_else(|| {
            self.divide(entry, task, |part, site| find_preemption(part, site).is_some())
        })?;

        let found: Option<Vec<_>> = division
            .iter()
            .map(|(site, ranks)| find_preemption(&task.part(*ranks), *site))
            .collect();
        self.preempt(entry, &found?);
        Some(division)
    }

    fn preempt(&mut self, entry: OrderEntry, chosen: &[SitePreemption]) {
        // Preempting only some of the victims would not let the task start.
        let mut victims = chosen.iter().flat_map(|found| &found.preemption.victims);
        let is_due = !victims.any(|victim| victim.is_protected);

        for SitePreemption { site, preemption, leaving } in chosen {
            let host = self.machines.machine(*site).host;
            for (task, footprint) in leaving {
                self.machines.release(*site, *footprint);
                self.victims.released.insert((host, *task));
            }

            self.machines.release(*site, preemption.freed);
            for attempt in preemption.attempts() {
                self.victims.released.insert((host, attempt.task));
                if self.victims.chosen.insert(attempt.task) && is_due {
                    self.victims.by_waiter.entry(entry.job).or_default().push(attempt);
                }
            }
        }
    }

    /// Returns `holder` as a candidate for preemption, if it gives way to the task on this site.
    fn preemption_candidate(
        &self,
        waiter: OrderEntry,
        task: &WaitingTask<'a>,
        site: SiteIndex,
        holder: &TaskRecord,
        footprint: Footprint,
    ) -> Option<Candidate> {
        let claim = task.claim(self.machines.node(site));
        let victim =
            self.cluster.victim_if(holder.attempt_ref(), waiter.job, |holder, started| {
                self.gives_way(holder, started, waiter, &claim)
            })?;

        // If the task takes its owner over a limit, the owner's own borrowers will be beyond it.
        let has_same_owner =
            holder.account == task.record.account && self.cluster.person(holder.job) == task.owner;
        let is_beyond_limit = self.order.borrowers.exceeded_limits(self.cluster, holder).is_some()
            || (has_same_owner && self.takes_owner_over_limit(waiter, task, site));
        let is_protected = self.now < victim.earliest();

        // A job waits for the protection of a task beyond a limit to end, rather than preempt a
        // task within one. Only a new job does so, or a sweep of short tasks could keep it waiting.
        let is_worth_waiting = is_beyond_limit
            && victim.idle_until.is_none()
            && self.now.since_ms(waiter.since) < RUN_BEFORE_PREEMPTION_MS;
        let candidate = Candidate { victim, footprint, is_beyond_limit, is_protected };
        (!is_protected || is_worth_waiting).then_some(candidate)
    }

    fn takes_owner_over_limit(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        site: SiteIndex,
    ) -> bool {
        let held = self.order.held(task.record.account, task.owner);
        let work = self.pools[entry.pool].task_work(task, self.machines.node(site).record.key);
        self.cluster.exceeds_user_limit(held.work.plus(work))
    }

    fn find_site_preemption(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        site: SiteIndex,
    ) -> Option<SitePreemption> {
        let host = self.machines.machine(site).host;
        let mut used = Footprint::default();
        let mut leaving = Vec::new();
        let mut candidates = Vec::new();
        for (holder, footprint) in self.machines.holders(site) {
            if self.victims.released.contains(&(host, holder.key)) {
                continue;
            }
            if self.is_leaving(holder) || self.victims.chosen.contains(&holder.key) {
                leaving.push((holder.key, footprint));
                continue;
            }

            used = used.plus(footprint);
            candidates.extend(self.preemption_candidate(entry, task, site, holder, footprint));
        }

        let capacity = self.machines.capacity(site);
        let occupancy = Occupancy::new(capacity, used, candidates);
        let mut needs = self.required_free(task, site, capacity.minus(used));
        loop {
            let preemption = occupancy.choose_victims(needs, |_| true)?;
            // The victims' GPUs may keep cores from the task.
            let revised_needs =
                self.required_free(task, site, capacity.minus(used.minus(preemption.freed)));
            if revised_needs.fits_in(needs) {
                return Some(SitePreemption { site, preemption, leaving });
            }
            needs = revised_needs;
        }
    }
}
