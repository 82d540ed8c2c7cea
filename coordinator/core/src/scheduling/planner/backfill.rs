//! Backfilling: a task may start on a reserved machine if it ends before the reservation begins,
//! can be preempted for it, or uses only resources that the reserving task does not need.
//!
//! A task without a time limit passes by its estimate. Two rules limit the harm of wrong estimates.
//! Each user passes with one guess at a time, and a user whose task has overrun in the way of an
//! overdue job needs a time limit to pass that job again.

use super::Planner;
use super::machines::{ReservedRoom, SiteIndex};
use super::timeline::{Certainty, Release};
use crate::scheduling::footprint::Footprint;
use crate::scheduling::order::Turn;
use crate::state::people::Person;
use crate::state::planning::WaitingTask;
use crate::state::preemption::PREEMPTED_AFTER_MS;
use crate::state::query::ReadyPool;
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeSet;

/// Tracks who has passed one reservation without a time limit.
pub(super) struct Gap<'a> {
    waiting_since: Timestamp,
    overdue_since: Option<Timestamp>,
    /// The users who have a task in the way whose estimate is a guess.
    guessing: BTreeSet<(AccountId, &'a Person)>,
    /// The users who have a task in the way that has passed the overdue job and overruns.
    overrunning: BTreeSet<(AccountId, &'a Person)>,
}

impl Gap<'_> {
    pub fn before(waiter: Turn, view: &ReadyPool) -> Self {
        Gap {
            waiting_since: waiter.since,
            overdue_since: waiter
                .is_overdue()
                .then(|| waiter.since.plus_ms(view.pool.spec.rules.overdue_ms())),
            guessing: BTreeSet::new(),
            overrunning: BTreeSet::new(),
        }
    }

    fn was_overdue_at(&self, at: Timestamp) -> bool {
        self.overdue_since.is_some_and(|since| since <= at)
    }
}

/// Why a task may start on a reserved machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Permit {
    /// The task leaves the machine before the reserving task starts.
    Passing,
    /// The same, but only by a guess.
    Guess,
    /// The task uses only resources that the reserving task does not need.
    Spare,
}

impl<'a> Planner<'a> {
    /// Records in `gap` the running tasks that have passed the reserving job without a time limit.
    /// Returns the rest of `spare`: a guess that fits there keeps its room, and so is not in the
    /// way.
    pub(super) fn note_passers<'r>(
        &mut self,
        gap: &mut Gap<'a>,
        releases: impl Iterator<Item = &'r Release>,
        mut spare: Footprint,
    ) -> Footprint {
        for release in releases.filter(|release| release.certainty > Certainty::Bound) {
            let Some(task) = self.cluster.task(release.task) else { continue };
            let started = task.running_since().unwrap_or(self.now);
            if started < gap.waiting_since {
                continue;
            }

            let estimate = self.estimate(task.job);
            if estimate.is_guess && release.holds.fits_in(spare) {
                spare = spare.minus(release.holds);
                continue;
            }

            let owner = (task.account, self.cluster.person(task.job));
            if estimate.is_guess {
                gap.guessing.insert(owner);
            }
            if gap.was_overdue_at(started)
                && self.cluster.is_overrun(task.job, self.now.since_ms(started))
            {
                gap.overrunning.insert(owner);
            }
        }
        spare
    }

    /// Returns the best sites for backfilling the task, as many as it needs. They may be reserved
    /// or have a drain planned.
    pub(super) fn backfill_sites(
        &mut self,
        turn: Turn,
        task: &WaitingTask<'a>,
    ) -> Option<Vec<SiteIndex>> {
        let held = self.order.held(task.record.account, task.owner);
        let fitting = self.machines.fitting(&self.pools[turn.pool], turn, task, held);
        let allowed = fitting.into_iter().filter(|site| self.may_start(task, *site, self.now));
        let sites: Vec<SiteIndex> = allowed.take(task.machines.into()).collect();
        (sites.len() == usize::from(task.machines)).then_some(sites)
    }

    /// Whether the task delays no reservation and no drain if it starts on the site at `start`.
    pub(super) fn may_start(
        &self,
        task: &WaitingTask<'a>,
        site: SiteIndex,
        start: Timestamp,
    ) -> bool {
        let ends_by = |drain: Timestamp| {
            task.record.time_limit_ms().is_some_and(|ms| start.plus_ms(ms) <= drain)
        };

        let mut rooms =
            self.machines.machine(site).reserved.iter().filter(|room| room.restricts(task, site));
        (task.is_plain() || self.machines.node(site).drains_at.is_none_or(ends_by))
            && rooms.all(|room| self.permit(task, site, room, start).is_some())
    }

    /// Returns `None` if the task could delay the reservation.
    fn permit(
        &self,
        task: &WaitingTask<'a>,
        site: SiteIndex,
        room: &ReservedRoom,
        start: Timestamp,
    ) -> Option<Permit> {
        let reservation = &self.reservations.made[room.reservation];
        let is_in_time = |ms: u64| start.plus_ms(ms) <= reservation.needed_from;
        // A new task cannot be preempted at once, so it must become preemptible before the
        // reservation starts. Otherwise a stream of such tasks could delay the reservation for
        // ever.
        let gives_way = task.is_preemptible
            && is_in_time(PREEMPTED_AFTER_MS)
            && self.cluster.gives_way(task.record, start, reservation.job);
        if gives_way || task.record.time_limit_ms().is_some_and(is_in_time) {
            return Some(Permit::Passing);
        }

        let is_spare =
            room.use_of_spare(self.machines.footprint(task, site, room.site)).fits_in(room.spare);
        match self.permit_by_estimate(task, room.reservation, start) {
            None | Some(Permit::Guess) if is_spare => Some(Permit::Spare),
            permit => permit,
        }
    }

    fn permit_by_estimate(
        &self,
        task: &WaitingTask<'a>,
        index: usize,
        start: Timestamp,
    ) -> Option<Permit> {
        let reservation = &self.reservations.made[index];
        let is_start_promised = reservation.is_overdue && !reservation.is_estimate;
        if is_start_promised || task.record.time_limit_ms().is_some() {
            return None;
        }

        let estimate = self.cluster.estimate(task.record.job, self.now);
        if start.plus_ms(estimate.ms()) >= reservation.needed_from {
            return None;
        }

        let gap = &self.reservations.gaps[index];
        let owner = (task.record.account, task.owner);
        let mut overruns = reservation
            .hosts
            .iter()
            .filter_map(|host| self.cluster.last_overrun(task.record.account, task.owner, *host));
        if gap.overrunning.contains(&owner)
            || (reservation.is_overdue && overruns.any(|started| gap.was_overdue_at(started)))
        {
            return None;
        }

        if estimate.is_guess {
            return (!gap.guessing.contains(&owner)).then_some(Permit::Guess);
        }
        Some(Permit::Passing)
    }

    /// Counts a starting task against the reservations on its machines.
    pub(super) fn use_reserved_room(&mut self, task: &WaitingTask<'a>, sites: &[SiteIndex]) {
        for &site in sites {
            for index in 0..self.machines.machine(site).reserved.len() {
                let room = self.machines.machine(site).reserved[index];
                if !room.restricts(task, site) {
                    continue;
                }

                match self.permit(task, site, &room, self.now) {
                    Some(Permit::Spare) => {
                        let spare = room.spare.minus(
                            room.use_of_spare(self.machines.footprint(task, site, room.site)),
                        );
                        self.machines.machine_mut(site).reserved[index].spare = spare;
                    }
                    Some(Permit::Guess) => {
                        self.reservations.gaps[room.reservation]
                            .guessing
                            .insert((task.record.account, task.owner));
                    }
                    Some(Permit::Passing) | None => {}
                }
            }
        }
    }
}
