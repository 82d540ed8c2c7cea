//! The list of what one run of a task has read. It is a stored format, so its enums grow at the
//! end. A list that cannot be decoded only makes its task run again.
//!
//! For an older client, that would happen after every run. So an entry with a fact that version 19
//! lacks is stored inside a *carrier*: an entry that says that the task has written an impossible
//! path. A client that does not know the fact sees only the carrier, which changes nothing.
//! Since version 20, each part ends in an empty carrier, which tells it from those of version 19.

use lote_types::model::files::result_stamp::{Digest, ListId};
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

const VERSION: u8 = 1;
pub const BYTES_MAX: u64 = 128 << 20;
/// Begins the path of a carrier, and no real one.
const CARRIER_MARK: &[u8] = b"\0";
const FAILURE_MARK_PREFIX: &str = "failed-";

/// These folders hold the packages of an environment, wherever they are.
const PACKAGE_FOLDERS: [&[u8]; 3] = [b"site-packages", b"dist-packages", b"node_modules"];
/// Outside a task's folder, these hold installed software too.
const INSTALLATION_FOLDERS: [&[u8]; 3] = [b"bin", b"lib", b"lib64"];

/// One of the two parts of a list. The common part has the installed software, and
/// [what else most tasks of a job have read](crate::shared_entries), so that it is stored once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPart {
    /// The secret that shows that the task has not run on a remote.
    pub site: Option<Digest>,
    /// Identifies the machine that the task ran on.
    pub machine: String,
    /// The digests of the job's variables. This and the next two members are in the common part.
    pub variables: BTreeMap<String, Digest>,
    /// The program that `PATH` gave for each name that the task looked up there.
    pub commands: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    pub blindness: Option<Blindness>,
    pub entries: Vec<Entry>,
    /// A result that version 19 has accepted must not fail because a later version suspects more.
    #[serde(skip)]
    pub is_of_version_19: bool,
}

/// Replaces the entries of a task that could not be observed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blindness {
    pub reason: String,
    /// Covers the project, and the programs that the command names.
    pub sent: Digest,
    /// Whether the obstacle goes away by itself, so that the next command should try again.
    pub is_temporary: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// It has no links in it, and is relative only for [`Place::Task`]. Only a path that was
    /// missing there may begin with `..`.
    pub path: Vec<u8>,
    pub place: Place,
    pub fact: Fact,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// The task's folder, which stands for the folder from which the job was submitted.
    Task,
    /// Another folder that was sent with `--with`.
    Project,
    Machine,
    /// A network file system, which other machines may mount too.
    Network,
}

/// What the task found at a path when it first looked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    Missing,
    Folder,
    Link(Vec<u8>),
    /// A file that was sent, or that was read in place just after it had been written.
    Content(FileContent),
    /// A file that was read in place.
    File(FileStamp),
    /// Code of the system. It is not compared, but searched for the names of variables.
    Library,
    Listing(Listing),
    /// A listing of a task's folder, with its inputs. It has only the endings of the names, which
    /// may be empty, or the Python modules for an import, so that tasks with other inputs share the
    /// list.
    ScratchListing(Listing),
    /// Stands for all files of a folder, in a list that has too many paths.
    Summary(Digest),
    Written,
    /// Something in the task's folder or project. The worker replaces this by what was sent.
    Present,
    /// A file that the task has both read and written, as it has left it. `None` if it is gone.
    Updated(Option<FileStamp>),

    // Since version 20. These are stored in carriers.
    /// The task was not allowed to reach, read or list the path.
    Denied,
    /// The names of the inputs in a subfolder in which the task may have searched for them.
    InputListing {
        names: Vec<Vec<u8>>,
        /// If only shells have listed the folder, the patterns for which they did.
        patterns: Vec<String>,
    },
    /// The task has opened this file of its project, which it may have found by a search.
    Opened,
    /// The task has looked for this path of its project in vain, and has then made it.
    Created,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileContent {
    pub hash: [u8; 32],
    pub is_program: bool,
}

/// The metadata that changes whenever a file's content does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStamp {
    pub inode: u64,
    pub bytes: u64,
    pub modified_ns: i64,
    /// `None` if the task itself has changed this time, by linking the file or setting its mode.
    pub changed_ns: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listing {
    pub names: Vec<Vec<u8>>,
    /// Whether only Python's import has listed the folder.
    pub is_import: bool,
}

impl ListPart {
    pub fn encode(&self) -> Result<Vec<u8>, codec::Error> {
        let ListPart { site, machine, variables, commands, blindness, entries, is_of_version_19 } =
            self;

        let mut stored = Vec::with_capacity(entries.len() + 1);
        for entry in entries {
            if entry.needs_carrier() {
                stored.push(Cow::Owned(Entry::carrier(&entry.encode()?)));
            } else {
                stored.push(Cow::Borrowed(entry));
            }
        }
        if !is_of_version_19 {
            stored.push(Cow::Owned(Entry::carrier(&[])));
        }

        // A tuple has the encoding of a struct.
        let members = (site, machine, variables, commands, blindness, stored);
        codec::encode_within(VERSION, &members, BYTES_MAX)
    }

    /// Returns `None` unless the bytes are those that the digest names.
    pub fn decode(digest: Digest, bytes: &[u8]) -> Option<ListPart> {
        if Digest::of([bytes]) != digest {
            return None;
        }

        let mut part: ListPart = codec::decode(VERSION, bytes, BYTES_MAX).ok()?;
        part.is_of_version_19 = part.entries.pop_if(|last| last.path == CARRIER_MARK).is_none();
        for entry in &mut part.entries {
            if let Some(carried) = entry.path.strip_prefix(CARRIER_MARK)
                && let Ok(carried) = codec::decode(VERSION, carried, BYTES_MAX)
            {
                *entry = carried;
            }
        }
        Some(part)
    }
}

impl Fact {
    /// Whether the task has got nothing from the path.
    pub fn is_absence(&self) -> bool {
        matches!(self, Fact::Missing | Fact::Denied)
    }
}

impl Entry {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, codec::Error> {
        codec::encode_within(VERSION, self, BYTES_MAX)
    }

    fn carrier(load: &[u8]) -> Entry {
        Entry { path: [CARRIER_MARK, load].concat(), place: Place::Machine, fact: Fact::Written }
    }

    fn needs_carrier(&self) -> bool {
        matches!(self.fact, Fact::Denied | Fact::InputListing { .. } | Fact::Opened | Fact::Created)
    }

    pub fn is_sent(&self) -> bool {
        matches!(self.place, Place::Task | Place::Project)
    }

    /// Whether the path belongs to installed software, and not to the user's own code or data.
    pub fn is_installed(&self) -> bool {
        let is_installation = |name: &[u8]| {
            PACKAGE_FOLDERS.contains(&name)
                || (self.place != Place::Task && INSTALLATION_FOLDERS.contains(&name))
        };
        self.fact == Fact::Library || self.path.split(|byte| *byte == b'/').any(is_installation)
    }
}

/// A failed task has no result that could name its list, so a blob beside the parts does.
pub fn failure_mark(list: ListId) -> String {
    format!("{FAILURE_MARK_PREFIX}{list}")
}

/// Returns `None` unless the blob of this name is a [`failure_mark`].
pub fn parse_failure_mark(blob: &str) -> Option<ListId> {
    blob.rsplit('/').next()?.strip_prefix(FAILURE_MARK_PREFIX)?.parse().ok()
}

/// The end of a file's name from its last dot, unless that is its first letter.
pub fn ending(name: &[u8]) -> Option<&[u8]> {
    let dot = name.iter().rposition(|byte| *byte == b'.').filter(|dot| *dot > 0)?;
    Some(&name[dot..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_facts_are_stored_as_ones_that_version_19_knows() {
        let listing = Fact::InputListing { names: vec![b"a".to_vec()], patterns: Vec::new() };
        let facts = [Fact::Denied, listing, Fact::Opened, Fact::Created];
        let entries = facts.map(|fact| Entry { path: b"in".to_vec(), place: Place::Task, fact });
        let part = ListPart { entries: entries.into(), ..ListPart::default() };

        let bytes = part.encode().unwrap();
        let stored: ListPart = codec::decode(VERSION, &bytes, BYTES_MAX).unwrap();
        assert!(stored.entries.iter().all(|entry| entry.fact == Fact::Written));
        assert_eq!(ListPart::decode(Digest::of([&bytes]), &bytes), Some(part));
    }

    #[test]
    fn a_part_of_version_19_is_recognised() {
        let entry = Entry { path: b"/out".to_vec(), place: Place::Machine, fact: Fact::Written };
        let part = ListPart { entries: vec![entry], is_of_version_19: true, ..ListPart::default() };

        let bytes = codec::encode_within(VERSION, &part, BYTES_MAX).unwrap();
        assert_eq!(part.encode().unwrap(), bytes);
        assert_eq!(ListPart::decode(Digest::of([&bytes]), &bytes), Some(part));
    }
}
