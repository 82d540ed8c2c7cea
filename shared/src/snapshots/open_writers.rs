//! Finds out whether a process has a file open for writing. Blocking.

#![allow(unsafe_code)]

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

/// `libc` lacks this constant. It is the same on all processors that Lote supports.
const F_SETSIG: libc::c_int = 10;
/// NFS, CIFS and SMB2 refuse a lease whenever the server has not delegated the file.
const NETWORK_FILE_SYSTEMS: [u32; 3] = [0x6969, 0xFF53_4D42, 0xFE53_4D42];

/// Lists the open descriptors at most once, so a value should not be kept for long.
#[derive(Debug, Default)]
pub struct WriterDetector {
    /// The devices and inodes of the files that visible processes write to.
    written_files: OnceCell<BTreeSet<(u64, u64)>>,
}

impl WriterDetector {
    /// `file` must be open for reading only.
    pub(crate) fn has_writer(&self, file: &File) -> io::Result<bool> {
        if let Some(has_writer) = probe_with_lease(file) {
            return Ok(has_writer);
        }

        let metadata = file.metadata()?;
        Ok(self
            .written_files
            .get_or_init(list_written_files)
            .contains(&(metadata.dev(), metadata.ino())))
    }
}

/// The kernel grants a read lease only if no process writes. Returns `None` where leases tell
/// nothing, as for another user's file.
pub fn probe_with_lease(file: &File) -> Option<bool> {
    is_lease_refused(file, libc::F_RDLCK)
}

/// Whether the file is open or mapped through any other descriptor, even for reading. Returns
/// `None` where leases tell nothing.
pub fn is_open_elsewhere(file: &File) -> Option<bool> {
    is_lease_refused(file, libc::F_WRLCK)
}

fn is_lease_refused(file: &File, kind: libc::c_int) -> Option<bool> {
    if NETWORK_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(file).ok()?.f_type as u32)) {
        return None;
    }

    // SAFETY: a plain system call on an open descriptor, with a number as its argument.
    let fcntl = |command, number: libc::c_int| unsafe {
        libc::fcntl(file.as_raw_fd(), command, number)
    } == 0;

    // A writer that comes during the lease raises a signal here. SIGIO would end the process, and
    // SIGURG is ignored.
    if fcntl(F_SETSIG, libc::SIGURG) && fcntl(libc::F_SETLEASE, kind) {
        fcntl(libc::F_SETLEASE, libc::F_UNLCK);
        return Some(false);
    }
    (io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock).then_some(true)
}

/// Errors are expected here: processes end, and other users' descriptors are hidden.
fn list_written_files() -> BTreeSet<(u64, u64)> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let descriptors = processes.filter_map(|process| fs::read_dir(process.path().join("fd")).ok());
    descriptors
        .flatten()
        .flatten()
        // The link's own mode shows how the file was opened.
        .filter(|link| link.metadata().is_ok_and(|link| link.mode() & 0o200 != 0))
        .filter_map(|link| fs::metadata(link.path()).ok())
        .map(|file| (file.dev(), file.ino()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_and_the_list_of_descriptors_both_see_a_writer() {
        let (writer, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let reader = File::open(&path).unwrap();
        let found = reader.metadata().unwrap();
        let answers = || {
            (probe_with_lease(&reader), list_written_files().contains(&(found.dev(), found.ino())))
        };

        assert_eq!(answers(), (Some(true), true));
        drop(writer);
        assert_eq!(answers(), (Some(false), false));
    }
}
