//! Disk space: a member whose disk is nearly full pauses before a write fails, and resumes
//! automatically.
//!
//! [`has_enough_space`] decides and is pure; [`watch_disk`] measures. While space is low, the
//! member refuses proposals and the leader's entries, and asks for no votes. A leader stops sending
//! heartbeats, so that the others elect a new one. The member also deletes the **ballast**, a file
//! that only reserves space. So unavoidable writes (a vote, the batch in flight, the store) succeed
//! even if another program has filled the disk.

use super::disk_trait::{self, Disks};
use crate::chunks::repair;
use crate::clock;
use crate::replication::clock_skew::watch::ClusterClocks;
use crate::replication::openraft_types::RaftTypes;
use lote_shared::chunks;
use lote_shared::disk_monitor::DiskMonitor;
use lote_types::model::Timestamp;
use lote_types::protocol::coordinator_health::FullDisk;
use lote_types::protocol::disk_health::DiskState;
use lote_types::protocol::storage::CopyRoom;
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
const RESERVE_DIVISOR: u64 = 16;
const BALLAST_BYTES: u64 = 8 * MIB;
/// Disk space that uploads must leave free, in addition to [`RESERVE_BYTES`].
const CONTENT_RESERVE_BYTES: u64 = 1024 * MIB;
/// On a small disk, the additional space that uploads leave free is the disk's size divided by this
/// number.
const CONTENT_RESERVE_DIVISOR: u64 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval for a sole voter that writes nothing. [`WriteGate`] measures before each entry.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const LARGEST_FILE_INTERVAL: Duration = Duration::from_secs(10);
const BALLAST_FILE: &str = "ballast";
/// For how long a refused upload counts as a problem.
const REFUSAL_REPORTED_MS: u64 = 5 * 60_000;
/// A disk is nearly full if the space for uploads is less than its size divided by this number.
const NEARLY_FULL_DIVISOR: u64 = 5;

/// The thresholds of free space for one disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FreeSpaceThresholds {
    /// The member pauses when free space falls below this.
    pause_below: u64,
    /// The member resumes at this much free space, which is enough to recreate the ballast file
    /// too.
    resume_at: u64,
    ballast: u64,
    /// Uploads are refused when free space falls below this.
    content: u64,
}

impl FreeSpaceThresholds {
    fn for_disk_size(total: u64) -> FreeSpaceThresholds {
        let pause_below = RESERVE_BYTES.min(total / RESERVE_DIVISOR);
        let ballast = BALLAST_BYTES.min(pause_below / 2);
        let content = pause_below + CONTENT_RESERVE_BYTES.min(total / CONTENT_RESERVE_DIVISOR);
        FreeSpaceThresholds { pause_below, resume_at: pause_below * 2, ballast, content }
    }
}

/// Whether the member may write with `free` bytes left. The threshold depends on `had_space`
/// (hysteresis).
fn has_enough_space(had_space: bool, free: u64, thresholds: FreeSpaceThresholds) -> bool {
    free >= if had_space { thresholds.pause_below } else { thresholds.resume_at }
}

/// The file that reserves disk space. It is also deleted when this value is dropped.
#[derive(Debug)]
struct Ballast {
    path: PathBuf,
}

impl Ballast {
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let file = File::create(&self.path)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
        Ok(())
    }

    fn release(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        self.release();
    }
}

/// Returns the path of the space-reserving file in a member's folder.
pub fn ballast_path(folder: &Path) -> PathBuf {
    folder.join(BALLAST_FILE)
}

/// Deletes the space-reserving file that a killed process left, because a start on a full disk
/// needs the space.
pub fn remove_ballast(folder: &Path) {
    Ballast { path: ballast_path(folder) }.release();
}

/// Checks for disk space before an entry is written.
#[derive(Debug, Clone)]
pub struct WriteGate {
    disks: Arc<dyn Disks>,
    folder: PathBuf,
    has_space: watch::Receiver<bool>,
    clocks: watch::Receiver<ClusterClocks>,
    /// The free and total bytes at Raft's last measurement, for threads that must not block.
    last_space: Arc<Mutex<Option<(u64, u64)>>>,
    /// Describes the largest file found on the disk while space is low.
    largest_file: Arc<Mutex<Option<String>>>,
}

impl WriteGate {
    /// Creates the disk space check, and the sender with which [`watch_disk`] publishes its
    /// measurements.
    pub fn new(
        disks: Arc<dyn Disks>,
        folder: &Path,
        clocks: watch::Receiver<ClusterClocks>,
    ) -> (watch::Sender<bool>, WriteGate) {
        let (sender, has_space) = watch::channel(true);
        (
            sender,
            WriteGate {
                last_space: Arc::new(Mutex::new(disks.measure(folder).ok())),
                disks,
                folder: folder.to_owned(),
                has_space,
                clocks,
                largest_file: Arc::default(),
            },
        )
    }

    /// Whether the last check found enough disk space.
    fn has_space(&self) -> bool {
        *self.has_space.borrow()
    }

    /// Whether this member should not lead, because the last check found too little disk space or
    /// its clock is wrong.
    pub fn should_step_down(&self) -> bool {
        !self.has_space() || !self.clocks.borrow().permission.may_lead
    }

    /// Whether an entry may be written now. Measures the disk again, because it may have filled up
    /// since the last check.
    pub fn is_open(&self) -> bool {
        self.measure();
        self.was_open()
    }

    fn measure(&self) -> Option<(u64, u64)> {
        let space = self.disks.measure(&self.folder).ok();
        *self.last_space.lock() = space;
        space
    }

    fn was_open(&self) -> bool {
        let is_low = |(free, total)| {
            !has_enough_space(true, free, FreeSpaceThresholds::for_disk_size(total))
        };
        self.has_space() && !self.last_space.lock().is_some_and(is_low)
    }

    /// The free space at the last measurement.
    pub fn free_bytes(&self) -> Option<u64> {
        self.last_space.lock().map(|(free, _)| free)
    }

    /// Why no entry may be written now.
    pub fn full_disk(&self) -> Option<FullDisk> {
        self.measure();
        self.last_full_disk()
    }

    /// Like [`WriteGate::full_disk`], as of the last measurement.
    pub fn last_full_disk(&self) -> Option<FullDisk> {
        if self.was_open() {
            return None;
        }

        Some(FullDisk {
            folder: self.folder.display().to_string(),
            free_mib: self.free_bytes().unwrap_or(0) / MIB,
            largest: self.largest_file.lock().clone(),
        })
    }

    /// Searches for the largest file whenever the disk is full. The search covers the folders next
    /// to the member's folder, where this machine's workers keep their data.
    pub async fn watch_largest_file(self) {
        let mut has_space = self.has_space.clone();
        while has_space.wait_for(|has_space| !has_space).await.is_ok() {
            let disks = Arc::clone(&self.disks);
            let folder = self.folder.clone();
            let search = move || disks.largest(&folder);
            let largest_file = tokio::task::spawn_blocking(search).await.unwrap_or_default();
            *self.largest_file.lock() = largest_file;
            tokio::time::sleep(LARGEST_FILE_INTERVAL).await;
        }
    }
}

/// Checks for space before a large write such as a snapshot, so that the write does not make this
/// member pause.
#[derive(Clone)]
pub struct DiskSpaceCheck(Arc<dyn Fn(u64) -> bool + Send + Sync>);

impl DiskSpaceCheck {
    /// Creates the check for the disk that holds `folder`.
    pub fn for_folder(disks: Arc<dyn Disks>, folder: &Path) -> DiskSpaceCheck {
        let folder = folder.to_owned();
        // A disk that cannot be measured does not count as full.
        DiskSpaceCheck(Arc::new(move |bytes| {
            let fits = |(free, total): (u64, u64)| {
                free >= FreeSpaceThresholds::for_disk_size(total).pause_below.saturating_add(bytes)
            };
            disks.measure(&folder).map_or(true, fits)
        }))
    }

    /// Returns a check that allows every write, for use outside a running Raft member.
    pub fn unlimited() -> DiskSpaceCheck {
        DiskSpaceCheck(Arc::new(|_| true))
    }

    #[cfg(test)]
    pub fn scripted(has: impl Fn(u64) -> bool + Send + Sync + 'static) -> DiskSpaceCheck {
        DiskSpaceCheck(Arc::new(has))
    }

    /// Whether the disk has room for `bytes` more bytes.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        (self.0)(bytes)
    }
}

impl fmt::Debug for DiskSpaceCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Room")
    }
}

/// Checks disk space for uploads. Uploads are refused long before log entries are, because deleting
/// files needs log entries.
#[derive(Debug)]
pub struct UploadSpaceCheck {
    folder: PathBuf,
    /// `None` outside a running coordinator.
    monitor: Option<DiskMonitor>,
    last_refusal: Mutex<Option<RefusedUpload>>,
}

#[derive(Debug, Clone, Copy)]
struct RefusedUpload {
    at: Timestamp,
    bytes: u64,
}

/// Whether uploads do not fit. A refused upload gives back what it had written, so the free space
/// alone does not show that. The refusal counts for a while, unless much space has been freed.
fn refuses_uploads(refusal: Option<RefusedUpload>, now: Timestamp, free: u64, total: u64) -> bool {
    let needed = match refusal.filter(|refusal| now.since_ms(refusal.at) < REFUSAL_REPORTED_MS) {
        Some(refusal) => refusal.bytes.max(total / NEARLY_FULL_DIVISOR),
        None => chunks::CHUNK as u64,
    };
    spare_bytes(free, total) < needed
}

fn spare_bytes(free: u64, total: u64) -> u64 {
    free.saturating_sub(FreeSpaceThresholds::for_disk_size(total).content)
}

impl UploadSpaceCheck {
    /// Creates the check for the disk that holds `folder`.
    pub fn for_folder(folder: &Path) -> UploadSpaceCheck {
        UploadSpaceCheck {
            folder: folder.to_owned(),
            monitor: None,
            last_refusal: Mutex::default(),
        }
    }

    /// The free space below which a disk of this size takes no more uploads.
    pub(crate) fn reserve_bytes(total_bytes: u64) -> u64 {
        FreeSpaceThresholds::for_disk_size(total_bytes).content + chunks::CHUNK as u64
    }

    pub(crate) fn with_monitor(self, monitor: DiskMonitor) -> UploadSpaceCheck {
        UploadSpaceCheck { monitor: Some(monitor), ..self }
    }

    /// The free and total bytes as the monitor last saw them. A bad disk has no usable space.
    fn last_space(&self) -> Option<(u64, u64)> {
        let Some(monitor) = &self.monitor else { return self.measure() };
        if monitor.state() != DiskState::Good {
            return Some((0, 0));
        }
        monitor.space().map(|space| (space.free_bytes, space.total_bytes))
    }

    fn measure(&self) -> Option<(u64, u64)> {
        let Some(monitor) = &self.monitor else { return disk_trait::measure(&self.folder).ok() };
        monitor.measure_blocking().map(|space| (space.free_bytes, space.total_bytes))
    }

    pub(crate) fn refuses_uploads(&self) -> bool {
        let refusal = *self.last_refusal.lock();
        self.last_space()
            .is_some_and(|(free, total)| refuses_uploads(refusal, clock::wall(), free, total))
    }

    pub(crate) fn last_refusal(&self) -> Option<Timestamp> {
        self.last_refusal.lock().map(|refusal| refusal.at)
    }

    /// How many bytes may be written before uploads are refused.
    pub fn spare_bytes(&self) -> std::io::Result<u64> {
        disk_trait::measure(&self.folder).map(|(free, total)| spare_bytes(free, total))
    }

    /// Like [`UploadSpaceCheck::spare_bytes`], as of the monitor's last measurement.
    pub(crate) fn last_spare_bytes(&self) -> Option<u64> {
        self.last_space().map(|(free, total)| spare_bytes(free, total))
    }

    /// The room as of the last measurement, which every write of a chunk renews.
    pub(crate) fn copy_room(&self) -> CopyRoom {
        self.last_space().map_or(CopyRoom::Ample, |(free, total)| {
            repair::copy_room(spare_bytes(free, total), free, total)
        })
    }

    fn check(&self, free: u64, total: u64, bytes: u64) -> Result<(), chunks::Error> {
        let reserved = FreeSpaceThresholds::for_disk_size(total).content;
        if free >= reserved.saturating_add(bytes) {
            return Ok(());
        }

        *self.last_refusal.lock() = Some(RefusedUpload { at: clock::wall(), bytes });
        Err(chunks::Error::Full(format!(
            "The disk of this coordinator has {} MiB free, and {} MiB are reserved for the \
             cluster's records. Delete blobs or other files to free up space. The space used by a \
             blob is freed about a minute after the blob is deleted.",
            free / MIB,
            reserved.div_ceil(MIB)
        )))
    }
}

impl chunks::store::DiskReservation for UploadSpaceCheck {
    fn ask(&self, bytes: u64) -> Result<(), chunks::Error> {
        // A disk that cannot be measured does not count as full.
        self.measure().map_or(Ok(()), |(free, total)| self.check(free, total, bytes))
    }
}

/// Publishes whether there is disk space, and pauses or resumes Raft, until Raft ends. It also
/// applies the restrictions for clock skew ([`crate::replication::clock_skew`]), so that only one
/// task changes Raft's runtime settings.
pub async fn watch_disk<C: RaftTypes>(
    raft: Raft<C>,
    gate: WriteGate,
    has_space: watch::Sender<bool>,
    clocks: watch::Receiver<ClusterClocks>,
) {
    let ballast = Ballast { path: ballast_path(&gate.folder) };
    let mut is_allocated = false;
    let metrics = raft.metrics();
    let mut last_index = None;

    while metrics.has_changed().is_ok() {
        // A disk that cannot be measured does not count as full.
        if let Some((free, total)) = gate.measure() {
            let thresholds = FreeSpaceThresholds::for_disk_size(total);
            let had_space = *has_space.borrow();
            let is_enough = has_enough_space(had_space, free, thresholds);
            if is_enough != had_space {
                log_change(is_enough, free, &gate.folder);
                has_space.send_replace(is_enough);
            }

            if is_enough && !is_allocated && free >= thresholds.resume_at {
                is_allocated = ballast.allocate(thresholds.ballast).is_ok();
            } else if !is_enough && is_allocated {
                ballast.release();
                is_allocated = false;
            }
        }

        let membership = metrics.borrow().membership_config.clone();
        let is_alone = membership.membership().voter_ids().count() < 2;
        let is_enough = *has_space.borrow();
        let permission = clocks.borrow().permission;
        raft.runtime_config().elect(is_alone || (is_enough && permission.may_stand));
        raft.runtime_config().heartbeat(is_alone || (is_enough && permission.may_lead));

        let index = metrics.borrow().last_log_index;
        let is_idle = std::mem::replace(&mut last_index, index) == index && is_alone && is_enough;
        tokio::time::sleep(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

fn log_change(has_space: bool, free: u64, folder: &Path) {
    let folder = folder.display();
    if has_space {
        tracing::warn!(
            free,
            %folder,
            "the disk has free space again; this coordinator is resuming normal operation"
        );
    } else {
        tracing::error!(
            free,
            %folder,
            "the disk is full; this coordinator cannot be the leader or accept log entries until \
             there is free space"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_before_its_last_byte_and_has_room_only_with_some_to_spare() {
        for (total, low) in [(64 * MIB, 4 * MIB), (1024 * MIB, 64 * MIB), (u64::MAX, 64 * MIB)] {
            let thresholds = FreeSpaceThresholds::for_disk_size(total);
            assert_eq!(thresholds.pause_below, low);
            assert!(
                thresholds.resume_at - thresholds.ballast > thresholds.pause_below,
                "laying the ballast fills no disk"
            );
            assert!(thresholds.ballast > 0 && thresholds.ballast < thresholds.pause_below);
            for (had_space, free, expected) in [
                (true, low, true),
                (true, low - 1, false),
                (false, thresholds.ballast, false),
                (false, thresholds.resume_at - 1, false),
                (false, thresholds.resume_at, true),
            ] {
                assert_eq!(
                    has_enough_space(had_space, free, thresholds),
                    expected,
                    "{free} of {total} with {had_space}"
                );
            }
        }
    }

    #[test]
    fn content_ends_before_the_log_does() {
        let room = UploadSpaceCheck::for_folder(Path::new("/data"));
        for (total, kept) in [(64 * MIB, 12 * MIB), (4096 * MIB, 576 * MIB), (u64::MAX, 1088 * MIB)]
        {
            assert!(
                kept > FreeSpaceThresholds::for_disk_size(total).resume_at,
                "a log that was full goes on before content does"
            );
            assert!(room.check(kept + 5, total, 5).is_ok());
            let refused = room.check(kept + 4, total, 5).unwrap_err().to_string();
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
    fn a_refusal_counts_for_five_minutes_or_until_much_space_is_free() {
        let refusal = Some(RefusedUpload { at: Timestamp(0), bytes: MIB });
        // Of 400 MiB, uploads leave 75 free.
        for (refusal, now_ms, free_mib, expected) in [
            (None, 0, 75, true),
            (None, 0, 85, false),
            (refusal, 0, 85, true),
            (refusal, REFUSAL_REPORTED_MS, 85, false),
            (refusal, 0, 160, false),
        ] {
            let refuses = refuses_uploads(refusal, Timestamp(now_ms), free_mib * MIB, 400 * MIB);
            assert_eq!(refuses, expected, "{refusal:?} at {now_ms} with {free_mib} MiB");
        }
    }

    #[test]
    fn the_ballast_takes_its_bytes_and_goes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(BALLAST_FILE);
        let ballast = Ballast { path: path.clone() };
        ballast.allocate(100_000).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), 100_000);
        drop(ballast);
        assert!(!path.exists());
        File::create(&path).unwrap();
        remove_ballast(folder.path());
        assert!(!path.exists());
    }
}
