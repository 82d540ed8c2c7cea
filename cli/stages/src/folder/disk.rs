//! The files of this machine, as the rules of a folder see them. Blocking.

use super::files::{FolderFiles, Inode, shorten_hash};
use super::paths::FilePath;
use super::record::Content;
use crate::disk_files::{DiskFiles, hash_file};
use crate::local_selection::LocalSelection;
use lote_files::snapshot::hash_cache::HashCache;
use lote_reads::comparison::{LocalFiles, is_python_module};
use lote_reads::disk::{self, HASHED_BYTES_MAX, SharedFolders};
use lote_reads::journal::{RECORD_FOLDER, SizeAndTime};
use lote_reads::list::FileContent;
use lote_shared::snapshots::index::{as_path, modified_ns};
use lote_types::model::Timestamp;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fs::Metadata;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// It looks at each path once. Relative paths begin at the current folder.
pub struct DiskFolder {
    hashes: RefCell<HashCache<FileContent>>,
    states: RefCell<HashMap<FilePath, PathState>>,
    shared_folders: RefCell<SharedFolders>,
    listings: RefCell<HashMap<FilePath, Vec<Vec<u8>>>>,
}

#[derive(Clone)]
struct PathState {
    content: Content,
    size_and_time: Option<SizeAndTime>,
    inode: Option<Inode>,
}

impl DiskFolder {
    /// `root` is the current folder.
    pub fn open(root: &Path) -> DiskFolder {
        DiskFolder {
            hashes: RefCell::new(HashCache::open(&root.join(RECORD_FOLDER))),
            states: RefCell::default(),
            shared_folders: RefCell::default(),
            listings: RefCell::default(),
        }
    }

    /// The other stages still need the hashes that this command has not looked up.
    pub fn save_hashes(&self) {
        self.hashes.borrow_mut().save_with_unused();
    }

    /// Like [`DiskFolder::save_hashes`], after a look at the whole pipeline.
    pub fn save_used_hashes(&self) {
        self.hashes.borrow_mut().save();
    }

    /// Forgets what it has seen, because tasks may have written since.
    pub fn look_again(&mut self) {
        self.states.get_mut().clear();
        self.shared_folders.take();
        self.listings.get_mut().clear();
    }

    fn state(&self, path: &[u8]) -> PathState {
        if let Some(known) = self.states.borrow().get(path) {
            return known.clone();
        }

        let state = self.look(to_path(path));
        self.states.borrow_mut().insert(path.to_vec(), state.clone());
        state
    }

    fn look(&self, path: &Path) -> PathState {
        let Ok(metadata) = self.shared_folders.borrow_mut().metadata(path) else {
            return PathState { content: Content::Missing, size_and_time: None, inode: None };
        };

        let changed_ms = metadata.ctime() * 1_000 + metadata.ctime_nsec() / 1_000_000;
        let changed = Timestamp(changed_ms.try_into().unwrap_or_default());
        PathState {
            content: self.read_content(path, &metadata),
            size_and_time: metadata.is_file().then(|| size_and_time(&metadata)),
            inode: Some(Inode { number: metadata.ino(), changed }),
        }
    }

    fn read_content(&self, path: &Path, metadata: &Metadata) -> Content {
        if metadata.is_dir() {
            return Content::Folder;
        }
        if !metadata.is_file() {
            // The observer reports no special files, so they count as missing.
            let to_link = |target: PathBuf| Content::Link(target.into_os_string().into_vec());
            return path.read_link().map_or(Content::Missing, to_link);
        }
        if metadata.len() > HASHED_BYTES_MAX {
            return Content::Unhashed(size_and_time(metadata));
        }

        let read = || hash_file(path, metadata);
        match self.hashes.borrow_mut().get_or_read(path, metadata, read) {
            Ok(FileContent { hash, is_program }) => {
                Content::File { hash: shorten_hash(hash), is_program }
            }
            Err(_) => Content::Unhashed(size_and_time(metadata)),
        }
    }
}

fn size_and_time(metadata: &Metadata) -> SizeAndTime {
    SizeAndTime { bytes: metadata.len(), modified_ns: modified_ns(metadata) }
}

impl FolderFiles for DiskFolder {
    fn content(&self, path: &[u8]) -> Content {
        self.state(path).content
    }

    fn size_and_time(&self, path: &[u8]) -> Option<SizeAndTime> {
        self.state(path).size_and_time
    }

    fn inode(&self, path: &[u8]) -> Option<Inode> {
        self.state(path).inode
    }

    fn list(&self, folder: &[u8]) -> Vec<Vec<u8>> {
        let list = || disk::list(to_path(folder)).unwrap_or_default();
        self.listings.borrow_mut().entry(folder.to_vec()).or_insert_with(list).clone()
    }

    fn select(&self, selection: &LocalSelection) -> anyhow::Result<BTreeSet<String>> {
        selection.select_in(Path::new(""))
    }

    fn text(&self, path: &[u8]) -> Option<Vec<u8>> {
        DiskFiles::without_cache().text(to_path(path))
    }

    fn is_python_module(&self, path: &[u8]) -> bool {
        is_python_module(to_path(path), &mut DiskFiles::without_cache())
    }

    fn find_program(&self, name: &[u8], search_path: &str) -> Option<Vec<u8>> {
        let program = disk::find_program(as_path(name), &disk::search_folders(search_path))?;
        Some(program.into_os_string().into_vec())
    }

    fn forget(&self, path: &[u8]) {
        self.states.borrow_mut().remove(path);
        self.listings.borrow_mut().clear();
    }
}

pub fn to_path(path: &[u8]) -> &Path {
    as_path(if path.is_empty() { b"." } else { path })
}
