//! A node's journal: an append-only file beside its root, with the state that survives a restart of
//! the worker.
//!
//! The first record holds the node's configuration from the leader (grant) and the boot id of the
//! host at that time; [`Note`] records follow. Opening the file compacts it to the records that
//! still apply.

use super::machine::Note;
use super::retention::DirectoryName;
use lote_keeper::journal::Journal;
use lote_types::model::BootId;
use lote_types::protocol::host::NodeGrant;
use lote_types::versions::host as released;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

const FILE: &str = "state";
/// An open journal is also compacted once it exceeds this size and has doubled since the last
/// compaction.
const COMPACT_ABOVE_BYTES: u64 = 4 * 1024 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Record {
    /// The node's configuration from the leader (grant), in the format of the older releases,
    /// because the worker may be downgraded.
    Node {
        boot: BootId,
        grant: released::NodeGrant,
    },
    Note(Note),
}

/// The limit on records buffered while the disk is full. Above it, only the latest record about
/// each subject is kept.
const WAITING_MAX: usize = 4_096;

/// A node as read from its journal.
#[derive(Debug)]
pub struct SavedNode {
    pub grant: NodeGrant,
    /// The journal's records. Start task records are included only if the machine has not rebooted
    /// since.
    pub notes: Vec<Note>,
    pub same_boot: bool,
}

#[derive(Debug)]
pub struct NodeJournal {
    journal: Journal<Record>,
    directory: PathBuf,
    /// The boot id stored in the file, which identifies the boot during which the latest
    /// `NodeGrant` arrived.
    boot: BootId,
    this_boot: BootId,
    grant: NodeGrant,
    compacted_bytes: u64,
    /// Records that could not be written yet.
    waiting: Vec<Note>,
}

impl NodeJournal {
    /// Creates the journal of a new node.
    pub fn create(directory: &Path, boot: BootId, grant: &NodeGrant) -> io::Result<NodeJournal> {
        std::fs::create_dir_all(directory)?;
        write(directory, boot, boot, grant, Vec::new())
    }

    /// Opens the journal of an existing node; `None` if the directory holds none.
    pub fn open(directory: &Path, boot: BootId) -> io::Result<Option<(NodeJournal, SavedNode)>> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Ok(None);
        }

        let (journal, records) = Journal::<Record>::open(&path)?;
        let mut records = records.into_iter();
        let Some(Record::Node { boot: written, grant }) = records.next() else { return Ok(None) };
        let grant = NodeGrant::from(grant);

        let same_boot = written == boot;
        let notes = condense(records.filter_map(|record| match record {
            Record::Note(Note::StartTask { .. }) if !same_boot => None,
            Record::Note(note) => Some(note),
            Record::Node { .. } => None,
        }));

        let node_journal = write(directory, written, boot, &grant, notes.clone()).unwrap_or_else(|error| {
            // On a full disk the node keeps using the old file: without a journal, the node's ended
            // tasks would run again.
            tracing::warn!(path = %path.display(), %error, "could not rewrite the journal of the node; it keeps the old file");
            let compacted_bytes = journal.length();
            let directory = directory.to_owned();
            let grant = grant.clone();
            let this_boot = boot;
            let boot = written;
            NodeJournal { journal, directory, boot, this_boot, grant, compacted_bytes, waiting: Vec::new() }
        });

        Ok(Some((node_journal, SavedNode { grant, notes, same_boot })))
    }

    /// Appends records to the journal. Records that cannot be written are buffered and retried on
    /// the next call.
    pub fn append(&mut self, notes: Vec<Note>) -> io::Result<()> {
        self.waiting.extend(notes);
        if self.waiting.len() > WAITING_MAX {
            self.waiting = condense(std::mem::take(&mut self.waiting).into_iter());
        }

        let records: Vec<Record> = self.waiting.iter().cloned().map(Record::Note).collect();
        self.journal.append(&records)?;
        self.waiting.clear();

        if self.journal.length() > COMPACT_ABOVE_BYTES.max(2 * self.compacted_bytes)
            && let Some((node_journal, _)) =
                NodeJournal::open(&self.directory.clone(), self.this_boot)?
        {
            *self = node_journal;
        }
        Ok(())
    }

    /// Rewrites the journal if the node's configuration (grant) has changed, or if it is the first
    /// grant in this boot.
    pub fn set_grant(&mut self, grant: &NodeGrant) -> io::Result<()> {
        if *grant != self.grant || self.boot != self.this_boot {
            let (_, records) = Journal::<Record>::open(&self.directory.join(FILE))?;
            let notes = records.into_iter().filter_map(|record| match record {
                Record::Note(note) => Some(note),
                Record::Node { .. } => None,
            });
            let notes = condense(notes.chain(self.waiting.iter().cloned()));
            *self = write(&self.directory.clone(), self.this_boot, self.this_boot, grant, notes)?;
        }
        Ok(())
    }
}

/// Compacts journal records: keeps only the latest one for the start task and for each directory
/// that still exists.
fn condense(notes: impl Iterator<Item = Note>) -> Vec<Note> {
    let mut start = None;
    let mut kept: BTreeMap<DirectoryName, Note> = BTreeMap::new();
    for note in notes {
        match note {
            Note::StartTask { .. } => start = Some(note),
            Note::Kept(ref place, _) => {
                kept.insert(place.clone(), note);
            }
            Note::Removed(place) => {
                kept.remove(&place);
            }
        }
    }
    start.into_iter().chain(kept.into_values()).collect()
}

/// Writes a new journal beside the old file, then renames it over the old file.
fn write(
    directory: &Path,
    boot: BootId,
    this_boot: BootId,
    grant: &NodeGrant,
    notes: Vec<Note>,
) -> io::Result<NodeJournal> {
    let temporary = directory.join("state.new");
    let _ = std::fs::remove_file(&temporary);
    let (mut journal, _) = Journal::open(&temporary)?;

    let first = Record::Node { boot, grant: grant.clone().into() };
    let records: Vec<Record> =
        std::iter::once(first).chain(notes.into_iter().map(Record::Note)).collect();
    journal.append(&records)?;
    std::fs::rename(&temporary, directory.join(FILE))?;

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
        waiting: Vec::new(),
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

    fn kept(task: u64) -> Note {
        let place =
            DirectoryName { job_id: "j".repeat(500).into(), task_id: format!("t{task}").into() };
        Note::Kept(place, RetainedDirectory { task: TaskKey(task), expires: None })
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
