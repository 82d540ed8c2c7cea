//! Whose task directories lie on the node, and until when (`task-execution.md` §16, `files-and-storage.md` §6). Pure;
//! what it knows survives a restart of the worker through `memory`.

use lote_shared::model::{TaskConstraints, TaskKey, Timestamp, beginning_of};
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
    /// By task first: most places on a node are of one job.
    fn cmp(&self, other: &DirectoryName) -> Ordering {
        self.task_id.cmp(&other.task_id).then_with(|| self.job_id.cmp(&other.job_id))
    }
}

impl PartialOrd for DirectoryName {
    fn partial_cmp(&self, other: &DirectoryName) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// What is remembered of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedDirectory {
    pub task: TaskKey,
    /// When it may go; `None` = it stays with the node.
    pub expires: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub struct Retention {
    /// Behind what most comparisons need of a place: how the id of its task begins.
    kept: BTreeMap<(u64, DirectoryName), RetainedDirectory>,
    expiring: BTreeSet<(Timestamp, DirectoryName)>,
}

/// A place as it is looked for.
fn key(place: DirectoryName) -> (u64, DirectoryName) {
    (beginning_of(&place.task_id), place)
}

impl Retention {
    /// The directory's task has ended here.
    pub fn keep(&mut self, place: DirectoryName, kept: RetainedDirectory) {
        if let Some(expires) = kept.expires {
            self.expiring.insert((expires, place.clone()));
        }
        match self.kept.entry(key(place)) {
            Entry::Vacant(entry) => drop(entry.insert(kept)),
            Entry::Occupied(mut entry) => {
                let before = entry.insert(kept).expires.filter(|expires| Some(*expires) != kept.expires);
                if let Some(expires) = before {
                    self.expiring.remove(&(expires, entry.key().1.clone()));
                }
            }
        }
    }

    /// The directory is in use again, or gone.
    pub fn forget(&mut self, place: &DirectoryName) -> Option<RetainedDirectory> {
        let kept = self.kept.remove(&key(place.clone()))?;
        if let Some(expires) = kept.expires {
            self.expiring.remove(&(expires, place.clone()));
        }
        Some(kept)
    }

    /// Whether the directory may be removed for this task: nobody else's, as far as known.
    pub fn belongs_to(&self, place: &DirectoryName, task: TaskKey) -> bool {
        self.kept.get(&key(place.clone())).is_none_or(|kept| kept.task == task)
    }

    /// Takes out at most `max` directories whose time is over.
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

    /// Takes out at most `max` directories of kept jobs that are older than the default retention, the oldest first.
    pub fn give_up_kept(&mut self, now: Timestamp, max: usize) -> Vec<DirectoryName> {
        let [kept_ms, default_ms] = [TaskConstraints::KEPT_RETENTION, TaskConstraints::DEFAULT_RETENTION]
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

    /// The directories after this one, in their order, and whose they are.
    pub fn after(&self, place: Option<&DirectoryName>) -> impl Iterator<Item = (&DirectoryName, TaskKey)> {
        let from = place.map_or(Bound::Unbounded, |place| Bound::Excluded(key(place.clone())));
        self.kept.range((from, Bound::Unbounded)).map(|((_, place), kept)| (place, kept.task))
    }

    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.expiring.first().map(|(expires, _)| *expires)
    }
}
