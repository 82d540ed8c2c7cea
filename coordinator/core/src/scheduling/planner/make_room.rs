//! Preempts running tasks for a task that fits nowhere. `scheduling::victims` chooses them on each
//! machine.

use super::Planner;
use super::division::Division;
use super::machines::SiteIndex;
use crate::scheduling::footprint::Footprint;
use crate::scheduling::order::Turn;
use crate::scheduling::victims::{Clearing, Occupancy};
use crate::state::planning::WaitingTask;
use lote_types::model::{AttemptRef, HostKey, JobKey, TaskKey};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of waiting tasks for which one plan seeks tasks to preempt. Each search reads all
/// claims on the suitable machines.
const LOOKS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Victims {
    pub by_waiter: BTreeMap<JobKey, Vec<AttemptRef>>,
    chosen: BTreeSet<TaskKey>,
    /// The claims that this plan already counts as released.
    released: BTreeSet<(HostKey, TaskKey)>,
    looks: usize,
}

/// The preemptions that would make a task fit on one site (node).
struct SiteClearing {
    site: SiteIndex,
    clearing: Clearing,
    /// The tasks that are already ending. Their room counts as free, to avoid needless preemptions.
    leaving: Vec<(TaskKey, Footprint)>,
}

impl<'a> Planner<'a> {
    /// Chooses victims on as many sites as the task needs, and returns these sites; `None` if too
    /// few tasks can be preempted.
    pub(super) fn clear_sites(
        &mut self,
        turn: Turn,
        task: &WaitingTask<'a>,
    ) -> Option<Vec<SiteIndex>> {
        self.victims.looks += 1;
        if self.victims.looks > LOOKS_MAX {
            return None;
        }

        let sites = self.machines.suitable(&self.pools[turn.pool], turn.pool, task);
        let sites = sites.filter(|site| {
            !self.machines.is_promised(*site) && self.may_start(task, *site, self.now)
        });
        let mut found: Vec<SiteClearing> =
            sites.filter_map(|site| self.clearing(task, site)).collect();
        found.sort_by_key(|found| found.clearing.harm());
        let best = found.get(..task.machines.into())?;

        self.preempt(turn, best);
        Some(best.iter().map(|found| found.site).collect())
    }

    /// Like [`Planner::clear_sites`], for a task that may be divided. The parts take all free room
    /// first, so that few tasks are preempted.
    pub(super) fn clear_for_parts(
        &mut self,
        turn: Turn,
        task: &WaitingTask<'a>,
    ) -> Option<Division> {
        self.victims.looks += 1;
        if self.victims.looks > LOOKS_MAX {
            return None;
        }

        let clearing = |part: &WaitingTask<'a>, site| {
            self.may_start(part, site, self.now).then(|| self.clearing(part, site))?
        };
        let view = &self.pools[turn.pool];
        let room = |site, may_preempt: bool| {
            view.room_for_ranks(task, self.machines.node(site), |part| {
                clearing(part, site)
                    .is_some_and(|found| may_preempt || found.clearing.victims.is_empty())
            })
        };

        let mut rooms: BTreeMap<_, _> =
            self.machines.of_pool(turn.pool).map(|site| (site, room(site, false))).collect();
        let mut missing =
            rooms.values().fold(task.ranks?.count, |missing, room| missing.saturating_sub(*room));
        for (site, free) in &mut rooms {
            let gained = room(*site, true).saturating_sub(*free).min(missing);
            *free += gained;
            missing -= gained;
        }

        let sparing = self.divide(turn, task, |part, site| {
            let node = self.machines.node(site);
            part.claim(node).fit_in(&task.part(rooms[&site]).claim(node)) && rooms[&site] > 0
        });
        // That may need more machines than the task is allowed.
        let division = sparing
            .or_else(|| self.divide(turn, task, |part, site| clearing(part, site).is_some()))?;

        let found: Option<Vec<_>> =
            division.iter().map(|(site, ranks)| clearing(&task.part(*ranks), *site)).collect();
        self.preempt(turn, &found?);
        Some(division)
    }

    fn preempt(&mut self, turn: Turn, chosen: &[SiteClearing]) {
        for SiteClearing { site, clearing, leaving } in chosen {
            let host = self.machines.machine(*site).host;
            for (task, holds) in leaving {
                self.machines.release(*site, *holds);
                self.victims.released.insert((host, *task));
            }

            self.machines.release(*site, clearing.freed);
            for victim in &clearing.victims {
                self.victims.released.insert((host, victim.attempt.task));
                if self.victims.chosen.insert(victim.attempt.task) {
                    self.victims.by_waiter.entry(turn.job).or_default().push(victim.attempt);
                }
            }
        }
    }

    fn clearing(&self, task: &WaitingTask, site: SiteIndex) -> Option<SiteClearing> {
        let host = self.machines.machine(site).host;
        let mut taken = Footprint::default();
        let mut leaving = Vec::new();
        let mut candidates = Vec::new();
        for (holder, holds) in self.machines.holders(self.cluster, site) {
            if self.victims.released.contains(&(host, holder.key)) {
                continue;
            }
            if self.is_leaving(holder) || self.victims.chosen.contains(&holder.key) {
                leaving.push((holder.key, holds));
                continue;
            }

            taken = taken.plus(holds);
            let victim = self.cluster.victim_for(holder.attempt_ref(), task.record.job);
            candidates.extend(victim.map(|victim| (victim, holds)));
        }

        let capacity = self.machines.capacity(site);
        let occupancy = Occupancy::new(self.now, capacity, taken, candidates);
        let mut needs = self.needs_free(task, site, capacity.minus(taken));
        loop {
            let clearing = occupancy.clearing(needs, |_| true)?;
            // The victims' GPUs may keep cores from the task.
            let needs_then =
                self.needs_free(task, site, capacity.minus(taken.minus(clearing.freed)));
            if needs_then.fits_in(needs) {
                return Some(SiteClearing { site, clearing, leaving });
            }
            needs = needs_then;
        }
    }
}
