//! Drives autoscaling: when pools are sampled, which formulas are due, and which commands their
//! results become.
//!
//! The only local state is the time of the last sample. The replicated state
//! ([`crate::state::autoscale`]) determines which formulas are due and what their inputs are, so a
//! new leader continues where the previous one stopped.

use crate::autoscale::{Formula, FormulaInputs, FormulaOutcome, SAMPLE_INTERVAL_MS, Targets};
use crate::state::autoscale::{POOLS_SAMPLED_MAX, PoolSampleHistory, ScalingRun, TaskSums};
use crate::state::{Action, Cluster};
use lote_types::model::{PoolKey, Timestamp};

#[doc(hidden)]
pub use crate::released_paths::leader_scaling::*;

/// Interval between checks for due autoscaling work. Polling delays a formula's evaluation by at
/// most this time.
pub const POLL_INTERVAL_MS: u64 = 1_000;

/// Schedules one sample of all pools per half minute.
#[derive(Debug, Default)]
pub struct AutoscalePoller {
    /// Index of the 30-second interval in which the pools were last sampled.
    last_sampled_interval: Option<u64>,
}

/// The autoscaling work that is due now.
#[derive(Debug, Default)]
pub struct ScalingDue {
    /// Whether all pools must be sampled now.
    pub count_all: bool,
    /// Pools without any sample yet. They are sampled at once, so that their formulas need not wait
    /// for the next half minute.
    pub uncounted: Vec<PoolKey>,
    pub formulas: Vec<Evaluation>,
}

/// A formula that is to be evaluated.
#[derive(Debug)]
pub struct Evaluation {
    pub pool: PoolKey,
    /// Revision of the pool's scaling settings that the formula comes from.
    revision: u64,
    pub formula: String,
    context: FormulaContext,
}

impl AutoscalePoller {
    pub fn poll(&mut self, now: Timestamp, cluster: &Cluster) -> ScalingDue {
        let now = now.max(cluster.clock());
        let half_minute = Some(now.0 / SAMPLE_INTERVAL_MS);
        let mut due = ScalingDue {
            count_all: self.last_sampled_interval != half_minute,
            ..ScalingDue::default()
        };
        self.last_sampled_interval = half_minute;

        for pool in cluster.scaling_due(now) {
            let settings = cluster
                .pool_scaling(pool)
                .and_then(|scaling| Some((scaling.revision, scaling.settings.as_ref()?)));
            let Some((revision, settings)) = settings else { continue };
            let Some(context) = FormulaContext::of(cluster, pool, now) else { continue };

            if context.has_no_samples() {
                due.uncounted.push(pool);
            } else {
                let formula = settings.formula.clone();
                due.formulas.push(Evaluation { pool, revision, formula, context });
            }
        }

        due
    }
}

impl Evaluation {
    /// Evaluates the formula and returns the command to propose. `None` if the formula does not
    /// parse, although it was validated when it was set.
    pub fn run(&self) -> Option<Action> {
        let run = self.context.run(&Formula::parse(&self.formula).ok()?);
        let targets = run.targets;
        let option = run.option;
        let scaling = Box::new(ScalingRun::new(self.context.now, &run));
        Some(Action::PoolScaled {
            pool: self.pool,
            revision: self.revision,
            run: scaling,
            targets,
            option,
        })
    }
}

/// Returns the commands that record a sample of all pools, or of the pool `only`.
pub fn sample_commands(cluster: &Cluster, sums: &TaskSums, only: Option<PoolKey>) -> Vec<Action> {
    let mut samples = cluster.count_pools(sums);
    samples.retain(|(pool, _)| only.is_none_or(|only| only == *pool));
    samples
        .chunks(POOLS_SAMPLED_MAX)
        .map(|batch| Action::PoolsSampled { samples: batch.to_vec() })
        .collect()
}

/// The inputs of a pool's autoscale formula.
#[derive(Debug)]
pub struct FormulaContext {
    pub now: Timestamp,
    targets: Targets,
    history: PoolSampleHistory,
    seed: u64,
}

impl FormulaContext {
    /// Collects a pool's inputs. `now` is raised to the cluster's clock, because a leader's clock
    /// may be behind it.
    pub fn of(cluster: &Cluster, pool: PoolKey, now: Timestamp) -> Option<FormulaContext> {
        let record = cluster.pool(pool)?;
        let now = now.max(cluster.clock());
        Some(FormulaContext {
            now,
            targets: Targets {
                dedicated: record.spec.target_dedicated,
                low_priority: record.spec.target_low_priority,
            },
            history: cluster.pool_history(pool),
            seed: now.0 ^ (u64::from(pool.0) << 48),
        })
    }

    pub fn run(&self, formula: &Formula) -> FormulaOutcome {
        let FormulaContext { now, targets, history, seed } = self;
        formula.evaluate(&FormulaInputs {
            now: *now,
            targets: *targets,
            samples: history,
            seed: *seed,
        })
    }

    /// Whether the pool has no samples yet.
    pub fn has_no_samples(&self) -> bool {
        self.history.0.is_empty()
    }
}
