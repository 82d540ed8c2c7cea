//! Tracks the owner and expiry of each task directory on the node (`task-execution.md` §16,
//! `files-and-storage.md` §6). Pure; its state survives a restart of the worker through
//! `node::journal`.

use lote_types::model::{TaskConstraints, TaskKey, Timestamp, beginning_of};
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
pub struct Retention {
    /// The retained directories. Each key starts with a prefix of the task's id, which decides most
    /// comparisons cheaply.
    kept: BTreeMap<(u64, DirectoryName), RetainedDirectory>,
    expiring: BTreeSet<(Timestamp, DirectoryName)>,
}

/// Returns the map key of a directory.
fn key(place: DirectoryName) -> (u64, DirectoryName) {
    (beginning_of(&place.task_id), place)
}

impl Retention {
    /// Starts retaining a directory whose task has ended.
    pub fn keep(&mut self, place: DirectoryName, kept: RetainedDirectory) {
        if let Some(expires) = kept.expires {
            self.expiring.insert((expires, place.clone()));
        }

        match self.kept.entry(key(place)) {
            Entry::Vacant(entry) => drop(entry.insert(kept)),
            Entry::Occupied(mut entry) => {
                let before =
                    entry.insert(kept).expires.filter(|expires| Some(*expires) != kept.expires);
                if let Some(expires) = before {
                    self.expiring.remove(&(expires, entry.key().1.clone()));
                }
            }
        }
    }

    /// Stops tracking a directory that is in use again or was deleted.
    pub fn forget(&mut self, place: &DirectoryName) -> Option<RetainedDirectory> {
        let kept = self.kept.remove(&key(place.clone()))?;
        if let Some(expires) = kept.expires {
            self.expiring.remove(&(expires, place.clone()));
        }
        Some(kept)
    }

    /// Whether the directory may be removed for this task, because no other task is known to own
    /// it.
    pub fn belongs_to(&self, place: &DirectoryName, task: TaskKey) -> bool {
        self.kept.get(&key(place.clone())).is_none_or(|kept| kept.task == task)
    }

    /// Removes and returns at most `max` expired directories.
    pub fn expired(&mut self, now: Timestamp, max: usize) -> Vec<DirectoryName> {
        let mut found = Vec::new();
        while found.len() < max {
            match self.expiring.first() {
                Some((expires, _)) if *expires <= now => {}
                _ => break,
            }

            let Some((_, place)) = self.expiring.pop_first() else { break };
            self.kept.remove(&key(place.clone()));
            found.push(place);
        }
        found
    }

    /// Removes and returns at most `max` directories with extended retention that have outlived the
    /// default retention, oldest first.
    pub fn give_up_kept(&mut self, now: Timestamp, max: usize) -> Vec<DirectoryName> {
        let [kept_ms, default_ms] =
            [TaskConstraints::KEPT_RETENTION, TaskConstraints::DEFAULT_RETENTION]
                .map(|span| span.as_limit_ms().unwrap_or(0));
        let ends = now.plus_ms(kept_ms / 2)..=now.plus_ms(kept_ms - default_ms);

        let first = (*ends.start(), DirectoryName { job_id: "".into(), task_id: "".into() });
        let old = self.expiring.range(first..).take_while(|(expires, _)| ends.contains(expires));
        let found: Vec<DirectoryName> = old.take(max).map(|(_, place)| place.clone()).collect();
        found.iter().for_each(|place| _ = self.forget(place));
        found
    }

    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Iterates in order over the directories after `place`, with their tasks.
    pub fn after(
        &self,
        place: Option<&DirectoryName>,
    ) -> impl Iterator<Item = (&DirectoryName, TaskKey)> {
        let from = place.map_or(Bound::Unbounded, |place| Bound::Excluded(key(place.clone())));
        self.kept.range((from, Bound::Unbounded)).map(|((_, place), kept)| (place, kept.task))
    }

    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.expiring.first().map(|(expires, _)| *expires)
    }
}
