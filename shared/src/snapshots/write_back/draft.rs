//! Puts a finished temporary file (a draft) in place, without losing a version that the user saves
//! at the same moment.
//!
//! The old version is first renamed to the draft's name, and deleted only if it has not changed
//! since it was judged. Otherwise it is renamed back, and the method fails with `EEXIST`.

use super::folder_descriptor::{SAFE_OPEN_FLAGS, open_in};
use crate::snapshots::index::{TreeEntry, modified_ns};
use rustix::fs::{self, AtFlags, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;

/// The name prefix of a temporary file that has not been renamed into place yet.
pub const DRAFT_PREFIX: &str = ".lote-draft-";

pub struct DraftFile<'a> {
    folder: &'a File,
    /// The name of the destination.
    name: &'a [u8],
    temporary: String,
}

pub fn is_unchanged(current: &Metadata, earlier: &Metadata) -> bool {
    (current.ino(), current.len(), modified_ns(current))
        == (earlier.ino(), earlier.len(), modified_ns(earlier))
}

impl<'a> DraftFile<'a> {
    pub fn new(folder: &'a File, name: &'a [u8]) -> DraftFile<'a> {
        DraftFile {
            folder,
            name,
            temporary: format!("{DRAFT_PREFIX}{:016x}", rand::random::<u64>()),
        }
    }

    pub fn create_file(&self, mode: u32) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | SAFE_OPEN_FLAGS;
        Ok(fs::openat(self.folder, &self.temporary, flags, Mode::from_raw_mode(mode))?.into())
    }

    pub fn create_link(&self, target: &[u8], entry: &TreeEntry) -> io::Result<()> {
        fs::symlinkat(target, self.folder, &self.temporary)?;

        // Some network file systems cannot set the time of a link, which is no reason to omit it.
        let _ = entry.stamp_time_at(self.folder, self.temporary.as_bytes());
        Ok(())
    }

    pub fn discard(&self) {
        // Ignore a failure: a leftover temporary file only wastes space.
        let _ = fs::unlinkat(self.folder, &self.temporary, AtFlags::empty());
    }

    /// Puts the draft in the place of `old`, or at a free path.
    pub fn publish(&self, old: Option<&Metadata>) -> io::Result<()> {
        let Some(old) = old else {
            return self.rename_to_free_name().inspect_err(|_| self.discard());
        };

        let replaced = match self.rename(RenameFlags::EXCHANGE) {
            Ok(()) if !self.temporary_matches(old) => {
                self.rename(RenameFlags::EXCHANGE)?;
                Err(Errno::EXIST.into())
            }
            // NFS does not support rename flags.
            Err(Errno::INVAL) => DraftFile::new(self.folder, self.name)
                .remove(old)
                .and_then(|()| self.rename_to_free_name()),
            exchanged => exchanged.map_err(io::Error::from),
        };
        self.discard();
        replaced
    }

    /// Removes the destination, which must still be `old`.
    pub fn remove(&self, old: &Metadata) -> io::Result<()> {
        if old.is_dir() {
            return Ok(fs::unlinkat(self.folder, self.name, AtFlags::REMOVEDIR)?);
        }

        fs::renameat(self.folder, self.name, self.folder, &self.temporary)?;
        if !self.temporary_matches(old) {
            return self.rename_to_free_name().and(Err(Errno::EXIST.into()));
        }

        self.discard();
        Ok(())
    }

    fn rename(&self, flags: RenameFlags) -> rustix::io::Result<()> {
        fs::renameat_with(self.folder, &self.temporary, self.folder, self.name, flags)
    }

    fn rename_to_free_name(&self) -> io::Result<()> {
        Ok(match self.rename(RenameFlags::NOREPLACE) {
            Err(Errno::INVAL) => {
                fs::linkat(self.folder, &self.temporary, self.folder, self.name, AtFlags::empty())
                    .map(|()| self.discard())
            }
            renamed => renamed,
        }?)
    }

    fn temporary_matches(&self, old: &Metadata) -> bool {
        let current = open_in(self.folder, self.temporary.as_bytes(), OFlags::PATH)
            .and_then(|file| file.metadata());
        current.is_ok_and(|current| is_unchanged(&current, old))
    }
}
