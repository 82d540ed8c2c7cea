//! Draws the variant of a workflow that one seed runs.
//!
//! Each run has only some kinds of fault, because one kind can hide another: a host that crashes
//! all the time never gets to upload a late result.

use crate::faults::{FaultKind, InjectedFault};
use crate::scenario::{InclusiveRange, RunTime, Scenario};
use crate::world::Random;

/// One in this many runs has short tasks, which are sent ahead and prepared in advance.
const RUNS_PER_SHORT_RUN: u64 = 5;
const SHORT_TASKS_PER_TASK: u32 = 5;
const SHORT_RUN_TIME: RunTime = RunTime::Exponential { mean: 10 };
const SHORT_UPLOAD_MS: InclusiveRange = InclusiveRange { min: 1, max: 40 };

/// Returns the scenario of this run. Only a workflow varies; its settings are the upper limits.
pub fn draw(limits: &Scenario, random: Random) -> Scenario {
    let mut scenario = limits.clone();
    let Scenario { cluster, hosts, pool, job, faults, workflow: Some(workflow), .. } =
        &mut scenario
    else {
        return scenario;
    };

    let mut stream = random.stream("variation", &[]);
    let mut between = |low: u32, high: u32| stream.between(low.into(), high.into()) as u32;

    cluster.coordinators = 2 * between(0, cluster.coordinators / 2) + 1;
    hosts.count = between(1, hosts.count);
    pool.nodes = between(1, pool.nodes);
    pool.slots_per_node = between(job.slots.into(), pool.slots_per_node.into()) as u16;
    workflow.core_quota = workflow.core_quota.map(|cores| between(0, cores));

    job.tasks = between(1, job.tasks);
    job.failing = between(0, job.failing);
    job.file_mib = between(0, job.file_mib);
    job.cores = between(0, job.cores);
    if let Ok(retries) = u32::try_from(job.max_retry_count) {
        job.max_retry_count = between(0, retries) as i32;
    }

    job.outlives_lease &= stream.coin();
    if stream.coin() {
        job.owner.clear();
    }
    if stream.coin() {
        workflow.core_quota = None;
    }

    faults.rates.retain(|_, _| stream.coin());

    if stream.below(RUNS_PER_SHORT_RUN) == 0 {
        job.tasks *= SHORT_TASKS_PER_TASK;
        job.run_time_ms = SHORT_RUN_TIME;
        workflow.upload_ms = SHORT_UPLOAD_MS;
    }
    scenario
}

/// Whether a fault is left out. A workflow's first host never dies, because it may be the only one.
pub fn omits(scenario: &Scenario, fault: InjectedFault) -> bool {
    scenario.workflow.is_some() && fault.kind == FaultKind::HostDeath && fault.host == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn seeds_cover_all_sizes_and_leave_out_each_kind_of_fault() {
        let limits = Scenario::named("workflow").unwrap();
        let runs: Vec<_> = (1..=100).map(|seed| draw(&limits, Random::new(seed))).collect();
        let values = |field: fn(&Scenario) -> u32| runs.iter().map(field).collect::<BTreeSet<_>>();

        assert_eq!(values(|run| run.cluster.coordinators), [1, 3, 5].into());
        assert_eq!(values(|run| run.hosts.count), (1..=limits.hosts.count).collect());
        assert!(values(|run| run.job.tasks).is_superset(&(1..=limits.job.tasks).collect()));
        assert_eq!(values(|run| (run.job.run_time_ms == SHORT_RUN_TIME).into()), [0, 1].into());
        for kind in limits.faults.rates.keys() {
            let count = runs.iter().filter(|run| run.faults.rates.contains_key(kind)).count();
            assert!((25..75).contains(&count), "{kind:?} is in {count} runs");
        }
    }
}
