//! The files that a round of `--sync` took while the task was rewriting them. Pure.
//!
//! The format of a tree is frozen, so a round lists these files in [`TreeIndex::home`], for which
//! it has no other use. The entries have no content, and every release ignores such entries.

use super::conflict_rule::ExistingEntry;
use super::index::{TreeEntry, TreeIndex};

/// A file that was open, and did not begin with its last closed version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedFile {
    pub path: Vec<u8>,
    /// The file's modification time in the first round that took it unfinished.
    pub since_ns: i64,
}

impl UnfinishedFile {
    pub fn all_in(round: &TreeIndex) -> impl Iterator<Item = UnfinishedFile> {
        let entries = round.home.iter().filter(|entry| entry.content.is_none());
        entries
            .map(|entry| UnfinishedFile { path: entry.path.clone(), since_ns: entry.modified_ns })
    }

    pub fn to_entry(&self) -> TreeEntry {
        TreeEntry { path: self.path.clone(), modified_ns: self.since_ns, ..TreeEntry::default() }
    }

    /// Whether `existing` is a version from before the rewrite. `entry` is the round's version.
    pub(crate) fn is_preceded_by(&self, existing: &ExistingEntry, entry: &TreeEntry) -> bool {
        existing.modified_ns < self.since_ns || entry.base.as_ref() == Some(&existing.content)
    }
}
