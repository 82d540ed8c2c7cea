//! The list of a tree's entries. An index that [`TreeIndex::decode`] accepts names nothing outside
//! its folder.

use lote_types::protocol::codec;
use lote_types::protocol::snapshot_results::ResultKind;
use rustix::fs::{AtFlags, Mode, Timespec, Timestamps, fchmod, futimens, utimensat};
use rustix::io::Errno;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const VERSION: u8 = 1;
pub const ENTRIES_MAX: usize = 1_000_000;
pub const BYTES_MAX: u64 = 128 << 20;
pub const PATH_MAX: usize = 3_800;
const NAME_MAX: usize = 255;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryContent {
    Folder,
    File { length: u64, hash: [u8; 32] },
    Link { target: Vec<u8> },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeEntry {
    /// The path relative to the folder. It may contain any bytes that Linux allows.
    pub path: Vec<u8>,
    /// The entry's content; `None` if a task has deleted the entry.
    pub content: Option<EntryContent>,
    pub mode: u32,
    /// For a folder or link, zero means that the time is unknown.
    pub modified_ns: i64,
    /// The entry's content when the task started. Set only in a task's result.
    pub base: Option<EntryContent>,
    /// The offset in the task's output file at which this content begins. Set only for output files
    /// in a task's result.
    pub log_from: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeIndex {
    /// The entries, ordered by path, so each folder comes before its contents.
    #[serde(deserialize_with = "bounded")]
    pub entries: Vec<TreeEntry>,
    /// The files that the task created in the home folder, and below [`super::WITH_FOLDERS`] those
    /// that it wrote in folders of `--with`. Set only in a task's result. A round of `--sync` lists
    /// its [unfinished files](super::unfinished_files) here.
    #[serde(deserialize_with = "bounded")]
    pub home: Vec<TreeEntry>,
    /// The job's other sent folders in which changes of the task are discarded. Set only in a
    /// task's result.
    #[serde(deserialize_with = "bounded")]
    pub dropped: Vec<String>,
    /// Whether the task is still running. Its final result will contain these files again.
    pub is_interim: bool,
}

/// Deserialises a list with a limit on its length. A size limit is not enough: an empty entry is
/// far larger in memory than encoded.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    struct List<T>(Vec<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "at most {ENTRIES_MAX} entries")
        }

        fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Vec<T>, A::Error> {
            while let Some(item) = items.next_element()? {
                if self.0.len() == ENTRIES_MAX {
                    return Err(serde::de::Error::invalid_length(ENTRIES_MAX + 1, &self));
                }
                self.0.push(item);
            }
            Ok(self.0)
        }
    }

    deserializer.deserialize_seq(List(Vec::new()))
}

pub fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

pub fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// Divides a path into its folder, which may be empty, and its name.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter()
        .rposition(|byte| *byte == b'/')
        .map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}

pub fn join(folder: &[u8], name: &[u8]) -> Vec<u8> {
    if folder.is_empty() { name.to_vec() } else { [folder, name].join(&b'/') }
}

/// The folders above a path, the outermost first.
pub fn parents(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).filter(|at| path[*at] == b'/').map(|at| &path[..at])
}

pub fn modified_ns(metadata: &Metadata) -> i64 {
    metadata.mtime().saturating_mul(NANOS_PER_SECOND).saturating_add(metadata.mtime_nsec())
}

/// Sets a file's mode, unless its file system has no permission bits.
pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    match fchmod(file, Mode::from_raw_mode(mode)) {
        Err(Errno::PERM | Errno::OPNOTSUPP) => Ok(()),
        result => Ok(result?),
    }
}

impl EntryContent {
    /// The size of a file in bytes; 0 for a folder or link.
    pub fn length(&self) -> u64 {
        if let EntryContent::File { length, .. } = self { *length } else { 0 }
    }

    /// Hashes a file while it is copied to `writer`.
    pub fn copy(
        mut reader: impl io::Read,
        writer: &mut impl io::Write,
    ) -> io::Result<EntryContent> {
        let mut hasher = blake3::Hasher::new();
        let mut buffer = [0; 64 * 1024];
        loop {
            match reader.read(&mut buffer)? {
                0 => {
                    return Ok(EntryContent::File {
                        length: hasher.count(),
                        hash: hasher.finalize().into(),
                    });
                }
                count => {
                    hasher.update(&buffer[..count]);
                    writer.write_all(&buffer[..count])?;
                }
            }
        }
    }

    pub fn of_file(reader: impl io::Read) -> io::Result<EntryContent> {
        EntryContent::copy(reader, &mut io::sink())
    }
}

impl TreeEntry {
    /// Whether this entry, in a result of that kind, is the task's standard output or error.
    pub(crate) fn is_output(&self, kind: ResultKind) -> bool {
        self.log_from.is_some() && !kind.is_round()
    }

    pub fn new(path: Vec<u8>, content: EntryContent, metadata: &Metadata) -> TreeEntry {
        TreeEntry {
            path,
            content: Some(content),
            mode: metadata.mode() & 0o777,
            modified_ns: modified_ns(metadata),
            ..TreeEntry::default()
        }
    }

    /// The size of the entry's content in the archive, in bytes.
    pub fn length(&self) -> u64 {
        self.content.as_ref().map_or(0, EntryContent::length)
    }

    pub fn is_folder(&self) -> bool {
        self.content == Some(EntryContent::Folder)
    }

    /// Gives a file the entry's mode and time.
    pub fn stamp(&self, file: &File) -> io::Result<()> {
        self.stamp_time(file)?;
        set_mode(file, self.mode)
    }

    pub(crate) fn stamp_time(&self, file: &File) -> io::Result<()> {
        Ok(futimens(file, &self.timestamps())?)
    }

    /// Gives the folder or link at `path` below `folder` the entry's time, if that is known.
    pub fn stamp_time_at(&self, folder: impl AsFd, path: &[u8]) -> io::Result<()> {
        if !self.has_time() {
            return Ok(());
        }
        Ok(utimensat(folder, path, &self.timestamps(), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Environments, and the trees of older releases, have times only for files.
    pub fn has_time(&self) -> bool {
        self.modified_ns != 0 || matches!(self.content, Some(EntryContent::File { .. }))
    }

    fn timestamps(&self) -> Timestamps {
        let time = Timespec {
            tv_sec: self.modified_ns.div_euclid(NANOS_PER_SECOND),
            tv_nsec: self.modified_ns.rem_euclid(NANOS_PER_SECOND),
        };
        Timestamps { last_access: time, last_modification: time }
    }
}

impl TreeIndex {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        self.check()?;
        codec::encode_within(VERSION, self, BYTES_MAX)
            .ok()
            .filter(|_| self.entries.len() <= ENTRIES_MAX)
            .ok_or_else(|| {
                invalid(format!("the folder has too many files ({})", self.entries.len()))
            })
    }

    pub fn decode(bytes: &[u8]) -> io::Result<TreeIndex> {
        let index: TreeIndex = codec::decode(VERSION, bytes, BYTES_MAX).map_err(invalid)?;
        index.check().map(|()| index)
    }

    fn check(&self) -> io::Result<()> {
        let is_text = |bytes: &[u8], length_max| {
            (1..=length_max).contains(&bytes.len()) && !bytes.contains(&0)
        };
        let is_name = |name: &[u8]| is_text(name, NAME_MAX) && name != b"." && name != b"..";

        for entries in [&self.entries, &self.home] {
            let mut folders = BTreeSet::from([&b""[..]]);
            let mut previous = &b""[..];
            for entry in entries {
                let path = &entry.path[..];
                // Reject an entry below a symlink, because writing it would follow the link.
                let is_valid = previous < path
                    && path.len() <= PATH_MAX
                    && path.split(|byte| *byte == b'/').all(is_name)
                    && (entry.content.is_none() || folders.contains(split(path).0))
                    && entry.mode <= 0o777
                    && !matches!(
                        &entry.content,
                        Some(EntryContent::Link { target }) if !is_text(target, PATH_MAX)
                    );
                if !is_valid {
                    return Err(invalid(format!(
                        "a folder archive cannot contain the entry {:?}",
                        as_path(path)
                    )));
                }

                folders.extend(entry.is_folder().then_some(path));
                previous = path;
            }
        }
        Ok(())
    }

    pub fn get(&self, path: &[u8]) -> Option<&TreeEntry> {
        self.entries
            .binary_search_by(|entry| entry.path[..].cmp(path))
            .ok()
            .map(|at| &self.entries[at])
    }

    /// The entries at any depth below a folder.
    pub fn below(&self, folder: &[u8]) -> impl Iterator<Item = &TreeEntry> + use<'_> {
        let prefix = join(folder, b"");
        let first = self.entries.partition_point(|entry| entry.path < prefix);
        self.entries[first..].iter().take_while(move |entry| entry.path.starts_with(&prefix))
    }

    /// The entries of the folder and then of the home folder, each with the offset of its content
    /// in the archive.
    pub fn with_offsets(&self) -> impl Iterator<Item = (&TreeEntry, u64)> {
        self.entries.iter().chain(&self.home).scan(0_u64, |next, entry| {
            Some((entry, std::mem::replace(next, next.saturating_add(entry.length()))))
        })
    }

    /// The total size of all files, in bytes.
    pub fn length(&self) -> u64 {
        self.entries.iter().chain(&self.home).map(TreeEntry::length).fold(0, u64::saturating_add)
    }
}
