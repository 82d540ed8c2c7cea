//! A member's simulated storage: a slow log disk that can lose power in the middle of a write,
//! stores that flush late as sled does, and a count of free bytes.
//!
//! A member's other files (its number, snapshots, the name of the current state) are real. They are
//! replaced atomically, so the simulation does not test them.

use super::planted_bugs::{self, Bug};
use super::runtime::RaftProcess;
use crate::world::RandomStream;
use lote_coordinator::replication::data_dir::CoordinatorDataDir;
use lote_coordinator::replication::data_dir::log;
use lote_coordinator::replication::data_dir::log::simulated::SimulatedDisk;
use lote_coordinator::replication::data_dir::log::{ManualWriter, RaftLog};
use lote_coordinator::replication::{Disks, Error};
use lote_coordinator::sled_store::{self, MemoryStore, RowStore, RowWrite};
use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// The idle time after which the log writer calls `sync_all`, as the real log's thread does.
const IDLE_DELAY: Duration = Duration::from_millis(100);
/// Half of this is free. A member writes a snapshot only with several MiB to spare.
const SIZE_BYTES: u64 = 32 << 20;

/// The disks of one machine; they outlive its processes.
#[derive(Default)]
pub struct DiskHardware {
    log: SimulatedDisk,
    /// The writer of the currently open log.
    writer: Option<ManualWriter>,
    stores: BTreeMap<PathBuf, Arc<LaggingStore>>,
    /// Whether the disk is full, as if another program had filled it.
    pub is_full: bool,
    /// Extra delay of every sync.
    pub slow_ms: u64,
}

impl DiskHardware {
    /// Simulates a power loss, possibly in the middle of a write. The process must already be dead.
    pub fn lose_power(&mut self, rng: &mut RandomStream) {
        if let Some(writer) = self.writer.take()
            && rng.coin()
        {
            self.log.turn_off_after(rng.below(4));
            writer.write();
        }
        self.log = self.log.crash(&mut ChaCha8Rng::seed_from_u64(rng.number()));
        self.forget_buffers(rng);
    }

    /// Simulates a killed process: writes that have reached the operating system survive.
    pub fn lose_process(&mut self, rng: &mut RandomStream) {
        self.writer = None;
        self.log = self.log.kill();
        self.forget_buffers(rng);
    }

    fn forget_buffers(&mut self, rng: &mut RandomStream) {
        for store in self.stores.values_mut() {
            *store = Arc::new(store.after_crash(rng));
        }
    }
}

/// One process's access to its machine's disks.
pub struct MountedDisks {
    pub hardware: Arc<Mutex<DiskHardware>>,
    pub process: RaftProcess,
    pub rng: RandomStream,
    pub bug: Option<Bug>,
}

impl fmt::Debug for MountedDisks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mounted")
    }
}

impl Disks for MountedDisks {
    fn open_log(
        &self,
        data_dir: &CoordinatorDataDir,
        options: &log::LogOptions,
    ) -> Result<RaftLog, Error> {
        // Call this only to create the folder, which other files need. The log itself uses the
        // simulated disk.
        data_dir.log_disk()?;
        let disk = planted_bugs::wrap_disk(self.bug, self.hardware.lock().log.clone());
        let (log, writer) = RaftLog::open_manual(disk, options)?;
        self.hardware.lock().writer = Some(writer.clone());

        let hardware = self.hardware.clone();
        let mut rng = self.rng.clone();
        self.process.spawn(async move {
            loop {
                if tokio::time::timeout(IDLE_DELAY, writer.wait_for_request()).await.is_err() {
                    writer.sync_all();
                    writer.wait_for_request().await;
                }

                // Make 1% of the syncs slow.
                let sync_ms = if rng.chance(10_000) { rng.below(400) } else { rng.below(5) };
                let slow_ms = hardware.lock().slow_ms;
                tokio::time::sleep(Duration::from_millis(sync_ms + slow_ms)).await;
                writer.write();
            }
        });
        Ok(log)
    }

    fn open_store(&self, path: &Path) -> Result<Arc<dyn RowStore>, sled_store::Error> {
        // A real folder marks that the simulated store exists. If the folder was removed or
        // renamed, the store starts empty.
        let is_new = !path.is_dir();
        std::fs::create_dir_all(path).map_err(|error| sled_store::Error::Io(error.to_string()))?;

        let stores = &mut self.hardware.lock().stores;
        if is_new {
            stores.remove(path);
        }
        Ok(stores.entry(path.to_owned()).or_default().clone())
    }

    fn measure(&self, _: &Path) -> io::Result<(u64, u64)> {
        Ok((if self.hardware.lock().is_full { 0 } else { SIZE_BYTES / 2 }, SIZE_BYTES))
    }
}

/// A store that, after a crash, keeps the flushed batches and a prefix of the unflushed batches.
#[derive(Debug, Default)]
struct LaggingStore {
    live: MemoryStore,
    flush_state: Mutex<FlushState>,
}

#[derive(Debug, Default)]
struct FlushState {
    durable: BTreeMap<Vec<u8>, Vec<u8>>,
    unflushed: Vec<Vec<RowWrite>>,
}

impl FlushState {
    fn flush(&mut self, batches: usize) {
        for (key, value) in self.unflushed.drain(..batches).flatten() {
            match value {
                Some(value) => self.durable.insert(key, value),
                None => self.durable.remove(&key),
            };
        }
    }
}

impl LaggingStore {
    fn after_crash(&self, rng: &mut RandomStream) -> LaggingStore {
        let mut flush_state = self.flush_state.lock();
        let surviving_batches = rng.between(0, flush_state.unflushed.len() as u64) as usize;
        flush_state.flush(surviving_batches);
        let durable = std::mem::take(&mut flush_state.durable);

        let live = MemoryStore::new();
        let rows: Vec<RowWrite> =
            durable.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        live.write(&rows).expect("memory takes everything");
        LaggingStore {
            live,
            flush_state: Mutex::new(FlushState { durable, unflushed: Vec::new() }),
        }
    }
}

impl RowStore for LaggingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, sled_store::Error> {
        self.live.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), sled_store::Error> {
        self.live.scan(start, end, each)
    }

    fn write(&self, batch: &[RowWrite]) -> Result<(), sled_store::Error> {
        self.live.write(batch)?;
        self.flush_state.lock().unflushed.push(batch.to_vec());
        Ok(())
    }

    fn flush(&self) -> Result<(), sled_store::Error> {
        let mut flush_state = self.flush_state.lock();
        let batches = flush_state.unflushed.len();
        flush_state.flush(batches);
        Ok(())
    }
}
