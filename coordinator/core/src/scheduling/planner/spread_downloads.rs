//! Spreads the tasks of a stored job that must download their inputs. Best fit would put them on
//! few machines, where they share a link while other links are idle.
//!
//! Spreading leaves fewer empty machines for a large job, so it stops as soon as another job waits,
//! and never begins to use a machine whose GPUs are all free.

use super::free_resources::SiteIndex;
use super::{PlanPurpose, ResourcePlanner};
use crate::scheduling::order::OrderEntry;
use crate::state::planner_view::WaitingTask;

/// A task that lacks less than this is placed by best fit.
const LACKING_BYTES_MIN: u64 = 4 << 20;

impl<'a> ResourcePlanner<'a> {
    /// Returns the site on which the task starts, given the site that fits it `best`.
    pub(super) fn spread_download(
        &self,
        entry: OrderEntry,
        task: &WaitingTask<'a>,
        best: SiteIndex,
    ) -> SiteIndex {
        let view = &self.pools[entry.pool];
        let Some(local) = self.local.filter(|local| local.pool == view.pool.key) else {
            return best;
        };
        let lacking_bytes = |site: SiteIndex| {
            let host = self.machines.node(site).record.host;
            local.inputs.lacking_bytes(entry.job, task.record.key, host)
        };
        if self.purpose != PlanPurpose::Dispatch
            || !view.pool.spec.follows_machines
            || lacking_bytes(best) < LACKING_BYTES_MIN
            || self.cluster.first_waiting_jobs(2).iter().any(|job| *job != entry.job)
        {
            return best;
        }

        let gpus = self.machines.node(best).has.gpus;
        let has_same_gpus = |site: SiteIndex| {
            self.machines.node(site).has.gpus == gpus
                && (gpus == 0 || self.machines.machine(site).used.gpus > 0)
        };
        let load = |site: SiteIndex| (self.machines.machine(site).used.cores, lacking_bytes(site));
        let held = self.order.held(task.record.account, task.owner);

        let mut emptiest = best;
        let mut lowest_load = load(best);
        for &site in self.machines.open_sites(entry.pool) {
            if self.machines.machine(site).used.cores <= lowest_load.0
                && has_same_gpus(site)
                && load(site) < lowest_load
                && self.machines.differs_only_in_fit(view, task, held, site, best)
            {
                emptiest = site;
                lowest_load = load(site);
            }
        }
        emptiest
    }
}
