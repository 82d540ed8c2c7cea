//! Tracks the owner and expiry of each task directory on the node (`task-execution.md` §16,
//! `files-and-storage.md` §6). Pure; its state survives a restart of the worker through
//! `node::journal`.

use lote_types::model::{OldOutput, TaskConstraints, TaskKey, Timestamp, packed_prefix};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

const AGE_MAX_MS: u64 = 3_650 * 86_400_000;

/// Names a directory: job id and task id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryName {
    pub job_id: SmolStr,
    pub task_id: SmolStr,
}

impl Ord for DirectoryName {
    /// Compares task ids first, because most directories on a node belong to the same job.
    fn cmp(&self, other: &DirectoryName) -> Ordering {
        self.task_id.cmp(&other.task_id).then_with(|| self.job_id.cmp(&other.job_id))
    }
}

impl PartialOrd for DirectoryName {
    fn partial_cmp(&self, other: &DirectoryName) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The owner and expiry of a task directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedDirectory {
    pub task: TaskKey,
    /// When the directory may be deleted; `None`: it stays as long as the node.
    pub expires: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub struct DirectoryRetention {
    /// The retained directories. Each key starts with a prefix of the task's id, which decides most
    /// comparisons cheaply.
    retained: BTreeMap<(u64, DirectoryName), RetainedDirectory>,
    expiring: BTreeSet<(Timestamp, DirectoryName)>,
}

/// Returns the map key of a directory.
fn key(directory: DirectoryName) -> (u64, DirectoryName) {
    (packed_prefix(&directory.task_id), directory)
}

impl DirectoryRetention {
    /// Starts retaining a directory whose task has ended.
    pub fn keep(&mut self, directory: DirectoryName, retained: RetainedDirectory) {
        if let Some(expires) = retained.expires {
            self.expiring.insert((expires, directory.clone()));
        }

        match self.retained.entry(key(directory)) {
            Entry::Vacant(entry) => drop(entry.insert(retained)),
            Entry::Occupied(mut entry) => {
                let old_expiry = entry
                    .insert(retained)
                    .expires
                    .filter(|expires| Some(*expires) != retained.expires);
                if let Some(expires) = old_expiry {
                    self.expiring.remove(&(expires, entry.key().1.clone()));
                }
            }
        }
    }

    /// Stops tracking a directory that is in use again or was deleted.
    pub fn forget(&mut self, directory: &DirectoryName) -> Option<RetainedDirectory> {
        let retained = self.retained.remove(&key(directory.clone()))?;
        if let Some(expires) = retained.expires {
            self.expiring.remove(&(expires, directory.clone()));
        }
        Some(retained)
    }

    pub(crate) fn contains(&self, directory: &DirectoryName) -> bool {
        self.retained.contains_key(&key(directory.clone()))
    }

    /// Whether the directory may be removed for this task, because no other task is known to own
    /// it.
    pub(crate) fn belongs_to(&self, directory: &DirectoryName, task: TaskKey) -> bool {
        self.retained.get(&key(directory.clone())).is_none_or(|retained| retained.task == task)
    }

    /// Removes and returns at most `limit` expired directories.
    pub fn expired(&mut self, now: Timestamp, limit: usize) -> Vec<DirectoryName> {
        let mut expired = Vec::new();
        while expired.len() < limit {
            match self.expiring.first() {
                Some((expires, _)) if *expires <= now => {}
                _ => break,
            }

            let Some((_, directory)) = self.expiring.pop_first() else { break };
            self.retained.remove(&key(directory.clone()));
            expired.push(directory);
        }
        expired
    }

    /// The directory that goes first when the disk is short of room.
    pub(crate) fn oldest_spare(&self, now: Timestamp) -> Option<(OldOutput, &DirectoryName)> {
        TaskConstraints::WHILE_THERE_IS_ROOM.into_iter().find_map(|retention| {
            // Only the expiry is recorded. No directory is so old that it could be taken for one
            // with another retention time.
            let retention_ms = retention.as_limit_ms()?;
            let lowest_name = DirectoryName { job_id: "".into(), task_id: "".into() };
            let lowest = (now.plus_ms(retention_ms - AGE_MAX_MS), lowest_name);
            let (expires, directory) = self.expiring.range(lowest..).next()?;

            let ended = Timestamp(expires.0.saturating_sub(retention_ms));
            let is_kept = retention == TaskConstraints::KEPT_RETENTION;
            Some((OldOutput::if_old(is_kept, ended, now)?, directory))
        })
    }

    pub fn is_empty(&self) -> bool {
        self.retained.is_empty()
    }

    /// Iterates in order over the directories after `directory`, with their tasks.
    pub fn after(
        &self,
        directory: Option<&DirectoryName>,
    ) -> impl Iterator<Item = (&DirectoryName, TaskKey)> {
        let from =
            directory.map_or(Bound::Unbounded, |directory| Bound::Excluded(key(directory.clone())));
        self.retained
            .range((from, Bound::Unbounded))
            .map(|((_, directory), retained)| (directory, retained.task))
    }

    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiring.first().map(|(expires, _)| *expires)
    }
}
