//! Reports to the leader the containers of running attempts, and the tasks whose directories the
//! node retains. The leader replies with those of the tasks that have been deleted, in case the
//! node missed the deletion.

use super::super::retention::{DirectoryName, Retention};
use super::{Effect, NodeMachine, Note};
use crate::machine::clock::Now;
use lote_types::model::{AttemptFacts, AttemptRef, TaskKey};
use lote_types::protocol::host::HostMessage;
use std::collections::BTreeSet;

/// The maximum number of task directories in one report to the leader.
const KEPT_MAX: usize = 1_000;
/// The pause between two pages of the report of retained directories.
const KEPT_NEXT_MS: u64 = 1_000;
/// The pause between two complete reports of retained directories.
const KEPT_AGAIN_MS: u64 = 3_600_000;

/// The progress of the paged report of retained task directories to the current leader.
#[derive(Debug)]
pub(super) struct InventoryCursor {
    /// The last directory that was reported in this round.
    after: Option<DirectoryName>,
    due_ms: u64,
}

impl InventoryCursor {
    /// Schedules the first report a full interval from now: a new node has no directories that are
    /// unknown to the leader.
    pub fn new(now: Now) -> InventoryCursor {
        InventoryCursor { after: None, due_ms: now.ms + KEPT_AGAIN_MS }
    }
}

impl NodeMachine {
    /// Starts reporting all containers and directories to the leader of a new session.
    pub(super) fn begin_inventory(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.inventory = InventoryCursor { after: None, due_ms: now.ms + KEPT_NEXT_MS };

        let running = self.running.iter().filter(|(_, running)| !running.fenced);
        let attempts: Vec<_> = running
            .filter_map(|(attempt, running)| {
                Some((*attempt, AttemptFacts::of_container(running.container.clone()?)))
            })
            .collect();
        if !attempts.is_empty() {
            effects.push(Effect::Tell(HostMessage::Facts { node: self.grant.node, attempts }));
        }
    }

    /// Records and reports the id of the container in which an attempt runs.
    pub fn on_contained(&mut self, now: Now, attempt: AttemptRef, id: String) -> Vec<Effect> {
        let Some(running) = self.running.get_mut(&attempt) else { return Vec::new() };
        running.container = Some(id.clone());
        let attempts = vec![(attempt, AttemptFacts::of_container(id))];

        let tell = (!running.fenced)
            .then_some(Effect::Tell(HostMessage::Facts { node: self.grant.node, attempts }));
        self.out(now, tell.into_iter().collect())
    }

    /// Removes the directories of tasks that the leader no longer knows.
    pub fn on_forget(&mut self, now: Now, tasks: Vec<TaskKey>) -> Vec<Effect> {
        let places = self.retention.of_tasks(&tasks.into_iter().collect());
        for place in &places {
            self.retention.forget(place);
            self.notes.push(Note::Removed(place.clone()));
        }

        let effects =
            if places.is_empty() { vec![] } else { vec![Effect::RemoveDirectories(places)] };
        self.out(now, effects)
    }

    /// Returns when the next page of retained directories is due to be reported; `None` if there
    /// are none.
    pub(super) fn inventory_due_ms(&self) -> Option<u64> {
        (!self.retention.is_empty()).then_some(self.inventory.due_ms)
    }

    pub(super) fn tell_kept(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if now.ms < self.inventory.due_ms {
            return;
        }

        let (tasks, last) = self.retention.page(self.inventory.after.as_ref(), KEPT_MAX);
        let is_all = tasks.len() < KEPT_MAX;
        let pause_ms = if is_all { KEPT_AGAIN_MS } else { KEPT_NEXT_MS };
        self.inventory =
            InventoryCursor { after: last.filter(|_| !is_all), due_ms: now.ms + pause_ms };

        if !tasks.is_empty() {
            effects.push(Effect::Tell(HostMessage::Kept { node: self.grant.node, tasks }));
        }
    }
}

impl Retention {
    /// Returns the tasks that own the next `max` directories after `after`, and the last of those
    /// directories.
    fn page(
        &self,
        after: Option<&DirectoryName>,
        max: usize,
    ) -> (Vec<TaskKey>, Option<DirectoryName>) {
        let mut tasks = Vec::new();
        let mut last = None;
        for (place, task) in self.after(after).take(max) {
            tasks.push(task);
            last = Some(place);
        }
        (tasks, last.cloned())
    }

    fn of_tasks(&self, tasks: &BTreeSet<TaskKey>) -> Vec<DirectoryName> {
        self.after(None)
            .filter(|(_, task)| tasks.contains(task))
            .map(|(place, _)| place.clone())
            .collect()
    }
}
