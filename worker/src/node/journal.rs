//! A node's journal: an append-only file beside its root, with the state that survives a restart of
//! the worker.
//!
//! The first record holds the node's configuration from the leader (grant) and the boot id of the
//! host at that time; [`JournalRecord`] entries follow. Opening the file compacts it to the records that
//! still apply.

use super::retention::DirectoryName;
use super::state_machine::JournalRecord;
use lote_keeper::journal::Journal;
use lote_types::model::BootId;
use lote_types::protocol::host::NodeGrant;
use lote_types::stored_formats::host as released;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const JOURNAL_FILE: &str = "state";
/// An open journal is also compacted once it exceeds this size and has doubled since the last
/// compaction.
const COMPACT_ABOVE_BYTES: u64 = 4 * 1024 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum JournalEntry {
    /// The node's grant, in the format of the older releases, because the worker may be downgraded.
    Node {
        boot: BootId,
        grant: released::NodeGrant,
    },
    Note(JournalRecord),
}

/// The limit on records buffered while the disk is full. Above it, only the latest record about
/// each subject is kept.
const UNWRITTEN_MAX: usize = 4_096;

/// A node as read from its journal.
#[derive(Debug)]
pub struct SavedNode {
    pub grant: NodeGrant,
    /// The journal's records. Start task records are included only if the machine has not rebooted
    /// since.
    pub notes: Vec<JournalRecord>,
    pub same_boot: bool,
}

#[derive(Debug)]
pub struct NodeJournal {
    journal: Journal<JournalEntry>,
    directory: PathBuf,
    /// The boot id stored in the file, which identifies the boot during which the latest
    /// `NodeGrant` arrived.
    boot: BootId,
    this_boot: BootId,
    grant: NodeGrant,
    compacted_bytes: u64,
    /// Records that could not be written yet.
    unwritten: Vec<JournalRecord>,
}

impl NodeJournal {
    /// Creates the journal of a new node.
    pub fn create(directory: &Path, boot: BootId, grant: &NodeGrant) -> io::Result<NodeJournal> {
        std::fs::create_dir_all(directory)?;
        rewrite(directory, boot, boot, grant, Vec::new())
    }

    /// Opens the journal of an existing node; `None` if the directory holds none.
    pub fn open(directory: &Path, boot: BootId) -> io::Result<Option<(NodeJournal, SavedNode)>> {
        let path = directory.join(JOURNAL_FILE);
        if !path.exists() {
            return Ok(None);
        }

        let (journal, records) = Journal::<JournalEntry>::open(&path)?;
        let mut records = records.into_iter();
        let Some(JournalEntry::Node { boot: saved_boot, grant }) = records.next() else {
            return Ok(None);
        };
        let grant = NodeGrant::from(grant);

        let same_boot = saved_boot == boot;
        let notes = compact(records.filter_map(|record| match record {
            JournalEntry::Note(JournalRecord::StartTask { .. }) if !same_boot => None,
            JournalEntry::Note(note) => Some(note),
            JournalEntry::Node { .. } => None,
        }));

        let node_journal = rewrite(directory, saved_boot, boot, &grant, notes.clone())
            .unwrap_or_else(|error| {
                // On a full disk the node keeps using the old file: without a journal, the node's
                // ended tasks would run again.
                tracing::warn!(
                    path = %path.display(),
                    %error,
                    "could not rewrite the journal of the node; the old file is still used"
                );
                let compacted_bytes = journal.length();
                let directory = directory.to_owned();
                let grant = grant.clone();
                let this_boot = boot;
                let boot = saved_boot;
                NodeJournal {
                    journal,
                    directory,
                    boot,
                    this_boot,
                    grant,
                    compacted_bytes,
                    unwritten: Vec::new(),
                }
            });

        Ok(Some((node_journal, SavedNode { grant, notes, same_boot })))
    }

    /// Appends records to the journal. Records that cannot be written are buffered and retried on
    /// the next call.
    pub fn append(&mut self, notes: Vec<JournalRecord>) -> io::Result<()> {
        self.unwritten.extend(notes);
        if self.unwritten.len() > UNWRITTEN_MAX {
            self.unwritten = compact(std::mem::take(&mut self.unwritten).into_iter());
        }

        let records: Vec<JournalEntry> =
            self.unwritten.iter().cloned().map(JournalEntry::Note).collect();
        self.journal.append(&records)?;
        self.unwritten.clear();

        if self.journal.length() > COMPACT_ABOVE_BYTES.max(2 * self.compacted_bytes)
            && let Some((node_journal, _)) =
                NodeJournal::open(&self.directory.clone(), self.this_boot)?
        {
            *self = node_journal;
        }
        Ok(())
    }

    /// Rewrites the journal if the node's grant has changed, or if it is the first grant in this
    /// boot.
    pub(crate) fn set_grant(&mut self, grant: &NodeGrant) -> io::Result<()> {
        if *grant != self.grant || self.boot != self.this_boot {
            let (_, records) = Journal::<JournalEntry>::open(&self.directory.join(JOURNAL_FILE))?;
            let notes = records.into_iter().filter_map(|record| match record {
                JournalEntry::Note(note) => Some(note),
                JournalEntry::Node { .. } => None,
            });
            let notes = compact(notes.chain(self.unwritten.iter().cloned()));
            *self = rewrite(&self.directory.clone(), self.this_boot, self.this_boot, grant, notes)?;
        }
        Ok(())
    }
}

/// Compacts journal records: keeps only the latest one for the start task and for each directory
/// that still exists.
fn compact(notes: impl Iterator<Item = JournalRecord>) -> Vec<JournalRecord> {
    let mut start = None;
    let mut retained: BTreeMap<DirectoryName, JournalRecord> = BTreeMap::new();
    for note in notes {
        match note {
            JournalRecord::StartTask { .. } => start = Some(note),
            JournalRecord::Kept(ref directory, _) => {
                retained.insert(directory.clone(), note);
            }
            JournalRecord::Removed(directory) => {
                retained.remove(&directory);
            }
        }
    }
    start.into_iter().chain(retained.into_values()).collect()
}

/// Writes a new journal beside the old file, then renames it over the old file.
fn rewrite(
    directory: &Path,
    boot: BootId,
    this_boot: BootId,
    grant: &NodeGrant,
    notes: Vec<JournalRecord>,
) -> io::Result<NodeJournal> {
    let temporary = directory.join("state.new");
    let _ = std::fs::remove_file(&temporary);
    let (mut journal, _) = Journal::open(&temporary)?;

    let first = JournalEntry::Node { boot, grant: grant.clone().into() };
    let records: Vec<JournalEntry> =
        std::iter::once(first).chain(notes.into_iter().map(JournalEntry::Note)).collect();
    journal.append(&records)?;
    std::fs::rename(&temporary, directory.join(JOURNAL_FILE))?;

    let compacted_bytes = journal.length();
    let directory = directory.to_owned();
    let grant = grant.clone();
    Ok(NodeJournal {
        journal,
        directory,
        boot,
        this_boot,
        grant,
        compacted_bytes,
        unwritten: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::retention::RetainedDirectory;
    use crate::small_disk::SmallDisk;
    use lote_types::model::{AccountId, NodeKey, TaskKey};

    fn grant() -> NodeGrant {
        NodeGrant {
            node: NodeKey(3),
            node_id: "tvm-3".to_owned(),
            pool_id: "pool".to_owned(),
            account: AccountId(1),
            account_name: "local".to_owned(),
            account_url: "http://batch".to_owned(),
            dedicated: true,
            slots: 1,
            cores: 1,
            start_task: None,
        }
    }

    fn kept(task: u64) -> JournalRecord {
        let place =
            DirectoryName { job_id: "j".repeat(500).into(), task_id: format!("t{task}").into() };
        JournalRecord::Kept(place, RetainedDirectory { task: TaskKey(task), expires: None })
    }

    #[test]
    #[ignore = "needs root"]
    fn notes_wait_for_room_on_a_full_disk_and_the_node_is_found_meanwhile() {
        let disk = SmallDisk::mount(64);
        let directory = disk.path().join("tvm-3");
        let mut node_journal = NodeJournal::create(&directory, BootId(1), &grant()).unwrap();
        node_journal.append(vec![kept(1)]).unwrap();
        disk.fill(0);
        node_journal.append((2..20).map(kept).collect()).unwrap_err();
        // A worker that restarts now sees only the records that reached the disk.
        let (found, known) = NodeJournal::open(&directory, BootId(1)).unwrap().unwrap();
        assert_eq!((known.grant, known.notes), (grant(), vec![kept(1)]));
        drop(found);
        disk.make_room();
        node_journal.append(vec![kept(20)]).unwrap();
        let (_, known) = NodeJournal::open(&directory, BootId(1)).unwrap().unwrap();
        assert_eq!(known.notes.len(), 20);
    }
}
