//! Overdue jobs: a user's longest-waiting job comes before the fair-share order once it has waited
//! too long.
//!
//! A job is not overdue while its owner runs a task that is at least as large, and only one task
//! per user and hour gets this precedence. Otherwise an old sweep would take every GPU that comes
//! free, and switch fair share off.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::query::ReadyPool;
use crate::state::records::Person;
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::jobs::queue::{JobShape, SameShapeJobs};
use crate::state::subjects::usage::amounts::HeldAmounts;
use lote_types::model::{AccountId, JobKey, Timestamp};
use std::cmp::Reverse;

/// Minimum time between two starts of one user's overdue tasks.
const OVERDUE_COOLDOWN_MS: u64 = 3_600_000;
/// Maximum number of jobs of one kind that the search for an overdue job skips because no machine
/// could run them.
const SKIPPED_JOBS_MAX: usize = 16;
/// This many equal tasks that have all waited too long are a *sweep*.
const SWEEP_TASKS: u64 = 16;
/// The same for tasks of one GPU or one core. Larger tasks must collect their resources again each
/// time that they lose their place.
const SMALL_SWEEP_TASKS: u64 = 4;

impl IndexedJob {
    pub fn is_preemptible(&self) -> bool {
        self.request().is_some_and(|demand| demand.is_preemptible)
    }
}

impl Cluster {
    /// Records the time if the job is about to enter its pool's queue. Most jobs enter it when they
    /// become active, and need no row.
    pub(in crate::state) fn record_ready_since(&mut self, context: &mut ApplyContext, key: JobKey) {
        let enters_queue = |job: &&IndexedJob| {
            job.queued.is_none() && job.may_start() && context.now > job.waiting_since()
        };
        let Some(job) = self.jobs.get(&key).filter(enters_queue) else { return };

        let pool = self.pool_by_id(job.record.account, &job.record.spec.pool);
        let claims_resources =
            job.request().is_some() || pool.is_some_and(|pool| pool.spec.follows_machines);
        if claims_resources && context.version >= since::OVERDUE_JOBS {
            self.jobs.begin_waiting(context, key);
        }
    }

    /// When an overdue job of the user last started a task.
    pub fn last_overdue_start(&self, account: AccountId, person: &Person) -> Option<Timestamp> {
        self.usage.of_account(account)?.overdue_starts.get(person).copied()
    }

    /// Returns the user's overdue job, if any, and the time by which it ranks among overdue jobs.
    pub fn overdue_job(
        &self,
        account: AccountId,
        person: &Person,
        now: Timestamp,
    ) -> Option<(Timestamp, JobKey)> {
        let last_start = self.last_overdue_start(account, person);
        if self.version() < since::OVERDUE_JOBS
            || last_start.is_some_and(|last_start| now.since_ms(last_start) < OVERDUE_COOLDOWN_MS)
        {
            return None;
        }

        let pools = self.account_planned_pools(account);
        if self.version() < since::LENDING {
            return pools.filter_map(|view| view.overdue_at_version_11(person, now)).min();
        }

        let overdue = pools.flat_map(|view| {
            view.ordinary_jobs(person)
                .filter_map(move |(_, jobs)| Some((view.first_overdue(jobs, now)?, view, jobs)))
        });
        let priority = |job: JobKey| Reverse(self.job(job).map(|job| job.spec.priority));
        let ((since, job), view, equal_jobs) =
            overdue.min_by_key(|&((since, job), ..)| (priority(job), since, job))?;

        // A sweep is overdue again whenever its last task has made way for another overdue job. By
        // its age it would win each time.
        match last_start {
            Some(last_start) if view.is_sweep(equal_jobs, now) => {
                Some((since.max(last_start), job))
            }
            _ => Some((since, job)),
        }
    }

    /// Starts the owner's one-hour cooldown if the job, which is about to start a task, is overdue.
    pub(in crate::state) fn record_overdue_start(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
    ) {
        let Some(job) = self.jobs.get(&key) else { return };
        let account = job.record.account;

        // Check the job's waiting time first, so that ordinary task starts avoid the slower
        // `overdue_job` search.
        let is_old = self.pool_by_id(account, &job.record.spec.pool).is_some_and(|pool| {
            context.now.since_ms(job.waiting_since()) >= pool.spec.rules.overdue_ms()
        });
        if is_old
            && self
                .overdue_job(account, &job.owner, context.now)
                .is_some_and(|(_, overdue)| overdue == key)
        {
            self.usage.record_overdue_start(context, job);
        }
    }
}

impl<'a> ReadyPool<'a> {
    /// The user's jobs that claim resources and are not preemptible. Only these become overdue.
    fn ordinary_jobs(
        self,
        person: &Person,
    ) -> impl Iterator<Item = (&'a JobShape, &'a SameShapeJobs)> + use<'a> {
        let jobs = self.queue().and_then(|queue| queue.by_owner.get(person));
        let shapes =
            jobs.into_iter().flat_map(|jobs| &jobs.by_shape).map(|(shape, jobs)| (&**shape, jobs));
        shapes.filter(move |(shape, _)| self.claims(shape) && !shape.is_preemptible())
    }

    /// The first few of `jobs` that have waited long enough to be overdue.
    fn long_waiting_jobs(
        self,
        jobs: &SameShapeJobs,
        now: Timestamp,
    ) -> impl Iterator<Item = (Timestamp, JobKey)> {
        let overdue_ms = self.pool.spec.rules.overdue_ms();
        jobs.longest_waiting()
            .take_while(move |(since, _)| now.since_ms(*since) >= overdue_ms)
            .take(SKIPPED_JOBS_MAX)
    }

    /// The sizes of the job's next tasks, without tasks that could never run in this pool.
    fn next_sizes(&self, job: JobKey) -> impl Iterator<Item = HeldAmounts> {
        self.first_tasks(job)
            .filter_map(|task| Some(self.task_work(&task, self.possible_node(&task)?)))
    }

    fn is_sweep(self, jobs: &SameShapeJobs, now: Timestamp) -> bool {
        let old = self.long_waiting_jobs(jobs, now).filter_map(|(_, job)| self.cluster.job(job));
        let tasks: u64 = old.map(|job| job.counts.active).sum();
        let is_small = || {
            let first =
                jobs.longest_waiting().next().and_then(|(_, job)| self.next_sizes(job).next());
            first.is_some_and(|size| {
                matches!((size.amount.gpus, size.amount.millicores), (1, _) | (0, ..=1_000))
            })
        };
        tasks >= SWEEP_TASKS || (tasks >= SMALL_SWEEP_TASKS && is_small())
    }

    fn first_overdue(self, jobs: &SameShapeJobs, now: Timestamp) -> Option<(Timestamp, JobKey)> {
        for (since, job) in self.long_waiting_jobs(jobs, now) {
            let owner_usage = self
                .cluster
                .usage
                .of_account(self.pool.account)?
                .recent_usage
                .get(self.cluster.person(job));
            let mut sizes = self.next_sizes(job).peekable();
            if sizes.peek().is_some() {
                let is_served = owner_usage.is_some_and(|owner_usage| {
                    sizes.all(|size| owner_usage.sizes.has_at_least(size))
                });
                return (!is_served).then_some((since, job));
            }
        }

        None
    }

    /// The rule of cluster version 11, by which its logs are applied: the oldest job is overdue,
    /// whatever its owner runs.
    fn overdue_at_version_11(self, person: &Person, now: Timestamp) -> Option<(Timestamp, JobKey)> {
        let oldest = |has_demand: bool| {
            let shapes = self
                .ordinary_jobs(person)
                .filter(|(shape, _)| shape.demand.is_some() == has_demand);
            let mut old: Vec<_> =
                shapes.flat_map(|(_, jobs)| self.long_waiting_jobs(jobs, now)).collect();
            old.sort_unstable();
            old.into_iter()
                .take(SKIPPED_JOBS_MAX)
                .find(|(_, job)| self.next_sizes(*job).next().is_some())
        };

        [true, false].into_iter().filter_map(oldest).min()
    }
}
