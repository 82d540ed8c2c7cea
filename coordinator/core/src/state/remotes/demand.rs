//! A remote's demand: the tasks that would start at once if the remote had more workers.
//!
//! The demand is read from the queue of ready jobs, so held and dependent tasks cost nothing. As in
//! the planner, the first ready task of a job stands for all its tasks with as many slots.

use crate::state::cluster::Cluster;
use crate::state::query::ReadyPool;
use crate::state::records::Person;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::usage::amounts::HeldResources;
use lote_types::model::{RemoteName, Resources};
use std::collections::BTreeMap;

/// Maximum number of jobs with equal requirements that are read. Later jobs count once earlier ones
/// have started.
const JOBS_PER_SHAPE_MAX: usize = 4_096;
/// Maximum number of groups in a demand.
const GROUPS_MAX: usize = 256;

/// Ready tasks with equal needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DemandGroup {
    pub count: u64,
    /// What each task holds on its worker.
    pub resources: Resources,
    /// The time that a worker must have left to take such a task, if that is known.
    pub duration_ms: Option<u64>,
}

/// What the tasks that a demand has counted so far would hold of named and per-user limits.
#[derive(Default)]
struct CountedUsage<'a> {
    in_total: HeldResources,
    /// Each entry includes what its owner holds already.
    by_owner: BTreeMap<&'a Person, HeldResources>,
}

impl<'a> CountedUsage<'a> {
    /// Counts as many of a job's `ready` tasks as the limits allow, and returns their number.
    fn admit(&mut self, view: &ReadyPool, job: &'a IndexedJob, slots: u16, ready: u32) -> u32 {
        let limits = job.limits();
        if limits.is_empty() && !view.has_shares() {
            return ready;
        }

        let (work, _) = view.work(job.record.key, slots);
        let owner = self.by_owner.entry(&job.owner).or_insert_with(|| view.held(&job.owner));
        let allows_one_more = |admitted: u32| {
            let is_reached = |name: &String| {
                let counted = self.in_total.limits.get(name).copied().unwrap_or(0);
                view.cluster.limit_reached(name, counted.saturating_add(admitted)).is_some()
            };
            let mut held = owner.clone();
            held.take(work, limits, admitted);
            !limits.iter().any(is_reached) && view.allows_share(job.record.key, work, &held)
        };

        let admitted = first_refused(ready, allows_one_more);
        owner.take(work, limits, admitted);
        self.in_total.take(work, limits, admitted);
        admitted
    }
}

/// The least number below `end` that is not allowed, or else `end`. Once a number is not allowed,
/// no greater number may be.
fn first_refused(mut end: u32, is_allowed: impl Fn(u32) -> bool) -> u32 {
    let mut start = 0;
    while start < end {
        let middle = start.midpoint(end);
        if is_allowed(middle) {
            start = middle + 1;
        } else {
            end = middle;
        }
    }
    start
}

impl Cluster {
    /// The ready tasks that a new worker of the remote could run, within all limits of their jobs.
    pub fn remote_demand(&self, name: &RemoteName) -> Vec<DemandGroup> {
        let Some(remote) = self.remote(name) else { return Vec::new() };
        let mut counts: BTreeMap<(Resources, Option<u64>), u64> = BTreeMap::new();
        let mut usage = CountedUsage::default();

        for (view, job) in self.ready_jobs_of_remote(name) {
            let mut parallel_left = view.parallel_left(job.record.key);
            for (slots, tasks) in view.tasks(job.record.key) {
                let Some(task) = tasks.first().and_then(|task| self.task(task)) else { continue };
                if self.find_remote_obstacle(name, job, task).is_some() {
                    continue;
                }

                let ready = parallel_left.min(tasks.len() as u64);
                let count = usage.admit(&view, job, slots, ready.try_into().unwrap_or(u32::MAX));
                parallel_left -= u64::from(count);

                let resources = self.claim_on_remote(remote, job, task);
                let needs = (resources, job.required_time_ms(task, remote.time_limit_ms));
                if count > 0 && (counts.len() < GROUPS_MAX || counts.contains_key(&needs)) {
                    *counts.entry(needs).or_default() += u64::from(count);
                }
            }
        }

        let group =
            |((resources, duration_ms), count)| DemandGroup { count, resources, duration_ms };
        counts.into_iter().map(group).collect()
    }

    /// The queued jobs that name the remote, each with its pool.
    fn ready_jobs_of_remote(&self, name: &RemoteName) -> Vec<(ReadyPool<'_>, &IndexedJob)> {
        let mut found = Vec::new();
        for view in self.planned_pools() {
            for (_, _, jobs) in view.shapes().filter(|(_, shape, _)| shape.names_remote(name)) {
                let first_jobs = jobs.in_order().take(JOBS_PER_SHAPE_MAX);
                let first_jobs = first_jobs.filter_map(|ready| self.jobs.get(&ready.job));
                found.extend(first_jobs.map(|job| (view, job)));
            }
        }
        found
    }
}
