//! Divides the ranks of a task that can start on no single machine. Each part starts, backfills,
//! preempts and reserves by the same rules as a task of its size.

use super::free_resources::SiteIndex;
use super::free_resources_over_time::Timeline;
use super::reservations::ReservationCandidate;
use super::{PlanPurpose, ResourcePlanner};
use crate::scheduling::order::{OrderEntry, TurnOutcome};
use crate::state::people::HeldAmounts;
use crate::state::planner_view::WaitingTask;
use lote_types::model::{NodeKey, Timestamp};
use std::collections::BTreeMap;

/// The number of ranks on each of a task's sites.
pub(super) type Division = Vec<(SiteIndex, u32)>;

impl<'a> ResourcePlanner<'a> {
    /// Starts the task in parts if possible. `outcome` says why it cannot start as a whole.
    pub(super) fn serve_in_parts(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        mut outcome: TurnOutcome,
    ) -> TurnOutcome {
        if self.divide(entry, task, |part, site| self.machines.fits_now(part, site)).is_some() {
            self.reserve_for_blocked();

            let may_start = |part: &WaitingTask<'a>, site| {
                self.machines.fits_now(part, site) && self.may_start(part, site, self.now)
            };
            if let Some(division) = self.divide(entry, task, may_start) {
                return self.start_in_parts(entry, task, &division);
            }
            outcome =
                TurnOutcome::TooLong(task.width(), task.run_time_rank(&self.estimate(entry.job)));
        }

        let could_start = |part: &WaitingTask<'a>, site| {
            let node = self.machines.node(site);
            part.fits_in(node, &node.has)
        };
        if self.divide(entry, task, could_start).is_none() {
            return self.wait(entry, task, outcome);
        }

        if self.purpose == PlanPurpose::MakeRoom
            && let Some(division) = self.preempt_for_parts(entry, task)
        {
            return self.start_in_parts(entry, task, &division);
        }

        self.reservations.record_blocked(entry, *task);
        if self.purpose != PlanPurpose::Dispatch {
            self.reserve_for_blocked();
        }
        self.wait(entry, task, outcome)
    }

    /// Divides the task into parts that `fits` accepts; `None` if there is too little room, or the
    /// owner would exceed a limit.
    pub(super) fn divide(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        fits: impl Fn(&WaitingTask<'a>, SiteIndex) -> bool,
    ) -> Option<Division> {
        let division = self.divide_without_limits(entry, task, fits)?;
        let held = self.order.held(task.record.account, task.owner);
        let usage = self.division_usage(entry.pool, task, &division);
        self.pools[entry.pool].allows_share(entry.job, usage, held).then_some(division)
    }

    fn divide_without_limits(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        fits: impl Fn(&WaitingTask<'a>, SiteIndex) -> bool,
    ) -> Option<Division> {
        let view = &self.pools[entry.pool];
        let rank_capacity = |site| {
            (site, view.room_for_ranks(task, self.machines.node(site), |part| fits(part, site)))
        };
        task.ranks?.divide(self.machines.pool_sites(entry.pool).map(rank_capacity))
    }

    fn division_usage(&self, pool: usize, task: &WaitingTask, division: &Division) -> HeldAmounts {
        let on_node =
            |&(site, ranks): &(SiteIndex, u32)| (self.machines.node(site).record.key, ranks);
        self.pools[pool].parts_work(task, &division.iter().map(on_node).collect::<Vec<_>>())
    }

    fn start_in_parts(
        &mut self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        division: &Division,
    ) -> TurnOutcome {
        if let [(only, _)] = division[..] {
            return self.start(entry, task, &[only]);
        }

        for &(site, ranks) in division {
            self.charge_reservations(&task.part(ranks), &[site]);
            self.machines.book(site, &task.part(ranks));
        }
        self.charge_work(entry.pool, task, self.division_usage(entry.pool, task, division));

        let (sites, ranks): (Vec<_>, _) = division.iter().copied().unzip();
        self.record_start(entry, task, &sites, 1, ranks)
    }

    pub(super) fn book_proposed_parts(
        &mut self,
        pool: usize,
        task: &WaitingTask<'a>,
        nodes: &[NodeKey],
        ranks: &[u32],
    ) {
        let parts = nodes.iter().zip(ranks);
        let division: Division = parts
            .filter_map(|(node, ranks)| Some((self.machines.site_of(*node)?, *ranks)))
            .collect();

        for &(site, ranks) in &division {
            self.machines.book_claim(site, &task.part(ranks));
        }
        self.charge_work(pool, task, self.division_usage(pool, task, &division));
    }

    /// Returns the parts with which the task can start soonest on these sites.
    pub(super) fn find_soonest_parts(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        mut timelines: BTreeMap<SiteIndex, Timeline>,
    ) -> Option<Vec<ReservationCandidate<'a>>> {
        let mut times: Vec<Timestamp> =
            timelines.values().flat_map(Timeline::times).chain([self.now]).collect();
        times.sort_unstable();
        times.dedup();

        loop {
            let divide_at = |at: Timestamp| {
                let free: BTreeMap<_, _> = timelines
                    .iter()
                    .map(|(site, timeline)| (*site, timeline.free_at(at)))
                    .collect();
                self.divide_without_limits(entry, task, |part, site| {
                    free.get(&site)
                        .is_some_and(|free| part.fits_in(self.machines.node(site), &free.resources))
                })
            };
            let start = *times.get(times.partition_point(|at| divide_at(*at).is_none()))?;
            let division = divide_at(start)?;

            // Try again without a site on which the task would delay a drain or an earlier
            // reservation.
            if let Some((site, _)) = division
                .iter()
                .find(|(site, ranks)| !self.may_start(&task.part(*ranks), *site, start))
            {
                timelines.remove(site);
                continue;
            }

            let candidate =
                |(site, ranks)| self.candidate(&task.part(ranks), site, timelines.remove(&site)?);
            return division.into_iter().map(candidate).collect();
        }
    }
}
