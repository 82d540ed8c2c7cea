//! At most one node holds a task, a preparation or a release, and the next attempt is assigned only
//! when no node holds the previous attempt (`task-execution.md` §15.2). This file checks the
//! records; the simulator checks the same for processes.
//!
//! Not a violation: an attempt of a *deleted* task that its node has not ended yet; a task added
//! under the same name is another task.

use super::Observation;
use crate::state::subjects::ensure;
use lote_types::model::{NodeKey, TaskKey};
use std::collections::BTreeMap;

pub(super) fn check(observation: &Observation) -> Result<(), String> {
    let Observation { cluster, tasks, .. } = observation;
    let mut holders: BTreeMap<TaskKey, NodeKey> = BTreeMap::new();
    for node in cluster.all_nodes() {
        for held in cluster.attempts_on(node.key) {
            let task = held.attempt.task;
            if let Some(other) = holders.insert(task, node.key) {
                return Err(format!("task {task} is held by nodes {other} and {}", node.key));
            }
        }
    }

    // Check only the tasks that a node holds; they are a small minority.
    for task in tasks.iter().filter(|task| task.held_by.is_some()) {
        let holder = holders.remove(&task.key);
        ensure(holder == task.held_by, || {
            format!("task {} says {:?} holds it, the nodes say {holder:?}", task.key, task.held_by)
        })?;
    }

    for (old, new) in observation.changed_by_last_command() {
        let held = old.filter(|old| old.held_by.is_some() && old.attempt != new.attempt);
        ensure(held.is_none(), || {
            format!("task {} got attempt {} while it was held: {held:?}", new.key, new.attempt)
        })?;
    }

    for chore in cluster.all_chores().filter(|chore| chore.is_in_flight()) {
        let holder = holders.remove(&chore.key);
        ensure(holder == Some(chore.node), || {
            format!("chore {} is out on node {}, the nodes say {holder:?}", chore.key, chore.node)
        })?;
    }

    for subtask in cluster.all_subtasks().filter(|subtask| subtask.is_in_flight()) {
        let holder = holders.remove(&subtask.key);
        ensure(holder == Some(subtask.node), || {
            format!(
                "subtask {} is out on node {}, the nodes say {holder:?}",
                subtask.key, subtask.node
            )
        })?;
    }

    ensure(holders.is_empty(), || {
        format!("nodes hold tasks that say otherwise or do not exist: {holders:?}")
    })
}
