//! Free space on a worker's disk. Downloads and unpacking stop before the disk is full, so that
//! tasks and a coordinator on the same disk can still write.

use rustix::fs::{fstatvfs, statvfs};
use std::collections::VecDeque;
use std::io;
use std::ops::Add;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const MIB: u64 = 1024 * 1024;
/// The space that downloads leave free. It is less than a node needs to accept a task
/// ([`crate::RESERVED_DISK_MAX`]), and more than a coordinator on the disk needs to keep working.
const KEPT_MAX: u64 = 2048 * MIB;
const KEPT_LEAST: u64 = 96 * MIB;
/// A writer that does not know its total size checks the free space again after this many bytes.
pub const STRIDE: u64 = 8 * MIB;

fn kept(total: u64) -> u64 {
    (total / 20).min(KEPT_MAX).max((total / 32 * 3).min(KEPT_LEAST))
}

/// Checks that `bytes` more fit on the disk of this open file or directory; otherwise returns a
/// disk-full error.
pub fn ask(place: impl AsFd, bytes: u64) -> io::Result<()> {
    // Allow the write if the disk cannot be measured.
    let Ok(disk) = fstatvfs(place) else { return Ok(()) };
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let kept = kept(disk.f_blocks.saturating_mul(disk.f_frsize));
    if free >= kept.saturating_add(bytes) {
        return Ok(());
    }

    let why = format!(
        "{} MiB more do not fit on the disk: {} MiB are free, of which {} MiB are kept",
        bytes.div_ceil(MIB),
        free / MIB,
        kept / MIB
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

/// The node reserves the disk's inode count divided by this number.
const FILES_KEPT_PART: u64 = 32;
/// If the free space is below the reserve divided by this number, a task's failure may be due to
/// the full disk.
const SPENT_PART: u64 = 16;
/// The maximum number of a task's files to count.
const COUNTED_MAX: u64 = 100_000;

/// An amount of disk space, in bytes and inodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    pub bytes: u64,
    pub files: u64,
}

impl Add for Room {
    type Output = Room;

    fn add(self, other: Room) -> Room {
        Room {
            bytes: self.bytes.saturating_add(other.bytes),
            files: self.files.saturating_add(other.files),
        }
    }
}

/// A disk's free space, and the reserve that nodes need before they accept a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    pub free: Room,
    pub kept: Room,
}

/// Why a task failed on a full disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The task's own files fill the disk.
    Own(String),
    /// Other files fill the disk, so the task should run again where there is space.
    Others(String),
}

impl Disk {
    /// Measures a disk with one system call. `reserved` is the number of bytes to keep free.
    pub fn of(place: &Path, reserved: u64) -> io::Result<Disk> {
        let disk = statvfs(place)?;
        let free =
            Room { bytes: disk.f_bavail.saturating_mul(disk.f_frsize), files: disk.f_favail };
        // A file system that reports no inode counts gets an inode reserve of 0.
        Ok(Disk { free, kept: Room { bytes: reserved, files: disk.f_files / FILES_KEPT_PART } })
    }

    /// Whether the free space is below the reserve, so that nodes accept no more tasks.
    pub fn is_low(&self) -> bool {
        self.free.bytes < self.kept.bytes || self.free.files < self.kept.files
    }

    /// Whether the disk is so full that writes may have failed.
    pub fn is_spent(&self) -> bool {
        let part = |kept: u64| kept / SPENT_PART;
        self.free.bytes < part(self.kept.bytes) || self.free.files < part(self.kept.files)
    }

    /// Decides from a task's disk usage whether the task or others filled the disk.
    pub fn cause(&self, own: Room) -> Cause {
        let without = Disk { free: self.free + own, ..*self };
        let free = self.free.bytes / MIB;
        if without.is_low() {
            Cause::Others(format!("the node's disk is full: {free} MiB are free"))
        } else {
            Cause::Own(format!(
                "the task has filled the node's disk: it has {} MiB in {} files there, and {free} \
                 MiB are free",
                own.bytes / MIB,
                own.files
            ))
        }
    }
}

/// Returns a directory's disk usage, without following symlinks. Stops counting at `COUNTED_MAX`
/// files.
pub fn taken(directory: &Path) -> Room {
    let mut taken = Room::default();
    let mut waiting: VecDeque<PathBuf> = [directory.to_owned()].into();
    while let Some(directory) = waiting.pop_front() {
        // Skip unreadable entries, which have just been deleted.
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            taken = taken + Room { bytes: found.blocks().saturating_mul(512), files: 1 };
            if taken.files >= COUNTED_MAX {
                return taken;
            }
            if found.is_dir() {
                waiting.push_back(entry.path());
            }
        }
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::small_disk::SmallDisk;

    #[test]
    fn who_fills_a_disk_fails_and_others_run_again() {
        let kept = Room { bytes: 1_000 * MIB, files: 1_000 };
        let disk = |mib: u64, files| Disk { free: Room { bytes: mib * MIB, files }, kept };
        let states = |disk: Disk| (disk.is_low(), disk.is_spent());
        assert_eq!(states(disk(1_000, 1_000)), (false, false));
        assert_eq!(states(disk(999, 1_000)), (true, false));
        assert_eq!(states(disk(62, 1_000)), (true, true));
        assert_eq!(states(disk(1_000, 61)), (true, true));
        let is_own = |mib: u64, files| {
            matches!(disk(0, 500).cause(Room { bytes: mib * MIB, files }), Cause::Own(_))
        };
        assert!(!is_own(0, 0) && !is_own(999, 500) && !is_own(1_000, 499) && is_own(1_000, 500));
    }

    #[test]
    fn what_a_task_has_is_counted_and_what_its_links_lead_to_is_not() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("task/wd")).unwrap();
        std::fs::write(folder.path().join("outside"), vec![1; 900_000]).unwrap();
        std::fs::write(folder.path().join("task/wd/big"), vec![1; 300_000]).unwrap();
        std::os::unix::fs::symlink(folder.path(), folder.path().join("task/wd/up")).unwrap();
        let taken = taken(&folder.path().join("task"));
        assert_eq!(taken.files, 3);
        assert!((300_000..400_000).contains(&taken.bytes), "{taken:?}");
    }

    #[test]
    fn what_is_kept_grows_with_the_disk_up_to_a_size() {
        for (total, expected) in [(64, 6), (1_024, 96), (10 * 1_024, 512), (u64::MAX / MIB, 2_048)]
        {
            assert_eq!(kept(total * MIB) / MIB, expected, "of {total} MiB");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn more_than_fits_is_refused_before_it_is_written() {
        let disk = SmallDisk::mount(32 * 1024);
        let folder = std::fs::File::open(disk.path()).unwrap();
        assert!(ask(&folder, 20 * MIB).is_ok());
        let refused = ask(&folder, 30 * MIB).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert!(refused.to_string().starts_with("30 MiB more do not fit"), "{refused}");
    }
}
