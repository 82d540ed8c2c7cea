//! Tracks the owner and expiry of each task directory on the node (`task-execution.md` §16,
//! `files-and-storage.md` §6). Pure; its state survives a restart of the worker through
//! `node::journal`.

use lote_types::model::{TaskConstraints, TaskKey, Timestamp, packed_prefix};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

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
    pub fn belongs_to(&self, directory: &DirectoryName, task: TaskKey) -> bool {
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

    /// Removes and returns at most `limit` directories with extended retention that have outlived
    /// the default retention, oldest first.
    pub fn evict_extended(&mut self, now: Timestamp, limit: usize) -> Vec<DirectoryName> {
        let [extended_ms, default_ms] =
            [TaskConstraints::KEPT_RETENTION, TaskConstraints::DEFAULT_RETENTION]
                .map(|span| span.as_limit_ms().unwrap_or(0));
        let expiry_range = now.plus_ms(extended_ms / 2)..=now.plus_ms(extended_ms - default_ms);

        let first =
            (*expiry_range.start(), DirectoryName { job_id: "".into(), task_id: "".into() });
        let candidates =
            self.expiring.range(first..).take_while(|(expires, _)| expiry_range.contains(expires));
        let evicted: Vec<DirectoryName> =
            candidates.take(limit).map(|(_, directory)| directory.clone()).collect();
        evicted.iter().for_each(|directory| _ = self.forget(directory));
        evicted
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

    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.expiring.first().map(|(expires, _)| *expires)
    }
}
