//! Looks at files in the same way for the tracer and for the client. All functions block.

use crate::comparison::Found;
use crate::list::{FileContent, FileStamp};
use lote_shared::clock;
use lote_shared::snapshots::index::{EntryContent, modified_ns};
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use rustix::fs::{Access, Mode, OFlags};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const NANOS_PER_SECOND: i64 = 1_000_000_000;
/// The coarsest times, those of FAT, have steps of two seconds.
const YOUNG_MS: i64 = 2_000;
/// A larger file is compared by its metadata.
pub const HASHED_BYTES_MAX: u64 = 256 << 20;

/// The magic numbers of the file systems that no other machine shares: ext, XFS, Btrfs, ZFS, F2FS,
/// bcachefs, tmpfs, ramfs, overlay, SquashFS, EROFS, FAT, exFAT, NTFS, eCryptfs, proc, sysfs and
/// devpts.
const LOCAL_FILE_SYSTEMS: [u32; 18] = [
    0x0000_EF53,
    0x5846_5342,
    0x9123_683E,
    0x2FC1_2FC1,
    0xF2F5_2010,
    0xCA45_1A4E,
    0x0102_1994,
    0x8584_58F6,
    0x794C_7630,
    0x7371_7368,
    0xE0F5_E1E2,
    0x0000_4D44,
    0x2011_BAB0,
    0x7366_746E,
    0x0000_F15F,
    0x0000_9FA0,
    0x6265_6572,
    0x0000_1CD1,
];

/// Remembers which folders other machines may share. A machine caches the metadata of their files
/// for up to a minute, and asks the server again only when a file is opened.
#[derive(Debug, Default)]
pub struct SharedFolders(BTreeMap<OsString, bool>);

impl SharedFolders {
    /// A missing folder counts as on the file system of the nearest existing one.
    pub fn contains(&mut self, folder: &Path) -> bool {
        if let Some(known) = self.0.get(folder.as_os_str()) {
            return *known;
        }

        let mut folders = folder.ancestors().map(|it| Path::new(".").join(it));
        let found = folders.find_map(|path| rustix::fs::statfs(path).ok());
        let is_shared = found.is_some_and(|it| !LOCAL_FILE_SYSTEMS.contains(&(it.f_type as u32)));
        if is_shared {
            // Opening the folder makes the machine forget the names that it has found missing.
            let _ = fs::read_dir(Path::new(".").join(folder));
        }
        self.0.insert(folder.into(), is_shared);
        is_shared
    }

    /// Like `symlink_metadata`, but never from a cache that another machine has outdated.
    pub fn metadata(&mut self, path: &Path) -> io::Result<Metadata> {
        let is_shared = path.parent().is_some_and(|folder| self.contains(folder));
        let cached = path.symlink_metadata()?;
        if !is_shared || !cached.is_file() {
            return Ok(cached);
        }

        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let Ok(file) = rustix::fs::open(path, flags, Mode::empty()) else {
            return path.symlink_metadata();
        };

        // FUSE keeps its cache even then. A kernel without `statx` has only the open.
        let from_server = rustix::fs::AtFlags::EMPTY_PATH | rustix::fs::AtFlags::STATX_FORCE_SYNC;
        let _ = rustix::fs::statx(&file, "", from_server, rustix::fs::StatxFlags::BASIC_STATS);
        File::from(file).metadata()
    }

    pub fn look(&mut self, path: &Path) -> Found {
        describe(path, self.metadata(path))
    }
}

/// The hash of a regular file's first `bytes`.
pub fn hash(path: &Path, bytes: u64) -> Option<FileContent> {
    // The file may have been replaced by a named pipe.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let is_program = file.metadata().ok()?.mode() & 0o100 != 0;
    match EntryContent::of_file(file.take(bytes)).ok()? {
        EntryContent::File { hash, .. } => Some(FileContent { hash, is_program }),
        _ => None,
    }
}

/// Whether a file could change again without getting a new time.
pub fn is_young(stamp: FileStamp) -> bool {
    clock::wall().0.cast_signed() - stamp.modified_ns / 1_000_000 < YOUNG_MS
}

pub fn stamp(metadata: &Metadata) -> FileStamp {
    let changed_ns = metadata.ctime().saturating_mul(NANOS_PER_SECOND);
    FileStamp {
        inode: metadata.ino(),
        bytes: metadata.len(),
        modified_ns: modified_ns(metadata),
        changed_ns: Some(changed_ns.saturating_add(metadata.ctime_nsec())),
    }
}

pub fn look(path: &Path) -> Found {
    describe(path, path.symlink_metadata())
}

fn describe(path: &Path, metadata: io::Result<Metadata>) -> Found {
    match metadata {
        Ok(metadata) if metadata.is_dir() => Found::Folder,
        Ok(metadata) if metadata.is_file() => Found::File(stamp(&metadata)),
        Ok(_) => {
            path.read_link().map_or(Found::Other, |to| Found::Link(to.into_os_string().into_vec()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Found::Missing,
        Err(_) => Found::Other,
    }
}

/// Whether this process may read the file or list the folder. Links are followed.
pub fn may_read(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_file() || found.is_dir())
        && rustix::fs::access(path, Access::READ_OK).is_ok()
}

/// The names in a folder, in ascending order.
pub fn list(folder: &Path) -> io::Result<Vec<Vec<u8>>> {
    let names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().into_vec()));
    let mut names: Vec<Vec<u8>> = names.collect::<io::Result<_>>()?;
    names.sort_unstable();
    Ok(names)
}

/// One digest of the names in a folder, of the targets of its links, and of its files' stamps.
pub fn summarize(folder: &Path) -> io::Result<Digest> {
    let mut hasher = DigestHasher::default();
    for name in list(folder)? {
        let path = folder.join(std::ffi::OsStr::from_bytes(&name));
        let metadata = path.symlink_metadata()?;
        hasher.add(&name);
        if metadata.is_symlink() {
            hasher.add(path.read_link()?.as_os_str().as_bytes());
        } else if metadata.is_file() {
            let FileStamp { inode, bytes, modified_ns, changed_ns } = stamp(&metadata);
            hasher.add(inode.to_le_bytes()).add(bytes.to_le_bytes());
            hasher.add(modified_ns.to_le_bytes()).add(changed_ns.unwrap_or(0).to_le_bytes());
        }
    }
    Ok(hasher.finish())
}

/// The program that a shell finds in these folders. A link at the end of its path is kept, because
/// the Pythons of two virtualenvs lead to the same file.
pub fn find_program(name: &Path, folders: &[PathBuf]) -> Option<PathBuf> {
    let is_program = |found: Metadata| found.is_file() && found.mode() & 0o111 != 0;
    let folder =
        folders.iter().find(|folder| folder.join(name).metadata().is_ok_and(is_program))?;
    Some(folder.canonicalize().ok()?.join(name))
}

/// The folders of a `PATH` that are the same for all tasks.
pub fn search_folders(search_path: &str) -> Vec<PathBuf> {
    search_path.split(':').map(PathBuf::from).filter(|folder| folder.is_absolute()).collect()
}
