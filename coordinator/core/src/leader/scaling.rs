//! Drives autoscaling: when pools are sampled, which formulas are due, and which commands their
//! results become.
//!
//! The only local state is the time of the last sample, and which empty pools were tried since. The
//! replicated state ([`crate::state::pools::autoscale`]) determines which formulas are due and what their
//! inputs are, so a new leader continues where the previous one stopped.

use crate::autoscale::{Formula, FormulaInputs, FormulaOutcome, SAMPLE_INTERVAL_MS, Targets};
use crate::state::pools::autoscale::{POOLS_SAMPLED_MAX, PoolSampleHistory, ScalingRun, TaskSums};
use crate::state::{Action, Cluster};
use lote_types::model::{PoolKey, Timestamp};
use std::collections::BTreeSet;

/// Interval between checks for due autoscaling work. Polling delays a formula's evaluation by at
/// most this time.
pub const POLL_INTERVAL_MS: u64 = 1_000;

/// Schedules one sample of all pools per half minute.
#[derive(Debug, Default)]
pub struct AutoscalePoller {
    /// Index of the 30-second interval in which the pools were last sampled.
    last_sampled_interval: Option<u64>,
    /// The pools that [`AutoscalePoller::pools_to_wake`] has returned in that interval.
    tried_to_wake: BTreeSet<PoolKey>,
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
        if due.count_all {
            self.tried_to_wake.clear();
        }

        for evaluation in
            cluster.scaling_due(now).filter_map(|pool| Evaluation::of(cluster, pool, now))
        {
            if evaluation.context.has_no_samples() {
                due.uncounted.push(evaluation.pool);
            } else {
                due.formulas.push(evaluation);
            }
        }

        due
    }

    /// The empty pools whose formulas should run now for a waiting job; see [`wake_attempts`]. A
    /// pool that stays empty is returned again with each sample.
    pub fn pools_to_wake(&mut self, cluster: &Cluster) -> Vec<PoolKey> {
        cluster.pools_to_wake().filter(|pool| self.tried_to_wake.insert(*pool)).collect()
    }
}

impl Evaluation {
    fn of(cluster: &Cluster, pool: PoolKey, now: Timestamp) -> Option<Evaluation> {
        let scaling = cluster.pool_scaling(pool)?;
        Some(Evaluation {
            pool,
            revision: scaling.revision,
            formula: scaling.settings.as_ref()?.formula.clone(),
            context: FormulaContext::of(cluster, pool, now)?,
        })
    }

    /// Evaluates the formula and returns the command to propose. `None` if the formula does not
    /// parse, although it was validated when it was set.
    pub fn run(&self) -> Option<Action> {
        let outcome = self.outcome()?;
        Some(Action::PoolScaled {
            pool: self.pool,
            revision: self.revision,
            run: Box::new(ScalingRun::new(self.context.now, &outcome)),
            targets: outcome.targets,
            option: outcome.option,
        })
    }

    fn outcome(&self) -> Option<FormulaOutcome> {
        Some(self.context.run(&Formula::parse(&self.formula).ok()?))
    }
}

/// The formula of an empty pool, which is to be evaluated before its time.
#[derive(Debug)]
pub struct WakeAttempt(Evaluation);

impl WakeAttempt {
    /// Evaluates the formula and returns the command to propose. `None` if the formula fails or
    /// asks for no node, so that such a run leaves no trace.
    pub fn run(&self) -> Option<Action> {
        let WakeAttempt(evaluation) = self;
        let outcome = evaluation.outcome()?;
        if outcome.error.is_some() || outcome.targets == Targets::default() {
            return None;
        }

        Some(Action::PoolWoken {
            pool: evaluation.pool,
            revision: evaluation.revision,
            run: Box::new(ScalingRun::new(evaluation.context.now, &outcome)),
            targets: outcome.targets,
            option: outcome.option,
        })
    }
}

/// Prepares the formulas of `pools` with a sample of this moment, because the last stored one may
/// be older than the waiting job.
pub fn wake_attempts(
    now: Timestamp,
    cluster: &Cluster,
    sums: &TaskSums,
    pools: &[PoolKey],
) -> Vec<WakeAttempt> {
    let samples = cluster.count_pools(sums).into_iter().filter(|(pool, _)| pools.contains(pool));
    let attempts = samples.filter_map(|(pool, counts)| {
        let mut evaluation = Evaluation::of(cluster, pool, now)?;
        evaluation.context.history.set_latest(evaluation.context.now, counts);
        Some(WakeAttempt(evaluation))
    });
    attempts.collect()
}

/// Returns the commands that record a sample of all pools that need one, or of the pool `only`.
pub fn sample_commands(cluster: &Cluster, sums: &TaskSums, only: Option<PoolKey>) -> Vec<Action> {
    let mut samples = cluster.count_pools(sums);
    samples.retain(|(pool, _)| only.is_none_or(|only| only == *pool));
    samples.retain(|(pool, counts)| cluster.needs_sample(*pool, counts));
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
            history: cluster.pool_history_until(pool, now),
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
    pub(crate) fn has_no_samples(&self) -> bool {
        self.history.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::RefusalCode;
    use crate::state::testing::*;
    use lote_types::model::FaultRules;
    use lote_types::spec::{AutoScale, JobSpec, PoolSpec};

    const INTERVAL_MS: u64 = 5 * 60_000;
    const NODE_PER_TASK: &str = "$TargetDedicatedNodes = $PendingTasks.GetSample(1)";

    /// An empty pool `p` whose formula has had its first run.
    struct Rig {
        w: World,
        poller: AutoscalePoller,
    }

    impl Rig {
        fn new(mut w: World, formula: &str) -> Rig {
            let settings = AutoScale { formula: formula.to_owned(), interval_ms: INTERVAL_MS };
            w.pool_with(PoolSpec { auto_scale: Some(settings), ..pool_spec("p", 0, 1) });

            let mut rig = Rig { w, poller: AutoscalePoller::default() };
            rig.run_for(10);
            rig
        }

        fn submit(&mut self, spec: JobSpec, tasks: usize) {
            let id = spec.id.clone();
            self.w.job_with(spec);
            self.w.tasks(id.as_str(), tasks);
        }

        fn sums(&self) -> TaskSums {
            let mut sums = TaskSums::default();
            assert_eq!(self.w.cluster.count_tasks(None, &mut sums), None);
            sums
        }

        fn waking(&mut self) -> Vec<Action> {
            let pools = self.poller.pools_to_wake(&self.w.cluster);
            let attempts = wake_attempts(self.w.now, &self.w.cluster, &self.sums(), &pools);
            attempts.iter().filter_map(WakeAttempt::run).collect()
        }

        /// Does a leader's work for some seconds, and returns the pool's target.
        fn run_for(&mut self, seconds: u64) -> u32 {
            for _ in 0..seconds {
                self.w.pass_ms(POLL_INTERVAL_MS);
                let due = self.poller.poll(self.w.now, &self.w.cluster);

                let mut actions = Vec::from_iter(due.formulas.iter().filter_map(Evaluation::run));
                if due.count_all {
                    actions.extend(sample_commands(&self.w.cluster, &self.sums(), None));
                }
                actions.extend(self.waking());
                for action in actions {
                    self.w.ok(action);
                }
            }
            self.w.pool_record("p").spec.target_dedicated
        }
    }

    fn native_job() -> JobSpec {
        let faults = FaultRules { tries_other_hosts: true, ..FaultRules::default() };
        JobSpec { faults, ..job_spec("j", "p") }
    }

    #[test]
    fn a_job_wakes_an_empty_pool_with_all_its_tasks() {
        let mut rig = Rig::new(World::new(), NODE_PER_TASK);
        rig.submit(native_job(), 3);
        assert_eq!(rig.run_for(1), 3);
        assert_eq!(rig.w.reload().digest(), rig.w.cluster.digest());
    }

    #[test]
    fn other_jobs_wait_for_the_interval() {
        for job in [job_spec("j", "p"), JobSpec { is_partial: true, ..native_job() }] {
            let mut rig = Rig::new(World::new(), NODE_PER_TASK);
            rig.submit(job, 3);
            assert_eq!(rig.run_for(40), 0);
        }
    }

    #[test]
    fn a_formula_that_adds_nodes_takes_only_its_first_step_early() {
        let formula = "$TargetDedicatedNodes = $TargetDedicatedNodes + min(1, $PendingTasks)";
        let mut rig = Rig::new(World::new(), formula);
        rig.run_for(200);
        rig.submit(native_job(), 3);

        assert_eq!(rig.run_for(1), 1);
        assert_eq!(rig.run_for(290), 1, "the interval has started again");
        assert_eq!(rig.run_for(10), 2);
    }

    #[test]
    fn a_run_without_nodes_leaves_no_trace_and_is_repeated_with_each_sample() {
        for formula in [
            "$TargetDedicatedNodes = min($PendingTasks.GetSample(3))",
            "$TargetDedicatedNodes = max($PendingTasks.GetSample(150 * TimeInterval_Second, 100))",
        ] {
            let mut rig = Rig::new(World::new(), formula);
            rig.run_for(30);
            let pool = rig.w.pool_key("p");
            let before = rig.w.cluster.pool_scaling(pool).cloned();
            rig.submit(native_job(), 2);

            assert_eq!(rig.run_for(1), 0, "{formula}");
            assert_eq!(rig.w.cluster.pool_scaling(pool).cloned(), before);
            assert_eq!(rig.poller.pools_to_wake(&rig.w.cluster), []);
            assert_eq!(rig.run_for(120), 2, "{formula}");
        }
    }

    #[test]
    fn a_pool_is_woken_once() {
        let mut rig = Rig::new(World::new(), NODE_PER_TASK);
        rig.submit(native_job(), 1);

        let action = rig.waking().remove(0);
        rig.w.ok(action.clone());
        assert_eq!(code(rig.w.act(action)), RefusalCode::Fenced);
    }
}
