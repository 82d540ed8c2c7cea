//! Reads, lists and deletes the files of this host's nodes (`files-and-storage.md` §7).
//!
//! Every path is opened relative to a descriptor of the node's root ([`crate::disk::safe_open`]).
//! The open itself refuses `..`, absolute paths and symlinks that lead out, whatever a task does to
//! the tree concurrently. Other symlinks are followed, but a task's symlinks must stay in its own
//! directory, where only files that the task could read are served. Deletion never follows a final
//! symlink. The files of a task's project are not served. If the overlay has copied them up, they
//! are served only to the job's owner.
//!
//! A file that is not on the disk may be in a [pack](packs), and is then served from there. Or it
//! was removed to make room (`reclaim`), and is still listed (`removed_view`).

pub(crate) mod cluster_files;
pub mod kept_logs;
mod listing;
pub mod log_uploads;
pub mod node_log;
pub(crate) mod output_archive;
pub(crate) mod output_requests;
mod pack_format;
mod packing;
mod packs;
pub(crate) mod reclaim;
mod removed_view;
pub(crate) mod task_history;
pub(crate) mod task_signals;
pub(crate) mod usage_recorder;

pub use packs::Packs;

use crate::disk::layout::{NODE_DIRECTORIES, TASK_DEPTH, TRACE_FILE, TaskLayout};
use crate::disk::safe_open::open_beneath;
use crate::machine::podman;
use crate::snapshots::copied_up::CopyFinder;
use crate::users::permissions::{self, acting_as};
use cluster_files::{RemovedFiles, TaskRecords};
use listing::{FileListQuery, Listings};
use lote_keeper::remove_tree;
use lote_shared::file_names;
use lote_types::model::{NodeKey, Timestamp};
use lote_types::protocol::files::{Error, NodeFileOperation, NodeFileProperties, NodeFileResponse};
use node_log::NodeLog;
use packs::is_in_packs_folder;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use rustix::fs::{
    AtFlags, FileType, MemfdFlags, OFlags, Stat, fstat, memfd_create, statat, unlinkat,
};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of entries in one response.
const ENTRIES_MAX: u32 = 1_000;
const PATH_LENGTH_MAX: usize = 4_096;
/// The flags for reading a file; non-blocking, because opening a pipe without a writer would hang.
const READ_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

/// A node whose files this host serves.
#[derive(Debug, Clone)]
pub struct ServedNode {
    pub root: PathBuf,
    pub packs: Arc<Packs>,
    pub log: NodeLog,
    pub keeper: lote_keeper::protocol::client::KeeperLink,
    /// `None` if no actor runs the node.
    pub(crate) output: Option<output_requests::NodeOutput>,
}

/// The root directories of the nodes whose files are served. The host loop fills this map, and the
/// request handlers read it.
#[derive(Debug, Clone, Default)]
pub struct ServedNodes {
    nodes: Arc<RwLock<BTreeMap<NodeKey, ServedNode>>>,
    listings: Arc<Listings>,
}

impl ServedNodes {
    pub fn insert(&self, node: NodeKey, served: ServedNode) {
        self.nodes.write().insert(node, served);
    }

    pub fn remove(&self, node: NodeKey) {
        self.nodes.write().remove(&node);
    }

    pub fn clear(&self) {
        self.nodes.write().clear();
    }

    /// Whether the node belongs to this host.
    pub fn has(&self, node: NodeKey) -> bool {
        self.nodes.read().contains_key(&node)
    }

    pub(crate) fn get(&self, node: NodeKey) -> Result<ServedNode, Error> {
        self.nodes.read().get(&node).cloned().ok_or(Error::NodeUnavailable)
    }

    /// The directory of each node that holds the output of its tasks.
    pub(crate) fn job_directories(&self) -> Vec<PathBuf> {
        self.nodes.read().values().map(|node| node.root.join(packs::JOBS_FOLDER)).collect()
    }

    pub(crate) fn outputs(&self) -> Vec<output_requests::NodeOutput> {
        self.nodes.read().values().filter_map(|node| node.output.clone()).collect()
    }

    pub(crate) fn forget_old_listings(&self) {
        self.listings.forget_old();
    }

    /// Carries out one operation on a node's files. Blocking.
    pub(crate) fn execute(
        &self,
        packs: &Packs,
        node: NodeKey,
        operation: NodeFileOperation,
    ) -> Result<(NodeFileResponse, Option<File>), Error> {
        execute(packs, node, operation, &self.listings)
    }
}

/// Carries out one operation, blocking. For a read it also returns the opened file.
fn execute(
    packs: &Packs,
    node: NodeKey,
    operation: NodeFileOperation,
    listings: &Listings,
) -> Result<(NodeFileResponse, Option<File>), Error> {
    execute_in(NodeFileView::open(packs)?, node, operation, listings)
}

fn execute_in(
    mut files: NodeFileView<'_>,
    node: NodeKey,
    operation: NodeFileOperation,
    listings: &Listings,
) -> Result<(NodeFileResponse, Option<File>), Error> {
    let without_file = |response| Ok((response, None));

    match operation {
        NodeFileOperation::ForOwner(query) => {
            files.root.hidden_copies = None;
            execute_in(files, node, query.into(), listings)
        }
        NodeFileOperation::Stat { path } => {
            without_file(NodeFileResponse::Properties(files.properties(&path)?))
        }
        NodeFileOperation::Read { path, start, end } => {
            let (file, properties) = files.open_file(&path)?;
            let length = properties.length;
            let is_whole_file = start == 0 && end.is_none();
            let end = end.unwrap_or(length).min(length);
            if (start >= length && !is_whole_file) || start > end {
                return Err(Error::InvalidRange { length });
            }
            Ok((NodeFileResponse::Content { properties, start, length: end - start }, Some(file)))
        }
        NodeFileOperation::List { path, prefix, recursive, after, max } => {
            let query = FileListQuery { path, prefix, recursive, after };
            let (entries, more) = files.list(node, query, max, listings)?;
            without_file(NodeFileResponse::Entries { entries, more })
        }
        NodeFileOperation::Delete { path, recursive } => {
            files.delete(&path, recursive)?;
            without_file(NodeFileResponse::Deleted)
        }
        NodeFileOperation::ReadRecord { attempt, directory, record } => {
            let content = task_history::read(&files, &directory, attempt, record)?;
            let file = in_memory(&content).map_err(|error| Error::Io(error.to_string()))?;
            let properties = properties(&fstat(&file).map_err(map_errno)?);
            let length = properties.length;
            Ok((NodeFileResponse::Content { properties, start: 0, length }, Some(file)))
        }
        NodeFileOperation::UploadLogs { .. }
        | NodeFileOperation::Login(_)
        | NodeFileOperation::Folder(..)
        | NodeFileOperation::Measure { .. }
        | NodeFileOperation::StoreOutput { .. }
        | NodeFileOperation::Signal { .. } => {
            Err(Error::Io("internal error: the request is not a file operation".to_owned()))
        }
    }
}

/// Opens a file below a node's root for reading, as a request would. The file must be inside the
/// root, readable by its task, and not a pipe or device, which could block.
pub fn open_below(root: &Path, path: &Path) -> io::Result<File> {
    let outside = || {
        io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the file is not inside the node's directory",
        )
    };
    let path = path.strip_prefix(root).ok().and_then(Path::to_str).ok_or_else(outside)?;
    match NodeRoot::at(root)?.open_file(path) {
        Ok((file, _)) => Ok(file),
        Err(Error::NotFound) => {
            Err(io::Error::new(io::ErrorKind::NotFound, "there is no such file"))
        }
        Err(Error::OutsideRoot) => Err(outside()),
        Err(error) => Err(io::Error::other(format!("{error:?}"))),
    }
}

/// Splits a path into the task's directory and the rest.
fn split_task_path(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let (end, _) = slashes.nth(TASK_DEPTH - 1).filter(|_| path.starts_with(b"workitems/"))?;
    Some((&path[..end], &path[end + 1..])).filter(|(_, rest)| !rest.is_empty())
}

/// A file that exists only in memory.
pub fn in_memory(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("lote", MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    Ok(file)
}

/// The files of a node, on the disk or archived in packs. No directory is packed while this value
/// exists.
pub struct NodeFileView<'a> {
    root: NodeRoot,
    packs: &'a Packs,
    _packing_guard: RwLockReadGuard<'a, ()>,
    last_removals: Mutex<Option<(TaskRecords, Arc<RemovedFiles>)>>,
}

/// Looks elsewhere, such as in the packs, if the file was not found.
fn or_elsewhere<T>(
    found: Result<T, Error>,
    elsewhere: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    if matches!(found, Err(Error::NotFound)) { elsewhere() } else { found }
}

impl<'a> NodeFileView<'a> {
    pub fn open(packs: &'a Packs) -> Result<NodeFileView<'a>, Error> {
        let root = NodeRoot::at(&packs.root).map_err(|_| Error::NodeUnavailable)?;
        let last_removals = Mutex::default();
        Ok(NodeFileView { root, packs, _packing_guard: packs.moving.read(), last_removals })
    }

    pub fn properties(&self, path: &str) -> Result<NodeFileProperties, Error> {
        or_elsewhere(self.present_properties(path), || Ok(self.removed_file(path)?.properties))
    }

    fn present_properties(&self, path: &str) -> Result<NodeFileProperties, Error> {
        let found =
            self.root.open(path, OFlags::PATH).and_then(|file| fstat(file).map_err(map_errno));
        or_elsewhere(found.map(|stat| properties(&stat)), || Ok(self.packs.item(path)?.properties))
    }

    pub fn open_file(&self, path: &str) -> Result<(File, NodeFileProperties), Error> {
        or_elsewhere(self.open_present_file(path), || {
            Err(Error::Removed(Box::new(self.removed_file(path)?)))
        })
    }

    fn open_present_file(&self, path: &str) -> Result<(File, NodeFileProperties), Error> {
        or_elsewhere(
            self.root.open_file(path).map(|(file, stat)| (file, properties(&stat))),
            || {
                let item = Some(self.packs.item(path)?)
                    .filter(|item| !item.properties.directory)
                    .ok_or(Error::NotFound)?;
                Ok((
                    in_memory(&item.content).map_err(|error| Error::Io(error.to_string()))?,
                    item.properties,
                ))
            },
        )
    }

    fn delete(&self, path: &str, recursive: bool) -> Result<(), Error> {
        if !recursive && !self.packs.shared_below(path, 1)?.is_empty() {
            return Err(Error::NotEmpty);
        }

        let mut deleted = self.root.delete(path, recursive);
        if matches!(deleted, Err(Error::Io(_))) && podman::is_rootless() {
            deleted = self.reclaim_files(path).and_then(|()| self.root.delete(path, recursive));
        }
        if deleted.is_ok() {
            // Erase the packed copy too, or a packed task of the same name would reappear.
            self.packs.erase(path).map_err(|error| Error::Io(error.to_string()))?;
            // What was deleted may have been the placeholder of a removed file.
            if self.removed_file(path).is_ok() {
                self.delete_removed(path)?;
            }
        }
        let deleted = or_elsewhere(deleted, || self.packs.delete(path, recursive));
        or_elsewhere(deleted, || self.delete_removed(path))
    }

    /// Takes over the files that a container's user has made at `path`.
    fn reclaim_files(&self, path: &str) -> Result<(), Error> {
        // Opening the path shows that it stays inside the node's root.
        self.root.open(path, OFlags::PATH)?;
        podman::reclaim_files(&self.packs.root.join(path))
            .map_err(|error| Error::Io(error.to_string()))
    }
}

/// The files of a node as they are on the disk, without the directories archived in packs.
struct NodeRoot {
    directory: OwnedFd,
    path: PathBuf,
    /// `None` if the copies of projects' files are served too.
    hidden_copies: Option<CopyFinder>,
}

impl NodeRoot {
    fn at(root: &Path) -> io::Result<NodeRoot> {
        Ok(NodeRoot {
            directory: File::open(root)?.into(),
            path: root.to_owned(),
            hidden_copies: Some(CopyFinder::default()),
        })
    }

    fn open(&self, path: &str, flags: OFlags) -> Result<OwnedFd, Error> {
        if path.len() > PATH_LENGTH_MAX || path.contains('\0') || is_in_packs_folder(path) {
            return Err(Error::NotFound);
        }
        match (self.open_raw_path(path.as_bytes(), flags), file_names::from_text(path)) {
            (Err(Error::NotFound), Some(decoded)) => self.open_raw_path(decoded.as_bytes(), flags),
            (found, _) => found,
        }
    }

    /// Opens a regular file for reading.
    fn open_file(&self, path: &str) -> Result<(File, Stat), Error> {
        let file = self.open(path, READ_FLAGS)?;
        let stat = fstat(&file).map_err(map_errno)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Ok((file.into(), stat)),
            _ => Err(Error::NotFound),
        }
    }

    fn open_raw_path(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Error> {
        // Refuse every `..`, although the kernel would allow it inside the root: no client needs
        // it.
        if path.starts_with(b"/") || path.split(|byte| *byte == b'/').any(|part| part == b"..") {
            return Err(Error::OutsideRoot);
        }
        let path = if path.is_empty() { b"." } else { path };

        let open = |directory: &OwnedFd, path: &[u8], flags| {
            open_beneath(directory.as_fd(), Path::new(OsStr::from_bytes(path)), flags)
                .map_err(map_errno)
        };

        let Some((task, rest)) = split_task_path(path) else {
            return open(&self.directory, path, flags);
        };
        // What a task has read stays private, even if its job is shared.
        if Path::new(OsStr::from_bytes(rest)).ends_with(TRACE_FILE) {
            return Err(Error::NotFound);
        }

        let io_error = |error: io::Error| Error::Io(error.to_string());
        let layout = TaskLayout { directory: self.path.join(OsStr::from_bytes(task)) };
        // A task's symlinks must not reach another task's files.
        let task = open(&self.directory, task, OFlags::PATH | OFlags::DIRECTORY)?;

        // The copies are looked up first, because their records go with the task's directory.
        let copies = match &self.hidden_copies {
            Some(finder) => finder.copies_of(&layout).map_err(io_error)?,
            None => None,
        };
        let file = open(&task, rest, flags)?;
        if let Some(copies) = copies
            && copies.may_include(file.as_fd()).map_err(io_error)?
        {
            return Err(Error::NotFound);
        }
        if flags != READ_FLAGS {
            return Ok(file);
        }

        match permissions::reader_credentials(&fstat(&task).map_err(map_errno)?) {
            // Another user's file may be a hard link to a secret, so check that the task could read
            // it.
            Some(owner) if fstat(&file).map_err(map_errno)?.st_uid != owner.user => {
                let opened = acting_as(owner, || open(&task, rest, flags));
                opened.map_err(io_error)?.map_err(|_| Error::OutsideRoot)
            }
            _ => Ok(file),
        }
    }

    fn delete(&self, path: &str, recursive: bool) -> Result<(), Error> {
        let path = path.trim_end_matches('/');
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        if name.is_empty() || name == "." || name == ".." {
            return Err(Error::OutsideRoot);
        }
        if is_in_packs_folder(path) {
            return Err(Error::NotFound);
        }

        // Every task needs the node's own directories, so they are emptied and not deleted.
        let node_directory = parent
            .is_empty()
            .then(|| NODE_DIRECTORIES.iter().find(|directory| **directory == name))
            .flatten();
        let parent = self.open(parent, OFlags::PATH | OFlags::DIRECTORY)?;

        let stat_entry = |name: &OsStr| statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW);
        let (name, stat) = match (stat_entry(OsStr::new(name)), file_names::from_text(name)) {
            (Err(Errno::NOENT), Some(decoded)) => {
                let stat = stat_entry(&decoded);
                (decoded, stat)
            }
            (stat, _) => (OsString::from(name), stat),
        };
        let name = name.as_os_str();
        let stat = stat.map_err(map_errno)?;

        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            return unlinkat(&parent, name, AtFlags::empty()).map_err(map_errno);
        }
        if let Some(name) = node_directory {
            let directory =
                self.open(name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW)?;
            return remove_tree::ensure_empty(directory.as_fd(), recursive).map_err(map_errno);
        }

        match unlinkat(&parent, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTEMPTY | Errno::EXIST) if recursive => {
                let name = CString::new(name.as_bytes()).map_err(|_| Error::NotFound)?;
                remove_tree::remove_in(parent.as_fd(), &name).map_err(map_errno)
            }
            other => other.map_err(map_errno),
        }
    }
}

fn properties(stat: &Stat) -> NodeFileProperties {
    let seconds = u64::try_from(stat.st_mtime).unwrap_or(0);
    let directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    NodeFileProperties {
        directory,
        length: if directory { 0 } else { u64::try_from(stat.st_size).unwrap_or(0) },
        modified: Timestamp(
            seconds.saturating_mul(1_000).saturating_add(stat.st_mtime_nsec / 1_000_000),
        ),
        mode: stat.st_mode,
    }
}

fn map_errno(error: Errno) -> Error {
    match error {
        Errno::NOENT | Errno::NOTDIR | Errno::NAMETOOLONG | Errno::NXIO => Error::NotFound,
        Errno::XDEV | Errno::LOOP => Error::OutsideRoot,
        Errno::NOTEMPTY | Errno::EXIST => Error::NotEmpty,
        other => Error::Io(other.to_string()),
    }
}

#[cfg(test)]
mod tests;
