//! Random actions for multi-node tasks.

use super::{names, pick};
use crate::state::command::{Action, TaskAdd};
use crate::state::testing::task_add;
use crate::state::{Cluster, SubtaskPlace, SubtaskRecord, TaskPlace, TaskRecord};
use lote_types::model::*;
use lote_types::spec::*;

/// Adds a task that needs several nodes.
pub(super) fn add(job: JobId, b: u16, c: u16) -> Action {
    let settings = MultiInstance {
        instances: b % 3 + 1,
        coordination_command: "true".to_owned(),
        common_files: Vec::new(),
    };
    let mut add = TaskAdd { max_retry_count: Some(i32::from(c % 5)), ..task_add(&names(b)) };
    add.spec.multi_instance = Some(Box::new(settings));
    Action::TasksAdd { job, tasks: vec![add] }
}

/// Assigns nodes to a multi-node task, mostly the right number of them.
pub(super) fn assign(cluster: &Cluster, accepting: &[NodeKey], a: u16, b: u16) -> Action {
    let waiting = |task: &&TaskRecord| {
        cluster.instances(task.key).is_some() && task.place == TaskPlace::Ready
    };
    let tasks: Vec<TaskKey> = cluster.all_tasks().filter(waiting).map(|task| task.key).collect();
    let task = if tasks.is_empty() { TaskKey(u64::from(b % 40)) } else { pick(&tasks, a) };
    let needs =
        usize::from(cluster.instances(task).unwrap_or(1)) + usize::from(b.is_multiple_of(16));
    let mut nodes = accepting.to_vec();
    let first = usize::from(b) % nodes.len().max(1);
    nodes.rotate_left(first);
    nodes.truncate(needs);
    Action::AssignGang { task, nodes }
}

/// Reports that a coordination command exited with code 0.
pub(super) fn coordinated(cluster: &Cluster, node: NodeKey, b: u16) -> Action {
    // Mostly pick a subtask that has not reported its coordination yet.
    let open = |subtask: &&SubtaskRecord| {
        matches!(subtask.place, SubtaskPlace::Assigned | SubtaskPlace::Running)
            || b.is_multiple_of(9)
    };
    let subtask = cluster.all_subtasks().find(open);
    let node = subtask.map_or(node, |subtask| subtask.node);
    let attempts = subtask.map(|subtask| subtask.attempt_ref()).into_iter().collect();
    Action::Coordinated { node, attempts }
}
