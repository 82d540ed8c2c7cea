//! The record of what Lote wrote into one folder, by which the [rule](super::conflict_rule) tells a
//! task's file from the user's. Pure.

use super::conflict_rule::ExistingEntry;
use super::index::{EntryContent, TreeEntry};
use lote_types::model::Timestamp;
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::ResultAuthor;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default)]
pub struct DeliveryLedger {
    records: BTreeMap<Vec<u8>, DeliveryRecord>,
    /// The paths that rounds of `--sync` wrote. Every delivery looks at them, and most folders have
    /// none.
    round_paths: BTreeSet<Vec<u8>>,
    changed: BTreeSet<Vec<u8>>,
    /// Whether the records of earlier deliveries are unknown, as for `lote job pull --to`.
    pub(super) is_incomplete: bool,
}

/// The last version that Lote wrote at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRecord {
    pub author: ResultAuthor,
    pub version: DeliveredVersion,
    /// The mode in the task's view.
    pub mode: u32,
    pub delivered: Timestamp,
    /// Whether a round of `--sync` created the path, so that a later delivery of the same attempt
    /// may undo that.
    pub is_of_round: bool,
    /// Why and where the attempt saved the previous version. The attempt's last delivery
    /// reports it.
    pub displaced: Option<(Remark, Vec<u8>)>,
    /// The time in the task's view, if a round delivered this version. Other deliveries keep none,
    /// because their repetition after a power cut would take lost files for the user's deletions.
    /// The ledger's file has it next to the record.
    #[serde(skip)]
    pub round_modified_ns: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveredVersion {
    Hashed(EntryContent),
    /// An output file that grows. Hashing it after each new line would take ever longer.
    Growing {
        length: u64,
        modified_ns: i64,
    },
}

impl DeliveryRecord {
    pub(super) fn has_content_of(&self, entry: &TreeEntry) -> bool {
        matches!(&self.version, DeliveredVersion::Hashed(own) if Some(own) == entry.content.as_ref())
    }

    /// Whether the path is unchanged since Lote wrote it.
    pub fn describes(&self, present: &ExistingEntry) -> bool {
        match (&self.version, &present.content) {
            (DeliveredVersion::Hashed(content), current) => content == current,
            (
                DeliveredVersion::Growing { length, modified_ns },
                EntryContent::File { length: current, .. },
            ) => length == current && *modified_ns == present.modified_ns,
            (DeliveredVersion::Growing { .. }, _) => false,
        }
    }
}

impl DeliveryLedger {
    pub fn get(&self, path: &[u8]) -> Option<&DeliveryRecord> {
        self.records.get(path)
    }

    pub fn set(&mut self, path: &[u8], record: Option<DeliveryRecord>) {
        if record.as_ref().is_some_and(|record| record.is_of_round) {
            self.round_paths.insert(path.to_vec());
        } else {
            self.round_paths.remove(path);
        }

        match record {
            Some(record) => self.records.insert(path.to_vec(), record),
            None => self.records.remove(path),
        };

        self.changed.insert(path.to_vec());
    }

    pub fn records(&self) -> impl ExactSizeIterator<Item = (&Vec<u8>, &DeliveryRecord)> {
        self.records.iter()
    }

    /// The paths that rounds of this attempt created.
    pub(crate) fn of_rounds(&self, author: &ResultAuthor) -> Vec<Vec<u8>> {
        let is_by_author =
            |path: &&Vec<u8>| self.get(path).is_some_and(|record| record.author == *author);
        self.round_paths.iter().filter(is_by_author).cloned().collect()
    }

    /// Returns the paths whose records have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<Vec<u8>> {
        std::mem::take(&mut self.changed)
    }
}
