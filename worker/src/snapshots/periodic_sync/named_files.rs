//! Looks at the files of a running attempt that `--sync` names. Blocking.

use super::activity::QUIET_TIME;
use crate::snapshots::changes::{BaseFiles, is_bytecode_folder};
use crate::snapshots::staging_folder::{Stage, StageRecord};
use crate::snapshots::upper_layer::{LayerEntry, Listing, UpperLayer};
use lote_keeper::launch::users::{UnixCredentials, acting_as};
use lote_shared::snapshots::index::{EntryContent, parents};
use lote_shared::snapshots::open_writers::probe_with_lease;
use lote_shared::snapshots::sqlite_files;
use lote_shared::snapshots::sync_patterns::SyncPatterns;
use rustix::fs::{AtFlags, OFlags, StatxFlags, Timespec, Timestamps, UTIME_NOW};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::Duration;

pub struct NamedFiles {
    pub stage: Stage,
    pub layer: Arc<UpperLayer>,
    pub base: BaseFiles,
    patterns: SyncPatterns,
    /// The attempt's output files, which are sent separately.
    logs: Vec<Vec<u8>>,
}

/// The state of one path at one look.
#[derive(Debug, Clone, Copy)]
pub struct Sighting {
    pub stamp: FileStamp,
    /// The time since the last change; zero if that is unknown.
    pub age: Duration,
    /// Whether a process has the file open for writing.
    pub is_open: bool,
    /// Whether the file is an SQLite database, or a journal of one.
    pub is_database: bool,
}

pub type Sightings = BTreeMap<Vec<u8>, Sighting>;

/// What changes whenever the task changes a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileStamp {
    /// A file or a link.
    File {
        inode: u64,
        length: u64,
        changed_ns: i64,
    },
    /// A folder's times are left out, because files that no pattern names change them too.
    Folder,
    Deleted,
    /// An entry that has no content in the layer.
    Other,
}

impl NamedFiles {
    pub fn open(stage: &Stage, record: &StageRecord, base: BaseFiles) -> io::Result<NamedFiles> {
        Ok(NamedFiles {
            stage: stage.clone(),
            layer: Arc::new(UpperLayer::at(&stage.upper(0))?),
            base,
            patterns: SyncPatterns::new(&record.snapshot.sync).map_err(io::Error::other)?,
            logs: record.logs.clone(),
        })
    }

    /// Lists the changes that the patterns name, with their parent folders.
    pub fn list(&self) -> io::Result<Listing<'_>> {
        let mut listing = self.layer.list(&self.base.index, is_bytecode_folder)?;
        listing.retain(|_, entry| !matches!(entry, LayerEntry::Vanished));

        let mut named = BTreeSet::new();
        for (path, entry) in &listing {
            let is_folder = !matches!(entry, LayerEntry::Upper(metadata) if !metadata.is_dir());
            if self.is_named(path, is_folder)
                && !sqlite_files::is_shared_memory(path, |log| listing.contains_key(log))
            {
                named.extend(parents(path).chain([&path[..]]).map(<[u8]>::to_vec));
            }
        }

        listing.retain(|path, _| named.contains(path));
        Ok(listing)
    }

    pub fn is_named(&self, path: &[u8], is_folder: bool) -> bool {
        self.patterns.matches(path, is_folder) && !self.logs.iter().any(|log| log == path)
    }

    /// Describes the entries of a listing. A closed file that is as it was in `earlier` is not
    /// opened again.
    pub fn inspect(&self, listing: &Listing, earlier: &Sightings) -> io::Result<Sightings> {
        let now_ns = self.clock_ns()?;
        let mut files = Sightings::new();

        for (path, entry) in listing {
            let stamp = FileStamp::of(entry);
            let mut sighting =
                Sighting { stamp, age: Duration::ZERO, is_open: false, is_database: false };

            if let LayerEntry::Upper(metadata) = entry {
                sighting.age = age(metadata, now_ns);
                match earlier.get(path).filter(|known| known.stamp == stamp && !known.is_open) {
                    Some(known) => sighting.is_database = known.is_database,
                    // A file that has vanished or is unreadable is found out when a round reads it.
                    None if metadata.is_file() => {
                        if let Ok(file) = self.layer.file(path) {
                            sighting.is_open = is_open(&file, metadata, now_ns);
                            sighting.is_database = has_database_header(&file);
                        }
                    }
                    None => {}
                }
            }

            // A database sorts before its journals.
            let database = sqlite_files::database_of(path).and_then(|path| files.get(path));
            sighting.is_database |= database.is_some_and(|database| database.is_database);
            files.insert(path.clone(), sighting);
        }
        Ok(files)
    }

    /// Whether a process has the file at this path open for writing.
    pub fn is_open(&self, path: &[u8]) -> io::Result<bool> {
        let file = self.layer.file(path)?;
        Ok(is_open(&file, &file.metadata()?, self.clock_ns()?))
    }

    pub fn begins_with(&self, path: &[u8], content: &EntryContent) -> io::Result<bool> {
        let file = self.layer.file(path)?;
        Ok(file.metadata()?.len() >= content.length()
            && EntryContent::of_file(file.take(content.length()))? == *content)
    }

    /// When the entry at this path was created, or else last changed if the file system does not
    /// record that.
    pub fn created_ns(&self, path: &[u8]) -> io::Result<i64> {
        let entry = self.layer.open(path, OFlags::PATH)?;
        let wanted = StatxFlags::BTIME | StatxFlags::CTIME;
        let status = rustix::fs::statx(entry, c"", AtFlags::EMPTY_PATH, wanted)?;

        let has_birth_time = status.stx_mask & StatxFlags::BTIME.bits() != 0;
        let time = if has_birth_time { status.stx_btime } else { status.stx_ctime };
        Ok(nanoseconds(time.tv_sec, time.tv_nsec.into()))
    }

    /// Reads the clock that stamps the task's files, by touching the stage. That clock is coarser
    /// than the system's, and lags behind it.
    pub fn clock_ns(&self) -> io::Result<i64> {
        let stage = File::open(&self.stage.0)?;
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        rustix::fs::futimens(&stage, &Timestamps { last_access: now, last_modification: now })?;
        Ok(changed_ns(&stage.metadata()?))
    }
}

impl FileStamp {
    pub fn of(entry: &LayerEntry) -> FileStamp {
        match entry {
            LayerEntry::Upper(metadata) if metadata.is_dir() => FileStamp::Folder,
            LayerEntry::Upper(metadata) => FileStamp::File {
                inode: metadata.ino(),
                length: metadata.len(),
                changed_ns: changed_ns(metadata),
            },
            LayerEntry::Deleted => FileStamp::Deleted,
            _ => FileStamp::Other,
        }
    }

    pub fn length(self) -> u64 {
        if let FileStamp::File { length, .. } = self { length } else { 0 }
    }
}

pub fn changed_ns(metadata: &Metadata) -> i64 {
    nanoseconds(metadata.ctime(), metadata.ctime_nsec())
}

fn nanoseconds(seconds: i64, fraction_ns: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(fraction_ns)
}

fn age(metadata: &Metadata, now_ns: i64) -> Duration {
    Duration::from_nanos(now_ns.saturating_sub(changed_ns(metadata)).try_into().unwrap_or(0))
}

/// Where leases tell nothing, a file that has just changed counts as open.
fn is_open(file: &File, metadata: &Metadata, now_ns: i64) -> bool {
    probe_with_lease(file)
        .or_else(|| probe_as_owner(file, metadata))
        .unwrap_or_else(|| age(metadata, now_ns) < QUIET_TIME)
}

/// Root of an unprivileged container gets no lease on another user's file, but its owner does.
fn probe_as_owner(file: &File, metadata: &Metadata) -> Option<bool> {
    if !rustix::process::geteuid().is_root() || metadata.uid() == 0 {
        return None;
    }

    let group = metadata.gid();
    let owner = UnixCredentials { user: metadata.uid(), group, also: group };
    acting_as(owner, || probe_with_lease(file)).ok()?
}

fn has_database_header(file: &File) -> bool {
    let mut header = [0; sqlite_files::HEADER.len()];
    file.read_exact_at(&mut header, 0).is_ok() && header == *sqlite_files::HEADER
}
