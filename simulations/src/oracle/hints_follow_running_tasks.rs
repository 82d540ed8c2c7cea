//! Checks that a node is hinted only tasks that wait, each once, and no more tasks of a job than it
//! runs. Otherwise a host would fetch files for tasks that it has no prospect of running.
//!
//! Not a violation: a hint that becomes wrong after it was planned. The next plan withdraws it.

use lote_core::scheduling::HintChange;
use lote_core::state::{Cluster, TaskPlace};
use std::collections::BTreeSet;

pub fn check(cluster: &Cluster, change: &HintChange) -> Result<(), String> {
    let node = change.node;
    let with_slots = cluster.attempts_on(node).filter(|run| run.slots > 0);
    let mut running_jobs: Vec<_> = with_slots.map(|run| run.job).collect();

    let mut seen = BTreeSet::new();
    for task in change.kept.iter().copied().chain(change.added.iter().map(|hint| hint.task)) {
        let Some(record) = cluster.task(task).filter(|task| task.place == TaskPlace::Ready) else {
            return Err(format!("task {task} is hinted to node {node}, but it is not ready"));
        };
        if !seen.insert(task) {
            return Err(format!("task {task} is hinted to node {node} twice"));
        }

        let Some(index) = running_jobs.iter().position(|job| *job == record.job) else {
            return Err(format!("node {node} has more hints for task {task}'s job than tasks"));
        };
        running_jobs.swap_remove(index);
    }
    Ok(())
}
