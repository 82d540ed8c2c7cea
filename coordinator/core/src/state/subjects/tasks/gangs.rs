//! Multi-node tasks: their subtasks, how their ranks are divided, and an end that waits for the
//! other nodes.

use super::Tasks;
use super::index_entry::OccupancyPhase;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::records::{GangRecord, SubtaskPlace, SubtaskRecord};
use lote_types::model::{AccountId, NodeKey, Resources, RestartCause, TaskKey};
use lote_types::protocol::host::AttemptEnd;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A task that needs several nodes, and its subtasks by number (empty until the task is first
/// assigned).
#[derive(Debug, Clone)]
pub struct Gang {
    pub record: GangRecord,
    pub subtasks: BTreeMap<u16, TaskKey>,
}

impl SubtaskRecord {
    /// How the subtask counts towards its node's load. Subtask 0 does not count while the task
    /// itself occupies the primary node.
    pub(in crate::state) fn hold(&self) -> Option<OccupancyPhase> {
        match self.place {
            SubtaskPlace::Ended => None,
            SubtaskPlace::Ending => Some(OccupancyPhase::Closing),
            _ if self.number == 0 => None,
            SubtaskPlace::Held | SubtaskPlace::Assigned => Some(OccupancyPhase::Assigned),
            SubtaskPlace::Running | SubtaskPlace::Coordinated => Some(OccupancyPhase::Running),
        }
    }
}

/// What is known about the end of a multi-node task that still holds its nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GangEnd {
    /// The end of the task's own command, while it awaits confirmation.
    pub exit: Option<AttemptEnd>,
    /// The line of output that explains a failure. The primary node reports it just after the exit.
    pub failure_line: Option<String>,
    /// Why the first subtask was lost.
    pub loss: Option<RestartCause>,
}

/// The parts of a task whose latest attempt was divided among machines.
pub type Division = BTreeMap<NodeKey, TaskPart>;

/// What a divided task has on one of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPart {
    pub ranks: u32,
    pub resources: Resources,
}

impl Tasks {
    pub fn gang(&self, task: TaskKey) -> Option<&Gang> {
        self.gangs.get(&task)
    }

    pub fn is_gang(&self, task: TaskKey) -> bool {
        self.gangs.contains_key(&task)
    }

    pub fn gangs(&self) -> impl Iterator<Item = &Gang> {
        self.gangs.values()
    }

    pub fn subtask(&self, key: TaskKey) -> Option<&SubtaskRecord> {
        self.subtasks.get(&key)
    }

    pub fn subtasks(&self) -> impl Iterator<Item = &SubtaskRecord> {
        self.subtasks.values()
    }

    pub fn division(&self, task: TaskKey) -> Option<&Division> {
        self.attempts.get(&task)?.division.as_ref()
    }

    pub fn divisions(&self) -> impl Iterator<Item = (&TaskKey, &Division)> {
        self.attempts.iter().filter_map(|(task, facts)| Some((task, facts.division.as_ref()?)))
    }

    /// The number of nodes that a multi-node task needs at the same time; `None` for other tasks,
    /// including divided ones.
    pub fn instances(&self, task: TaskKey) -> Option<u16> {
        let gang = self.gang(task)?;
        self.division(task).is_none().then_some(gang.record.instances)
    }

    pub fn gang_end(&self, task: TaskKey) -> Option<&GangEnd> {
        self.attempts.get(&task)?.gang_end.as_deref()
    }

    /// Makes a task of the command's account a multi-node task.
    pub fn add_gang(&mut self, context: &mut ApplyContext, record: GangRecord) {
        context.put(keys::gang(context.account, record.task), &record);
        self.insert_gang(record);
    }

    pub(super) fn insert_gang(&mut self, record: GangRecord) {
        self.gangs.insert(record.task, Gang { record, subtasks: BTreeMap::new() });
    }

    pub fn divide(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
        division: Division,
    ) {
        context.put(keys::division(account, task), &division);
        self.facts_mut(task).division = Some(division);
    }

    /// Adds a subtask, or replaces its record. Returns the record that it replaced.
    pub fn store_subtask(
        &mut self,
        context: &mut ApplyContext,
        subtask: SubtaskRecord,
    ) -> Option<SubtaskRecord> {
        context.put(keys::subtask(subtask.account, subtask.key), &subtask);
        self.insert_subtask(subtask)
    }

    pub(super) fn insert_subtask(&mut self, subtask: SubtaskRecord) -> Option<SubtaskRecord> {
        if let Some(gang) = self.gangs.get_mut(&subtask.task) {
            gang.subtasks.insert(subtask.number, subtask.key);
        }
        self.subtasks.insert(subtask.key, subtask)
    }

    pub fn change_gang_end(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        change: impl FnOnce(&mut GangEnd),
    ) {
        let Some(account) = self.get(key).map(|task| task.account) else { return };
        let end = self.facts_mut(key).gang_end.get_or_insert_default();
        change(end);
        context.put(keys::gang_end(account, key), end);
    }

    pub fn forget_gang_end(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        key: TaskKey,
    ) {
        if self.take_fact(key, |facts| facts.gang_end.take()).is_some() {
            context.delete(keys::gang_end(account, key));
        }
    }

    /// Deletes all that makes a task a multi-node task, and returns its subtasks.
    pub fn remove_gang(
        &mut self,
        context: &mut ApplyContext,
        account: AccountId,
        task: TaskKey,
    ) -> Vec<SubtaskRecord> {
        let Some(gang) = self.gangs.remove(&task) else { return Vec::new() };
        context.delete(keys::gang(account, task));
        context.gangs.remove(&task);
        self.forget_gang_end(context, account, task);

        let subtasks: Vec<_> =
            gang.subtasks.values().filter_map(|key| self.subtasks.remove(key)).collect();
        for subtask in &subtasks {
            context.delete(keys::subtask(account, subtask.key));
            self.past.forget_container(context, account, subtask.key);
        }

        if self.take_fact(task, |facts| facts.division.take()).is_some() {
            context.delete(keys::division(account, task));
        }
        subtasks
    }
}
