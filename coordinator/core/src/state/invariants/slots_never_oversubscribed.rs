//! The slots of the tasks reported as running on a node never exceed the node's slots
//! (`pools-and-nodes.md` §11). Including prefetched tasks, they never exceed `held_slots_max`. The
//! check sums over the tasks instead of trusting the node's own count.
//!
//! Not a violation: a closed attempt whose processes are still being killed takes no slot in the
//! record; the node itself keeps the slot occupied until they are gone. A task that only stores its
//! results takes no slot on either side.

use super::super::attempts::assign::held_slots_max;
use super::super::records::{SubtaskPlace, TaskPlace};
use super::Observation;
use crate::state::subjects::ensure;
use lote_types::model::NodeKey;
use std::collections::BTreeMap;

pub(super) fn check(&Observation { cluster, tasks, .. }: &Observation) -> Result<(), String> {
    let mut running: BTreeMap<NodeKey, u32> = BTreeMap::new();
    let mut held: BTreeMap<NodeKey, u32> = BTreeMap::new();
    for task in tasks {
        let slots = u32::from(task.held_slots);
        match task.place {
            TaskPlace::Running { node } => {
                *running.entry(node).or_default() += slots;
                *held.entry(node).or_default() += slots;
            }
            TaskPlace::Assigned { node, .. } | TaskPlace::Preparing { node, .. } => {
                *held.entry(node).or_default() += slots
            }
            TaskPlace::Coordinating { node, .. } => {
                *running.entry(node).or_default() += slots;
                *held.entry(node).or_default() += slots;
            }
            _ => {}
        }
    }

    // Skip the primary (number 0): the loop above counted it as the task itself.
    for subtask in cluster.all_subtasks().filter(|subtask| subtask.number > 0) {
        match subtask.place {
            SubtaskPlace::Running | SubtaskPlace::Coordinated => {
                *running.entry(subtask.node).or_default() += 1;
                *held.entry(subtask.node).or_default() += 1;
            }
            SubtaskPlace::Held | SubtaskPlace::Assigned => {
                *held.entry(subtask.node).or_default() += 1
            }
            SubtaskPlace::Ending | SubtaskPlace::Ended => {}
        }
    }

    for (key, slots) in held {
        let node = cluster
            .node(key)
            .ok_or_else(|| format!("node {key} holds tasks and does not exist"))?;
        let running_slots = running.get(&key).copied().unwrap_or(0);
        ensure(running_slots <= u32::from(node.slots), || {
            format!("node {key} runs {running_slots} of {} slots", node.slots)
        })?;

        let slots_max = held_slots_max(node.slots);
        ensure(slots <= slots_max, || {
            format!("node {key} holds {slots} slots, at most {slots_max}")
        })?;
    }

    Ok(())
}
