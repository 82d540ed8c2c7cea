//! Remembers the hashes of a folder's files by their paths, inodes and times, as git does, so that
//! only changed files are read. Blocking.

use lote_shared::clock;
use lote_shared::snapshots::index::{BYTES_MAX, EntryContent};
use lote_types::protocol::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

const VERSION: u8 = 2;
const FOLDERS_MAX: usize = 500;
/// A file modified within this many seconds could change again without getting a new timestamp.
const RECENT_S: i64 = 2;

/// File metadata that changes whenever the file's content changes.
pub type FileStamp = (u64, u64, [i64; 4]);
type PathKey = [u8; 32];

pub fn file_stamp(metadata: &Metadata) -> FileStamp {
    (
        metadata.ino(),
        metadata.len(),
        [metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()],
    )
}

/// A stamp alone does not identify a file: sshfs and FAT number the inodes again at each mount, and
/// have coarse times. The path is hashed, so that long names do not fill the cache.
fn path_key(path: &Path) -> PathKey {
    blake3::hash(path.as_os_str().as_bytes()).into()
}

pub fn is_recent(metadata: &Metadata) -> bool {
    (clock::wall().0 / 1_000).cast_signed() - metadata.ctime() <= RECENT_S
}

/// The hash cache of a folder. Its lock excludes the user's other commands that send the same
/// folder. If the cache is not writable, all files are read each time.
pub struct HashCache<T = EntryContent> {
    file: Option<File>,
    known: BTreeMap<PathKey, (FileStamp, T)>,
    used: BTreeMap<PathKey, (FileStamp, T)>,
}

/// The folder in which the user's programs keep their caches.
pub fn cache_folder() -> Option<PathBuf> {
    let from_env =
        std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    from_env.or_else(|| Some(super::home_dir()?.join(".cache")))
}

fn cache_path(folder: &Path) -> Option<PathBuf> {
    let name = blake3::hash(folder.as_os_str().as_bytes()).to_hex();
    Some(cache_folder()?.join("lote/folders").join(name.as_str()))
}

/// Whether a hash cache exists for this folder, which shows that the user has sent the folder from
/// this machine.
pub fn exists_for(folder: &Path) -> bool {
    cache_path(folder).is_some_and(|path| path.exists())
}

/// Removes the cache of a folder that will not be sent again. A cache that stays is removed when it
/// has become the oldest.
pub fn remove(folder: &Path) {
    if let Some(path) = cache_path(folder) {
        let _ = fs::remove_file(path);
    }
}

fn open_locked(path: &Path) -> Option<File> {
    if !path.exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent()?).ok()?;
        let mut entries: Vec<_> = fs::read_dir(path.parent()?).ok()?.flatten().collect();
        entries
            .sort_by_cached_key(|entry| entry.metadata().map_or(0, |metadata| -metadata.mtime()));
        entries.iter().skip(FOLDERS_MAX).for_each(|oldest| _ = fs::remove_file(oldest.path()));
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

impl HashCache {
    pub fn content(&mut self, path: &Path, metadata: &Metadata) -> io::Result<EntryContent> {
        let read = || EntryContent::of_file(File::open(path)?.take(metadata.len()));
        self.get_or_read(path, metadata, read)
    }
}

impl<T: Clone + PartialEq + Serialize + DeserializeOwned> HashCache<T> {
    pub fn open(folder: &Path) -> HashCache<T> {
        let file = cache_path(folder).and_then(|path| open_locked(&path));
        let mut bytes = Vec::new();
        file.iter().for_each(|file| _ = file.take(BYTES_MAX).read_to_end(&mut bytes));

        let verified = bytes
            .split_first_chunk::<32>()
            .filter(|(checksum, rest)| blake3::hash(rest) == **checksum);
        let known = verified.and_then(|(_, rest)| codec::decode(VERSION, rest, BYTES_MAX).ok());
        HashCache { file, known: known.unwrap_or_default(), used: BTreeMap::new() }
    }

    /// A cache that is never saved.
    pub fn empty() -> HashCache<T> {
        HashCache { file: None, known: BTreeMap::new(), used: BTreeMap::new() }
    }

    /// The hash that is known for a path, whatever its stamp was.
    pub fn recall(&mut self, path: &Path) -> Option<T> {
        let key = path_key(path);
        let known = self.known.get(&key)?;
        self.used.insert(key, known.clone());
        Some(known.1.clone())
    }

    pub fn get_or_read<E>(
        &mut self,
        path: &Path,
        metadata: &Metadata,
        read: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let key = path_key(path);
        let stamp = file_stamp(metadata);
        let is_recent = is_recent(metadata);

        let content = match self.known.get(&key) {
            Some((known_stamp, content)) if *known_stamp == stamp => content.clone(),
            _ => read()?,
        };
        if !is_recent {
            self.used.insert(key, (stamp, content.clone()));
        }
        Ok(content)
    }

    /// Drops a hash that the file's bytes have contradicted.
    pub fn forget(&mut self, path: &Path) {
        self.known.remove(&path_key(path));
    }

    /// Like [`HashCache::save`], for a command that has looked up only some of the files.
    pub fn save_with_unused(&mut self) {
        if self.used.iter().any(|(key, entry)| self.known.get(key) != Some(entry)) {
            let mut all = self.known.clone();
            all.append(&mut self.used);
            self.used = all;
            self.save();
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_reused_only_for_the_same_path_and_stamp() {
        let mut cache = HashCache::empty();
        let hash = |cache: &mut HashCache<u8>, path: &str, metadata: &Metadata, content: u8| {
            let hash = cache.get_or_read(Path::new(path), metadata, || io::Result::Ok(content));
            cache.known.append(&mut cache.used);
            hash.unwrap()
        };
        // The stamp of a new file would be too recent to be remembered.
        let old = fs::metadata("/bin/sh").unwrap();
        let other = fs::metadata("/usr/bin/env").unwrap();

        assert_eq!(hash(&mut cache, "a", &old, 1), 1);
        assert_eq!(hash(&mut cache, "a", &old, 2), 1);
        assert_eq!(hash(&mut cache, "b", &old, 3), 3);
        assert_eq!(hash(&mut cache, "a", &other, 4), 4);

        cache.forget(Path::new("b"));
        assert_eq!(hash(&mut cache, "b", &old, 5), 5);
    }
}
