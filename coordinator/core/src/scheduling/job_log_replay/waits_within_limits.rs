//! Finds the users who wait within their limits while another user holds more than a limit allows.
//! The time that they spend so measures how well lending keeps fair share.

use crate::state::Cluster;
use crate::state::people::Person;
use crate::state::planner_view::WaitingTask;
use crate::state::query::ReadyPool;
use lote_types::model::TaskKey;
use std::collections::{BTreeMap, BTreeSet};

/// Returns one waiting task of each such user.
pub(super) fn tasks_waiting_within_limits(cluster: &Cluster) -> Vec<TaskKey> {
    let Some(view) = cluster.planned_pools().find(|view| view.pool.spec.rules.lends) else {
        return Vec::new();
    };

    let borrowers: BTreeSet<&Person> =
        cluster.preemptible_jobs().map(|job| cluster.person(job.key)).collect();
    if !borrowers.into_iter().any(|person| cluster.exceeds_user_limit(view.held(person).work)) {
        return Vec::new();
    }

    let mut by_user = BTreeMap::new();
    for (person, _, jobs) in view.shapes() {
        let first_task =
            jobs.in_order().next().and_then(|ready| view.first_tasks(ready.job).next());
        if let Some(task) = first_task.filter(|task| stays_within_limits(cluster, &view, task)) {
            by_user.entry(person).or_insert(task.record.key);
        }
    }
    by_user.into_values().collect()
}

fn stays_within_limits(cluster: &Cluster, view: &ReadyPool, task: &WaitingTask) -> bool {
    let Some(node) = view.nodes().next() else { return false };
    !cluster.exceeds_user_limit(view.held(task.owner).work.plus(view.task_work(task, node)))
}
