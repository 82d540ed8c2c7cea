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

use crate::autoscale::{FormulaOutcome, SAMPLE_INTERVAL_MS, SampleSource, SampledMetric, Targets};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::long_operations::CursorOperation;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::{Cluster, StateEvent};
use crate::state::cluster_version::ClusterVersion;
use crate::state::command::Precondition;
use crate::state::index::IndexedPool;
use crate::state::persistence::keys;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::records::PoolRecord;
use crate::state::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::{
    AccountId, AllocationState, DeallocationOption, JobKey, JobState, NodeState, PoolId, PoolKey,
    PoolState, Span, Timestamp,
};
use lote_types::spec::AutoScale;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;

pub const INTERVAL_DEFAULT_MS: u64 = 15 * 60_000;
pub const INTERVAL_MIN_MS: u64 = 5 * 60_000;
pub const INTERVAL_MAX_MS: u64 = 168 * 3_600_000;
/// Delay before the first evaluation after autoscaling is enabled or its interval is set, in
/// milliseconds.
pub(crate) const FIRST_RUN_DELAY_MS: u64 = 5_000;
/// Minimum time between two changes of a pool's autoscale settings, in milliseconds.
pub(crate) const CHANGE_COOLDOWN_MS: u64 = 30_000;
/// Maximum pools sampled per command: each pool writes one row and deletes up to two old rows.
pub(crate) const POOLS_SAMPLED_MAX: usize = 300;
/// Maximum jobs that one call of `count_tasks` reads, which bounds how long the state lock is held.
const JOBS_COUNTED_MAX: usize = 4_096;
/// How long a resize begun by a formula waits for capacity.
const RESIZE_TIMEOUT: Span = Span::from_secs(15 * 60);

/// Time span of the samples that share one row (a block), in milliseconds.
const BLOCK_MS: u64 = 30 * 60_000;
/// Number of past half-hour blocks of samples that are kept for a pool with autoscaling.
const BLOCKS_WITH_AUTOSCALE: u32 = 48;
/// Number of past half-hour blocks of samples that are kept for a pool without autoscaling.
const BLOCKS_WITHOUT_AUTOSCALE: u32 = 2;

/// A requested change of the autoscale settings. An absent field keeps its value, or gets its
/// default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingChange {
    pub formula: Option<String>,
    pub interval_ms: Option<u64>,
}

/// Why a formula could not be evaluated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingError {
    pub code: String,
    pub message: String,
    /// The error's position and description, for example `Line 1, Col 9: …`.
    pub detail: String,
}

/// The result of one evaluation of the formula.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingRun {
    pub at: Timestamp,
    pub results: String,
    pub error: Option<ScalingError>,
}

impl ScalingRun {
    pub fn new(at: Timestamp, run: &FormulaOutcome) -> ScalingRun {
        let error = run.error.as_ref().map(|error| ScalingError {
            code: error.code.name().to_owned(),
            message: error.code.message().to_owned(),
            detail: error.detail.clone(),
        });
        ScalingRun { at, results: run.results.clone(), error }
    }
}

/// A pool's autoscale settings and last evaluation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScalingRecord {
    /// The autoscale settings; `None` if autoscaling is disabled.
    pub settings: Option<AutoScale>,
    /// The time from which evaluation intervals are counted.
    pub since: Timestamp,
    /// Revision of the settings, used to detect results computed from outdated settings.
    pub revision: u64,
    /// When the settings were last changed by request.
    pub changed: Option<Timestamp>,
    pub last_run: Option<ScalingRun>,
}

impl ScalingRecord {
    /// When to evaluate the formula next: soon after `since`, then at every interval counted from
    /// `since`. A single run makes up for all missed runs.
    pub fn due(&self) -> Option<Timestamp> {
        let interval_ms = self.settings.as_ref()?.interval_ms.max(1);
        let first = self.since.plus_ms(FIRST_RUN_DELAY_MS);
        let last = self.last_run.as_ref().map(|run| run.at).filter(|at| *at >= first);
        Some(last.map_or(first, |last| {
            let intervals_passed = last.since_ms(self.since) / interval_ms;
            self.since.plus_ms(interval_ms.saturating_mul(intervals_passed + 1))
        }))
    }
}

/// A pool's task and node counts at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolCounts {
    /// Tasks that are ready but not running. A multi-node task counts once per node.
    pub active: u32,
    pub running: u32,
    pub succeeded: u32,
    pub failed: u32,
    pub slots_per_node: u16,
    pub dedicated: u32,
    /// Low-priority nodes, including preempted ones.
    pub low_priority: u32,
    pub usable: u32,
    pub preempted: u32,
}

impl PoolCounts {
    /// Whether later samples are omitted as long as they equal this one.
    fn stands_for_later_samples(&self, version: ClusterVersion) -> bool {
        self.running == 0 || version < ClusterVersion::V19
    }

    fn value(&self, variable: SampledMetric) -> Option<f64> {
        let count = match variable {
            SampledMetric::ActiveTasks => self.active,
            SampledMetric::RunningTasks => self.running,
            SampledMetric::PendingTasks => {
                return Some(f64::from(self.active) + f64::from(self.running));
            }
            SampledMetric::SucceededTasks => self.succeeded,
            SampledMetric::FailedTasks => self.failed,
            SampledMetric::TaskSlotsPerNode => self.slots_per_node.into(),
            SampledMetric::CurrentDedicatedNodes => self.dedicated,
            SampledMetric::CurrentLowPriorityNodes => self.low_priority,
            SampledMetric::UsableNodeCount => self.usable,
            SampledMetric::PreemptedNodeCount => self.preempted,
            // The resource usage of nodes is not measured.
            SampledMetric::SampleNodeCount
            | SampledMetric::CpuPercent
            | SampledMetric::WallClockSeconds
            | SampledMetric::MemoryBytes
            | SampledMetric::DiskBytes
            | SampledMetric::DiskReadBytes
            | SampledMetric::DiskWriteBytes
            | SampledMetric::DiskReadOps
            | SampledMetric::DiskWriteOps
            | SampledMetric::NetworkInBytes
            | SampledMetric::NetworkOutBytes => return None,
        };
        Some(count.into())
    }
}

/// The samples of a pool, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolSampleHistory(pub Vec<(Timestamp, PoolCounts)>);

impl PoolSampleHistory {
    /// Makes `counts` the sample of the half minute of `now`, in place of an earlier one.
    pub(crate) fn set_latest(&mut self, now: Timestamp, counts: PoolCounts) {
        let at = sample_time(now);
        self.0.retain(|(earlier, _)| *earlier < at);
        self.0.push((at, counts));
    }

    /// The samples of the blocks that a pool without a formula keeps at `now`. Each omitted sample
    /// repeats the one before it.
    fn filled_until(&self, now: Timestamp, version: ClusterVersion) -> PoolSampleHistory {
        let first_block = block_number(now).saturating_sub(BLOCKS_WITHOUT_AUTOSCALE);
        let times =
            (u64::from(first_block) * BLOCK_MS..=now.0).step_by(SAMPLE_INTERVAL_MS as usize);
        let latest_at = |at: Timestamp| {
            let count = self.0.partition_point(|(sampled, _)| *sampled <= at);
            let (sampled, counts) = self.0[..count].last()?;
            (*sampled == at || counts.stands_for_later_samples(version)).then_some((at, *counts))
        };
        PoolSampleHistory(times.map(Timestamp).filter_map(latest_at).collect())
    }
}

fn block_number(at: Timestamp) -> u32 {
    u32::try_from(at.0 / BLOCK_MS).unwrap_or(u32::MAX)
}

/// The start of the half minute of `now`, by which a sample is dated.
fn sample_time(now: Timestamp) -> Timestamp {
    Timestamp(now.0 / SAMPLE_INTERVAL_MS * SAMPLE_INTERVAL_MS)
}

impl SampleSource for PoolSampleHistory {
    fn of(&self, variable: SampledMetric) -> Vec<(Timestamp, f64)> {
        self.0.iter().filter_map(|(at, counts)| Some((*at, counts.value(variable)?))).collect()
    }
}

/// Task counts per pool, accumulated while counting is in progress.
#[derive(Debug, Default)]
pub struct TaskSums(BTreeMap<PoolKey, PoolCounts>);

/// A pool's autoscale state: settings, last evaluation and samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::state) struct AutoscaleState {
    pub record: ScalingRecord,
    /// Samples grouped by half-hour block number.
    pub samples: BTreeMap<u32, Vec<(Timestamp, PoolCounts)>>,
}

impl AutoscaleState {
    /// The scaling state of a new pool.
    pub fn new(settings: Option<AutoScale>, pool_version: RecordVersion) -> AutoscaleState {
        if settings.is_none() {
            return AutoscaleState::default();
        }

        let record = ScalingRecord {
            settings,
            since: pool_version.modified,
            revision: pool_version.etag,
            ..ScalingRecord::default()
        };
        AutoscaleState { record, samples: BTreeMap::new() }
    }

    /// Writes the row of a new pool, if it has a formula.
    pub(crate) fn store_new(&self, context: &mut ApplyContext, pool: &PoolRecord) {
        if self.is_enabled() {
            context.put(keys::pool_scaling(pool.account, pool.key), &self.record);
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.record.settings.is_some()
    }

    /// Deletes the pool's autoscale settings and samples from the store.
    pub(crate) fn delete_rows(
        &self,
        context: &mut ApplyContext,
        account: AccountId,
        pool: PoolKey,
    ) {
        if self.record != ScalingRecord::default() {
            context.delete(keys::pool_scaling(account, pool));
        }
        for block in self.samples.keys() {
            context.delete(keys::pool_samples(account, pool, *block));
        }
    }

    fn history(&self) -> PoolSampleHistory {
        PoolSampleHistory(self.samples.values().flatten().copied().collect())
    }

    fn last_sample(&self) -> Option<&(Timestamp, PoolCounts)> {
        self.samples.values().next_back()?.last()
    }

    fn omits_samples(&self, version: ClusterVersion) -> bool {
        version >= since::SPARSE_SAMPLES && !self.is_enabled()
    }

    /// Stores the omitted samples before the pool gets a formula, to which a gap means an outage.
    fn store_omitted_samples(&mut self, context: &mut ApplyContext, pool: &PoolRecord) {
        let PoolSampleHistory(samples) = self.history().filled_until(context.now, context.version);
        for block in
            samples.chunk_by(|(left, _), (right, _)| block_number(*left) == block_number(*right))
        {
            let number = block_number(block[0].0);
            let block = block.to_vec();
            context.put(keys::pool_samples(pool.account, pool.key, number), &block);
            self.samples.insert(number, block);
        }
    }

    fn add_sample(
        &mut self,
        context: &mut ApplyContext,
        pool: &PoolRecord,
        time: Timestamp,
        counts: PoolCounts,
    ) {
        let at = sample_time(time);
        if self.last_sample().is_some_and(|(last, _)| *last >= at) {
            return;
        }

        let block_number = block_number(at);
        let block = self.samples.entry(block_number).or_default();
        block.push((at, counts));
        context.put(keys::pool_samples(pool.account, pool.key, block_number), block);

        let blocks_to_keep =
            if self.is_enabled() { BLOCKS_WITH_AUTOSCALE } else { BLOCKS_WITHOUT_AUTOSCALE };
        // Drop at most two blocks, so that a pool whose formula is removed loses its history
        // gradually.
        for _ in 0..2 {
            // Omitted samples repeat the last one of the oldest block, up to the next block.
            let next = self.samples.keys().nth(1);
            let is_repeated =
                next.is_some_and(|next| next.saturating_add(blocks_to_keep) > block_number);
            if is_repeated && self.omits_samples(context.version) {
                return;
            }

            let Some(oldest) = self.samples.first_entry() else { return };
            if oldest.key().saturating_add(blocks_to_keep) >= block_number {
                return;
            }
            context.delete(keys::pool_samples(pool.account, pool.key, *oldest.key()));
            oldest.remove();
        }
    }
}

impl IndexedPool {
    /// Whether a node runs a task. The leader then proposes every sample of the pool.
    pub(in crate::state) fn is_busy(&self) -> bool {
        let running = |is_dedicated| self.counts.count(is_dedicated, NodeState::Running);
        self.record.state == PoolState::Active && running(true) + running(false) > 0
    }

    /// Whether the pool has a formula, and neither has nodes nor waits for any.
    fn is_asleep(&self) -> bool {
        self.record.state == PoolState::Active
            && self.scaling.is_enabled()
            && self.nodes.is_empty()
            && self.target(true) == 0
            && self.target(false) == 0
    }
}

/// Refuses if the pool's autoscale settings may not be changed now.
fn check_change(pool: &PoolRecord, scaling: &ScalingRecord, now: Timestamp) -> Result<(), Refusal> {
    if pool.state == PoolState::Deleting {
        return Err(RefusalCode::PoolBeingDeleted.into());
    }
    if scaling.settings.is_none() && pool.allocation != AllocationState::Steady {
        return Err(RefusalCode::PoolBeingResized.into());
    }

    let next = scaling.changed.map(|changed| changed.plus_ms(CHANGE_COOLDOWN_MS));
    if let Some(next) = next.filter(|next| now < *next) {
        let detail =
            format!("the settings were changed less than 30 seconds ago; try again at {next}");
        return Err(Refusal::new(RefusalCode::TooManyEnableAutoScaleRequests).because(detail));
    }

    Ok(())
}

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
        let version = self.peek_version(context);
        let pool = self.pool_to_change(context, id, condition)?;
        let scaling = &mut pool.scaling.record;
        let Some(change) = change else {
            if scaling.settings.is_none() {
                return Ok(CommandOutcome::Record(pool.record.version));
            }

            scaling.settings = None;
            scaling.last_run = None;
            pool.record.version = version;
            return Ok(self.store_scaling(context, id, version));
        };

        check_change(&pool.record, scaling, context.now)?;
        let formula = change.formula.clone();
        let settings = match (&scaling.settings, formula, change.interval_ms) {
            (None, Some(formula), interval_ms) => {
                AutoScale { formula, interval_ms: interval_ms.unwrap_or(INTERVAL_DEFAULT_MS) }
            }
            (None, None, _) => {
                return Err(Refusal::new(RefusalCode::InvalidAutoScalingSettings)
                    .because(StoredMessage::FormulaMissing.text(context.version)));
            }
            (Some(_), None, None) => {
                return Err(Refusal::new(RefusalCode::InvalidAutoScalingSettings)
                    .because("neither autoScaleFormula nor autoScaleEvaluationInterval is given"));
            }
            (Some(old), formula, interval_ms) => AutoScale {
                formula: formula.unwrap_or_else(|| old.formula.clone()),
                interval_ms: interval_ms.unwrap_or(old.interval_ms),
            },
        };

        if pool.scaling.omits_samples(context.version) {
            pool.scaling.store_omitted_samples(context, &pool.record);
        }

        let scaling = &mut pool.scaling.record;
        // Giving an interval restarts the evaluation schedule, even if the interval is unchanged.
        if scaling.settings.is_none() || change.interval_ms.is_some() {
            scaling.since = context.now;
        }
        scaling.settings = Some(settings);
        scaling.revision = version.etag;
        scaling.changed = Some(context.now);
        pool.record.version = version;
        Ok(self.store_scaling(context, id, version))
    }

    fn store_scaling(
        &mut self,
        context: &mut ApplyContext,
        id: &PoolId,
        version: RecordVersion,
    ) -> CommandOutcome {
        self.meta.last_etag = version.etag;
        if let Some(pool) = self.store_pool(context, id).and_then(|key| self.pools.get(&key)) {
            context.put(
                keys::pool_scaling(pool.record.account, pool.record.key),
                &pool.scaling.record,
            );
        }
        CommandOutcome::Record(version)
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
        let version = self.peek_version(context);
        let pool = self.pools.get_mut(&key).ok_or(RefusalCode::Fenced)?;
        let scaling = &mut pool.scaling.record;
        let is_due = scaling.due().is_some_and(|due| due <= context.now);
        if pool.record.state == PoolState::Deleting || scaling.revision != revision || !is_due {
            return Err(RefusalCode::Fenced.into());
        }

        scaling.last_run = Some(ScalingRun { at: context.now, ..run.clone() });
        context.put(keys::pool_scaling(pool.record.account, key), &*scaling);

        let current = [pool.current(true), pool.current(false)];
        let record = &mut pool.record;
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

        record.spec_mut().resize_timeout = RESIZE_TIMEOUT;
        record.begin_resize(version, targets, option);
        pool.store(context, PoolRowChange::Status);
        context.event(StateEvent::PoolChanged(key));
        self.meta.last_etag = version.etag;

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
        let pool = self.pools.get_mut(&key).ok_or(RefusalCode::Fenced)?;
        if !pool.is_asleep() || pool.scaling.record.revision != revision {
            return Err(RefusalCode::Fenced.into());
        }

        // With this start, the first run is due now, and no other follows it in five seconds.
        let scaling = &mut pool.scaling.record;
        scaling.since = Timestamp(context.now.0.saturating_sub(FIRST_RUN_DELAY_MS));
        scaling.last_run = None;
        self.apply_scaling_run(context, key, revision, run, targets, option)
    }

    pub(in crate::state) fn sample_pools(
        &mut self,
        context: &mut ApplyContext,
        samples: &[(PoolKey, PoolCounts)],
    ) -> Reply {
        for (key, counts) in samples.iter().take(POOLS_SAMPLED_MAX) {
            let Some(pool) = self.pools.get_mut(key) else { continue };
            if pool.record.state == PoolState::Active {
                pool.scaling.add_sample(context, &pool.record, context.now, *counts);
            }
        }
        Ok(CommandOutcome::Done)
    }

    /// Records that no node was usable after `begin`, for up to `pools_max` pools whose last sample
    /// would otherwise be repeated.
    pub(in crate::state) fn interrupt_pool_samples(
        &mut self,
        context: &mut ApplyContext,
        begin: Timestamp,
        pools_max: usize,
    ) {
        let version = context.version;
        let repeated = self.pools.values_mut().filter_map(|pool| {
            let (_, last) = *pool.scaling.last_sample()?;
            let is_repeated = pool.record.state == PoolState::Active
                && pool.scaling.omits_samples(version)
                && last.stands_for_later_samples(version);
            (is_repeated && last.usable > 0).then_some((pool, last))
        });

        let at = begin.plus_ms(SAMPLE_INTERVAL_MS);
        for (pool, last) in repeated.take(pools_max) {
            context.spend();
            pool.scaling.add_sample(context, &pool.record, at, PoolCounts { usable: 0, ..last });
        }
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
        self.pools.iter().filter(move |(_, pool)| is_due(pool)).map(|(key, _)| *key)
    }

    /// The autoscaled pools without nodes in which a job of Lote's own could start. Programs for
    /// Azure keep their intervals.
    pub(crate) fn pools_to_wake(&self) -> impl Iterator<Item = PoolKey> + use<'_> {
        let is_supported = self.version() >= since::WAKING_POOLS;
        let asleep = self.pools.iter().filter(move |(_, pool)| is_supported && pool.is_asleep());
        asleep.map(|(key, _)| *key).filter(|pool| self.has_native_job_ready(*pool))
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
        for (key, job) in self.jobs.range((start, Bound::Unbounded)).take(JOBS_COUNTED_MAX) {
            last = Some(*key);
            let pools = self.accounts.get(&job.record.account).map(|account| &account.pools);
            let Some(pool) = pools.and_then(|pools| pools.get(&job.record.spec.pool)) else {
                continue;
            };

            let sums = sums.0.entry(*pool).or_default();
            let to_u32 = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
            let counts = &job.record.counts;
            if job.record.state == JobState::Active {
                let gangs = job.ready_gangs.iter().filter_map(|task| self.gangs.get(&task));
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
        let active = self.pools.iter().filter(|(_, pool)| pool.record.state == PoolState::Active);
        let counts = active.map(|(key, pool)| {
            let nodes = &pool.counts;
            let count_in_state = |state| nodes.count(true, state) + nodes.count(false, state);
            let counts = PoolCounts {
                slots_per_node: pool.record.spec.task_slots_per_node,
                dedicated: nodes.total(true),
                low_priority: nodes.total(false),
                usable: count_in_state(NodeState::Idle) + count_in_state(NodeState::Running),
                preempted: count_in_state(NodeState::Preempted),
                ..tasks.0.get(key).copied().unwrap_or_default()
            };
            (*key, counts)
        });
        counts.collect()
    }
}
