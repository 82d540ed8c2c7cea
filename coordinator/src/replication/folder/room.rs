//! Disk space: a member whose disk is nearly full pauses before a write fails, and resumes
//! automatically.
//!
//! [`next`] decides and is pure; [`watch_disk`] measures. While space is low, the member refuses
//! proposals and the leader's entries, and asks for no votes. A leader stops sending heartbeats, so
//! that the others elect a new one. The member also deletes the **ballast**, a file that only
//! reserves space. So unavoidable writes (a vote, the batch in flight, the store) succeed even if
//! another program has filled the disk.

use super::disks::{self, Disks};
use crate::replication::skew::watch::Clocks;
use crate::replication::types::Types;
use lote_shared::chunks;
use lote_types::protocol::condition::FullDisk;
use openraft::Raft;
use parking_lot::Mutex;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::sync::watch;

const MIB: u64 = 1024 * 1024;
/// Minimum free disk space; below it, the member pauses.
const RESERVE_BYTES: u64 = 64 * MIB;
/// On a small disk, the minimum free space is the disk's size divided by this number.
const RESERVE_PART: u64 = 16;
const BALLAST_BYTES: u64 = 8 * MIB;
/// Disk space that uploads must leave free, in addition to [`RESERVE_BYTES`].
const CONTENT_RESERVE_BYTES: u64 = 1024 * MIB;
/// On a small disk, the additional space that uploads leave free is the disk's size divided by this
/// number.
const CONTENT_RESERVE_PART: u64 = 8;
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LARGEST_AGAIN: Duration = Duration::from_secs(10);
const BALLAST: &str = "ballast";

/// The thresholds of free space for one disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Limits {
    /// The member pauses when free space falls below this.
    low: u64,
    /// The member resumes at this much free space, which includes room to recreate the
    /// space-reserving (ballast) file.
    enough: u64,
    ballast: u64,
    /// Uploads are refused when free space falls below this.
    content: u64,
}

impl Limits {
    fn of(total: u64) -> Limits {
        let low = RESERVE_BYTES.min(total / RESERVE_PART);
        let ballast = BALLAST_BYTES.min(low / 2);
        let content = low + CONTENT_RESERVE_BYTES.min(total / CONTENT_RESERVE_PART);
        Limits { low, enough: low * 2, ballast, content }
    }
}

/// Whether the member may write with `free` bytes left. The threshold depends on `had_room`
/// (hysteresis).
fn next(had_room: bool, free: u64, limits: Limits) -> bool {
    free >= if had_room { limits.low } else { limits.enough }
}

/// The file that reserves disk space. It is also deleted when this value is dropped.
#[derive(Debug)]
struct Ballast {
    path: PathBuf,
}

impl Ballast {
    fn lay(&self, bytes: u64) -> io::Result<()> {
        let file = File::create(&self.path)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
        Ok(())
    }

    fn give_up(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        self.give_up();
    }
}

/// Returns the path of the space-reserving file in a member's folder.
pub fn ballast(folder: &Path) -> PathBuf {
    folder.join(BALLAST)
}

/// Deletes the space-reserving file that a killed process left, because a start on a full disk
/// needs the space.
pub fn make_way(folder: &Path) {
    Ballast { path: ballast(folder) }.give_up();
}

/// Checks for disk space before an entry is written.
#[derive(Debug, Clone)]
pub struct Gate {
    disks: Arc<dyn Disks>,
    folder: PathBuf,
    has_room: watch::Receiver<bool>,
    clocks: watch::Receiver<Clocks>,
    /// Describes the largest file found on the disk while space is low.
    largest: Arc<Mutex<Option<String>>>,
}

impl Gate {
    /// Creates the disk space check, and the sender with which [`watch_disk`] publishes its
    /// measurements.
    pub fn new(
        disks: Arc<dyn Disks>,
        folder: &Path,
        clocks: watch::Receiver<Clocks>,
    ) -> (watch::Sender<bool>, Gate) {
        let (sender, has_room) = watch::channel(true);
        (
            sender,
            Gate { disks, folder: folder.to_owned(), has_room, clocks, largest: Arc::default() },
        )
    }

    /// Whether the last check found enough disk space.
    fn has_room(&self) -> bool {
        *self.has_room.borrow()
    }

    /// Whether this member should not lead, because the last check found too little disk space or
    /// its clock is wrong.
    pub fn steps_back(&self) -> bool {
        !self.has_room() || !self.clocks.borrow().duty.leads
    }

    /// Whether an entry may be written now. Measures the disk again, because it may have filled up
    /// since the last check.
    pub fn is_open(&self) -> bool {
        let is_low = |(free, total)| !next(true, free, Limits::of(total));
        self.has_room() && !self.disks.measure(&self.folder).is_ok_and(is_low)
    }

    pub fn free(&self) -> Option<u64> {
        self.disks.measure(&self.folder).ok().map(|(free, _)| free)
    }

    /// Why no entry may be written now.
    pub fn obstacle(&self) -> Option<FullDisk> {
        if self.is_open() {
            return None;
        }

        Some(FullDisk {
            folder: self.folder.display().to_string(),
            free_mib: self.disks.measure(&self.folder).map_or(0, |(free, _)| free / MIB),
            largest: self.largest.lock().clone(),
        })
    }

    /// Searches for the largest file whenever the disk is full. The search covers the folders next
    /// to the member's folder, where this machine's workers keep their data.
    pub async fn watch_largest(self) {
        let mut has_room = self.has_room.clone();
        while has_room.wait_for(|has_room| !has_room).await.is_ok() {
            let disks = Arc::clone(&self.disks);
            let folder = self.folder.clone();
            let beside = move || disks.largest(&folder);
            let found = tokio::task::spawn_blocking(beside).await.unwrap_or_default();
            *self.largest.lock() = found;
            tokio::time::sleep(LARGEST_AGAIN).await;
        }
    }
}

/// Checks for space before a large write such as a snapshot, so that the write does not make this
/// member pause.
#[derive(Clone)]
pub struct Room(Arc<dyn Fn(u64) -> bool + Send + Sync>);

impl Room {
    /// Creates the check for the disk that holds `folder`.
    pub fn below(disks: Arc<dyn Disks>, folder: &Path) -> Room {
        let folder = folder.to_owned();
        // A disk that cannot be measured does not count as full.
        Room(Arc::new(move |bytes| {
            let has =
                |(free, total): (u64, u64)| free >= Limits::of(total).low.saturating_add(bytes);
            disks.measure(&folder).map_or(true, has)
        }))
    }

    /// Returns a check that allows every write, for use outside a running Raft member.
    pub fn boundless() -> Room {
        Room(Arc::new(|_| true))
    }

    #[cfg(test)]
    pub fn scripted(has: impl Fn(u64) -> bool + Send + Sync + 'static) -> Room {
        Room(Arc::new(has))
    }

    /// Whether the disk has room for `bytes` more bytes.
    pub fn has(&self, bytes: u64) -> bool {
        (self.0)(bytes)
    }
}

impl fmt::Debug for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Room")
    }
}

/// Checks disk space for uploads. Uploads are refused long before log entries are, because deleting
/// files needs log entries.
#[derive(Debug)]
pub struct ContentRoom {
    folder: PathBuf,
}

impl ContentRoom {
    /// Creates the check for the disk that holds `folder`.
    pub fn below(folder: &Path) -> ContentRoom {
        ContentRoom { folder: folder.to_owned() }
    }

    fn judge(&self, free: u64, total: u64, bytes: u64) -> Result<(), chunks::Error> {
        let kept = Limits::of(total).content;
        if free >= kept.saturating_add(bytes) {
            return Ok(());
        }
        Err(chunks::Error::Full(format!(
            "The disk of this coordinator has {} MiB free, and {} MiB are kept for the records of \
             the cluster. Delete blobs, whose room is free about a minute later, or make room on \
             the disk.",
            free / MIB,
            kept.div_ceil(MIB)
        )))
    }
}

impl chunks::store::Room for ContentRoom {
    fn ask(&self, bytes: u64) -> Result<(), chunks::Error> {
        // A disk that cannot be measured does not count as full.
        disks::measure(&self.folder).map_or(Ok(()), |(free, total)| self.judge(free, total, bytes))
    }
}

/// Publishes whether there is disk space, and pauses or resumes Raft, until Raft ends. It also
/// applies the restrictions for clock skew ([`crate::replication::skew`]), so that only one task
/// changes Raft's runtime settings.
pub async fn watch_disk<C: Types>(
    raft: Raft<C>,
    disks: Arc<dyn Disks>,
    folder: PathBuf,
    has_room: watch::Sender<bool>,
    clocks: watch::Receiver<Clocks>,
) {
    let ballast = Ballast { path: ballast(&folder) };
    let mut is_laid = false;
    let metrics = raft.metrics();

    while metrics.has_changed().is_ok() {
        // A disk that cannot be measured does not count as full.
        if let Ok((free, total)) = disks.measure(&folder) {
            let limits = Limits::of(total);
            let had_room = *has_room.borrow();
            let room = next(had_room, free, limits);
            if room != had_room {
                tell(room, free, &folder);
                has_room.send_replace(room);
            }

            if room && !is_laid && free >= limits.enough {
                is_laid = ballast.lay(limits.ballast).is_ok();
            } else if !room && is_laid {
                ballast.give_up();
                is_laid = false;
            }
        }

        let membership = metrics.borrow().membership_config.clone();
        let is_alone = membership.membership().voter_ids().count() < 2;
        let (room, duty) = (*has_room.borrow(), clocks.borrow().duty);
        raft.runtime_config().elect(is_alone || (room && duty.stands));
        raft.runtime_config().heartbeat(is_alone || (room && duty.leads));

        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn tell(room: bool, free: u64, folder: &Path) {
    let folder = folder.display();
    if room {
        tracing::warn!(free, %folder, "the disk has room again; this coordinator resumes");
    } else {
        tracing::error!(free, %folder, "the disk is full; this coordinator neither leads nor accepts entries until there is room");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_before_its_last_byte_and_has_room_only_with_some_to_spare() {
        for (total, low) in [(64 * MIB, 4 * MIB), (1024 * MIB, 64 * MIB), (u64::MAX, 64 * MIB)] {
            let limits = Limits::of(total);
            assert_eq!(limits.low, low);
            assert!(
                limits.enough - limits.ballast > limits.low,
                "laying the ballast fills no disk"
            );
            assert!(limits.ballast > 0 && limits.ballast < limits.low);
            for (had_room, free, expected) in [
                (true, low, true),
                (true, low - 1, false),
                (false, limits.ballast, false),
                (false, limits.enough - 1, false),
                (false, limits.enough, true),
            ] {
                assert_eq!(
                    next(had_room, free, limits),
                    expected,
                    "{free} of {total} with {had_room}"
                );
            }
        }
    }

    #[test]
    fn content_ends_before_the_log_does() {
        let room = ContentRoom::below(Path::new("/data"));
        for (total, kept) in [(64 * MIB, 12 * MIB), (4096 * MIB, 576 * MIB), (u64::MAX, 1088 * MIB)]
        {
            assert!(
                kept > Limits::of(total).enough,
                "a log that was full goes on before content does"
            );
            assert!(room.judge(kept + 5, total, 5).is_ok());
            let refused = room.judge(kept + 4, total, 5).unwrap_err().to_string();
            for expected in [
                "The disk of this coordinator ",
                &format!("{} MiB free", kept / MIB),
                "Delete blobs",
            ] {
                assert!(refused.contains(expected), "{expected}: {refused}");
            }
        }
    }

    #[test]
    fn the_ballast_takes_its_bytes_and_goes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(BALLAST);
        let ballast = Ballast { path: path.clone() };
        ballast.lay(100_000).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), 100_000);
        drop(ballast);
        assert!(!path.exists());
        File::create(&path).unwrap();
        make_way(folder.path());
        assert!(!path.exists());
    }
}
