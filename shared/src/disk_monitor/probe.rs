//! The monitor's calls to a disk. Each of them may block forever.

use rustix::fs::{Advice, OFlags, StatVfs};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The file that a monitor keeps in its folder.
pub const MARKER_FILE: &str = ".disk-probe";
const BLOCK_BYTES: usize = 4096;
/// A marker repeats a random number of this length, which tells it from damaged data.
const NUMBER_BYTES: usize = 16;

/// The size of a file system, and how much of it an unprivileged user can still use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MeasuredSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
    pub free_files: u64,
    /// Zero if the file system does not count inodes.
    pub total_files: u64,
}

impl MeasuredSpace {
    /// Measures the disk that holds `path`. This blocks while the disk hangs, so actors and async
    /// tasks use [`super::DiskMonitor::space`].
    #[expect(clippy::disallowed_methods, reason = "this module measures for all others")]
    pub fn measure_blocking(path: &Path) -> io::Result<MeasuredSpace> {
        Ok(rustix::fs::statvfs(path)?.into())
    }
}

impl From<StatVfs> for MeasuredSpace {
    fn from(disk: StatVfs) -> MeasuredSpace {
        // As in `df`, the blocks that the file system reserves count as neither used nor free.
        let used_blocks = disk.f_blocks.saturating_sub(disk.f_bfree);

        MeasuredSpace {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            total_bytes: used_blocks.saturating_add(disk.f_bavail).saturating_mul(disk.f_frsize),
            free_files: disk.f_favail,
            total_files: disk.f_files,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FolderIdentity {
    device: u64,
    inode: u64,
    /// A new file system on the same device differs only in this.
    created: Option<SystemTime>,
}

impl FolderIdentity {
    fn of(folder: &Path) -> io::Result<FolderIdentity> {
        let metadata = fs::metadata(folder)?;
        Ok(FolderIdentity {
            device: metadata.dev(),
            inode: metadata.ino(),
            created: metadata.created().ok(),
        })
    }
}

/// A file of the folder's owner. If it vanishes, the owner's other files have probably gone too.
#[derive(Debug)]
pub(super) struct RequiredFile {
    pub path: PathBuf,
    /// The cause to report while the file is missing.
    pub complaint: String,
}

impl RequiredFile {
    pub fn check(&self) -> io::Result<()> {
        if self.path.try_exists()? { Ok(()) } else { Err(io::Error::other(self.complaint.clone())) }
    }
}

/// Tests one folder. It keeps no file open, so that the disk can be unmounted.
pub(super) struct DiskProbe {
    folder: PathBuf,
    /// `None` while only the marker can identify the folder.
    identity: Option<FolderIdentity>,
    has_seen_marker: bool,
    /// The marker's content. It is random, because an earlier process may have left a marker
    /// underneath the mount point.
    block: Vec<u8>,
    /// Whether another probe has overwritten the marker since [`DiskProbe::take_other_writer`].
    has_other_writer: bool,
}

/// What the marker file holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MarkerContent {
    Own,
    /// Another probe has written it after this one.
    Overwritten,
    Unknown,
}

impl DiskProbe {
    pub fn new(folder: &Path) -> io::Result<DiskProbe> {
        Ok(DiskProbe {
            folder: folder.to_owned(),
            identity: Some(FolderIdentity::of(folder)?),
            has_seen_marker: false,
            block: rand::random::<[u8; NUMBER_BYTES]>().repeat(BLOCK_BYTES / NUMBER_BYTES),
            has_other_writer: false,
        })
    }

    /// Checks that the path still leads to the same disk. Mounting a disk again can change its
    /// device number, and a user can delete the marker, so either of the two is proof enough.
    pub fn check_folder(&mut self) -> io::Result<()> {
        let identity = FolderIdentity::of(&self.folder)?;
        let content = match self.open_marker(File::options().read(true)) {
            Ok(marker) => self.read_marker(&marker)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => MarkerContent::Unknown,
            Err(error) => return Err(error),
        };
        if content != MarkerContent::Own && Some(identity) != self.identity {
            // A disk that has been away may come back empty.
            self.identity.take_if(|_| self.has_seen_marker);
            return Err(io::Error::other("the folder was unmounted or replaced"));
        }

        self.identity = Some(identity);
        self.has_other_writer |= content == MarkerContent::Overwritten;
        Ok(())
    }

    /// Writes, syncs and reads the marker. It is overwritten in place, so that the sync need not
    /// wait for a journal commit behind other programs' data.
    pub fn write_and_read(&mut self) -> io::Result<()> {
        let marker = self.open_marker(File::options().read(true).write(true).create(true))?;
        marker.write_all_at(&self.block, 0)?;
        marker.sync_data()?;

        // If the file system rejects this advice, the read only tests the page cache.
        let _ = rustix::fs::fadvise(&marker, 0, None, Advice::DontNeed);
        match self.read_marker(&marker)? {
            MarkerContent::Own => self.has_seen_marker = true,
            MarkerContent::Overwritten => self.has_other_writer = true,
            MarkerContent::Unknown => {
                return Err(io::Error::other("the disk did not return the data that was written"));
            }
        }
        Ok(())
    }

    /// Whether another process has been found to watch the same folder since the last call.
    pub fn take_other_writer(&mut self) -> bool {
        std::mem::take(&mut self.has_other_writer)
    }

    fn open_marker(&self, options: &mut OpenOptions) -> io::Result<File> {
        let no_follow = OFlags::NOFOLLOW.bits() as i32;
        options.mode(0o600).custom_flags(no_follow).open(self.folder.join(MARKER_FILE))
    }

    fn read_marker(&self, marker: &File) -> io::Result<MarkerContent> {
        let mut content = Vec::with_capacity(BLOCK_BYTES);
        marker.take(BLOCK_BYTES as u64).read_to_end(&mut content)?;

        Ok(if content == self.block {
            MarkerContent::Own
        } else if self.has_seen_marker && is_marker(&content) {
            MarkerContent::Overwritten
        } else {
            MarkerContent::Unknown
        })
    }
}

/// A damaged file often holds one byte throughout, which is no random number.
fn is_marker(content: &[u8]) -> bool {
    let repeats_after = |length: usize| content[length..] == content[..BLOCK_BYTES - length];
    content.len() == BLOCK_BYTES && repeats_after(NUMBER_BYTES) && !repeats_after(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_blocks_count_as_neither_used_nor_free() {
        let root = File::open("/").unwrap();
        let space = MeasuredSpace::from(StatVfs {
            f_frsize: 10,
            f_blocks: 100,
            f_bfree: 90,
            f_bavail: 20,
            f_files: 0,
            ..rustix::fs::fstatvfs(root).unwrap()
        });

        assert_eq!((space.free_bytes, space.total_bytes), (200, 300));
    }
}
