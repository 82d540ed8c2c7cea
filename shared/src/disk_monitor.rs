//! Watches the disk under a folder, so that actors and async tasks can read its state and its free
//! space from memory. A bad verdict deletes and kills nothing; the disk's owner acts on it.
//!
//! Any call to a disk may hang, so a monitor has three threads. One probes, one measures the space
//! even during a slow probe, and one only counts seconds. They end after the last handle is
//! dropped.

mod output_budget;
mod probe;
mod verdict;

pub use self::output_budget::{OutputBudget, Share};
pub use self::probe::{MARKER_FILE, MeasuredSpace};

use self::probe::{DiskProbe, RequiredFile};
use self::verdict::{DiskVerdict, TICK};
use crate::clock;
use lote_types::protocol::disk_health::{DiskFault, DiskState};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{io, thread};
use tokio::sync::watch;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Limits the rate of probes during a burst of errors.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(20);
/// For how long a folder counts as shared after a sign of it. Not every probe finds one, because
/// two probes may run between two writes of the other process.
const SHARED_FOR: Duration = Duration::from_secs(3 * PROBE_INTERVAL.as_secs());

/// A handle to the monitor of one folder. It is cheap to clone, and its methods do not block
/// unless they say so.
#[derive(Debug, Clone)]
pub struct DiskMonitor {
    disk: Arc<WatchedDisk>,
    probe_requests: SyncSender<()>,
}

#[derive(Debug)]
struct WatchedDisk {
    folder: PathBuf,
    verdict: watch::Sender<DiskVerdict>,
    space: Mutex<Option<MeasuredSpace>>,
    required_file: Mutex<Option<Arc<RequiredFile>>>,
    /// By the monotonic clock.
    shared_until: Mutex<Duration>,
    is_idle: AtomicBool,
    /// Whether the owner has written since the last probe began.
    was_written: AtomicBool,
}

impl DiskMonitor {
    /// Starts to watch an existing folder. Blocks for the first measurement.
    pub fn start(folder: &Path) -> io::Result<DiskMonitor> {
        let probe = DiskProbe::new(folder)?;
        let disk = Arc::new(WatchedDisk {
            folder: folder.to_owned(),
            verdict: watch::Sender::default(),
            space: Mutex::default(),
            required_file: Mutex::default(),
            shared_until: Mutex::default(),
            is_idle: AtomicBool::new(false),
            was_written: AtomicBool::new(false),
        });
        disk.measure();

        repeat_every_tick("disk-space", &disk, WatchedDisk::measure)?;
        repeat_every_tick("disk-timer", &disk, |disk| disk.update(DiskVerdict::on_tick))?;

        let (probe_requests, requests) = sync_channel(1);
        let monitor = DiskMonitor { disk: Arc::clone(&disk), probe_requests };
        monitor.request_probe();
        thread::Builder::new()
            .name("disk-probe".to_owned())
            .spawn(move || disk.run_probes(probe, &requests))?;
        Ok(monitor)
    }

    /// The current verdict. It is `Full` only if the probe itself found no room; owners compare
    /// [`DiskMonitor::space`] with their own reserves.
    pub fn state(&self) -> DiskState {
        self.disk.verdict.borrow().state
    }

    pub fn fault(&self) -> Option<DiskFault> {
        let verdict = self.disk.verdict.borrow();
        verdict.state.is_fault().then(|| DiskFault {
            state: verdict.state,
            folder: self.disk.folder.display().to_string(),
            cause: verdict.cause.clone(),
        })
    }

    /// Whether another monitor watches the same folder, perhaps from another machine. This is no
    /// fault of the disk.
    pub fn is_shared(&self) -> bool {
        clock::monotonic() < *self.disk.shared_until.lock()
    }

    /// How often the disk has become unreadable.
    pub(crate) fn outages(&self) -> u64 {
        self.disk.verdict.borrow().outages
    }

    /// From now on the disk counts as failed while this file is missing, with `complaint` as the
    /// cause.
    pub fn require_file(&self, path: PathBuf, complaint: String) {
        *self.disk.required_file.lock() = Some(Arc::new(RequiredFile { path, complaint }));
    }

    /// The latest measurement, unless it failed. It is up to a second old, or older if the disk
    /// hangs.
    pub fn space(&self) -> Option<MeasuredSpace> {
        *self.disk.space.lock()
    }

    /// Measures now, for a writer that needs the exact figure. Blocks while the disk hangs.
    pub fn measure_blocking(&self) -> Option<MeasuredSpace> {
        self.disk.measure();
        self.space()
    }

    /// Waits until the state satisfies `is_wanted`, which it may do already.
    pub async fn wait_for(&self, is_wanted: impl Fn(DiskState) -> bool) -> DiskState {
        self.wait_for_verdict(|verdict| is_wanted(verdict.state)).await
    }

    /// Asks for a probe without waiting for it. Call this after an I/O error.
    pub fn request_probe(&self) {
        // If the channel is full, a probe that has not begun yet is requested already.
        let _ = self.probe_requests.try_send(());
    }

    /// Returns the state after a probe that begins after this call, or once the disk has stalled.
    pub async fn probe_now(&self) -> DiskState {
        let earlier_probes = self.disk.verdict.borrow().probes_started();
        self.request_probe();
        self.wait_for_verdict(|verdict| {
            verdict.probes_finished > earlier_probes || verdict.state == DiskState::Stalled
        })
        .await
    }

    /// Records that the disk is in use, so that the next probe writes even if the owner is idle.
    pub fn note_write(&self) {
        self.disk.was_written.store(true, Ordering::Relaxed);
    }

    /// Records that a sync on this disk has succeeded, so that a busy disk is not called stalled.
    pub fn note_sync(&self) {
        self.disk.update(DiskVerdict::on_sync_finished);
    }

    /// While idle, periodic probes of a good disk write only after [`DiskMonitor::note_write`], so
    /// that a laptop's disk can sleep.
    pub fn set_idle(&self, is_idle: bool) {
        self.disk.is_idle.store(is_idle, Ordering::Relaxed);
    }

    async fn wait_for_verdict(&self, is_wanted: impl Fn(&DiskVerdict) -> bool) -> DiskState {
        let mut verdicts = self.disk.verdict.subscribe();
        let verdict = verdicts.wait_for(is_wanted).await;
        verdict.expect("this handle keeps the sender alive").state
    }
}

impl WatchedDisk {
    fn measure(&self) {
        let space = MeasuredSpace::measure_blocking(&self.folder).ok();
        *self.space.lock() = space;
    }

    fn run_probes(&self, mut probe: DiskProbe, requests: &Receiver<()>) {
        loop {
            let should_write = match requests.recv_timeout(PROBE_INTERVAL) {
                Ok(()) => true,
                Err(RecvTimeoutError::Timeout) => !self.may_skip_write(),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            self.was_written.store(false, Ordering::Relaxed);

            self.update(DiskVerdict::on_probe_started);
            let mut result = probe.check_folder().and_then(|()| self.check_required_file());
            if should_write && result.is_ok() {
                result = probe.write_and_read();
            }
            if probe.take_other_writer() {
                *self.shared_until.lock() = clock::monotonic() + SHARED_FOR;
            }
            self.update(|verdict| verdict.on_probe_finished(&result));

            thread::sleep(PROBE_PAUSE_MIN);
        }
    }

    fn check_required_file(&self) -> io::Result<()> {
        // The lock is not held while the disk may hang.
        let required_file = self.required_file.lock().clone();
        required_file.map_or(Ok(()), |file| file.check())
    }

    fn may_skip_write(&self) -> bool {
        self.is_idle.load(Ordering::Relaxed)
            && !self.was_written.load(Ordering::Relaxed)
            && self.verdict.borrow().state == DiskState::Good
    }

    fn update(&self, apply: impl FnOnce(&mut DiskVerdict)) {
        let mut change = None;
        self.verdict.send_if_modified(|verdict| {
            let old_state = verdict.state;
            let old_probes = verdict.probes_finished;
            apply(verdict);

            change = (verdict.state != old_state).then(|| (verdict.state, verdict.cause.clone()));
            change.is_some() || verdict.probes_finished != old_probes
        });

        // The log may be on the same disk, so it is written after the verdict is published.
        let folder = self.folder.display();
        match change {
            Some((DiskState::Good, _)) => tracing::warn!(%folder, "the disk works again"),
            Some((state, cause)) => tracing::error!(%folder, cause, "the disk {state}"),
            None => {}
        }
    }
}

fn repeat_every_tick(
    thread_name: &str,
    disk: &Arc<WatchedDisk>,
    action: fn(&WatchedDisk),
) -> io::Result<()> {
    let disk = Arc::downgrade(disk);
    thread::Builder::new().name(thread_name.to_owned()).spawn(move || {
        loop {
            thread::sleep(TICK);
            let Some(disk) = disk.upgrade() else { return };
            action(&disk);
        }
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[tokio::test]
    async fn a_second_monitor_is_noticed_but_an_earlier_one_or_damage_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let mut earlier = DiskProbe::new(folder.path()).unwrap();
        earlier.write_and_read().unwrap();

        let monitor = DiskMonitor::start(folder.path()).unwrap();
        monitor.probe_now().await;
        fs::write(folder.path().join(MARKER_FILE), [0; 4096]).unwrap();
        monitor.probe_now().await;
        assert!(!monitor.is_shared());

        earlier.write_and_read().unwrap();
        monitor.probe_now().await;
        assert!(monitor.is_shared());
        assert_eq!(monitor.probe_now().await, DiskState::Good);
    }

    #[tokio::test]
    async fn a_replaced_folder_is_a_fault_but_a_deleted_marker_is_not() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("disk");
        let unmounted = root.path().join("unmounted");
        fs::create_dir(&folder).unwrap();
        let monitor = DiskMonitor::start(&folder).unwrap();
        assert_eq!(monitor.probe_now().await, DiskState::Good);

        fs::remove_file(folder.join(MARKER_FILE)).unwrap();
        assert_eq!(monitor.probe_now().await, DiskState::Good);

        fs::rename(&folder, &unmounted).unwrap();
        fs::create_dir(&folder).unwrap();
        assert_eq!(monitor.probe_now().await, DiskState::Failed);

        fs::remove_dir(&folder).expect("nothing was written underneath the mount point");
        let saved_marker = root.path().join("marker");
        fs::rename(unmounted.join(MARKER_FILE), &saved_marker).unwrap();
        fs::rename(&unmounted, &folder).unwrap();
        monitor.probe_now().await;
        assert_eq!(monitor.probe_now().await, DiskState::Failed, "the disk has come back empty");

        fs::rename(saved_marker, folder.join(MARKER_FILE)).unwrap();
        monitor.probe_now().await;
        assert_eq!(monitor.probe_now().await, DiskState::Good);
    }
}
