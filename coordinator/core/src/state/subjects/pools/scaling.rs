//! A pool's autoscale settings, the last evaluation of its formula, and the samples that it reads.

use super::{IndexedPool, Pools};
use crate::autoscale::{FormulaOutcome, SAMPLE_INTERVAL_MS, SampleSource, SampledMetric};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster_version::ClusterVersion;
use crate::state::events::StateEvent;
use crate::state::persistence::keys;
use crate::state::persistence::spec_rows::PoolRowChange;
use crate::state::records::PoolRecord;
use crate::state::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::counters::Counters;
use lote_types::model::{AccountId, AllocationState, NodeState, PoolKey, PoolState, Timestamp};
use lote_types::spec::AutoScale;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const INTERVAL_DEFAULT_MS: u64 = 15 * 60_000;

/// Delay before the first evaluation after autoscaling is enabled or its interval is set, in
/// milliseconds.
pub(crate) const FIRST_RUN_DELAY_MS: u64 = 5_000;

/// Minimum time between two changes of a pool's autoscale settings, in milliseconds.
pub(crate) const CHANGE_COOLDOWN_MS: u64 = 30_000;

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
    pub(in crate::state) fn stands_for_later_samples(&self, version: ClusterVersion) -> bool {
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
    pub(in crate::state) fn filled_until(
        &self,
        now: Timestamp,
        version: ClusterVersion,
    ) -> PoolSampleHistory {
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

impl SampleSource for PoolSampleHistory {
    fn of(&self, variable: SampledMetric) -> Vec<(Timestamp, f64)> {
        self.0.iter().filter_map(|(at, counts)| Some((*at, counts.value(variable)?))).collect()
    }
}

fn block_number(at: Timestamp) -> u32 {
    u32::try_from(at.0 / BLOCK_MS).unwrap_or(u32::MAX)
}

/// The start of the half minute of `now`, by which a sample is dated.
fn sample_time(now: Timestamp) -> Timestamp {
    Timestamp(now.0 / SAMPLE_INTERVAL_MS * SAMPLE_INTERVAL_MS)
}

/// A pool's autoscale state: settings, last evaluation and samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutoscaleState {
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

    pub fn history(&self) -> PoolSampleHistory {
        PoolSampleHistory(self.samples.values().flatten().copied().collect())
    }

    pub fn last_sample(&self) -> Option<&(Timestamp, PoolCounts)> {
        self.samples.values().next_back()?.last()
    }

    pub fn omits_samples(&self, version: ClusterVersion) -> bool {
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
    pub fn is_busy(&self) -> bool {
        let running = |is_dedicated| self.counts.count(is_dedicated, NodeState::Running);
        self.record.state == PoolState::Active && running(true) + running(false) > 0
    }

    fn store_scaling(
        &mut self,
        context: &mut ApplyContext,
        version: RecordVersion,
    ) -> CommandOutcome {
        let PoolRecord { account, key, .. } = self.record;
        self.record.version = version;
        self.store(context, PoolRowChange::Status);
        context.put(keys::pool_scaling(account, key), &self.scaling.record);
        context.event(StateEvent::PoolChanged(key));
        CommandOutcome::Record(version)
    }

    /// Whether the pool has a formula, and neither has nodes nor waits for any.
    pub fn is_asleep(&self) -> bool {
        self.record.state == PoolState::Active
            && self.scaling.is_enabled()
            && self.nodes.is_empty()
            && self.target(true) == 0
            && self.target(false) == 0
    }
}

/// Refuses if the pool's autoscale settings may not be changed now.
pub fn check_change(
    pool: &PoolRecord,
    scaling: &ScalingRecord,
    now: Timestamp,
) -> Result<(), Refusal> {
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

impl Pools {
    /// Changes a pool's autoscale settings; `None` disables autoscaling.
    pub fn change_scaling(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        change: Option<&ScalingChange>,
        counters: &mut Counters,
    ) -> Reply {
        let pool = self.by_key.get_mut(&key).ok_or(RefusalCode::PoolNotFound)?;
        let scaling = &mut pool.scaling.record;
        let Some(change) = change else {
            if scaling.settings.is_none() {
                return Ok(CommandOutcome::Record(pool.record.version));
            }

            scaling.settings = None;
            scaling.last_run = None;

            let version = counters.issue_version(context);
            return Ok(pool.store_scaling(context, version));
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
        let version = counters.issue_version(context);
        scaling.revision = version.etag;
        scaling.changed = Some(context.now);

        Ok(pool.store_scaling(context, version))
    }

    /// Records an evaluation of the pool's formula, unless none is due or the settings have changed
    /// since `revision`.
    pub fn record_scaling_run(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        revision: u64,
        run: &ScalingRun,
    ) -> Result<&IndexedPool, Refusal> {
        let pool = self.by_key.get_mut(&key).ok_or(RefusalCode::Fenced)?;
        let scaling = &mut pool.scaling.record;
        let is_due = scaling.due().is_some_and(|due| due <= context.now);
        if pool.record.state == PoolState::Deleting || scaling.revision != revision || !is_due {
            return Err(RefusalCode::Fenced.into());
        }

        scaling.last_run = Some(ScalingRun { at: context.now, ..run.clone() });
        context.put(keys::pool_scaling(pool.record.account, key), &*scaling);
        Ok(pool)
    }

    /// Begins a new interval whose first run is due now. The caller must record that run, which
    /// writes the row.
    pub fn wake(&mut self, key: PoolKey, revision: u64, now: Timestamp) -> Result<(), Refusal> {
        let pool = self.by_key.get_mut(&key).ok_or(RefusalCode::Fenced)?;
        if !pool.is_asleep() || pool.scaling.record.revision != revision {
            return Err(RefusalCode::Fenced.into());
        }

        // With this start, the first run is due now, and no other follows it in five seconds.
        let scaling = &mut pool.scaling.record;
        scaling.since = Timestamp(now.0.saturating_sub(FIRST_RUN_DELAY_MS));
        scaling.last_run = None;
        Ok(())
    }

    pub fn add_sample(&mut self, context: &mut ApplyContext, key: PoolKey, counts: PoolCounts) {
        if let Some(pool) = self.by_key.get_mut(&key)
            && pool.record.state == PoolState::Active
        {
            pool.scaling.add_sample(context, &pool.record, context.now, counts);
        }
    }

    /// Records that no node was usable after `begin`, for up to `pools_max` pools whose last sample
    /// would otherwise be repeated.
    pub fn interrupt_samples(
        &mut self,
        context: &mut ApplyContext,
        begin: Timestamp,
        pools_max: usize,
    ) {
        let version = context.version;
        let repeated = self.by_key.values_mut().filter_map(|pool| {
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
