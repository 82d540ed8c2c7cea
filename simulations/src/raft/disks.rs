//! A member's simulated storage: a slow log disk that can lose power in the middle of a write,
//! stores that flush late as sled does, and a count of free bytes.
//!
//! A member's other files (its number, snapshots, the name of the current state) are real. They are
//! replaced atomically, so the simulation does not test them.

use super::bug::{self, Bug};
use super::runtime::Process;
use crate::world::Stream;
use lote_coordinator::replication::folder::Folder;
use lote_coordinator::replication::log::simulated::SimulatedDisk;
use lote_coordinator::replication::log::{self, Hand, Log};
use lote_coordinator::replication::{Disks, Error};
use lote_coordinator::store::{self, MemoryStore, Store, Write};
use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// The idle time after which the log writer calls `settle`, as the real log's thread does.
const IDLE: Duration = Duration::from_millis(100);
const SIZE_BYTES: u64 = 1 << 20;

/// The disks of one machine; they outlive its processes.
#[derive(Default)]
pub struct Hardware {
    log: SimulatedDisk,
    /// The handle that drives the writes of the currently open log.
    hand: Option<Hand>,
    stores: BTreeMap<PathBuf, Arc<LaggingStore>>,
    /// Whether the disk is full, as if another program had filled it.
    pub is_full: bool,
    /// Extra delay of every sync.
    pub slow_ms: u64,
}

impl Hardware {
    /// Simulates a power loss, possibly in the middle of a write. The process must already be dead.
    pub fn lose_power(&mut self, chance: &mut Stream) {
        if let Some(hand) = self.hand.take()
            && chance.coin()
        {
            self.log.turn_off_after(chance.below(4));
            hand.write();
        }
        self.log = self.log.crash(&mut ChaCha8Rng::seed_from_u64(chance.number()));
        self.forget_buffers(chance);
    }

    /// Simulates a killed process: writes that have reached the operating system survive.
    pub fn lose_process(&mut self, chance: &mut Stream) {
        self.hand = None;
        self.log = self.log.kill();
        self.forget_buffers(chance);
    }

    fn forget_buffers(&mut self, chance: &mut Stream) {
        for store in self.stores.values_mut() {
            *store = Arc::new(store.after_crash(chance));
        }
    }
}

/// One process's access to its machine's disks.
pub struct Mounted {
    pub hardware: Arc<Mutex<Hardware>>,
    pub process: Process,
    pub chance: Stream,
    pub bug: Option<Bug>,
}

impl fmt::Debug for Mounted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mounted")
    }
}

impl Disks for Mounted {
    fn open_log(&self, folder: &Folder, options: &log::Options) -> Result<Log, Error> {
        // Call this only to create the folder, which other files need. The log itself uses the
        // simulated disk.
        folder.log_disk()?;
        let disk = bug::disk(self.bug, self.hardware.lock().log.clone());
        let (log, hand) = Log::open_by_hand(disk, options)?;
        self.hardware.lock().hand = Some(hand.clone());

        let hardware = self.hardware.clone();
        let mut chance = self.chance.clone();
        self.process.spawn(async move {
            loop {
                if tokio::time::timeout(IDLE, hand.wanted()).await.is_err() {
                    hand.settle();
                    hand.wanted().await;
                }

                // Make 1% of the syncs slow.
                let sync_ms =
                    if chance.chance(10_000) { chance.below(400) } else { chance.below(5) };
                let slow_ms = hardware.lock().slow_ms;
                tokio::time::sleep(Duration::from_millis(sync_ms + slow_ms)).await;
                hand.write();
            }
        });
        Ok(log)
    }

    fn open_store(&self, path: &Path) -> Result<Arc<dyn Store>, store::Error> {
        // A real folder marks that the simulated store exists. If the folder was removed or
        // renamed, the store starts empty.
        let is_new = !path.is_dir();
        std::fs::create_dir_all(path).map_err(|error| store::Error::Io(error.to_string()))?;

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
    lagging: Mutex<Lagging>,
}

#[derive(Debug, Default)]
struct Lagging {
    durable: BTreeMap<Vec<u8>, Vec<u8>>,
    unflushed: Vec<Vec<Write>>,
}

impl Lagging {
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
    fn after_crash(&self, chance: &mut Stream) -> LaggingStore {
        let mut lagging = self.lagging.lock();
        let survive = chance.between(0, lagging.unflushed.len() as u64) as usize;
        lagging.flush(survive);
        let durable = std::mem::take(&mut lagging.durable);

        let live = MemoryStore::new();
        let rows: Vec<Write> =
            durable.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        live.write(&rows).expect("memory takes everything");
        LaggingStore { live, lagging: Mutex::new(Lagging { durable, unflushed: Vec::new() }) }
    }
}

impl Store for LaggingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, store::Error> {
        self.live.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), store::Error> {
        self.live.scan(start, end, each)
    }

    fn write(&self, batch: &[Write]) -> Result<(), store::Error> {
        self.live.write(batch)?;
        self.lagging.lock().unflushed.push(batch.to_vec());
        Ok(())
    }

    fn flush(&self) -> Result<(), store::Error> {
        let mut lagging = self.lagging.lock();
        let all = lagging.unflushed.len();
        lagging.flush(all);
        Ok(())
    }
}
