//! Reservations: a task that fits nowhere reserves the machines on which it can start soonest.
//! `backfill` says which other tasks may still start there.
//!
//! End times come from time limits, or from estimates for tasks without a limit. An overdue job
//! relies on time limits alone if they are enough to give it a start. So does any job that they
//! give a start within a few hours, if its sooner start would rest on a guess.

use super::ResourcePlanner;
use super::backfill::BackfillWindow;
use super::free_resources::{MachineReservation, SiteIndex};
use super::free_resources_over_time::{Certainty, EarliestFit, ResourceRelease, Timeline};
use crate::scheduling::order::OrderEntry;
use crate::scheduling::resources_and_slots::Footprint;
use crate::state::TaskRecord;
use crate::state::attempts::preemption::RUN_BEFORE_PREEMPTION_MS;
use crate::state::people::run_time_estimates::RunTimeEstimate;
use crate::state::planner_view::WaitingTask;
use lote_types::model::{HostKey, JobKey, Resources, TaskKey, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of simultaneous reservations in total.
const RESERVATIONS_MAX: usize = 8;
/// Maximum number of simultaneous reservations per user. Those on remotes are counted separately.
const RESERVATIONS_PER_USER_MAX: usize = 2;
/// Maximum number of blocked tasks that a plan considers for a reservation.
const BLOCKED_MAX: usize = 64;
/// A start that time limits guarantee within this time beats a sooner one that rests on a guess.
/// With a longer time, jobs in simulated labs waited longer on average.
const GUARANTEE_PREFERRED_MS: u64 = 4 * 3_600_000;

/// Machines that are reserved for a waiting task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskReservation {
    pub job: JobKey,
    pub task: TaskKey,
    pub hosts: Vec<HostKey>,
    /// The task's claim on each of `hosts`.
    pub claims: Vec<Resources>,
    /// When all reserved machines have room; `None` if the end of a task in the way is only
    /// guessed.
    pub start: Option<Timestamp>,
    /// The time by which backfilled tasks must end: `start`, or else an assumption.
    pub needed_from: Timestamp,
    /// Whether `start` depends on estimates, because tasks in the way have no time limit.
    pub is_estimate: bool,
    pub is_overdue: bool,
    /// The last running task that must end before the reserving task can start.
    pub after: Option<TaskKey>,
    /// A task in the way that has no time limit.
    pub unlimited: Option<TaskKey>,
}

#[derive(Default)]
pub(super) struct ReservationTable<'a> {
    pub list: Vec<TaskReservation>,
    /// The rules for backfilling before each reservation.
    pub backfill_windows: Vec<BackfillWindow<'a>>,
    /// The tasks that made the reservations.
    reserving_tasks: Vec<WaitingTask<'a>>,
    /// Tasks that fit nowhere and have not tried to reserve yet, in order.
    blocked: Vec<(OrderEntry, WaitingTask<'a>)>,
    considered: usize,
    /// The estimated run time of the tasks of each job that has been looked at.
    estimates: BTreeMap<JobKey, RunTimeEstimate>,
}

impl<'a> ReservationTable<'a> {
    pub fn record_blocked(&mut self, entry: OrderEntry, task: WaitingTask<'a>) {
        if self.considered < BLOCKED_MAX {
            self.considered += 1;
            self.blocked.push((entry, task));
        }
    }

    fn has_capacity_for(&self, task: &WaitingTask) -> bool {
        let has_same_owner = |other: &&WaitingTask| {
            (other.record.account, other.owner) == (task.record.account, task.owner)
                && other.has_same_remotes(task)
        };
        self.list.len() < RESERVATIONS_MAX
            && self.reserving_tasks.iter().filter(has_same_owner).count()
                < RESERVATIONS_PER_USER_MAX
    }
}

/// A site (a node) that a task could reserve.
pub(super) struct ReservationCandidate<'a> {
    /// The task, or its part on this site.
    part: WaitingTask<'a>,
    site: SiteIndex,
    timeline: Timeline,
    earliest_fit: EarliestFit,
}

/// The sites that a task reserves. The one that becomes free last comes first.
struct ChosenSites<'a> {
    candidates: Vec<ReservationCandidate<'a>>,
    /// Whether the sites were chosen by time limits alone, so that no estimate may delay the start.
    is_start_promised: bool,
}

impl<'a> ResourcePlanner<'a> {
    /// Makes reservations for the blocked tasks. Returns whether any reservation was made.
    pub(super) fn reserve_for_blocked(&mut self) -> bool {
        let previous_count = self.reservations.list.len();
        for (entry, task) in std::mem::take(&mut self.reservations.blocked) {
            if self.reservations.has_capacity_for(&task) {
                self.reserve(entry, task);
            }
        }
        self.reservations.list.len() > previous_count
    }

    fn reserve(&mut self, entry: OrderEntry, task: WaitingTask<'a>) {
        let Some(ChosenSites { candidates: chosen, is_start_promised }) =
            self.choose_sites(entry, &task)
        else {
            return;
        };

        let last = chosen[0].earliest_fit;
        let fits = chosen.iter().map(|candidate| candidate.earliest_fit);
        let least_certain = fits.min_by_key(|fit| Reverse(fit.certainty)).unwrap_or(last);
        let nodes = || chosen.iter().map(|candidate| self.machines.node(candidate.site));
        let reservation = TaskReservation {
            job: entry.job,
            task: task.record.key,
            hosts: nodes().map(|node| node.record.host).collect(),
            claims: chosen
                .iter()
                .zip(nodes())
                .map(|(candidate, node)| candidate.part.claim(node))
                .collect(),
            start: (least_certain.certainty < Certainty::Guess).then_some(last.at),
            needed_from: last.at,
            is_estimate: least_certain.certainty > Certainty::Guaranteed,
            is_overdue: entry.is_overdue(),
            after: last.after,
            unlimited: least_certain.unlimited,
        };

        let mut window = BackfillWindow::new(entry, &self.pools[entry.pool], is_start_promised);
        for ReservationCandidate { part, site, timeline, .. } in chosen {
            let free = timeline.free_at(last.at);
            let needs = self.required_free(&part, site, free);
            let spare = self.record_backfilled_tasks(
                &mut window,
                timeline.releases_until(last.at),
                free.minus(needs),
            );
            let collects_slots = needs.slots > 1;
            if collects_slots {
                self.plan.reserved_nodes.insert(self.machines.node(site).record.key);
            }

            let reserved = MachineReservation {
                reservation: self.reservations.list.len(),
                spare,
                site,
                collects_slots,
                cores_per_gpu: task.leaves_per_gpu(&needs.resources),
            };
            self.machines.machine_mut(site).reservations.push(reserved);
        }

        self.reservations.reserving_tasks.push(task);
        self.reservations.backfill_windows.push(window);
        self.reservations.list.push(reservation);
    }

    fn choose_sites(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
    ) -> Option<ChosenSites<'a>> {
        let is_available = |site: &SiteIndex| self.may_reserve(entry, task, *site);
        let smallest = task.part(1);
        let sites = self.machines.suitable_sites(&self.pools[entry.pool], entry.pool, &smallest);
        let sites: Vec<SiteIndex> = sites.filter(is_available).collect();
        if sites.len() < usize::from(task.machines) {
            return None;
        }

        let timelines: Vec<_> =
            sites.into_iter().map(|site| (site, self.timeline(entry, task, site))).collect();
        let by_limits: Vec<_> =
            timelines.iter().map(|(site, timeline)| (*site, timeline.by_time_limits())).collect();
        let promised_by = |latest: Timestamp| {
            let candidates = self.find_soonest_sites(entry, task, by_limits)?;
            let is_in_time = candidates[0].earliest_fit.at <= latest;
            is_in_time.then_some(ChosenSites { candidates, is_start_promised: true })
        };

        // A preemptible task reserves only room that is about to come free. Within its limits it
        // may wait for the protection of its victims to end, or a sweep of short tasks would starve
        // it.
        if task.yields_to_later_jobs {
            let wait_ms = if entry.claims_its_share() { RUN_BEFORE_PREEMPTION_MS } else { 0 };
            return promised_by(self.now.plus_ms(wait_ms));
        }

        let soonest = self.find_soonest_sites(entry, task, timelines);
        let rests_on_guess = soonest
            .iter()
            .flatten()
            .any(|candidate| candidate.earliest_fit.certainty >= Certainty::Guess);
        let promised = if entry.is_overdue() {
            promised_by(Timestamp::MAX)
        } else if rests_on_guess {
            promised_by(self.now.plus_ms(GUARANTEE_PREFERRED_MS))
        } else {
            None
        };
        promised.or(soonest.map(|candidates| ChosenSites { candidates, is_start_promised: false }))
    }

    /// Returns the sites on which the task can start soonest, as many as it needs. The one that
    /// becomes free last comes first.
    fn find_soonest_sites(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        timelines: Vec<(SiteIndex, Timeline)>,
    ) -> Option<Vec<ReservationCandidate<'a>>> {
        if task.ranks.is_some() {
            let mut parts =
                self.find_soonest_parts(entry, task, timelines.into_iter().collect())?;
            parts.sort_by_key(|candidate| Reverse(candidate.earliest_fit.at));
            return Some(parts);
        }

        let site_count = usize::from(task.machines);
        let mut candidates: Vec<_> = timelines
            .into_iter()
            .filter_map(|(site, timeline)| self.candidate(task, site, timeline))
            .collect();
        candidates.sort_by_key(|candidate| candidate.earliest_fit.at);
        let start = candidates.get(site_count - 1)?.earliest_fit.at;
        candidates.retain(|candidate| candidate.earliest_fit.at <= start);

        // Among the machines that are free in time, reserve the ones that become free last and are
        // smallest. The others can run more tasks until then.
        candidates.sort_by_key(|candidate| {
            let capacity = self.machines.node(candidate.site).has;
            (Reverse(candidate.earliest_fit.at), capacity.gpus, capacity.cores, capacity.memory_mib)
        });
        candidates.truncate(site_count);
        Some(candidates)
    }

    /// A machine has one reservation, because more would leave little to backfill. But a job that
    /// waits a week for the GPUs does not keep an overdue job from reserving the cores.
    fn may_reserve(&self, entry: OrderEntry, task: &WaitingTask, site: SiteIndex) -> bool {
        let has_gpus = |task: &WaitingTask| task.claim(self.machines.node(site)).gpus > 0;
        let is_open = match &self.machines.machine(site).reservations[..] {
            [] => true,
            [first] => {
                entry.is_overdue()
                    && has_gpus(&self.reservations.reserving_tasks[first.reservation])
                        != has_gpus(task)
            }
            _ => false,
        };
        is_open && !self.machines.is_promised(site)
    }

    /// Works out when the task could start on a site; `None` if it would then delay a drain or an
    /// earlier reservation.
    pub(super) fn candidate(
        &self,
        task: &WaitingTask<'a>,
        site: SiteIndex,
        timeline: Timeline,
    ) -> Option<ReservationCandidate<'a>> {
        let mut needs = self.required_free(task, site, Footprint::default());
        loop {
            let fit = timeline.earliest_fit(self.now, needs)?;

            // GPUs that are free by then may keep cores from the task.
            let revised_needs = self.required_free(task, site, timeline.free_at(fit.at));
            if revised_needs.fits_in(needs) {
                return self.may_start(task, site, fit.at).then_some(ReservationCandidate {
                    part: *task,
                    site,
                    timeline,
                    earliest_fit: fit,
                });
            }
            needs = revised_needs;
        }
    }

    /// How much of a site must be free for the task, at a time when `free` is.
    pub(super) fn required_free(
        &self,
        task: &WaitingTask,
        site: SiteIndex,
        free: Footprint,
    ) -> Footprint {
        let resources = task.needs_free(self.machines.node(site), free.resources.gpus);
        Footprint { resources, ..self.machines.footprint(task, site, site) }
    }

    fn timeline(&mut self, waiter: OrderEntry, task: &WaitingTask, site: SiteIndex) -> Timeline {
        let claim = task.claim(self.machines.node(site));
        let capacity = self.machines.capacity(site);
        let releases = self.machines.holders(site).into_iter().map(|(holder, footprint)| {
            let (at, certainty) = self.expected_release(holder, waiter, &claim);
            ResourceRelease { at, certainty, task: holder.key, footprint }
        });
        Timeline::new(capacity, releases.collect())
    }

    /// Returns when `holder` is expected to release its resources to a waiting task with this
    /// claim.
    fn expected_release(
        &mut self,
        holder: &TaskRecord,
        waiter: OrderEntry,
        claim: &Resources,
    ) -> (Timestamp, Certainty) {
        if self.yielding_job == Some(holder.job) {
            return (self.now, Certainty::Guaranteed);
        }

        let idle_until = self.cluster.reclaimable_from(holder, waiter.job);
        if self.is_leaving(holder) || idle_until.is_some_and(|until| until <= self.now) {
            return (self.now, Certainty::Guaranteed);
        }

        // A task that is about to start ends before an equal task that starts after it. Otherwise
        // each task of a sweep would let the next one backfill.
        let started = holder.running_since().unwrap_or(Timestamp(self.now.0.saturating_sub(1)));
        let by_limit = holder.time_limit_ms().map(|ms| started.plus_ms(ms));
        let gives_way =
            self.gives_way(holder, holder.running_since().unwrap_or(self.now), waiter, claim);
        let by_preemption = gives_way.then(|| started.plus_ms(RUN_BEFORE_PREEMPTION_MS));
        if let Some(end) = by_limit.into_iter().chain(by_preemption).min() {
            return (end.max(self.now), Certainty::Guaranteed);
        }

        // An idle task may still become busy again.
        if let Some(until) = idle_until {
            return (until, Certainty::Estimate);
        }

        let estimate = self.estimate(holder.job);
        let certainty = if !estimate.has_evidence_for(self.now.since_ms(started)) {
            Certainty::Assumption
        } else if estimate.is_guess {
            Certainty::Guess
        } else {
            Certainty::Estimate
        };
        (estimate.end(started, self.now), certainty)
    }

    pub(super) fn is_leaving(&self, holder: &TaskRecord) -> bool {
        holder.is_leaving_node() && !self.ready.is_started(holder.key)
    }

    pub(super) fn estimate(&mut self, job: JobKey) -> RunTimeEstimate {
        *self
            .reservations
            .estimates
            .entry(job)
            .or_insert_with(|| self.cluster.estimate(job, self.now))
    }
}
