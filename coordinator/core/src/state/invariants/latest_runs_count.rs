//! Checks that the task counts of a job with retries include only the latest run of each task.

use super::super::records::JobTaskCounts;
use super::{Cluster, PreviousState};
use crate::state::subjects::ensure;
use std::collections::BTreeMap;

pub(super) fn check(_: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    for job in cluster.jobs.retried().filter_map(|first| cluster.job(first)) {
        let runs = cluster.all_jobs().filter(|run| run.first_run() == job.key);
        let tasks = runs.flat_map(|run| cluster.tasks_of(run.key, None));
        let latest: BTreeMap<_, _> =
            tasks.map(|task| (task.id.clone(), cluster.tasks.index_entry(task))).collect();
        let mut expected = JobTaskCounts::default();
        latest.values().for_each(|task| expected.adjust(task.visible_state, task.slots, true));

        let actual = cluster.latest_counts(job);
        ensure(actual == expected, || {
            format!("job {} counts {actual:?}, its runs give {expected:?}", job.key)
        })?;
    }
    Ok(())
}
