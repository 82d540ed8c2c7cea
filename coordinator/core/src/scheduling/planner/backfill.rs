//! Backfilling: a task may start on a reserved machine if it ends before the reservation begins,
//! can be preempted for it, or uses only resources that the reserving task does not need.
//!
//! A task without a time limit is backfilled by its estimate. Three rules limit the harm of wrong
//! estimates. A user starts with one guessed task in the way, and gets more as guesses come true.
//! The more guessed tasks are in the way, the more time the next one must have to spare. And a user
//! whose task has overrun in the way of an overdue job needs a time limit to overtake that job
//! again.

use super::ResourcePlanner;
use super::free_resources::{MachineReservation, SiteIndex};
use super::free_resources_over_time::{Certainty, ResourceRelease};
use crate::scheduling::order::OrderEntry;
use crate::scheduling::resources_and_slots::Footprint;
use crate::state::attempts::preemption::RUN_BEFORE_PREEMPTION_MS;
use crate::state::people::Person;
use crate::state::planner_view::WaitingTask;
use crate::state::query::ReadyPool;
use lote_types::model::{AccountId, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Tracks who has overtaken one reservation without a time limit.
pub(super) struct BackfillWindow<'a> {
    /// Whether time limits guarantee the reservation's start, and no estimate may delay it.
    is_start_promised: bool,
    waiting_since: Timestamp,
    overdue_since: Option<Timestamp>,
    /// Each user's tasks in the way whose estimate is a guess. A task counts once, even if it is
    /// on several of the reserved machines.
    guessed_tasks: BTreeMap<(AccountId, &'a Person), BTreeSet<TaskKey>>,
    /// The users who have a task in the way that has overtaken the overdue job and overruns.
    overrunning_users: BTreeSet<(AccountId, &'a Person)>,
}

impl<'a> BackfillWindow<'a> {
    pub fn new(waiter: OrderEntry, view: &ReadyPool, is_start_promised: bool) -> Self {
        BackfillWindow {
            is_start_promised,
            waiting_since: waiter.since,
            overdue_since: waiter
                .is_overdue()
                .then(|| waiter.since.plus_ms(view.pool.spec.rules.overdue_ms())),
            guessed_tasks: BTreeMap::new(),
            overrunning_users: BTreeSet::new(),
        }
    }

    fn record_guess(&mut self, owner: (AccountId, &'a Person), task: TaskKey) {
        self.guessed_tasks.entry(owner).or_default().insert(task);
    }

    fn was_overdue_at(&self, at: Timestamp) -> bool {
        self.overdue_since.is_some_and(|since| since <= at)
    }
}

/// Why a task may start on a reserved machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackfillPermit {
    /// The task leaves the machine before the reserving task starts.
    EndsInTime,
    /// The same, but only by a guess.
    EndsInTimeByGuess,
    /// The task uses only resources that the reserving task does not need.
    UsesSpare,
}

impl<'a> ResourcePlanner<'a> {
    /// Records in `window` the running tasks that have overtaken the reserving job without a time
    /// limit. Returns the rest of `spare`: a guess that fits there keeps its room, and so is not in
    /// the way.
    pub(super) fn record_backfilled_tasks<'r>(
        &mut self,
        window: &mut BackfillWindow<'a>,
        releases: impl Iterator<Item = &'r ResourceRelease>,
        mut spare: Footprint,
    ) -> Footprint {
        for release in releases.filter(|release| release.certainty > Certainty::Guaranteed) {
            let Some(task) = self.cluster.task(release.task) else { continue };
            let started = task.running_since().unwrap_or(self.now);
            if started < window.waiting_since {
                continue;
            }

            let estimate = self.estimate(task.job);
            if estimate.is_guess && release.footprint.fits_in(spare) {
                spare = spare.minus(release.footprint);
                continue;
            }

            let owner = (task.account, self.cluster.person(task.job));
            if estimate.is_guess {
                window.record_guess(owner, task.key);
            }
            if window.was_overdue_at(started)
                && self.cluster.is_overrun(task.job, self.now.since_ms(started))
            {
                window.overrunning_users.insert(owner);
            }
        }
        spare
    }

    /// Returns the best sites for backfilling the task, as many as it needs. They may be
    /// reserved, have a drain planned, or have a worker with an end time.
    pub(super) fn backfill_sites(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
    ) -> Option<Vec<SiteIndex>> {
        let held = self.order.held(task.record.account, task.owner);
        let fitting = self.machines.fitting_sites(&self.pools[entry.pool], entry, task, held);
        let allowed = fitting.into_iter().filter(|site| self.may_start(task, *site, self.now));
        let sites: Vec<SiteIndex> = allowed.take(task.machines.into()).collect();
        (sites.len() == usize::from(task.machines)).then_some(sites)
    }

    /// Whether the task delays no reservation and no drain, and ends before its worker, if it
    /// starts on the site at `start`.
    pub(super) fn may_start(
        &self,
        task: &WaitingTask<'a>,
        site: SiteIndex,
        start: Timestamp,
    ) -> bool {
        let ends_by = |drain: Timestamp| {
            task.record.time_limit_ms().is_some_and(|ms| start.plus_ms(ms) <= drain)
        };

        let mut reservations = self
            .machines
            .machine(site)
            .reservations
            .iter()
            .filter(|reserved| reserved.restricts(task, site));
        (task.is_plain() || self.machines.node(site).drains_at.is_none_or(ends_by))
            && task.ends_before_worker(self.machines.node(site), start)
            && reservations.all(|reserved| self.permit(task, site, reserved, start).is_some())
    }

    /// Returns `None` if the task could delay the reservation.
    fn permit(
        &self,
        task: &WaitingTask<'a>,
        site: SiteIndex,
        reserved: &MachineReservation,
        start: Timestamp,
    ) -> Option<BackfillPermit> {
        let reservation = &self.reservations.list[reserved.reservation];
        let is_in_time = |ms: u64| start.plus_ms(ms) <= reservation.needed_from;
        // A new task cannot be preempted at once, so it must become preemptible before the
        // reservation starts. Otherwise a stream of such tasks could delay the reservation for
        // ever.
        let gives_way = task.is_preemptible
            && is_in_time(RUN_BEFORE_PREEMPTION_MS)
            && self.cluster.gives_way(task.record, start, reservation.job);
        if gives_way || task.record.time_limit_ms().is_some_and(is_in_time) {
            return Some(BackfillPermit::EndsInTime);
        }

        let is_spare = reserved
            .spare_usage(self.machines.footprint(task, site, reserved.site))
            .fits_in(reserved.spare);
        match self.permit_by_estimate(task, reserved.reservation, start) {
            None | Some(BackfillPermit::EndsInTimeByGuess) if is_spare => {
                Some(BackfillPermit::UsesSpare)
            }
            permit => permit,
        }
    }

    fn permit_by_estimate(
        &self,
        task: &WaitingTask<'a>,
        index: usize,
        start: Timestamp,
    ) -> Option<BackfillPermit> {
        let reservation = &self.reservations.list[index];
        let window = &self.reservations.backfill_windows[index];
        if window.is_start_promised || task.record.time_limit_ms().is_some() {
            return None;
        }

        // Later plans expect a task that gives way to stay until its protection ends, however short
        // its estimate is. Each such start would otherwise move the reservation.
        let gives_way = self.cluster.gives_way(task.record, start, reservation.job);
        let protected_ms = if gives_way { RUN_BEFORE_PREEMPTION_MS } else { 0 };
        let estimate = self.cluster.estimate(task.record.job, self.now);
        let is_in_time = |ms: u64| start.plus_ms(ms) < reservation.needed_from;
        if !is_in_time(estimate.ms().max(protected_ms)) {
            return None;
        }

        let owner = (task.record.account, task.owner);
        let mut overruns = reservation
            .hosts
            .iter()
            .filter_map(|host| self.cluster.last_overrun(task.record.account, task.owner, *host));
        if window.overrunning_users.contains(&owner)
            || (reservation.is_overdue && overruns.any(|started| window.was_overdue_at(started)))
        {
            return None;
        }

        if !estimate.is_guess {
            return Some(BackfillPermit::EndsInTime);
        }

        // A short trial run says little about the long runs that follow it. So only guesses that
        // came true while the reserving job waited allow further ones.
        let in_the_way = window.guessed_tasks.get(&owner).map_or(0, BTreeSet::len);
        let confirmed = self.cluster.confirmed_guesses_after(
            task.record.account,
            task.owner,
            window.waiting_since,
        );
        if in_the_way > confirmed {
            return None;
        }

        // Each further guess is another chance to delay the reservation, so the user's guessed
        // tasks must end in time even if they ran one after the other.
        let total_ms = estimate.ms().saturating_mul(in_the_way as u64 + 1);
        is_in_time(total_ms).then_some(BackfillPermit::EndsInTimeByGuess)
    }

    /// Counts a starting task against the reservations on its machines.
    pub(super) fn charge_reservations(&mut self, task: &WaitingTask<'a>, sites: &[SiteIndex]) {
        for &site in sites {
            for index in 0..self.machines.machine(site).reservations.len() {
                let reserved = self.machines.machine(site).reservations[index];
                if !reserved.restricts(task, site) {
                    continue;
                }

                match self.permit(task, site, &reserved, self.now) {
                    Some(BackfillPermit::UsesSpare) => {
                        let spare =
                            reserved.spare.minus(reserved.spare_usage(self.machines.footprint(
                                task,
                                site,
                                reserved.site,
                            )));
                        self.machines.machine_mut(site).reservations[index].spare = spare;
                    }
                    Some(BackfillPermit::EndsInTimeByGuess) => {
                        self.reservations.backfill_windows[reserved.reservation]
                            .record_guess((task.record.account, task.owner), task.record.key);
                    }
                    Some(BackfillPermit::EndsInTime) | None => {}
                }
            }
        }
    }
}
