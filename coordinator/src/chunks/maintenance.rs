//! The maintenance of chunks: background work on every coordinator that keeps the right chunks on
//! its disk.
//!
//! * [`gc_pass`] removes unreferenced chunks ([`super::gc`] decides).
//! * [`repair_pass`] finds chunks with too few copies ([`super::census`] decides), and
//!   [`copy_chunks`] fetches them. Each such pass is also a count, which [`counting`] prepares.
//! * [`verify_pass`] reads all chunks now and then. It sets damaged chunks aside, and repair
//!   replaces them.
//! * [`rpc`] has the requests between coordinators.
//!
//! Each kind of work is a pass over all chunks that repeats after a pause; an operator can start
//! one at once. Apart from copying, a pass uses one thread and pauses often, so that clients'
//! requests go first. A pass stores no progress, because the chunks are on the disk and the
//! references in the state.

mod copy_chunks;
mod counting;
mod gc_pass;
mod repair_pass;
pub mod rpc;
mod verify_pass;

use super::census::{Observation, PassOutcome, PeerEpochs, RETRY_PAUSE_MIN, RepairSchedule};
use super::copies_status::CopiesStatus;
use super::gc::Pace;
use super::lost_files::LossReport;
use super::peer_coordinators::{LeavingCoordinators, PeerCoordinatorsFn};
use crate::chunks::storage::FileStorage;
use crate::clock;
use lote_shared::chunks::store::AddedChunks;
use lote_shared::chunks::{ChunkId, ChunkStore};
use lote_shared::network::Network;
use lote_types::protocol::storage::{
    CoordinatorStorageStatus, CopyRoom, MaintenanceKind, ScanProgress, StorageRequest, StorageSpace,
};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a request to defer collection lasts.
const DEFER_DURATION: Duration = Duration::from_secs(600);
/// How often a request to defer garbage collection is forwarded to the other coordinators.
const DEFER_FORWARD_INTERVAL: Duration = Duration::from_secs(60);

/// A reading of the wall clock and the monotonic clock, in ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    pub monotonic_ms: u64,
    pub wall_ms: u64,
}

impl ClockReading {
    /// Reads the real wall clock, without the tests' offset, because file timestamps come from that
    /// clock.
    fn now() -> ClockReading {
        ClockReading { monotonic_ms: clock::monotonic_ms(), wall_ms: clock::files_ms() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintenanceSettings {
    /// How long a chunk must be unreferenced before it is removed.
    pub grace: Duration,
    /// The pause between two passes of collection, or of repair.
    pub every: Duration,
    /// The pause between two passes of verification.
    pub verify_every: Duration,
    /// After a coordinator has been silent for this long, repair replaces its copies.
    pub silent_max: Duration,
}

/// The default time for which a chunk must be unreferenced before it is removed.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(3_600);

impl Default for MaintenanceSettings {
    fn default() -> MaintenanceSettings {
        MaintenanceSettings::from_grace(DEFAULT_GRACE)
    }
}

impl MaintenanceSettings {
    /// Derives the settings from a grace period. Use a period of a few seconds only in tests: a
    /// write that takes longer than the period from its last chunk to its commit could lose the
    /// chunks that it reused.
    pub fn from_grace(grace: Duration) -> MaintenanceSettings {
        MaintenanceSettings {
            grace,
            every: (grace / 2).clamp(Duration::from_millis(500), Duration::from_secs(1_800)),
            verify_every: Duration::from_secs(7 * 24 * 3_600),
            silent_max: grace.min(Duration::from_secs(600)),
        }
    }
}

/// Runs one coordinator's garbage collection, repair and verification of chunks. Cheap to clone.
#[derive(Clone)]
pub struct ChunkMaintenance {
    inner: Arc<MaintenanceInner>,
}

struct MaintenanceInner {
    storage: FileStorage,
    network: Network,
    peers: PeerCoordinatorsFn,
    leaving: LeavingCoordinators,
    copies: CopiesStatus,
    settings: MaintenanceSettings,
    status: Mutex<CoordinatorStorageStatus>,
    /// The additions to the store that the totals in `status` include. Locked after `status`.
    counted_additions: Mutex<AddedChunks>,
    free_requested: Notify,
    repair_requested: Notify,
    verify_requested: Notify,
    /// Whether an operator waits for verification, which then does not pause.
    is_verify_awaited: AtomicBool,
    stopping: AtomicBool,
    /// Nothing is removed before this time of the monotonic clock, in ms.
    deferred_until_ms: AtomicU64,
    /// When the other coordinators were last asked to defer collection.
    defer_forwarded_ms: Mutex<Option<u64>>,
}

impl std::fmt::Debug for ChunkMaintenance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChunkMaintenance")
            .field("settings", &self.inner.settings)
            .finish_non_exhaustive()
    }
}

impl ChunkMaintenance {
    /// Creates the service. Repair records in `leaving` which leaving coordinators are still
    /// needed, and in `copies_status` whether all files have enough copies.
    pub fn new(
        storage: FileStorage,
        network: Network,
        peers: PeerCoordinatorsFn,
        leaving: LeavingCoordinators,
        copies: CopiesStatus,
        settings: MaintenanceSettings,
    ) -> ChunkMaintenance {
        copies.watch_store(&storage.chunks);
        let status = Mutex::new(CoordinatorStorageStatus {
            damaged: storage.chunks.damaged_count(),
            verification: ScanProgress {
                finished_ms: verify_pass::read_finished_ms(&storage.chunks),
                ..ScanProgress::default()
            },
            ..CoordinatorStorageStatus::default()
        });
        let inner = MaintenanceInner {
            storage,
            network,
            peers,
            leaving,
            copies,
            settings,
            status,
            counted_additions: Mutex::default(),
            free_requested: Notify::new(),
            repair_requested: Notify::new(),
            verify_requested: Notify::new(),
            is_verify_awaited: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            deferred_until_ms: AtomicU64::new(0),
            defer_forwarded_ms: Mutex::new(None),
        };
        ChunkMaintenance { inner: Arc::new(inner) }
    }

    /// Starts the passes, which run until [`ChunkMaintenance::stop`]. Must be called on the runtime
    /// that runs the network.
    pub fn start(&self) {
        self.start_watching(PeerEpochs::new);
    }

    /// Like [`ChunkMaintenance::start`]. A new epoch starts a repair pass. So does a lasting
    /// silence, and with it the wait after which the silent coordinator's copies are replaced.
    pub(crate) fn start_watching(&self, peer_epochs: impl Fn() -> PeerEpochs + Send + 'static) {
        tokio::spawn(self.clone().gc_loop());
        tokio::spawn(self.clone().repair_loop(peer_epochs));
        tokio::spawn(self.clone().verify_loop());
        tokio::spawn(self.clone().damage_loop());
    }

    /// Stops the running passes after about one more chunk.
    pub fn stop(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
        [&self.inner.free_requested, &self.inner.repair_requested, &self.inner.verify_requested]
            .into_iter()
            .for_each(Notify::notify_one);
        self.inner.storage.losses.outdated.notify_one();
    }

    /// Starts a pass at once, or right after the running pass.
    pub fn begin(&self, work: MaintenanceKind) {
        match work {
            MaintenanceKind::Verify => {
                self.inner.is_verify_awaited.store(true, Ordering::Relaxed);
                self.inner.verify_requested.notify_one();
            }
            MaintenanceKind::Repair => self.inner.repair_requested.notify_one(),
            MaintenanceKind::Free => self.inner.free_requested.notify_one(),
        }
    }

    /// Defers collection on this coordinator for a while.
    fn defer_locally(&self) {
        let until =
            ClockReading::now().monotonic_ms.saturating_add(DEFER_DURATION.as_millis() as u64);
        self.inner.deferred_until_ms.fetch_max(until, Ordering::Relaxed);
    }

    /// How much longer collection is deferred on this coordinator.
    fn remaining_deferral(&self) -> Option<Duration> {
        let until = self.inner.deferred_until_ms.load(Ordering::Relaxed);
        let remaining = until.saturating_sub(ClockReading::now().monotonic_ms);
        (remaining > 0).then(|| Duration::from_millis(remaining))
    }

    /// Defers collection on all coordinators, for a reader of an older state such as a backup.
    /// Notifies the others before it returns, at most once a minute.
    pub async fn defer(&self) {
        self.defer_locally();

        let now = ClockReading::now().monotonic_ms;
        {
            let mut forwarded = self.inner.defer_forwarded_ms.lock();
            if forwarded.is_some_and(|forwarded| {
                now.saturating_sub(forwarded) < DEFER_FORWARD_INTERVAL.as_millis() as u64
            }) {
                return;
            }
            *forwarded = Some(now);
        }

        self.notify_others(StorageRequest::Defer).await;
    }

    async fn notify_others(&self, request: StorageRequest) {
        let request = &request;
        let notify = |peer| async move {
            if let Err(error) = rpc::request_once(&self.inner.network, peer, request).await {
                tracing::info!(
                    %peer,
                    %error,
                    ?request,
                    "could not send a storage request to another coordinator"
                );
            }
        };
        futures::future::join_all((self.inner.peers)().all().into_iter().map(notify)).await;
    }

    /// What the last pass of repair has found on no coordinator.
    pub(crate) fn losses(&self) -> Arc<LossReport> {
        self.inner.storage.losses.get()
    }

    /// Whether only coordinators that count as gone may have this chunk.
    pub(crate) fn is_long_unreachable(&self, id: ChunkId) -> bool {
        self.inner.storage.losses.long_unreachable.lock().contains(&id)
    }

    /// The status of maintenance on this coordinator.
    pub fn status(&self) -> CoordinatorStorageStatus {
        let status = self.inner.status.lock();
        let counted = *self.inner.counted_additions.lock();
        let added = self.inner.storage.chunks.added();
        CoordinatorStorageStatus {
            chunks: status.chunks + (added.count - counted.count),
            bytes: status.bytes + (added.bytes - counted.bytes),
            ..status.clone()
        }
    }

    /// The space on this coordinator's disk; `None` if it cannot be measured.
    pub(crate) fn space(&self) -> Option<StorageSpace> {
        let check = self.inner.storage.space.as_ref()?;
        Some(StorageSpace {
            stored_bytes: self.status().bytes,
            spare_bytes: check.last_spare_bytes()?,
            refused_ms: check.last_refusal().map(|at| at.0),
        })
    }

    /// This coordinator's room for copies, as of the last measurement of its disk.
    fn copy_room(&self) -> CopyRoom {
        self.inner.storage.space.as_ref().map_or(CopyRoom::Ample, |check| check.copy_room())
    }

    fn is_stopping(&self) -> bool {
        self.inner.stopping.load(Ordering::Relaxed)
    }

    async fn gc_loop(self) {
        let mut collector = super::gc::Collector::new(self.inner.settings.grace.as_millis() as u64);
        let mut pause = self.inner.settings.every.min(Duration::from_secs(10));
        let mut cooldown = Duration::ZERO;

        loop {
            let refused = async {
                tokio::time::sleep(cooldown).await;
                self.inner.storage.chunks.refused().await;
            };
            let pace = tokio::select! {
                () = self.inner.free_requested.notified() => Pace::Soon,
                () = refused => Pace::Soon,
                () = tokio::time::sleep(pause) => Pace::Usual,
            };
            if self.is_stopping() {
                return;
            }

            let mut busy = Duration::ZERO;
            let work = gc_pass::collect(&self, &mut collector, pace, &mut busy);
            self.run_pass(|status| &mut status.collection, work).await;

            // Pause after an urgent pass. Otherwise repeated uploads to a full disk would cause
            // endless passes that free nothing.
            cooldown = if pace == Pace::Soon { gc_pass::cooldown(busy) } else { Duration::ZERO };
            // Collect soon after a backup has stopped deferring collection.
            let after_backup =
                self.remaining_deferral().map(|remaining| remaining + Duration::from_secs(1));
            pause =
                after_backup.unwrap_or(self.inner.settings.every).min(self.inner.settings.every);
        }
    }

    async fn repair_loop(self, peer_epochs: impl Fn() -> PeerEpochs) {
        let mut schedule =
            RepairSchedule::new(self.inner.network.peer(), self.inner.settings.every);

        loop {
            let is_requested = tokio::select! {
                () = self.inner.repair_requested.notified() => true,
                () = self.inner.copies.ticket_issued().notified() => false,
                () = clock::next_tick(RepairSchedule::POLL_INTERVAL) => false,
            };
            if self.is_stopping() {
                return;
            }

            let peers = (self.inner.peers)();
            let now_ms = clock::monotonic_ms();
            let epochs = peer_epochs();
            let (basis, silent) = self.observe_stores(peers.keepers, epochs);
            let is_count_due = self.is_count_due(&basis).await;
            let observation =
                Observation { peers: &peers, silent, is_requested, is_count_due, now_ms };
            if !schedule.should_begin(observation) {
                continue;
            }

            let leaving = peers.leaving.clone();
            self.begin_count(basis).await;
            let started_at = clock::monotonic();
            let mut copy_time = Duration::ZERO;
            let unreachable_since = &mut schedule.unreachable_since;
            let work = repair_pass::pass(&self, peers, unreachable_since, &mut copy_time);
            let has_succeeded = self.run_pass(|status| &mut status.repair, work).await;

            let outcome = PassOutcome {
                has_succeeded,
                report: self.inner.copies.get(),
                is_departure_pending: !self.inner.leaving.may_all_leave(&leaving),
                scan_time: clock::monotonic().saturating_sub(started_at + copy_time),
            };
            if schedule.end_pass(outcome) {
                let this = self.clone();
                let request = StorageRequest::Begin(MaintenanceKind::Repair);
                tokio::spawn(async move { this.notify_others(request).await });
            }
        }
    }

    async fn verify_loop(self) {
        let every = self.inner.settings.verify_every;
        let finished_ms = self.inner.status.lock().verification.finished_ms;
        let mut pause = verify_pass::first_pause(every, finished_ms, clock::wall().0);

        loop {
            let request = self.inner.verify_requested.notified();
            let is_requested = tokio::time::timeout(pause, request).await.is_ok();
            if self.is_stopping() {
                return;
            }

            let pass = verify_pass::pass(&self, is_requested);
            self.run_pass(|status| &mut status.verification, pass).await;
            if is_requested {
                // Verification reads the chunks that exist. Only repair finds those that are gone.
                self.begin(MaintenanceKind::Repair);
            }
            pause = every;
        }
    }

    /// Starts repair when a chunk has gone bad or has recovered, or the list of losses is outdated.
    /// All coordinators take part, because the chunk's hash decides which of them makes the copy.
    async fn damage_loop(self) {
        let storage = &self.inner.storage;
        loop {
            tokio::select! {
                () = storage.chunks.quarantined() => {}
                () = storage.losses.outdated.notified() => {}
            }
            if self.is_stopping() {
                return;
            }

            self.inner.copies.recent_damage();
            let count = |store: &ChunkStore| store.check_readable().map(|()| store.damaged_count());
            if let Ok(damaged) = storage.chunks.run_blocking(count).await {
                self.inner.status.lock().damaged = damaged;
            }
            self.begin(MaintenanceKind::Repair);
            self.notify_others(StorageRequest::Begin(MaintenanceKind::Repair)).await;
            tokio::time::sleep(RETRY_PAUSE_MIN).await;
        }
    }

    /// Runs a pass and records its status. Returns whether the pass ended without an error.
    async fn run_pass(
        &self,
        select_progress: impl Fn(&mut CoordinatorStorageStatus) -> &mut ScanProgress,
        work: impl Future<Output = Result<(), String>>,
    ) -> bool {
        {
            let mut status = self.inner.status.lock();
            let pass = select_progress(&mut status);
            (pass.running, pass.done, pass.started_ms) = (true, 0, Some(clock::wall().0));
        }

        let store = &self.inner.storage.chunks;
        if let Err(error) = store.check_readable() {
            return self.record_end(&select_progress, Err(error.to_string()));
        }

        let mut work = pin!(work);
        let result = match store.unless_stalled(&mut work).await {
            Ok(result) => result,
            Err(error) => {
                // Release a command that waits for the pass, but never run two passes at once.
                self.record_end(&select_progress, Err(error.to_string()));
                work.await
            }
        };
        self.record_end(&select_progress, result)
    }

    fn record_end(
        &self,
        select_progress: impl Fn(&mut CoordinatorStorageStatus) -> &mut ScanProgress,
        result: Result<(), String>,
    ) -> bool {
        let mut status = self.inner.status.lock();
        let pass = select_progress(&mut status);
        pass.running = false;
        pass.trouble = result.err();
        match &pass.trouble {
            None => {
                pass.finished_ms = Some(clock::wall().0);
                pass.total = pass.done;
                true
            }
            Some(trouble) => {
                tracing::info!(
                    trouble,
                    "a storage maintenance pass did not finish; the next pass will continue the \
                     work"
                );
                false
            }
        }
    }
}
