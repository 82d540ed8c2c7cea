//! This machine's files, as a comparison sees them. Blocking.

mod code_text;

use lote_files::result_folder::{self, DeliveryRecord};
use lote_files::snapshot::hash_cache::HashCache;
use lote_reads::comparison::{Found, LocalFiles};
use lote_reads::disk::{self, HASHED_BYTES_MAX, SharedFolders};
use lote_reads::list::{FileContent, FileStamp};
use lote_shared::snapshots::index::EntryContent;
use lote_types::model::files::result_stamp::Digest;
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// One comparison hashes at most this much of unchanged files. The next one continues.
const REMEMBERED_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct DiskFiles {
    /// Has each file under its path and its stamp, so that it keeps the versions that lists name.
    cache: HashCache<FileContent>,
    found: BTreeMap<PathBuf, Found>,
    contents: BTreeMap<PathBuf, Option<FileContent>>,
    stages: BTreeMap<PathBuf, Option<String>>,
    shared_folders: SharedFolders,
    hashed_bytes: u64,
}

impl DiskFiles {
    /// `name` tells the stage's cache from all others.
    pub fn open(name: &str) -> DiskFiles {
        DiskFiles { cache: HashCache::open(Path::new(name)), ..DiskFiles::without_cache() }
    }

    pub fn without_cache() -> DiskFiles {
        let cache = HashCache::empty();
        DiskFiles {
            cache,
            found: BTreeMap::new(),
            contents: BTreeMap::new(),
            stages: BTreeMap::new(),
            shared_folders: SharedFolders::default(),
            hashed_bytes: 0,
        }
    }

    pub fn save(mut self) {
        self.cache.save();
    }

    fn read_content(&mut self, path: &Path) -> io::Result<FileContent> {
        let metadata = path.symlink_metadata()?;
        let stamp = disk::stamp(&metadata);
        let hash = || {
            self.hashed_bytes += stamp.bytes;
            hash_file(path, &metadata)
        };
        self.cache.get_or_read(&version_key(path, stamp), &metadata, hash)
    }

    fn is_small(&mut self, path: &Path) -> bool {
        matches!(self.look(path), Found::File(stamp) if stamp.bytes <= HASHED_BYTES_MAX)
    }
}

impl LocalFiles for DiskFiles {
    fn look(&mut self, path: &Path) -> Found {
        self.found.entry(path.to_owned()).or_insert_with(|| self.shared_folders.look(path)).clone()
    }

    fn may_read(&mut self, path: &Path) -> bool {
        disk::may_read(path)
    }

    fn list(&mut self, folder: &Path) -> Option<Vec<Vec<u8>>> {
        disk::list(folder).ok()
    }

    fn summarize(&mut self, folder: &Path) -> Option<Digest> {
        disk::summarize(folder).ok()
    }

    fn find_program(&mut self, name: &Path, folders: &[PathBuf]) -> Option<PathBuf> {
        disk::find_program(name, folders)
    }

    fn content(&mut self, path: &Path) -> Option<FileContent> {
        if let Some(known) = self.contents.get(path) {
            return *known;
        }

        let content = self.read_content(path).ok();
        self.contents.insert(path.to_owned(), content);
        content
    }

    fn remember(&mut self, path: &Path) {
        let Found::File(stamp) = self.look(path) else { return };
        let is_known = self.cache.recall(&version_key(path, stamp)).is_some();
        if !is_known && self.is_small(path) && self.hashed_bytes < REMEMBERED_BYTES_MAX {
            self.content(path);
        }
    }

    fn is_only_touched(&mut self, path: &Path, earlier: FileStamp) -> bool {
        match self.cache.recall(&version_key(path, earlier)) {
            Some(known) => self.is_small(path) && self.content(path) == Some(known),
            None => self.shared_folders.metadata(path).is_ok_and(|it| is_only_linked(&it, earlier)),
        }
    }

    fn text(&mut self, path: &Path) -> Option<Vec<u8>> {
        // A file that cannot be opened is compared by other means.
        let opened = open_regular(path, OFlags::empty());
        opened.map_or(Some(Vec::new()), |(file, metadata)| {
            code_text::read(path, file, metadata.len()).ok()
        })
    }

    fn delivering_stage(&mut self, folder: &Path) -> Option<String> {
        let read = |folder: &PathBuf| {
            let record = result_folder::is_marked(folder).then(|| DeliveryRecord::read(folder));
            Some(record?.ok()?.stage.to_ascii_lowercase())
        };
        self.stages.entry(folder.to_owned()).or_insert_with_key(read).clone()
    }
}

/// The hash is remembered under the file's stamp, so this fails if the file no longer has that.
pub(crate) fn hash_file(path: &Path, metadata: &Metadata) -> io::Result<FileContent> {
    let (file, _) = open_regular(path, OFlags::NOFOLLOW)?;
    let content = EntryContent::of_file((&file).take(metadata.len()))?;

    match content {
        EntryContent::File { hash, .. }
            if disk::stamp(&file.metadata()?) == disk::stamp(metadata) =>
        {
            Ok(FileContent { hash, is_program: metadata.mode() & 0o100 != 0 })
        }
        _ => Err(io::Error::other("the file is being changed")),
    }
}

/// Package managers install a file again by a hard link, which changes only the time of its last
/// change.
fn is_only_linked(today: &Metadata, earlier: FileStamp) -> bool {
    let changed_ns = earlier.changed_ns;
    today.nlink() > 1 && earlier == FileStamp { changed_ns, ..disk::stamp(today) }
}

fn version_key(path: &Path, stamp: FileStamp) -> PathBuf {
    let FileStamp { inode, bytes, modified_ns, changed_ns } = stamp;
    path.join(format!("{inode} {bytes} {modified_ns} {}", changed_ns.unwrap_or(0)))
}

/// Opening a pipe would block, and opening a device may have effects.
fn open_regular(path: &Path, flags: OFlags) -> io::Result<(File, Metadata)> {
    let follows = !flags.contains(OFlags::NOFOLLOW);
    let metadata = if follows { path.metadata()? } else { path.symlink_metadata()? };
    if !metadata.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let flags = flags | OFlags::NONBLOCK | OFlags::NOCTTY;
    Ok((File::options().read(true).custom_flags(flags.bits().cast_signed()).open(path)?, metadata))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_new_hard_link_is_no_change_of_a_file_whose_hash_is_unknown() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("model");
        fs::write(&path, "one").unwrap();
        let earlier = FileStamp { changed_ns: Some(1), ..disk::stamp(&path.metadata().unwrap()) };
        let is_only_touched = || DiskFiles::without_cache().is_only_touched(&path, earlier);
        assert!(!is_only_touched());

        fs::hard_link(&path, folder.path().join("copy")).unwrap();
        assert!(is_only_touched());

        fs::write(&path, "edited").unwrap();
        assert!(!is_only_touched());
    }
}
