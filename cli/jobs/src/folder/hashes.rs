//! Remembers the hashes of a folder's files by their inodes and times, as git does, so that only
//! changed files are read. Blocking.

use lote_shared::clock;
use lote_shared::folders::index::{BYTES_MAX, Content};
use lote_types::protocol::codec;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

const VERSION: u8 = 1;
const FOLDERS_MAX: usize = 500;
/// A file modified within this many seconds could change again without getting a new timestamp.
const RECENT_S: i64 = 2;

/// File metadata that changes whenever the file's content changes.
pub type Stamp = (u64, u64, [i64; 4]);

pub fn stamp(found: &Metadata) -> Stamp {
    (
        found.ino(),
        found.len(),
        [found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec()],
    )
}

pub fn is_recent(found: &Metadata) -> bool {
    (clock::wall().0 / 1_000).cast_signed() - found.ctime() <= RECENT_S
}

/// The hash cache of a folder. Its lock excludes the user's other commands that send the same
/// folder. If the cache is not writable, all files are read each time.
pub struct Hashes {
    file: Option<File>,
    known: BTreeMap<Stamp, Content>,
    used: BTreeMap<Stamp, Content>,
}

fn path_for(folder: &Path) -> Option<PathBuf> {
    let named =
        std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = named.or_else(|| Some(super::home()?.join(".cache")))?;
    Some(
        cache
            .join("lote/folders")
            .join(blake3::hash(folder.as_os_str().as_bytes()).to_hex().as_str()),
    )
}

/// Whether a hash cache exists for this folder, which shows that the user has sent the folder from
/// this machine.
pub fn are_kept(folder: &Path) -> bool {
    path_for(folder).is_some_and(|path| path.exists())
}

/// Removes the cache of a folder that will not be sent again. A cache that stays is removed when it
/// has become the oldest.
pub fn forget(folder: &Path) {
    if let Some(path) = path_for(folder) {
        let _ = fs::remove_file(path);
    }
}

fn open(path: &Path) -> Option<File> {
    if !path.exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent()?).ok()?;
        let mut all: Vec<_> = fs::read_dir(path.parent()?).ok()?.flatten().collect();
        all.sort_by_cached_key(|entry| entry.metadata().map_or(0, |found| -found.mtime()));
        all.iter().skip(FOLDERS_MAX).for_each(|oldest| _ = fs::remove_file(oldest.path()));
    }

    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .ok()
        .filter(|file| file.lock().is_ok())
}

impl Hashes {
    pub fn of(folder: &Path) -> Hashes {
        let file = path_for(folder).and_then(|path| open(&path));
        let mut bytes = Vec::new();
        file.iter().for_each(|file| _ = file.take(BYTES_MAX).read_to_end(&mut bytes));

        let sound =
            bytes.split_first_chunk::<32>().filter(|(sum, rest)| blake3::hash(rest) == **sum);
        let known = sound.and_then(|(_, rest)| codec::decode(VERSION, rest, BYTES_MAX).ok());
        Hashes { file, known: known.unwrap_or_default(), used: BTreeMap::new() }
    }

    pub fn content(&mut self, path: &Path, found: &Metadata) -> io::Result<Content> {
        let is_recent = is_recent(found);
        let content = match self.known.get(&stamp(found)) {
            Some(known) => known.clone(),
            None => Content::of_file(File::open(path)?.take(found.len()))?,
        };

        self.used.extend((!is_recent).then(|| (stamp(found), content.clone())));
        Ok(content)
    }

    /// Saves the hashes that were looked up, and drops the unused hashes.
    pub fn save(&mut self) {
        if let Some(file) = self.file.as_ref().filter(|_| self.used != self.known)
            && let Ok(bytes) = codec::encode_within(VERSION, &self.used, BYTES_MAX)
        {
            let _ = file.set_len(0).and_then(|()| {
                file.write_all_at(&[blake3::hash(&bytes).as_bytes(), &bytes[..]].concat(), 0)
            });
        }

        self.known = std::mem::take(&mut self.used);
    }
}
