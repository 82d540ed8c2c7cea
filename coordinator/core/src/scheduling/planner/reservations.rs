//! Reservations: a task that fits nowhere reserves the machines on which it can start soonest.
//! `backfill` says which other tasks may still start there.
//!
//! End times come from time limits, or from estimates for tasks without a limit. An overdue job
//! relies on time limits alone if they are enough to give it a start.

use super::Planner;
use super::backfill::Gap;
use super::machines::{ReservedRoom, SiteIndex};
use super::timeline::{Certainty, Opening, Release, Timeline};
use crate::scheduling::footprint::Footprint;
use crate::scheduling::order::Turn;
use crate::state::TaskRecord;
use crate::state::people::estimates::Estimate;
use crate::state::planning::WaitingTask;
use crate::state::preemption::PREEMPTED_AFTER_MS;
use lote_types::model::{HostKey, JobKey, Resources, TaskKey, Timestamp};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of simultaneous reservations in total.
const RESERVATIONS_MAX: usize = 8;
/// Maximum number of simultaneous reservations per user.
const OF_USER_MAX: usize = 2;
/// Maximum number of blocked tasks that a plan considers for a reservation.
const BLOCKED_MAX: usize = 64;

/// Machines that are reserved for a waiting task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    pub job: JobKey,
    pub task: TaskKey,
    pub hosts: Vec<HostKey>,
    /// The task's claim on each of `hosts`.
    pub claims: Vec<Resources>,
    /// When all reserved machines have room; `None` if nothing is known about the end of a task in
    /// the way.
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
pub(super) struct Reservations<'a> {
    pub made: Vec<Reservation>,
    /// The rules for backfilling before each reservation.
    pub gaps: Vec<Gap<'a>>,
    /// The tasks that made the reservations.
    makers: Vec<WaitingTask<'a>>,
    /// Tasks that fit nowhere and have not tried to reserve yet, in order.
    blocked: Vec<(Turn, WaitingTask<'a>)>,
    considered: usize,
    /// The estimated run time of the tasks of each job that has been looked at.
    estimates: BTreeMap<JobKey, Estimate>,
}

impl<'a> Reservations<'a> {
    pub fn note_blocked(&mut self, turn: Turn, task: WaitingTask<'a>) {
        if self.considered < BLOCKED_MAX {
            self.considered += 1;
            self.blocked.push((turn, task));
        }
    }

    fn has_one_for(&self, task: &WaitingTask) -> bool {
        let is_own = |maker: &&WaitingTask| {
            (maker.record.account, maker.owner) == (task.record.account, task.owner)
        };
        self.made.len() < RESERVATIONS_MAX
            && self.makers.iter().filter(is_own).count() < OF_USER_MAX
    }
}

/// A site (a node) that a task could reserve.
pub(super) struct Candidate<'a> {
    /// The task, or its part on this site.
    part: WaitingTask<'a>,
    site: SiteIndex,
    timeline: Timeline,
    opening: Opening,
}

impl<'a> Planner<'a> {
    /// Makes reservations for the blocked tasks. Returns whether any reservation was made.
    pub(super) fn reserve_for_blocked(&mut self) -> bool {
        let before = self.reservations.made.len();
        for (turn, task) in std::mem::take(&mut self.reservations.blocked) {
            if self.reservations.has_one_for(&task) {
                self.reserve(turn, task);
            }
        }
        self.reservations.made.len() > before
    }

    fn reserve(&mut self, turn: Turn, task: WaitingTask<'a>) {
        let Some(chosen) = self.choose_sites(turn, &task) else { return };
        let last = chosen[0].opening;
        // A preemptible task reserves only the room that others are giving up now.
        if task.yields_to_later_jobs && last.at > self.now {
            return;
        }

        let openings = chosen.iter().map(|candidate| candidate.opening);
        let least_certain =
            openings.min_by_key(|opening| Reverse(opening.certainty)).unwrap_or(last);
        let nodes = || chosen.iter().map(|candidate| self.machines.node(candidate.site));
        let reservation = Reservation {
            job: turn.job,
            task: task.record.key,
            hosts: nodes().map(|node| node.record.host).collect(),
            claims: chosen
                .iter()
                .zip(nodes())
                .map(|(candidate, node)| candidate.part.claim(node))
                .collect(),
            start: (least_certain.certainty < Certainty::Assumption).then_some(last.at),
            needed_from: last.at,
            is_estimate: least_certain.certainty > Certainty::Bound,
            is_overdue: turn.is_overdue(),
            after: last.after,
            unlimited: least_certain.unlimited,
        };

        let mut gap = Gap::before(turn, &self.pools[turn.pool]);
        for Candidate { part, site, timeline, .. } in chosen {
            let free = timeline.free_at(last.at);
            let needs = self.needs_free(&part, site, free);
            let spare =
                self.note_passers(&mut gap, timeline.releases_until(last.at), free.minus(needs));
            let collects_slots = needs.slots > 1;
            if collects_slots {
                self.plan.reserved_nodes.insert(self.machines.node(site).record.key);
            }

            let room = ReservedRoom {
                reservation: self.reservations.made.len(),
                spare,
                site,
                collects_slots,
                cores_per_gpu: task.leaves_per_gpu(&needs.resources),
            };
            self.machines.machine_mut(site).reserved.push(room);
        }

        self.reservations.makers.push(task);
        self.reservations.gaps.push(gap);
        self.reservations.made.push(reservation);
    }

    /// Returns as many sites as the task needs. The one that becomes free last comes first.
    fn choose_sites(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Option<Vec<Candidate<'a>>> {
        let needs = usize::from(task.machines);
        let is_available = |site: &SiteIndex| self.may_reserve(turn, task, *site);
        let smallest = task.part(1);
        let sites = self.machines.suitable(&self.pools[turn.pool], turn.pool, &smallest);
        let sites: Vec<SiteIndex> = sites.filter(is_available).collect();
        if sites.len() < needs {
            return None;
        }

        let timelines: Vec<_> =
            sites.into_iter().map(|site| (site, self.timeline(turn, site))).collect();
        if task.ranks.is_some() {
            return self.choose_parts(turn, task, timelines);
        }

        let mut candidates = Vec::new();
        if turn.is_overdue() {
            candidates.extend(
                timelines.iter().filter_map(|(site, timeline)| {
                    self.candidate(task, *site, timeline.by_limits())
                }),
            );
        }
        if candidates.len() < needs {
            candidates = timelines
                .into_iter()
                .filter_map(|(site, timeline)| self.candidate(task, site, timeline))
                .collect();
        }

        candidates.sort_by_key(|candidate| candidate.opening.at);
        let start = candidates.get(needs - 1)?.opening.at;
        candidates.retain(|candidate| candidate.opening.at <= start);

        // Among the machines that are free in time, reserve the ones that become free last and are
        // smallest. The others can run more tasks until then.
        candidates.sort_by_key(|candidate| {
            let has = self.machines.node(candidate.site).has;
            (Reverse(candidate.opening.at), has.gpus, has.cores, has.memory_mib)
        });
        candidates.truncate(needs);
        Some(candidates)
    }

    /// Like [`Planner::choose_sites`], for a task that may be divided.
    fn choose_parts(
        &self,
        turn: Turn,
        task: &WaitingTask<'a>,
        timelines: Vec<(SiteIndex, Timeline)>,
    ) -> Option<Vec<Candidate<'a>>> {
        let by_limits = timelines.iter().map(|(site, timeline)| (*site, timeline.by_limits()));
        let promised = if turn.is_overdue() {
            self.soonest_parts(turn, task, by_limits.collect())
        } else {
            None
        };

        let mut parts =
            promised.or_else(|| self.soonest_parts(turn, task, timelines.into_iter().collect()))?;
        parts.sort_by_key(|candidate| Reverse(candidate.opening.at));
        Some(parts)
    }

    /// A machine has one reservation, because more would leave little to backfill. But a job that
    /// waits a week for the GPUs does not keep an overdue job from reserving the cores.
    fn may_reserve(&self, turn: Turn, task: &WaitingTask, site: SiteIndex) -> bool {
        let has_gpus = |task: &WaitingTask| task.claim(self.machines.node(site)).gpus > 0;
        let is_open = match &self.machines.machine(site).reserved[..] {
            [] => true,
            [first] => {
                turn.is_overdue()
                    && has_gpus(&self.reservations.makers[first.reservation]) != has_gpus(task)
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
    ) -> Option<Candidate<'a>> {
        let mut needs = self.needs_free(task, site, Footprint::default());
        loop {
            let opening = timeline.opening(self.now, needs)?;

            // GPUs that are free by then may keep cores from the task.
            let needs_then = self.needs_free(task, site, timeline.free_at(opening.at));
            if needs_then.fits_in(needs) {
                return self.may_start(task, site, opening.at).then_some(Candidate {
                    part: *task,
                    site,
                    timeline,
                    opening,
                });
            }
            needs = needs_then;
        }
    }

    /// How much of a site must be free for the task, at a time when `free` is.
    pub(super) fn needs_free(
        &self,
        task: &WaitingTask,
        site: SiteIndex,
        free: Footprint,
    ) -> Footprint {
        let resources = task.needs_free(self.machines.node(site), free.resources.gpus);
        Footprint { resources, ..self.machines.footprint(task, site, site) }
    }

    fn timeline(&mut self, waiter: Turn, site: SiteIndex) -> Timeline {
        let capacity = self.machines.capacity(site);
        let releases =
            self.machines.holders(self.cluster, site).into_iter().map(|(holder, holds)| {
                let (at, certainty) = self.end_of(holder, waiter);
                Release { at, certainty, task: holder.key, holds }
            });
        Timeline::new(capacity, releases.collect())
    }

    /// Returns when `holder` is expected to release its resources to the waiting job.
    fn end_of(&mut self, holder: &TaskRecord, waiter: Turn) -> (Timestamp, Certainty) {
        let idle_until = self.cluster.reclaimable_from(holder, waiter.job);
        if self.is_leaving(holder) || idle_until.is_some_and(|until| until <= self.now) {
            return (self.now, Certainty::Bound);
        }

        // A task that is about to start ends before an equal task that starts after it. Otherwise
        // each task of a sweep would let the next one backfill.
        let started = holder.running_since().unwrap_or(Timestamp(self.now.0.saturating_sub(1)));
        let by_limit = holder.time_limit_ms().map(|ms| started.plus_ms(ms));
        let gives_way =
            self.cluster.gives_way(holder, holder.running_since().unwrap_or(self.now), waiter.job);
        let by_preemption = gives_way.then(|| started.plus_ms(PREEMPTED_AFTER_MS));
        if let Some(end) = by_limit.into_iter().chain(by_preemption).min() {
            return (end.max(self.now), Certainty::Bound);
        }

        // An idle task may still become busy again.
        if let Some(until) = idle_until {
            return (until, Certainty::Estimate);
        }

        let estimate = self.estimate(holder.job);
        let has_evidence = estimate.has_evidence_for(self.now.since_ms(started));
        (
            estimate.end(started, self.now),
            if has_evidence { Certainty::Estimate } else { Certainty::Assumption },
        )
    }

    pub(super) fn is_leaving(&self, holder: &TaskRecord) -> bool {
        holder.is_leaving_node() && !self.ready.is_started(holder.key)
    }

    pub(super) fn estimate(&mut self, job: JobKey) -> Estimate {
        *self
            .reservations
            .estimates
            .entry(job)
            .or_insert_with(|| self.cluster.estimate(job, self.now))
    }
}
