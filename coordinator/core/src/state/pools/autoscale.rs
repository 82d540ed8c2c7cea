//! Pools that are scaled by a formula (`autoscale.md` §1, §9): their settings, the formula's last
//! result, and the samples taken of pools every half minute.
//!
//! The leader evaluates the formula and proposes the outcome
//! ([`Action::PoolScaled`](crate::state::Action::PoolScaled)); the due time follows from the
//! settings and the last run alone ([`ScalingRecord::due`]). The leader also takes the samples
//! ([`Cluster::count_tasks`], [`Cluster::count_pools`]), since that may read more jobs than one
//! command may. A job of Lote's own does not wait for the due time in an empty pool
//! ([`Action::PoolWoken`](crate::state::Action::PoolWoken)). See
//! `docs/development/decisions/0020`.
//!
//! From version 18, a pool without a formula gets a sample only when its counts have changed, so
//! that an idle cluster writes nothing. The omitted samples are filled in when they are read.
//! From version 19, no sample is omitted while tasks run, so a gap then means an outage.
//! `state/outage_samples.rs` covers the outages that follow a sample without running tasks.

use crate::autoscale::Targets;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::command::Precondition;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::operations::cursors::CursorOperation;
use crate::state::subjects::pools::IndexedPool;
use crate::state::subjects::pools::scaling::check_change;
pub use crate::state::subjects::pools::scaling::{
    INTERVAL_DEFAULT_MS, PoolCounts, PoolSampleHistory, ScalingChange, ScalingRecord, ScalingRun,
};
use lote_types::model::{
    AllocationState, DeallocationOption, JobKey, JobState, NodeState, PoolId, PoolKey, PoolState,
    Span, Timestamp,
};
use std::collections::BTreeMap;
use std::ops::Bound;

pub const INTERVAL_MIN_MS: u64 = 5 * 60_000;
pub const INTERVAL_MAX_MS: u64 = 168 * 3_600_000;
/// Maximum pools sampled per command: each pool writes one row and deletes up to two old rows.
pub(crate) const POOLS_SAMPLED_MAX: usize = 300;
/// Maximum jobs that one call of `count_tasks` reads, which bounds how long the state lock is held.
const JOBS_COUNTED_MAX: usize = 4_096;
/// How long a resize begun by a formula waits for capacity.
const RESIZE_TIMEOUT: Span = Span::from_secs(15 * 60);

/// Task counts per pool, accumulated while counting is in progress.
#[derive(Debug, Default)]
pub struct TaskSums(BTreeMap<PoolKey, PoolCounts>);

impl Cluster {
    /// Refuses if a pool's autoscale settings may not be changed now. Runs before the new settings
    /// are validated (§1.2).
    pub fn may_change_scaling(&self, pool: PoolKey, now: Timestamp) -> Result<(), Refusal> {
        let pool = self.pools.get(&pool).ok_or(RefusalCode::PoolNotFound)?;
        check_change(&pool.record, &pool.scaling.record, now)
    }

    pub(in crate::state) fn change_scaling(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        condition: &Precondition,
        change: Option<&ScalingChange>,
    ) -> Reply {
        let key = self.pool_to_change(context, id, condition)?.record.key;
        self.pools.change_scaling(context, key, change, &mut self.counters)
    }

    /// Records a formula's result, and resizes the pool if the result calls for a change (§1.4).
    /// No-op if no run is due or the settings have changed since.
    pub(in crate::state) fn apply_scaling_run(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        revision: u64,
        run: &ScalingRun,
        targets: Targets,
        option: DeallocationOption,
    ) -> Reply {
        let pool = self.pools.record_scaling_run(context, key, revision, run)?;

        let current = [pool.current(true), pool.current(false)];
        let record = &pool.record;
        let is_steady = record.allocation == AllocationState::Steady;
        let has_same_targets = [record.spec.target_dedicated, record.spec.target_low_priority]
            == [targets.dedicated, targets.low_priority];
        let lacks_nodes = current[0] < targets.dedicated || current[1] < targets.low_priority;
        let is_unchanged = if is_steady {
            // Retry a failed resize: the missing capacity may be available now.
            has_same_targets && (!lacks_nodes || record.resize_errors.is_empty())
        } else {
            has_same_targets && record.deallocation == option
        };

        if run.error.is_some() || is_unchanged {
            return Ok(CommandOutcome::Done);
        }

        let version = self.next_version(context);
        self.pools.change(context, key, PoolRowChange::Status, |pool| {
            pool.spec_mut().resize_timeout = RESIZE_TIMEOUT;
            pool.begin_resize(version, targets, option);
        });

        if !is_steady {
            // The new targets may need nodes that are still draining: cancel their removal. Surplus
            // nodes are then selected again.
            self.start_pool_cursor(context, key, CursorOperation::PoolKeepNodes);
        }

        context.pools.insert(key);
        Ok(CommandOutcome::Done)
    }

    /// Applies a run that came before its time, as the first run of a new interval. No-op if the
    /// pool is no longer asleep, or its settings have changed since.
    pub(in crate::state) fn wake_pool(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        revision: u64,
        run: &ScalingRun,
        targets: Targets,
        option: DeallocationOption,
    ) -> Reply {
        self.pools.wake(key, revision, context.now)?;
        self.apply_scaling_run(context, key, revision, run, targets, option)
    }

    pub(in crate::state) fn sample_pools(
        &mut self,
        context: &mut ApplyContext,
        samples: &[(PoolKey, PoolCounts)],
    ) -> Reply {
        for (key, counts) in samples.iter().take(POOLS_SAMPLED_MAX) {
            self.pools.add_sample(context, *key, *counts);
        }
        Ok(CommandOutcome::Done)
    }
}

/// Read-only queries about autoscaling.
impl Cluster {
    /// A pool's autoscale settings and last evaluation.
    pub fn pool_scaling(&self, pool: PoolKey) -> Option<&ScalingRecord> {
        self.pools.get(&pool).map(|pool| &pool.scaling.record)
    }

    /// The stored samples of a pool.
    pub fn pool_history(&self, pool: PoolKey) -> PoolSampleHistory {
        self.pools.get(&pool).map(|pool| pool.scaling.history()).unwrap_or_default()
    }

    /// Like [`Cluster::pool_history`], with the samples that were omitted until `now`.
    pub fn pool_history_until(&self, pool: PoolKey, now: Timestamp) -> PoolSampleHistory {
        let history = self.pool_history(pool);
        let omits_samples = |pool: &IndexedPool| pool.scaling.omits_samples(self.version());
        if self.pools.get(&pool).is_some_and(omits_samples) {
            return history.filled_until(now, self.version());
        }
        history
    }

    /// Whether a sample with these counts has to be stored.
    pub(crate) fn needs_sample(&self, pool: PoolKey, counts: &PoolCounts) -> bool {
        self.pools.get(&pool).is_some_and(|pool| {
            let is_unchanged = pool.scaling.last_sample().is_some_and(|(_, last)| last == counts);
            let may_omit = pool.scaling.omits_samples(self.version())
                && counts.stands_for_later_samples(self.version())
                && !pool.is_busy();
            !(is_unchanged && may_omit)
        })
    }

    /// Pools whose formula is to be evaluated now.
    pub(crate) fn scaling_due(&self, now: Timestamp) -> impl Iterator<Item = PoolKey> + use<'_> {
        let is_due = move |pool: &IndexedPool| {
            pool.record.state == PoolState::Active
                && pool.scaling.record.due().is_some_and(|due| due <= now)
        };
        self.pools.values().filter(move |pool| is_due(pool)).map(|pool| pool.record.key)
    }

    /// The autoscaled pools without nodes in which a job of Lote's own could start. Programs for
    /// Azure keep their intervals.
    pub(crate) fn pools_to_wake(&self) -> impl Iterator<Item = PoolKey> + use<'_> {
        let is_supported = self.version() >= since::WAKING_POOLS;
        let asleep = self.pools.values().filter(move |pool| is_supported && pool.is_asleep());
        asleep.map(|pool| pool.record.key).filter(|pool| self.has_native_job_ready(*pool))
    }

    fn has_native_job_ready(&self, pool: PoolKey) -> bool {
        let Some(ready) = self.pool_ready(pool) else { return false };
        let mut jobs = ready.jobs_by_age().filter_map(|ready_job| self.job(ready_job.job));
        // A formula must see all tasks of a job, or it would ask for too few nodes.
        jobs.any(|job| job.spec.faults.is_native() && !job.spec.is_partial)
    }

    /// Adds the tasks of the next batch of jobs to `sums`. Returns the job to continue after, if
    /// more jobs remain.
    pub fn count_tasks(&self, after: Option<JobKey>, sums: &mut TaskSums) -> Option<JobKey> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        for job in self.jobs.range((start, Bound::Unbounded)).take(JOBS_COUNTED_MAX) {
            last = Some(job.record.key);
            let Some(pool) = self.pools.key_of(job.record.account, &job.record.spec.pool) else {
                continue;
            };

            let sums = sums.0.entry(pool).or_default();
            let to_u32 = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
            let counts = &job.record.counts;
            if job.record.state == JobState::Active {
                let gangs = job.ready_gangs.iter().filter_map(|task| self.tasks.gang(task));
                let extra_instances: u64 =
                    gangs.map(|gang| u64::from(gang.record.instances.saturating_sub(1))).sum();
                let waiting = job.dependencies.waiting_count() as u64;
                let active = counts.active.saturating_sub(waiting).saturating_add(extra_instances);
                sums.active = sums.active.saturating_add(to_u32(active));
            }

            sums.running = sums.running.saturating_add(to_u32(counts.running));
            sums.succeeded = sums.succeeded.saturating_add(to_u32(counts.succeeded));
            sums.failed = sums.failed.saturating_add(to_u32(counts.failed));
        }

        last.filter(|last| {
            self.jobs.range((Bound::Excluded(*last), Bound::Unbounded)).next().is_some()
        })
    }

    /// The node counts of every active pool, combined with the task counts in `tasks`.
    pub(crate) fn count_pools(&self, tasks: &TaskSums) -> Vec<(PoolKey, PoolCounts)> {
        let active = self.pools.values().filter(|pool| pool.record.state == PoolState::Active);
        let counts = active.map(|pool| {
            let key = pool.record.key;
            let nodes = &pool.counts;
            let count_in_state = |state| nodes.count(true, state) + nodes.count(false, state);
            let counts = PoolCounts {
                slots_per_node: pool.record.spec.task_slots_per_node,
                dedicated: nodes.total(true),
                low_priority: nodes.total(false),
                usable: count_in_state(NodeState::Idle) + count_in_state(NodeState::Running),
                preempted: count_in_state(NodeState::Preempted),
                ..tasks.0.get(&key).copied().unwrap_or_default()
            };
            (key, counts)
        });
        counts.collect()
    }
}
