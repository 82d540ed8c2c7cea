//! Free space on a worker's disk. Downloads and unpacking stop before the disk is full, so that
//! tasks and a coordinator on the same disk can still write.

use lote_shared::disk_monitor::MeasuredSpace;
use lote_types::model::FailureInfo;
use rustix::fs::fstatvfs;
use std::collections::VecDeque;
use std::fs::Metadata;
use std::io;
use std::ops::Add;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const MIB: u64 = 1024 * 1024;
/// The space that downloads leave free. It is less than a node needs to accept a task
/// ([`crate::RESERVED_DISK_MAX`]), and more than a coordinator on the disk needs to keep working.
const RESERVE_MAX: u64 = 2048 * MIB;
const RESERVE_MIN: u64 = 96 * MIB;
/// A writer that does not know its total size checks the free space again after this many bytes.
pub const RECHECK_BYTES: u64 = 8 * MIB;

fn reserve_for(total: u64) -> u64 {
    (total / 20).min(RESERVE_MAX).max(last_reserve_for(total))
}

/// Half as much again as the free space at which a coordinator on this disk pauses.
pub(super) fn last_reserve_for(total: u64) -> u64 {
    (total / 32 * 3).min(RESERVE_MIN)
}

/// The free space below which a worker removes what it can spare. On a small disk this is more than
/// the nodes' reserve, so that the worker is done before a writing task would be killed.
pub(crate) fn wanted_free_bytes(total: u64, reserved: u64) -> u64 {
    reserved.max(4 * last_reserve_for(total))
}

/// The free space that keeps the nodes open, and a writing task clear of being killed.
pub(crate) fn essential_free_bytes(total: u64, reserved: u64) -> u64 {
    reserved.max(2 * last_reserve_for(total))
}

/// Checks that `bytes` more fit on the disk of this open file or directory; otherwise returns a
/// disk-full error. Blocking.
pub fn ensure_free(file: impl AsFd, bytes: u64) -> io::Result<()> {
    // Allow the write if the disk cannot be measured.
    let Ok(disk) = fstatvfs(file) else { return Ok(()) };
    let MeasuredSpace { free_bytes: free, total_bytes, .. } = disk.into();
    let reserve = reserve_for(total_bytes);
    if free >= reserve.saturating_add(bytes) {
        return Ok(());
    }

    let message = format!(
        "another {} MiB do not fit on the disk: {} MiB are free, of which {} MiB are reserved",
        bytes.div_ceil(MIB),
        free / MIB,
        reserve / MIB
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

/// Runs [`ensure_free`] on a blocking thread.
pub(crate) async fn ensure_free_async(file: impl AsFd, bytes: u64) -> io::Result<()> {
    let file = file.as_fd().try_clone_to_owned()?;
    tokio::task::spawn_blocking(move || ensure_free(file, bytes)).await?
}

/// The node reserves the disk's inode count divided by this number.
const INODE_RESERVE_DIVISOR: u64 = 32;
/// If the free space is below the reserve divided by this number, a task's failure may be due to
/// the full disk.
const EXHAUSTED_DIVISOR: u64 = 16;
/// The maximum number of a task's files to count.
pub(crate) const COUNTED_FILES_MAX: u64 = 100_000;

/// An amount of disk space, in bytes and inodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub bytes: u64,
    pub files: u64,
}

impl Add for DiskSpace {
    type Output = DiskSpace;

    fn add(self, other: DiskSpace) -> DiskSpace {
        DiskSpace {
            bytes: self.bytes.saturating_add(other.bytes),
            files: self.files.saturating_add(other.files),
        }
    }
}

/// A disk's free space, and the reserve that nodes need before they accept a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskStatus {
    pub free: DiskSpace,
    pub kept: DiskSpace,
}

/// Why a task failed on a full disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskFullCause {
    /// The task's own files fill the disk.
    Own(String),
    /// Other files fill the disk, so the task should run again where there is space.
    Others(String),
}

impl DiskStatus {
    pub fn new(space: MeasuredSpace, reserved_bytes: u64) -> DiskStatus {
        // A file system that reports no inode counts gets an inode reserve of 0.
        let reserved_files = space.total_files / INODE_RESERVE_DIVISOR;
        DiskStatus {
            free: DiskSpace { bytes: space.free_bytes, files: space.free_files },
            kept: DiskSpace { bytes: reserved_bytes, files: reserved_files },
        }
    }

    /// Whether the free space is below the reserve, so that nodes accept no more tasks.
    pub fn is_low(&self) -> bool {
        self.free.bytes < self.kept.bytes || self.free.files < self.kept.files
    }

    /// Whether the disk is so full that writes may have failed.
    pub fn is_exhausted(&self) -> bool {
        let threshold = |reserve: u64| reserve / EXHAUSTED_DIVISOR;
        self.free.bytes < threshold(self.kept.bytes) || self.free.files < threshold(self.kept.files)
    }

    /// Whether the space beyond the reserve holds twice `folder` for each of `task_count` tasks.
    /// Only then may a node have the files of more tasks than it runs.
    pub(crate) fn has_margin(&self, folder: DiskSpace, task_count: u32) -> bool {
        let needed = |amount: u64| amount.saturating_mul(2 * u64::from(task_count));
        let counts_inodes = self.kept.files > 0;
        self.free.bytes >= self.kept.bytes.saturating_add(needed(folder.bytes))
            && (!counts_inodes
                || self.free.files >= self.kept.files.saturating_add(needed(folder.files)))
    }

    /// Decides from a task's disk usage whether the task or others filled the disk.
    pub fn cause(&self, usage: DiskSpace) -> DiskFullCause {
        let without_task = DiskStatus { free: self.free + usage, ..*self };
        let free = self.free.bytes / MIB;
        if without_task.is_low() {
            DiskFullCause::Others(format!("the node's disk is full ({free} MiB free)"))
        } else {
            DiskFullCause::Own(format!(
                "{}: it wrote {} MiB in {} files, and only {free} MiB are free",
                FailureInfo::FILLED_DISK,
                usage.bytes / MIB,
                usage.files
            ))
        }
    }
}

/// Returns a directory's disk usage, without following symlinks. Stops counting at
/// `COUNTED_FILES_MAX` files.
pub fn disk_usage(directory: &Path) -> DiskSpace {
    disk_usage_up_to(directory, COUNTED_FILES_MAX)
}

pub(crate) fn disk_usage_up_to(directory: &Path, files_max: u64) -> DiskSpace {
    let mut usage = DiskSpace::default();
    let mut pending: VecDeque<PathBuf> = [directory.to_owned()].into();
    while let Some(directory) = pending.pop_front() {
        // Skip unreadable entries, which have just been deleted.
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            usage = usage + DiskSpace { bytes: allocated_bytes(&metadata), files: 1 };
            if usage.files >= files_max {
                return usage;
            }
            if metadata.is_dir() {
                pending.push_back(entry.path());
            }
        }
    }
    usage
}

pub(super) fn allocated_bytes(metadata: &Metadata) -> u64 {
    metadata.blocks().saturating_mul(512)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::small_disk::SmallDisk;

    #[test]
    fn who_fills_a_disk_fails_and_others_run_again() {
        let kept = DiskSpace { bytes: 1_000 * MIB, files: 1_000 };
        let disk =
            |mib: u64, files| DiskStatus { free: DiskSpace { bytes: mib * MIB, files }, kept };
        let states = |disk: DiskStatus| (disk.is_low(), disk.is_exhausted());
        assert_eq!(states(disk(1_000, 1_000)), (false, false));
        assert_eq!(states(disk(999, 1_000)), (true, false));
        assert_eq!(states(disk(62, 1_000)), (true, true));
        assert_eq!(states(disk(1_000, 61)), (true, true));
        let is_own = |mib: u64, files| {
            matches!(
                disk(0, 500).cause(DiskSpace { bytes: mib * MIB, files }),
                DiskFullCause::Own(_)
            )
        };
        assert!(!is_own(0, 0) && !is_own(999, 500) && !is_own(1_000, 499) && is_own(1_000, 500));
    }

    #[test]
    fn the_margin_is_twice_the_folder_of_each_task_beyond_the_reserve() {
        let space = |bytes, files| DiskSpace { bytes, files };
        let disk = DiskStatus { free: space(700, 70), kept: space(100, 10) };
        assert!(disk.has_margin(space(100, 10), 3));
        assert!(!disk.has_margin(space(101, 10), 3));
        assert!(!disk.has_margin(space(100, 11), 3));

        let without_inodes = DiskStatus { free: space(700, 0), kept: space(100, 0) };
        assert!(without_inodes.has_margin(space(100, 10), 3));
    }

    #[test]
    fn what_a_task_has_is_counted_and_what_its_links_lead_to_is_not() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("task/wd")).unwrap();
        std::fs::write(folder.path().join("outside"), vec![1; 900_000]).unwrap();
        std::fs::write(folder.path().join("task/wd/big"), vec![1; 300_000]).unwrap();
        std::os::unix::fs::symlink(folder.path(), folder.path().join("task/wd/up")).unwrap();
        let taken = disk_usage(&folder.path().join("task"));
        assert_eq!(taken.files, 3);
        assert!((300_000..400_000).contains(&taken.bytes), "{taken:?}");
    }

    #[test]
    fn what_is_kept_grows_with_the_disk_up_to_a_size() {
        for (total, expected) in [(64, 6), (1_024, 96), (10 * 1_024, 512), (u64::MAX / MIB, 2_048)]
        {
            assert_eq!(reserve_for(total * MIB) / MIB, expected, "of {total} MiB");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn more_than_fits_is_refused_before_it_is_written() {
        let disk = SmallDisk::mount(32 * 1024);
        let folder = std::fs::File::open(disk.path()).unwrap();
        assert!(ensure_free(&folder, 20 * MIB).is_ok());
        let refused = ensure_free(&folder, 30 * MIB).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert!(refused.to_string().starts_with("another 30 MiB do not fit"), "{refused}");
    }
}
