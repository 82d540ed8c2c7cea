//! Reports to the leader the containers of running attempts, and the tasks whose directories the
//! node retains. The leader replies with those of the tasks that have been deleted, in case the
//! node missed the deletion.

use super::super::retention::{DirectoryName, DirectoryRetention};
use super::{JournalRecord, NodeEffect, NodeMachine};
use crate::machine::clock::HostTime;
use lote_types::model::{AttemptRef, ReportedAttemptDetails, TaskKey};
use lote_types::protocol::host::HostMessage;
use std::collections::BTreeSet;

/// The maximum number of task directories in one report to the leader.
const PAGE_DIRECTORIES_MAX: usize = 1_000;
/// The pause between two pages of the report of retained directories.
const PAGE_INTERVAL_MS: u64 = 1_000;
/// The pause between two complete reports of retained directories.
const INVENTORY_INTERVAL_MS: u64 = 3_600_000;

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
    pub fn new(now: HostTime) -> InventoryCursor {
        InventoryCursor { after: None, due_ms: now.ms + INVENTORY_INTERVAL_MS }
    }
}

impl NodeMachine {
    /// Starts reporting all containers and directories to the leader of a new session.
    pub(super) fn begin_inventory(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        self.inventory = InventoryCursor { after: None, due_ms: now.ms + PAGE_INTERVAL_MS };

        let running = self.running.iter().filter(|(_, running)| !running.fenced);
        let attempts: Vec<_> = running
            .filter_map(|(attempt, running)| {
                Some((*attempt, ReportedAttemptDetails::of_container(running.container.clone()?)))
            })
            .collect();
        if !attempts.is_empty() {
            effects.push(NodeEffect::Tell(HostMessage::Facts { node: self.grant.node, attempts }));
        }
    }

    /// Records and reports the id of the container in which an attempt runs.
    pub fn on_contained(
        &mut self,
        now: HostTime,
        attempt: AttemptRef,
        id: String,
    ) -> Vec<NodeEffect> {
        let Some(running) = self.running.get_mut(&attempt) else { return Vec::new() };
        running.container = Some(id.clone());
        let attempts = vec![(attempt, ReportedAttemptDetails::of_container(id))];

        let report = (!running.fenced)
            .then_some(NodeEffect::Tell(HostMessage::Facts { node: self.grant.node, attempts }));
        self.finish_step(now, report.into_iter().collect())
    }

    /// Removes the directories of tasks that the leader no longer knows.
    pub fn on_forget(&mut self, now: HostTime, tasks: Vec<TaskKey>) -> Vec<NodeEffect> {
        let directories = self.retention.directories_of(&tasks.into_iter().collect());
        for directory in &directories {
            self.retention.forget(directory);
            self.notes.push(JournalRecord::Removed(directory.clone()));
        }

        let effects = if directories.is_empty() {
            vec![]
        } else {
            vec![NodeEffect::RemoveDirectories(directories)]
        };
        self.finish_step(now, effects)
    }

    /// Returns when the next page of retained directories is due to be reported; `None` if there
    /// are none.
    pub(super) fn inventory_due_ms(&self) -> Option<u64> {
        (!self.retention.is_empty()).then_some(self.inventory.due_ms)
    }

    pub(super) fn report_retained(&mut self, now: HostTime, effects: &mut Vec<NodeEffect>) {
        if now.ms < self.inventory.due_ms {
            return;
        }

        let (tasks, last) =
            self.retention.page(self.inventory.after.as_ref(), PAGE_DIRECTORIES_MAX);
        let is_last_page = tasks.len() < PAGE_DIRECTORIES_MAX;
        let pause_ms = if is_last_page { INVENTORY_INTERVAL_MS } else { PAGE_INTERVAL_MS };
        self.inventory =
            InventoryCursor { after: last.filter(|_| !is_last_page), due_ms: now.ms + pause_ms };

        if !tasks.is_empty() {
            effects.push(NodeEffect::Tell(HostMessage::Kept { node: self.grant.node, tasks }));
        }
    }
}

impl DirectoryRetention {
    /// Returns the tasks that own the next `limit` directories after `after`, and the last of those
    /// directories.
    fn page(
        &self,
        after: Option<&DirectoryName>,
        limit: usize,
    ) -> (Vec<TaskKey>, Option<DirectoryName>) {
        let mut tasks = Vec::new();
        let mut last = None;
        for (directory, task) in self.after(after).take(limit) {
            tasks.push(task);
            last = Some(directory);
        }
        (tasks, last.cloned())
    }

    fn directories_of(&self, tasks: &BTreeSet<TaskKey>) -> Vec<DirectoryName> {
        self.after(None)
            .filter(|(_, task)| tasks.contains(task))
            .map(|(directory, _)| directory.clone())
            .collect()
    }
}
