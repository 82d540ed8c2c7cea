//! The journal of a task that runs in its user's folder: what it has read and written, in order.
//!
//! The observer appends to it before each write of the task, so it also describes a task that was
//! killed. Each attempt has a file of its own in [`FOLDER`], which `lote make` reads and removes.

pub use lote_shared::snapshots::RECORD_FOLDER;
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};

pub const FOLDER: &str = ".lote-make/journals";

const VERSION: u8 = 1;
const EVENT_BYTES_MAX: u32 = 1 << 30;

/// A path has no links in it. It is relative if it is in the user's folder, which itself is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Start {
        /// See [`ListPart::machine`](crate::list::ListPart::machine).
        machine: String,
        /// The home folder and the temporary folders, without links.
        home: Option<Vec<u8>>,
        temporary_folders: Vec<Vec<u8>>,
    },
    /// The first use of this kind.
    Used {
        path: Vec<u8>,
        usage: Usage,
        before: Sighting,
        route: Route,
    },
    Listed {
        path: Vec<u8>,
        names: Vec<Vec<u8>>,
        lister: Lister,
        route: Route,
    },
    /// Code of the system, which is only searched for the names of variables and modules.
    Library(Vec<u8>),
    /// What `PATH` gave for a name.
    Command {
        name: Vec<u8>,
        program: Option<Vec<u8>>,
    },
    /// A written path as the task has left it. A later event replaces an earlier one.
    Left {
        path: Vec<u8>,
        after: Sighting,
    },
    /// The observer has missed something, for this reason.
    Blind(String),
    /// The journal is complete if this is its last event.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Usage {
    /// The task has asked for the metadata only.
    Look,
    Read,
    Execute,
    /// It has emptied the file, or created it under a name that it took to be free.
    Replace,
    /// It has opened the file for writing without emptying it.
    Amend,
    Append,
    MakeFolder,
    /// It has removed the name, or renamed it.
    Remove,
}

/// What the observer has found at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sighting {
    Missing,
    Folder,
    Link(Vec<u8>),
    File(FileSighting),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSighting {
    pub size_and_time: SizeAndTime,
    /// It means something only within one journal.
    pub inode: u64,
    /// Set where size and time would not do, as for a file that has only just been written.
    pub hash: Option<[u8; 32]>,
}

/// The metadata of a file that is the same on every machine, and in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeAndTime {
    pub bytes: u64,
    pub modified_ns: i64,
}

/// How a task has come to a path outside the user's folder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// Whether it has begun in that folder, and followed a link or `..`.
    pub is_from_folder: bool,
    pub is_on_network: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lister {
    /// The shell that runs the task's line, when it expands a pattern.
    Shell,
    PythonImport,
    Program,
}

/// Names the journal of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalName<'a> {
    /// See [`ProcessSettings::journal`](lote_types::spec::process::ProcessSettings::journal).
    pub job: &'a str,
    pub task: &'a str,
    pub attempt: u32,
}

impl Usage {
    pub fn is_write(self) -> bool {
        !matches!(self, Usage::Look | Usage::Read | Usage::Execute)
    }
}

impl Sighting {
    pub fn size_and_time(&self) -> Option<SizeAndTime> {
        if let Sighting::File(file) = self { Some(file.size_and_time) } else { None }
    }
}

impl Event {
    pub fn append_to(&self, bytes: &mut Vec<u8>) -> Result<(), codec::Error> {
        codec::encode_frame(bytes, VERSION, self, EVENT_BYTES_MAX)
    }
}

/// Returns the events up to the first one that is cut off or damaged.
pub fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Event> {
    std::iter::from_fn(move || {
        let (prefix, rest) = bytes.split_first_chunk()?;
        let length = codec::frame_length(*prefix, EVENT_BYTES_MAX).ok()??;
        let (body, rest) = rest.split_at_checked(length)?;

        let event = codec::decode(VERSION, body, length as u64).ok()?;
        bytes = rest;
        Some(event)
    })
}

impl<'a> JournalName<'a> {
    pub fn parse(file_name: &'a str) -> Option<JournalName<'a>> {
        let (job, rest) = file_name.split_once('.')?;
        let (task, attempt) = rest.split_once('.')?;
        Some(JournalName { job, task, attempt: attempt.parse().ok()? })
    }
}

impl std::fmt::Display for JournalName<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}", self.job, self.task, self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_that_was_cut_off_keeps_its_whole_events() {
        let events = [Event::Library(b"/lib/a.so".to_vec()), Event::End];
        let mut bytes = Vec::new();
        events.iter().for_each(|event| event.append_to(&mut bytes).unwrap());

        assert_eq!(Vec::from_iter(decode(&bytes)), events);
        assert_eq!(Vec::from_iter(decode(&bytes[..bytes.len() - 1])), events[..1]);
        assert_eq!(Vec::from_iter(decode(&[&bytes[..], &[0; 9]].concat())), events);
    }
}
