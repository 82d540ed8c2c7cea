//! Looks at files in the same way for the tracer and for the client. All functions block.

use crate::comparison::Found;
use crate::list::FileStamp;
use lote_shared::snapshots::index::modified_ns;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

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
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => Found::Folder,
        Ok(metadata) if metadata.is_file() => Found::File(stamp(&metadata)),
        Ok(_) => {
            path.read_link().map_or(Found::Other, |to| Found::Link(to.into_os_string().into_vec()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Found::Missing,
        Err(_) => Found::Other,
    }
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
