//! Pools that are scaled by a formula (`autoscale.md` §1, §9): their settings, the formula's last
//! result, and the samples taken of pools every half minute.
//!
//! The leader evaluates the formula and proposes the outcome
//! ([`Action::PoolScaled`](crate::state::Action::PoolScaled)); the due time follows from the
//! settings and the last run alone ([`ScalingRecord::due`]). The leader also takes the samples
//! ([`Cluster::count_tasks`], [`Cluster::count_pools`]), since that may read more jobs than one
//! command may. See `docs/development/decisions/0020`.

use crate::autoscale::{Run, SAMPLE_EVERY_MS, Sampled, Samples, Targets};
use crate::state::cluster::{Cluster, Event};
use crate::state::command::Condition;
use crate::state::cursors::Work;
use crate::state::keys;
use crate::state::records::PoolRecord;
use crate::state::reply::{Outcome, Refusal, RefusalCode, Reply, Version};
use crate::state::rows::PoolChange;
use crate::state::step::Step;
use lote_types::model::{
    AccountId, AllocationState, DeallocationOption, JobKey, JobState, NodeState, PoolId, PoolKey,
    PoolState, Span, Timestamp,
};
use lote_types::spec::AutoScale;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;

pub const INTERVAL_DEFAULT_MS: u64 = 15 * 60_000;
pub const INTERVAL_LEAST_MS: u64 = 5 * 60_000;
pub const INTERVAL_MOST_MS: u64 = 168 * 3_600_000;
/// Delay before the first evaluation after autoscaling is enabled or its interval is set, in
/// milliseconds.
pub const FIRST_RUN_MS: u64 = 5_000;
/// Minimum time between two changes of a pool's autoscale settings, in milliseconds.
pub const CHANGE_EVERY_MS: u64 = 30_000;
/// Maximum pools sampled per command: each pool writes one row and deletes up to two old rows.
pub const SAMPLED_MAX: usize = 300;
/// Maximum jobs that one call of `count_tasks` reads, which bounds how long the state lock is held.
const JOBS_COUNTED_MAX: usize = 4_096;
/// How long a resize begun by a formula waits for capacity.
const RESIZE_TIMEOUT: Span = Span::from_secs(15 * 60);

/// Time span of the samples that share one row (a block), in milliseconds.
const BLOCK_MS: u64 = 30 * 60_000;
/// Number of past half-hour blocks of samples that are kept for a pool with autoscaling.
const BLOCKS_SCALED: u32 = 48;
/// Number of past half-hour blocks of samples that are kept for a pool without autoscaling.
const BLOCKS_OTHER: u32 = 2;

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
    pub fn new(at: Timestamp, run: &Run) -> ScalingRun {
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
        let first = self.since.plus_ms(FIRST_RUN_MS);
        let last = self.last_run.as_ref().map(|run| run.at).filter(|at| *at >= first);
        Some(last.map_or(first, |last| {
            let passed = last.since_ms(self.since) / interval_ms;
            self.since.plus_ms(interval_ms.saturating_mul(passed + 1))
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
    fn of(&self, variable: Sampled) -> Option<f64> {
        let count = match variable {
            Sampled::ActiveTasks => self.active,
            Sampled::RunningTasks => self.running,
            Sampled::PendingTasks => return Some(f64::from(self.active) + f64::from(self.running)),
            Sampled::SucceededTasks => self.succeeded,
            Sampled::FailedTasks => self.failed,
            Sampled::TaskSlotsPerNode => self.slots_per_node.into(),
            Sampled::CurrentDedicatedNodes => self.dedicated,
            Sampled::CurrentLowPriorityNodes => self.low_priority,
            Sampled::UsableNodeCount => self.usable,
            Sampled::PreemptedNodeCount => self.preempted,
            // The resource usage of nodes is not measured.
            Sampled::SampleNodeCount
            | Sampled::CpuPercent
            | Sampled::WallClockSeconds
            | Sampled::MemoryBytes
            | Sampled::DiskBytes
            | Sampled::DiskReadBytes
            | Sampled::DiskWriteBytes
            | Sampled::DiskReadOps
            | Sampled::DiskWriteOps
            | Sampled::NetworkInBytes
            | Sampled::NetworkOutBytes => return None,
        };
        Some(count.into())
    }
}

/// The samples of a pool, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History(pub Vec<(Timestamp, PoolCounts)>);

impl Samples for History {
    fn of(&self, variable: Sampled) -> Vec<(Timestamp, f64)> {
        self.0.iter().filter_map(|(at, counts)| Some((*at, counts.of(variable)?))).collect()
    }
}

/// Task counts per pool, accumulated while counting is in progress.
#[derive(Debug, Default)]
pub struct TaskSums(BTreeMap<PoolKey, PoolCounts>);

/// A pool's autoscale state: settings, last evaluation and samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::state) struct Scaling {
    pub record: ScalingRecord,
    /// Samples grouped by half-hour block number.
    pub samples: BTreeMap<u32, Vec<(Timestamp, PoolCounts)>>,
}

impl Scaling {
    /// The scaling state of a new pool; `pool` is the pool's version.
    pub fn new(settings: Option<AutoScale>, pool: Version) -> Scaling {
        if settings.is_none() {
            return Scaling::default();
        }

        let record = ScalingRecord {
            settings,
            since: pool.modified,
            revision: pool.etag,
            ..ScalingRecord::default()
        };
        Scaling { record, samples: BTreeMap::new() }
    }

    /// Writes the row of a new pool, if it has a formula.
    pub fn store_new(&self, step: &mut Step, pool: &PoolRecord) {
        if self.is_on() {
            step.put(keys::pool_scaling(pool.account, pool.key), &self.record);
        }
    }

    pub fn is_on(&self) -> bool {
        self.record.settings.is_some()
    }

    /// Deletes the pool's autoscale settings and samples from the store.
    pub fn forget(&self, step: &mut Step, account: AccountId, pool: PoolKey) {
        if self.record != ScalingRecord::default() {
            step.delete(keys::pool_scaling(account, pool));
        }
        for block in self.samples.keys() {
            step.delete(keys::pool_samples(account, pool, *block));
        }
    }

    fn add(&mut self, step: &mut Step, pool: &PoolRecord, counts: PoolCounts) {
        let at = Timestamp(step.now.0 / SAMPLE_EVERY_MS * SAMPLE_EVERY_MS);
        let last = self.samples.values().next_back().and_then(|block| block.last());
        if last.is_some_and(|(last, _)| *last >= at) {
            return;
        }

        let number = u32::try_from(at.0 / BLOCK_MS).unwrap_or(u32::MAX);
        let block = self.samples.entry(number).or_default();
        block.push((at, counts));
        step.put(keys::pool_samples(pool.account, pool.key, number), block);

        let kept = if self.is_on() { BLOCKS_SCALED } else { BLOCKS_OTHER };
        // Drop at most two blocks, so that a pool whose formula is removed loses its history
        // gradually.
        for _ in 0..2 {
            let Some(oldest) = self.samples.first_entry() else { return };
            if oldest.key().saturating_add(kept) >= number {
                return;
            }
            step.delete(keys::pool_samples(pool.account, pool.key, *oldest.key()));
            oldest.remove();
        }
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

    let next = scaling.changed.map(|changed| changed.plus_ms(CHANGE_EVERY_MS));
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
        step: &mut Step,
        id: &PoolId,
        condition: &Condition,
        change: Option<&ScalingChange>,
    ) -> Reply {
        let version = self.peek_version(step);
        let pool = self.pool_to_change(step, id, condition)?;
        let scaling = &mut pool.scaling.record;
        let Some(change) = change else {
            if scaling.settings.is_none() {
                return Ok(Outcome::Record(pool.record.version));
            }

            scaling.settings = None;
            scaling.last_run = None;
            pool.record.version = version;
            return Ok(self.store_scaling(step, id, version));
        };

        check_change(&pool.record, scaling, step.now)?;
        let formula = change.formula.clone();
        let settings = match (&scaling.settings, formula, change.interval_ms) {
            (None, Some(formula), interval_ms) => {
                AutoScale { formula, interval_ms: interval_ms.unwrap_or(INTERVAL_DEFAULT_MS) }
            }
            (None, None, _) => {
                return Err(Refusal::new(RefusalCode::InvalidAutoScalingSettings)
                    .because("a pool that is not scaled by a formula yet needs autoScaleFormula"));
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

        // Giving an interval restarts the evaluation schedule, even if the interval is unchanged.
        if scaling.settings.is_none() || change.interval_ms.is_some() {
            scaling.since = step.now;
        }
        scaling.settings = Some(settings);
        scaling.revision = version.etag;
        scaling.changed = Some(step.now);
        pool.record.version = version;
        Ok(self.store_scaling(step, id, version))
    }

    fn store_scaling(&mut self, step: &mut Step, id: &PoolId, version: Version) -> Outcome {
        self.meta.last_etag = version.etag;
        if let Some(pool) = self.store_pool(step, id).and_then(|key| self.pools.get(&key)) {
            step.put(
                keys::pool_scaling(pool.record.account, pool.record.key),
                &pool.scaling.record,
            );
        }
        Outcome::Record(version)
    }

    /// Records a formula's result, and resizes the pool if the result calls for a change (§1.4).
    /// No-op if no run is due or the settings have changed since.
    pub(in crate::state) fn scaled_pool(
        &mut self,
        step: &mut Step,
        key: PoolKey,
        revision: u64,
        run: &ScalingRun,
        targets: Targets,
        option: DeallocationOption,
    ) -> Reply {
        let version = self.peek_version(step);
        let pool = self.pools.get_mut(&key).ok_or(RefusalCode::Fenced)?;
        let scaling = &mut pool.scaling.record;
        let is_due = scaling.due().is_some_and(|due| due <= step.now);
        if pool.record.state == PoolState::Deleting || scaling.revision != revision || !is_due {
            return Err(RefusalCode::Fenced.into());
        }

        scaling.last_run = Some(ScalingRun { at: step.now, ..run.clone() });
        step.put(keys::pool_scaling(pool.record.account, key), &*scaling);

        let current = [pool.current(true), pool.current(false)];
        let record = &mut pool.record;
        let is_steady = record.allocation == AllocationState::Steady;
        let is_same = [record.spec.target_dedicated, record.spec.target_low_priority]
            == [targets.dedicated, targets.low_priority];
        let lacks = current[0] < targets.dedicated || current[1] < targets.low_priority;
        let stays = if is_steady {
            // Retry a failed resize: the missing capacity may be available now.
            is_same && (!lacks || record.resize_errors.is_empty())
        } else {
            is_same && record.deallocation == option
        };

        if run.error.is_some() || stays {
            return Ok(Outcome::Done);
        }

        record.spec_mut().resize_timeout = RESIZE_TIMEOUT;
        record.begin_resize(version, targets, option);
        pool.store(step, PoolChange::Status);
        step.event(Event::PoolChanged(key));
        self.meta.last_etag = version.etag;

        if !is_steady {
            // The new targets may need nodes that are still draining: cancel their removal. Surplus
            // nodes are then selected again.
            self.start_pool_cursor(step, key, Work::PoolKeepNodes);
        }

        step.pools.insert(key);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn sample_pools(
        &mut self,
        step: &mut Step,
        samples: &[(PoolKey, PoolCounts)],
    ) -> Reply {
        for (key, counts) in samples.iter().take(SAMPLED_MAX) {
            let Some(pool) = self.pools.get_mut(key) else { continue };
            if pool.record.state == PoolState::Active {
                pool.scaling.add(step, &pool.record, *counts);
            }
        }
        Ok(Outcome::Done)
    }
}

/// Read-only queries about autoscaling.
impl Cluster {
    /// A pool's autoscale settings and last evaluation.
    pub fn pool_scaling(&self, pool: PoolKey) -> Option<&ScalingRecord> {
        self.pools.get(&pool).map(|pool| &pool.scaling.record)
    }

    /// The stored samples of a pool.
    pub fn pool_history(&self, pool: PoolKey) -> History {
        let blocks = self.pools.get(&pool).map(|pool| pool.scaling.samples.values());
        History(blocks.into_iter().flatten().flatten().copied().collect())
    }

    /// Pools whose formula is to be evaluated now.
    pub fn scaling_due(&self, now: Timestamp) -> impl Iterator<Item = PoolKey> + use<'_> {
        let is_due = move |pool: &crate::state::index::Pool| {
            pool.record.state == PoolState::Active
                && pool.scaling.record.due().is_some_and(|due| due <= now)
        };
        self.pools.iter().filter(move |(_, pool)| is_due(pool)).map(|(key, _)| *key)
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
            let number = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
            let counts = &job.record.counts;
            if job.record.state == JobState::Active {
                let gangs = job.ready_gangs.iter().filter_map(|task| self.gangs.get(&task));
                let more: u64 =
                    gangs.map(|gang| u64::from(gang.record.instances.saturating_sub(1))).sum();
                let waiting = job.dependencies.waiting() as u64;
                let active = counts.active.saturating_sub(waiting).saturating_add(more);
                sums.active = sums.active.saturating_add(number(active));
            }

            sums.running = sums.running.saturating_add(number(counts.running));
            sums.succeeded = sums.succeeded.saturating_add(number(counts.succeeded));
            sums.failed = sums.failed.saturating_add(number(counts.failed));
        }

        last.filter(|last| {
            self.jobs.range((Bound::Excluded(*last), Bound::Unbounded)).next().is_some()
        })
    }

    /// The node counts of every active pool, combined with the task counts in `tasks`.
    pub fn count_pools(&self, tasks: &TaskSums) -> Vec<(PoolKey, PoolCounts)> {
        let active = self.pools.iter().filter(|(_, pool)| pool.record.state == PoolState::Active);
        let counts = active.map(|(key, pool)| {
            let nodes = &pool.counts;
            let both = |state| nodes.of(true, state) + nodes.of(false, state);
            let counts = PoolCounts {
                slots_per_node: pool.record.spec.task_slots_per_node,
                dedicated: nodes.total(true),
                low_priority: nodes.total(false),
                usable: both(NodeState::Idle) + both(NodeState::Running),
                preempted: both(NodeState::Preempted),
                ..tasks.0.get(key).copied().unwrap_or_default()
            };
            (*key, counts)
        });
        counts.collect()
    }
}
