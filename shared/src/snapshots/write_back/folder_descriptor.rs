//! The user's folder as a descriptor: opens paths below it without following links, and remembers
//! what has yet to be synced.

use crate::snapshots::conflict_rule::{ExistingEntry, PathState, WriteAccess};
use crate::snapshots::index::{EntryContent, as_path, modified_ns, split};
use crate::snapshots::open_writers::WriterDetector;
use lote_types::spec::folder_snapshot::FolderIdentity;
use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

pub const SAFE_OPEN_FLAGS: OFlags =
    OFlags::NOFOLLOW.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);
/// For more paths than this, one sync of the whole file system is faster.
const SYNCED_SINGLY_MAX: usize = 512;

pub struct RootFolder {
    folder: File,
    path: PathBuf,
    unsynced: RefCell<BTreeSet<Vec<u8>>>,
}

pub fn folder_identity(folder: &Metadata) -> FolderIdentity {
    let age = folder.created().ok().and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    FolderIdentity {
        inode: folder.ino(),
        created_us: age.and_then(|age| age.as_micros().try_into().ok()),
    }
}

/// Whether an error comes from the state of a path, which waiting does not fix.
pub fn is_obstruction(error: &io::Error) -> bool {
    let path_errors =
        [Errno::NOENT, Errno::NOTDIR, Errno::ISDIR, Errno::LOOP, Errno::EXIST, Errno::NOTEMPTY];
    let permission_errors = [Errno::ACCESS, Errno::PERM, Errno::BUSY, Errno::TXTBSY, Errno::XDEV];
    Errno::from_io_error(error)
        .is_some_and(|errno| path_errors.contains(&errno) || permission_errors.contains(&errno))
}

pub fn open_in(folder: &File, name: &[u8], flags: OFlags) -> io::Result<File> {
    Ok(fs::openat(folder, name, flags | SAFE_OPEN_FLAGS, Mode::empty())?.into())
}

impl RootFolder {
    pub fn open(path: &Path, expected: Option<FolderIdentity>) -> io::Result<RootFolder> {
        let opened = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let folder = File::from(opened.map_err(|error| with_path(path, &error.into()))?);

        let actual = folder_identity(&folder.metadata()?);
        if expected.is_some_and(|expected| !expected.matches(actual)) {
            return Err(io::Error::other(format!(
                "{} has been replaced by another folder since the job was submitted",
                path.display()
            )));
        }
        Ok(RootFolder { folder, path: path.to_owned(), unsynced: RefCell::default() })
    }

    /// Adds the path to an error.
    pub fn error_at(&self, path: &[u8], error: &io::Error) -> io::Error {
        with_path(&self.path.join(as_path(path)), error)
    }

    pub fn open_folder(&self, path: &[u8]) -> io::Result<File> {
        let mut folder = self.folder.try_clone()?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            if name == b".." {
                return Err(Errno::XDEV.into());
            }
            folder = open_in(&folder, name, OFlags::PATH | OFlags::DIRECTORY)?;
        }
        Ok(folder)
    }

    pub fn open_file(&self, path: &[u8], flags: OFlags) -> io::Result<File> {
        let (folder, name) = split(path);
        open_in(&self.open_folder(folder)?, if name.is_empty() { b"." } else { name }, flags)
    }

    /// Opens a file for appending. Refuses a file with several hard links, because another link may
    /// be outside the folder.
    pub fn open_to_append(&self, path: &[u8]) -> io::Result<File> {
        let file = self.open_file(path, OFlags::RDWR | OFlags::APPEND)?;
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.nlink() == 1 { Ok(file) } else { Err(Errno::PERM.into()) }
    }

    /// Reads a path's metadata with one system call. It may follow links, so no change may rely on
    /// its result.
    pub fn quick_metadata(&self, path: &[u8]) -> io::Result<Metadata> {
        self.path.join(as_path(path)).symlink_metadata()
    }

    pub fn inspect(
        &self,
        path: &[u8],
        writers: &WriterDetector,
    ) -> io::Result<(PathState, Option<Metadata>)> {
        self.try_inspect(path, writers).or_else(|error| match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::NOTDIR) => Ok((PathState::Nothing, None)),
            _ if is_obstruction(&error) => Ok((PathState::Obstacle, None)),
            _ => Err(self.error_at(path, &error)),
        })
    }

    fn try_inspect(
        &self,
        path: &[u8],
        writers: &WriterDetector,
    ) -> io::Result<(PathState, Option<Metadata>)> {
        let (folder, name) = split(path);
        let folder = self.open_folder(folder)?;
        let metadata = open_in(&folder, name, OFlags::PATH)?.metadata()?;

        let mut access = WriteAccess::Writable;
        let content = if metadata.is_dir() {
            EntryContent::Folder
        } else if metadata.is_symlink() {
            EntryContent::Link { target: fs::readlinkat(&folder, name, [])?.into_bytes() }
        } else if metadata.is_file() {
            let file = open_in(&folder, name, OFlags::RDONLY)?;
            if writers.has_writer(&file)? {
                access = WriteAccess::Blocked;
            } else if fs::accessat(&folder, name, fs::Access::WRITE_OK, AtFlags::empty()).is_err() {
                access = if is_owned_by_user(&metadata) {
                    WriteAccess::OwnReadOnly
                } else {
                    WriteAccess::Blocked
                };
            }
            EntryContent::of_file(io::Read::take(file, metadata.len()))?
        } else {
            return Ok((PathState::Obstacle, None));
        };

        let has_hard_links = metadata.is_file() && metadata.nlink() > 1;
        let present = ExistingEntry {
            content,
            mode: metadata.mode() & 0o777,
            modified_ns: modified_ns(&metadata),
            access,
            has_hard_links,
        };
        Ok((PathState::Present(present), Some(metadata)))
    }

    pub fn note_written(&self, path: &[u8]) {
        let mut unsynced = self.unsynced.borrow_mut();
        if unsynced.len() <= SYNCED_SINGLY_MAX {
            unsynced.extend([path.to_vec(), split(path).0.to_vec()]);
        }
    }

    pub fn sync(&self) -> io::Result<()> {
        let unsynced = self.unsynced.take();
        if unsynced.len() > SYNCED_SINGLY_MAX {
            return fs::syncfs(&self.folder).map_err(|error| self.error_at(b"", &error.into()));
        }

        for path in unsynced.iter().rev() {
            // A link cannot be opened, and some file systems cannot sync a folder.
            if let Err(error) =
                self.open_file(path, OFlags::RDONLY).and_then(|file| file.sync_all())
                && !is_obstruction(&error)
                && error.kind() != io::ErrorKind::InvalidInput
            {
                return Err(self.error_at(path, &error));
            }
        }
        Ok(())
    }
}

pub fn is_owned_by_user(metadata: &Metadata) -> bool {
    metadata.uid() == rustix::process::geteuid().as_raw()
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
