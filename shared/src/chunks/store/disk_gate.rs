//! Keeps a store's callers away from a bad disk, and limits the threads that a hung disk can trap.

use crate::chunks::Error;
use crate::disk_monitor::DiskMonitor;
use lote_types::protocol::disk_health::DiskState;
use parking_lot::{Condvar, Mutex};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Far fewer than a runtime's blocking threads, which also do work that needs no stored files.
const THREADS_MAX: usize = 64;
/// How often a thread that waits for a slot checks whether the disk has stalled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The default gate has no monitor, and admits every call.
#[derive(Debug, Clone, Default)]
pub(super) struct DiskGate(Option<Arc<GuardedDisk>>);

#[derive(Debug)]
struct GuardedDisk {
    monitor: DiskMonitor,
    threads: Mutex<usize>,
    slot_freed: Condvar,
}

pub(super) struct ThreadSlot<'a>(&'a GuardedDisk);

impl Drop for ThreadSlot<'_> {
    fn drop(&mut self) {
        *self.0.threads.lock() -= 1;
        self.0.slot_freed.notify_one();
    }
}

impl DiskGate {
    pub fn new(monitor: DiskMonitor) -> DiskGate {
        let disk = GuardedDisk { monitor, threads: Mutex::new(0), slot_freed: Condvar::new() };
        DiskGate(Some(Arc::new(disk)))
    }

    /// Waits for a slot, unless the disk has stalled. A thread must hold only one at a time.
    pub fn enter(&self) -> Result<Option<ThreadSlot<'_>>, Error> {
        let Some(disk) = &self.0 else { return Ok(None) };

        let mut threads = disk.threads.lock();
        while *threads == THREADS_MAX {
            self.check_readable()?;
            disk.slot_freed.wait_for(&mut threads, POLL_INTERVAL);
        }
        *threads += 1;
        Ok(Some(ThreadSlot(disk)))
    }

    /// Runs `write` in a slot, unless the disk has a fault.
    pub fn write<T>(&self, write: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let Some(disk) = &self.0 else { return write() };
        let state = disk.monitor.state();
        if state.is_fault() {
            return Err(unavailable(state));
        }

        let _slot = self.enter()?;
        disk.monitor.note_write();
        let result = write();
        if matches!(result, Err(Error::Io { .. })) {
            disk.monitor.request_probe();
        }
        result
    }

    pub fn note_sync(&self) {
        if let Some(disk) = &self.0 {
            disk.monitor.note_sync();
        }
    }

    pub fn request_probe(&self) {
        if let Some(disk) = &self.0 {
            disk.monitor.request_probe();
        }
    }

    pub fn outages(&self) -> u64 {
        self.0.as_ref().map_or(0, |disk| disk.monitor.outages())
    }

    pub fn check_readable(&self) -> Result<(), Error> {
        match self.0.as_ref().map(|disk| disk.monitor.state()) {
            Some(state) if !state.is_readable() => Err(unavailable(state)),
            _ => Ok(()),
        }
    }

    /// Blocks for a new probe, which tells a fault of the disk from a fault of one file.
    pub fn confirm_readable(&self) -> Result<(), Error> {
        self.check_readable()?;
        if let Some(disk) = &self.0 {
            futures::executor::block_on(disk.monitor.probe_now());
        }
        self.check_readable()
    }

    pub async fn stalled(&self) -> Error {
        let Some(disk) = &self.0 else { return std::future::pending().await };
        unavailable(disk.monitor.wait_for(|state| state == DiskState::Stalled).await)
    }
}

fn unavailable(state: DiskState) -> Error {
    let cause = format!("this coordinator's storage disk {state} (see `lote status`)");
    Error::io("accessing stored files")(io::Error::other(cause))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunks::{ChunkPosition, ChunkStore};
    use std::fs;

    #[test]
    fn a_vanished_disk_is_unavailable_and_never_empty() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("chunks");
        let store = ChunkStore::open(&root).unwrap();
        let store = store.with_disk_monitor(DiskMonitor::start(&root).unwrap());
        let mut group = store.group();
        let id = group.add(b"data", ChunkPosition::Whole).unwrap();
        group.commit().unwrap();
        assert_eq!(store.holds_each(&[id.into()]).unwrap(), [true]);

        fs::rename(&root, folder.path().join("unmounted")).unwrap();

        assert!(store.holds_each(&[id.into()]).is_err());
        assert_eq!(store.read(id).unwrap_err().lacking_chunk(), None);
        let refusal = group.add(b"more", ChunkPosition::Whole).unwrap_err().to_string();
        assert!(refusal.contains("storage disk has failed"), "{refusal}");
    }

    #[test]
    fn no_thread_waits_for_a_slot_of_a_bad_disk() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("chunks");
        fs::create_dir(&root).unwrap();
        let gate = DiskGate::new(DiskMonitor::start(&root).unwrap());
        let mut slots: Vec<_> = (0..THREADS_MAX).map(|_| gate.enter().unwrap()).collect();

        fs::rename(&root, folder.path().join("unmounted")).unwrap();
        assert!(gate.confirm_readable().is_err());
        assert!(gate.enter().is_err());

        slots.pop();
        assert!(gate.enter().is_ok(), "the only copy of a chunk may still be readable");
    }
}
