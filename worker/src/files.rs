//! Reads, lists and deletes the files of this host's nodes (`files-and-storage.md` §7).
//!
//! Every path is opened relative to a descriptor of the node's root ([`crate::disk::beneath`]). The
//! open itself refuses `..`, absolute paths and symlinks that lead out, whatever a task does to the
//! tree concurrently. Other symlinks are followed, but a task's symlinks must stay in its own
//! directory, where only files that the task could read are served. Deletion never follows a final
//! symlink.
//!
//! A file that is not on the disk may be in a [pack](packs), and is then served from there.

pub mod kept_logs;
mod listing;
pub mod log;
pub mod logs;
mod pack;
mod packing;
mod packs;
pub(crate) mod signals;

pub use packs::Packs;

use crate::disk::beneath::open_beneath;
use crate::disk::layout::NODE_DIRECTORIES;
use crate::users::rights::{self, acting_as};
use listing::{ListQuery, Listings};
use log::NodeLog;
use lote_keeper::removal;
use lote_shared::file_names;
use lote_types::model::{NodeKey, Timestamp};
use lote_types::protocol::files::{Error, Operation, Properties, Response};
use packs::is_of_packs;
use parking_lot::{RwLock, RwLockReadGuard};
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
/// The number of components in the path of a task's directory
/// (`lote_types::model::task_directory`).
const TASK_DEPTH: usize = 4;
/// The flags for reading a file; non-blocking, because opening a pipe without a writer would hang.
const CONTENT: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

/// A node whose files this host serves.
#[derive(Debug, Clone)]
pub struct Served {
    pub root: PathBuf,
    pub packs: Arc<Packs>,
    pub log: NodeLog,
    pub keeper: lote_keeper::client::KeeperLink,
}

/// The root directories of the nodes whose files are served. The host loop fills this map, and the
/// request handlers read it.
#[derive(Debug, Clone, Default)]
pub struct Roots {
    of_nodes: Arc<RwLock<BTreeMap<NodeKey, Served>>>,
    listings: Arc<Listings>,
}

impl Roots {
    pub fn insert(&self, node: NodeKey, served: Served) {
        self.of_nodes.write().insert(node, served);
    }

    pub fn remove(&self, node: NodeKey) {
        self.of_nodes.write().remove(&node);
    }

    pub fn clear(&self) {
        self.of_nodes.write().clear();
    }

    /// Whether the node belongs to this host.
    pub fn has(&self, node: NodeKey) -> bool {
        self.of_nodes.read().contains_key(&node)
    }

    pub(crate) fn get(&self, node: NodeKey) -> Result<Served, Error> {
        self.of_nodes.read().get(&node).cloned().ok_or(Error::NodeUnavailable)
    }

    pub(crate) fn forget_old_listings(&self) {
        self.listings.forget_old();
    }

    /// Carries out one operation on a node's files. Blocking.
    pub(crate) fn carry_out(
        &self,
        packs: &Packs,
        node: NodeKey,
        operation: Operation,
    ) -> Result<(Response, Option<File>), Error> {
        carry_out(packs, node, operation, &self.listings)
    }
}

/// Carries out one operation, blocking. For a read it also returns the opened file.
fn carry_out(
    packs: &Packs,
    node: NodeKey,
    operation: Operation,
    listings: &Listings,
) -> Result<(Response, Option<File>), Error> {
    let files = NodeFiles::open(packs)?;
    let only = |response| Ok((response, None));

    match operation {
        Operation::Stat { path } => only(Response::Properties(files.properties(&path)?)),
        Operation::Read { path, start, end } => {
            let (file, properties) = files.open_file(&path)?;
            let length = properties.length;
            let whole = start == 0 && end.is_none();
            let end = end.unwrap_or(length).min(length);
            if (start >= length && !whole) || start > end {
                return Err(Error::InvalidRange { length });
            }
            Ok((Response::Content { properties, start, length: end - start }, Some(file)))
        }
        Operation::List { path, prefix, recursive, after, max } => {
            let wanted = ListQuery { path, prefix, recursive, after };
            let (entries, more) = files.list(node, wanted, max, listings)?;
            only(Response::Entries { entries, more })
        }
        Operation::Delete { path, recursive } => {
            files.delete(&path, recursive)?;
            only(Response::Deleted)
        }
        Operation::UploadLogs { .. }
        | Operation::Login(_)
        | Operation::Folder(..)
        | Operation::Measure { .. }
        | Operation::Signal { .. } => Err(Error::Io("it is no file".to_owned())),
    }
}

/// Opens a file below a node's root for reading, as a request would. The file must be inside the
/// root, readable by its task, and not a pipe or device, which could block.
pub fn open_below(root: &Path, path: &Path) -> io::Result<File> {
    let outside =
        || io::Error::new(io::ErrorKind::PermissionDenied, "it is not below the node's directory");
    let path = path.strip_prefix(root).ok().and_then(Path::to_str).ok_or_else(outside)?;
    match Root::at(root)?.open_file(path) {
        Ok((file, _)) => Ok(file),
        Err(Error::NotFound) => {
            Err(io::Error::new(io::ErrorKind::NotFound, "there is no such file"))
        }
        Err(Error::OutsideRoot) => Err(outside()),
        Err(error) => Err(io::Error::other(format!("{error:?}"))),
    }
}

/// Splits a path into the task's directory and the rest.
fn below_task(path: &[u8]) -> Option<(&[u8], &[u8])> {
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
pub struct NodeFiles<'a> {
    root: Root,
    packs: &'a Packs,
    _nothing_moves: RwLockReadGuard<'a, ()>,
}

/// Falls back to the packs (archives of small task directories) if the file is not on the disk.
fn or_packed<T>(
    found: Result<T, Error>,
    packed: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    if matches!(found, Err(Error::NotFound)) { packed() } else { found }
}

impl<'a> NodeFiles<'a> {
    pub fn open(packs: &'a Packs) -> Result<NodeFiles<'a>, Error> {
        let root = Root::at(&packs.root).map_err(|_| Error::NodeUnavailable)?;
        Ok(NodeFiles { root, packs, _nothing_moves: packs.moving.read() })
    }

    pub fn properties(&self, path: &str) -> Result<Properties, Error> {
        let found = self.root.open(path, OFlags::PATH).and_then(|file| fstat(file).map_err(refuse));
        or_packed(found.map(|stat| properties(&stat)), || Ok(self.packs.item(path)?.properties))
    }

    pub fn open_file(&self, path: &str) -> Result<(File, Properties), Error> {
        or_packed(self.root.open_file(path).map(|(file, stat)| (file, properties(&stat))), || {
            let item = Some(self.packs.item(path)?)
                .filter(|item| !item.properties.directory)
                .ok_or(Error::NotFound)?;
            Ok((
                in_memory(&item.content).map_err(|error| Error::Io(error.to_string()))?,
                item.properties,
            ))
        })
    }

    fn delete(&self, path: &str, recursive: bool) -> Result<(), Error> {
        if !recursive && !self.packs.shared_below(path, 1)?.is_empty() {
            return Err(Error::NotEmpty);
        }

        let deleted = self.root.delete(path, recursive);
        if deleted.is_ok() {
            // Erase the packed copy too, or a packed task of the same name would reappear.
            self.packs.erase(path).map_err(|error| Error::Io(error.to_string()))?;
        }
        or_packed(deleted, || self.packs.delete(path, recursive))
    }
}

/// The files of a node as they are on the disk, without the directories archived in packs.
struct Root(OwnedFd);

impl Root {
    fn at(root: &Path) -> io::Result<Root> {
        Ok(Root(File::open(root)?.into()))
    }

    fn open(&self, path: &str, flags: OFlags) -> Result<OwnedFd, Error> {
        if path.len() > PATH_LENGTH_MAX || path.contains('\0') || is_of_packs(path) {
            return Err(Error::NotFound);
        }
        match (self.open_named(path.as_bytes(), flags), file_names::of_text(path)) {
            (Err(Error::NotFound), Some(meant)) => self.open_named(meant.as_bytes(), flags),
            (found, _) => found,
        }
    }

    /// Opens a regular file for reading.
    fn open_file(&self, path: &str) -> Result<(File, Stat), Error> {
        let file = self.open(path, CONTENT)?;
        let stat = fstat(&file).map_err(refuse)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Ok((file.into(), stat)),
            _ => Err(Error::NotFound),
        }
    }

    fn open_named(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Error> {
        // Refuse every `..`, although the kernel would allow it inside the root: no client needs
        // it.
        if path.starts_with(b"/") || path.split(|byte| *byte == b'/').any(|part| part == b"..") {
            return Err(Error::OutsideRoot);
        }
        let path = if path.is_empty() { b"." } else { path };

        let open = |directory: &OwnedFd, path: &[u8], flags| {
            open_beneath(directory.as_fd(), Path::new(OsStr::from_bytes(path)), flags)
                .map_err(refuse)
        };

        let Some((task, rest)) = below_task(path) else { return open(&self.0, path, flags) };
        // A task's symlinks must not reach another task's files.
        let task = open(&self.0, task, OFlags::PATH | OFlags::DIRECTORY)?;
        let file = open(&task, rest, flags)?;
        if flags != CONTENT {
            return Ok(file);
        }

        match rights::owner(&fstat(&task).map_err(refuse)?) {
            // Another user's file may be a hard link to a secret, so check that the task could read
            // it.
            Some(owner) if fstat(&file).map_err(refuse)?.st_uid != owner.user => {
                let opened = acting_as(owner, || open(&task, rest, flags));
                opened
                    .map_err(|error| Error::Io(error.to_string()))?
                    .map_err(|_| Error::OutsideRoot)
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
        if is_of_packs(path) {
            return Err(Error::NotFound);
        }

        // Every task needs the node's own directories, so they are emptied and not deleted.
        let is_of_node =
            parent.is_empty().then(|| NODE_DIRECTORIES.iter().find(|own| **own == name)).flatten();
        let parent = self.open(parent, OFlags::PATH | OFlags::DIRECTORY)?;

        let look = |name: &OsStr| statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW);
        let (name, stat) = match (look(OsStr::new(name)), file_names::of_text(name)) {
            (Err(Errno::NOENT), Some(meant)) => {
                let stat = look(&meant);
                (meant, stat)
            }
            (stat, _) => (OsString::from(name), stat),
        };
        let name = name.as_os_str();
        let stat = stat.map_err(refuse)?;

        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            return unlinkat(&parent, name, AtFlags::empty()).map_err(refuse);
        }
        if let Some(name) = is_of_node {
            let own = self.open(name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW)?;
            return removal::empty(own.as_fd(), recursive).map_err(refuse);
        }

        match unlinkat(&parent, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTEMPTY | Errno::EXIST) if recursive => {
                let name = CString::new(name.as_bytes()).map_err(|_| Error::NotFound)?;
                removal::remove_in(parent.as_fd(), &name).map_err(refuse)
            }
            other => other.map_err(refuse),
        }
    }
}

fn properties(stat: &Stat) -> Properties {
    let seconds = u64::try_from(stat.st_mtime).unwrap_or(0);
    let directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    Properties {
        directory,
        length: if directory { 0 } else { u64::try_from(stat.st_size).unwrap_or(0) },
        modified: Timestamp(
            seconds.saturating_mul(1_000).saturating_add(stat.st_mtime_nsec / 1_000_000),
        ),
        mode: stat.st_mode,
    }
}

fn refuse(error: Errno) -> Error {
    match error {
        Errno::NOENT | Errno::NOTDIR | Errno::NAMETOOLONG | Errno::NXIO => Error::NotFound,
        Errno::XDEV | Errno::LOOP => Error::OutsideRoot,
        Errno::NOTEMPTY | Errno::EXIST => Error::NotEmpty,
        other => Error::Io(other.to_string()),
    }
}

#[cfg(test)]
mod tests;
