//! Reservations: a task that fits nowhere reserves the machines on which it can start soonest. Other tasks start there only if they end
//! before that start, use only resources that the reserving task does not need, or can be preempted for it.
//!
//! End times come from time limits, or from estimates for tasks without a limit. Reservations of overdue jobs ignore estimates.

use super::Planner;
use super::machines::{ReservedRoom, SiteIndex};
use super::order::Turn;
use super::timeline::{Opening, Release, Timeline};
use crate::state::TaskRecord;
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
/// While an overdue job's reservation waits for a task without a time limit, only tasks with at most this time limit are backfilled.
const BEHIND_UNLIMITED_MS: u64 = 3_600_000;

/// Machines that are reserved for a waiting task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    pub job: JobKey,
    pub task: TaskKey,
    pub hosts: Vec<HostKey>,
    /// The task's claim on each of `hosts`.
    pub claims: Vec<Resources>,
    /// When all reserved machines have room; `None` if the job is overdue and waits for a task without a time limit.
    pub start: Option<Timestamp>,
    /// Whether `start` depends on estimates, because tasks in the way have no time limit.
    pub is_estimate: bool,
    pub is_overdue: bool,
    /// The last running task that must end before the reserving task can start.
    pub after: Option<TaskKey>,
}

#[derive(Default)]
pub(super) struct Reservations<'a> {
    pub made: Vec<Reservation>,
    /// The tasks that made the reservations.
    makers: Vec<WaitingTask<'a>>,
    /// Tasks that fit nowhere and have not tried to reserve yet, in order.
    blocked: Vec<(Turn, WaitingTask<'a>)>,
    considered: usize,
    /// The estimated run time of the tasks of each job that has been looked at.
    estimates: BTreeMap<JobKey, u64>,
}

impl<'a> Reservations<'a> {
    pub fn note_blocked(&mut self, turn: Turn, task: WaitingTask<'a>) {
        if self.considered < BLOCKED_MAX {
            self.considered += 1;
            self.blocked.push((turn, task));
        }
    }

    fn has_one_for(&self, task: &WaitingTask) -> bool {
        let is_own =
            |maker: &&WaitingTask| (maker.record.account, maker.owner) == (task.record.account, task.owner);
        self.made.len() < RESERVATIONS_MAX && self.makers.iter().filter(is_own).count() < OF_USER_MAX
    }
}

/// A site (a node) that a task could reserve.
struct Candidate {
    site: SiteIndex,
    timeline: Timeline,
    opening: Opening,
    /// The resources that the task still lacks there once all claims with a known end are given back: GPUs, cores, memory.
    missing: (u32, u32, u64),
}

/// Why a task may start on a reserved machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leave {
    /// The task leaves the machine before the reserving task starts.
    Passing,
    /// The task uses only resources that the reserving task does not need.
    Spare,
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

    /// Reserves machines for a task, unless the task could run on a machine that is already reserved.
    fn reserve(&mut self, turn: Turn, task: WaitingTask<'a>) {
        let sites: Vec<SiteIndex> =
            self.machines.suitable(&self.pools[turn.pool], turn.pool, &task).collect();
        if sites.iter().any(|site| self.machines.machine(*site).reserved.is_some()) {
            return;
        }
        let mut candidates: Vec<Candidate> =
            sites.into_iter().filter_map(|site| self.candidate(turn, &task, site)).collect();
        candidates.sort_by_key(|candidate| (candidate.opening.at, candidate.missing));
        let needs = usize::from(task.machines);
        let Some(last) = candidates.get(needs - 1).map(|last| (last.opening.at, last.missing)) else {
            return;
        };
        candidates.retain(|candidate| (candidate.opening.at, candidate.missing) <= last);
        // Among the machines that are free in time, reserve the ones that become free last and are smallest. The others
        // can run more tasks until then.
        candidates.sort_by_key(|candidate| {
            let has = self.machines.node(candidate.site).has;
            (Reverse((candidate.opening.at, candidate.missing)), has.gpus, has.cores, has.memory_mib)
        });
        candidates.truncate(needs);
        let (start, reservation) = (last.0, self.reservations.made.len());
        for Candidate { site, timeline, .. } in &candidates {
            let spare = timeline.free_at(start).minus(&task.claim(self.machines.node(*site)));
            self.machines.machine_mut(*site).reserved = Some(ReservedRoom { reservation, spare });
        }
        self.reservations.makers.push(task);
        self.reservations.made.push(Reservation {
            job: turn.job,
            task: task.record.key,
            hosts: candidates
                .iter()
                .map(|candidate| self.machines.node(candidate.site).record.host)
                .collect(),
            claims: candidates
                .iter()
                .map(|candidate| task.claim(self.machines.node(candidate.site)))
                .collect(),
            start: (start < Timestamp::MAX).then_some(start),
            is_estimate: candidates.iter().any(|candidate| candidate.opening.is_estimate),
            is_overdue: turn.is_overdue,
            after: candidates.first().and_then(|candidate| candidate.opening.after),
        });
    }

    /// Works out when the task could start on a site; `None` if the machine is drained before the task would end.
    fn candidate(&mut self, turn: Turn, task: &WaitingTask, site: SiteIndex) -> Option<Candidate> {
        let (node, machine) = (*self.machines.node(site), self.machines.machine(site));
        let claims: Vec<_> =
            self.cluster.claims_on_machine(machine.host).chain(machine.booked.iter().copied()).collect();
        let releases = claims.into_iter().map(|(holder, resources)| {
            let (at, is_estimate) = self.end_of(holder, turn);
            Release { at, is_estimate, task: holder.key, resources }
        });
        let (timeline, claim) = (Timeline::new(node.has, releases.collect()), task.claim(&node));
        let opening = timeline.opening(self.now, &claim);
        let Resources { cores, memory_mib, gpus } = claim.minus(&timeline.free_at(Timestamp::MAX));
        ends_before(task, opening.at, node.drains_at).then_some(Candidate {
            site,
            timeline,
            opening,
            missing: (gpus, cores, memory_mib),
        })
    }

    /// Returns when `holder` is expected to release its resources to the waiting job, and whether that time is an estimate.
    fn end_of(&mut self, holder: &TaskRecord, waiter: Turn) -> (Timestamp, bool) {
        if holder.is_leaving_node() && !self.ready.is_started(holder.key) {
            return (self.now, false);
        }
        let started = holder.running_since().unwrap_or(self.now);
        let by_limit = end_by_limit(holder, started);
        let by_preemption = self
            .cluster
            .gives_way(holder.job, started, waiter.job)
            .then(|| started.plus_ms(PREEMPTED_AFTER_MS));
        if let Some(end) = by_limit.into_iter().chain(by_preemption).min() {
            return (end.max(self.now), false);
        }
        if waiter.is_overdue {
            return (Timestamp::MAX, false);
        }
        let (cluster, now) = (self.cluster, self.now);
        let estimate_ms = *self
            .reservations
            .estimates
            .entry(holder.job)
            .or_insert_with(|| cluster.estimate_ms(holder.job, now));
        (end_by_estimate(started, estimate_ms, now), true)
    }

    /// Returns the best sites for backfilling the task, as many as it needs. They may be reserved or have a drain planned.
    pub(super) fn backfill_sites(&mut self, turn: Turn, task: &WaitingTask<'a>) -> Option<Vec<SiteIndex>> {
        let mut sites = self.machines.fitting(&self.pools[turn.pool], turn, task, self.order.held(task));
        sites.retain(|site| {
            let is_reserved = self.machines.machine(*site).reserved.is_some();
            ends_before(task, self.now, self.machines.node(*site).drains_at)
                && (!is_reserved || self.leave(task, *site).is_some())
        });
        sites.truncate(task.machines.into());
        (sites.len() == usize::from(task.machines)).then_some(sites)
    }

    /// Why the task may start on a reserved site; `None` if it could delay the reservation, or the site is not reserved.
    fn leave(&self, task: &WaitingTask, site: SiteIndex) -> Option<Leave> {
        let room = self.machines.machine(site).reserved?;
        let reservation = &self.reservations.made[room.reservation];
        let is_in_time = match (task.time_limit_ms(), reservation.start) {
            (Some(limit_ms), Some(start)) => self.now.plus_ms(limit_ms) <= start,
            (Some(limit_ms), None) => limit_ms <= BEHIND_UNLIMITED_MS,
            (None, Some(start)) if !reservation.is_overdue => {
                self.now.plus_ms(self.takes_ms(task)) <= start
                    && (task.has_history() || !self.has_task_there(task, reservation))
            }
            (None, _) => false,
        };
        // A new task cannot be preempted at once, so it must become preemptible before the reservation starts.
        // Otherwise a stream of such tasks could delay the reservation for ever.
        let gives_way = || {
            task.is_preemptible
                && reservation.start.is_none_or(|start| self.now.plus_ms(PREEMPTED_AFTER_MS) <= start)
                && self.cluster.gives_way(task.record.job, self.now, reservation.job)
        };
        if is_in_time || gives_way() {
            return Some(Leave::Passing);
        }
        task.claim(self.machines.node(site)).fit_in(&room.spare).then_some(Leave::Spare)
    }

    /// Whether the task's job has a task on the reserved machines. The job's estimate is a guess until a task has ended, so only one task
    /// may be backfilled.
    fn has_task_there(&self, task: &WaitingTask, reservation: &Reservation) -> bool {
        let job = task.record.job;
        let has_claim =
            |host: &HostKey| self.cluster.claims_on_machine(*host).any(|(holder, _)| holder.job == job);
        self.machines.reserved().any(|machine| machine.booked.iter().any(|(holder, _)| holder.job == job))
            || reservation.hosts.iter().any(has_claim)
    }

    /// Subtracts a task's claim from the spare room of the reservations that the task outlasts.
    pub(super) fn use_reserved_room(&mut self, task: &WaitingTask, sites: &[SiteIndex]) {
        for &site in sites {
            let (leave, claim) = (self.leave(task, site), task.claim(self.machines.node(site)));
            if let Some(room) =
                self.machines.machine_mut(site).reserved.as_mut().filter(|_| leave == Some(Leave::Spare))
            {
                room.spare = room.spare.minus(&claim);
            }
        }
    }
}

pub(super) fn end_by_limit(task: &TaskRecord, started: Timestamp) -> Option<Timestamp> {
    task.constraints.max_wall_clock.as_limit_ms().map(|ms| started.plus_ms(ms))
}

/// Returns a task's estimated end. A task that has exceeded its estimate is expected to take twice its run time so far.
pub(super) fn end_by_estimate(started: Timestamp, estimate_ms: u64, now: Timestamp) -> Timestamp {
    let ran_ms = now.since_ms(started);
    if ran_ms < estimate_ms { started.plus_ms(estimate_ms) } else { now.plus_ms(ran_ms) }
}

/// Whether a task that starts at `start` has certainly ended when its machine is drained.
fn ends_before(task: &WaitingTask, start: Timestamp, drain: Option<Timestamp>) -> bool {
    drain.is_none_or(|drain| task.time_limit_ms().is_some_and(|limit_ms| start.plus_ms(limit_ms) <= drain))
}
