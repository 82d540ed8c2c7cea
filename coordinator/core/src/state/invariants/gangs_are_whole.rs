//! A multi-node task has either all its nodes, each once, or no node. Its main command is assigned
//! only after the coordination command has returned on every node. An attempt begins only when
//! nothing of the previous attempt is left (`task-execution.md` §13).
//!
//! Not a violation: subtasks that have ended while the task still runs. Processes that a
//! coordination command left running may end, and while the primary is asked to give the task back
//! another node may be gone already.

use super::super::cluster::Cluster;
use super::super::records::{SubtaskPlace, SubtaskRecord, TaskPlace};
use super::PreviousState;
use crate::state::subjects::ensure;
use std::collections::BTreeSet;

pub(super) fn check(_: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    for gang in cluster.tasks.gangs() {
        let key = &gang.record.task;
        let task =
            cluster.task(*key).ok_or_else(|| format!("task {key} has nodes and is not there"))?;
        let key = *key;
        let instances = gang.record.instances;
        let subtasks: Vec<&SubtaskRecord> = cluster.subtasks_of(key).collect();

        for subtask in &subtasks {
            ensure(!subtask.is_open() || subtask.attempt == task.attempt, || {
                format!(
                    "task {key} has attempt {}, its subtask {} is open: {subtask:?}",
                    task.attempt, subtask.key
                )
            })?;
        }

        let all_in = |allowed: &[SubtaskPlace]| {
            subtasks.iter().all(|subtask| allowed.contains(&subtask.place))
        };
        use SubtaskPlace::{Assigned, Coordinated, Ended, Ending, Held, Running};
        let is_consistent = match task.place {
            TaskPlace::Preparing { .. } => all_in(&[Held]),
            TaskPlace::Coordinating { launched: false, .. } => {
                all_in(&[Assigned, Running, Coordinated, Ended])
            }
            TaskPlace::Running { .. } if cluster.is_exit_unconfirmed(key) => {
                all_in(&[Coordinated, Ending, Ended])
            }
            // A task whose primary node is lost frees its other nodes.
            TaskPlace::Coordinating { .. } | TaskPlace::Running { .. } if task.ending.is_some() => {
                all_in(&[Coordinated, Ending, Ended])
            }
            TaskPlace::Coordinating { .. } | TaskPlace::Running { .. } => {
                all_in(&[Coordinated, Ended])
            }
            TaskPlace::Assigned { .. } => false,
            _ => {
                ensure(all_in(&[Ending, Ended]), || {
                    format!("task {key} is {:?}: {subtasks:?}", task.place)
                })?;
                continue;
            }
        };
        ensure(is_consistent, || format!("task {key} is {:?}: {subtasks:?}", task.place))?;

        let nodes: BTreeSet<_> = subtasks.iter().map(|subtask| subtask.node).collect();
        ensure(nodes.len() == usize::from(instances), || {
            format!("task {key} needs {instances} nodes and has {nodes:?}")
        })?;
    }

    for (key, parts) in cluster.tasks.divisions() {
        let nodes: BTreeSet<_> = cluster.subtasks_of(*key).map(|subtask| subtask.node).collect();
        ensure(parts.keys().eq(&nodes), || {
            format!("task {key} has the nodes {nodes:?} and the parts {parts:?}")
        })?;
    }

    for subtask in cluster.all_subtasks() {
        ensure(cluster.task(subtask.task).is_some(), || {
            format!("subtask {} has no task", subtask.key)
        })?;
    }

    Ok(())
}
