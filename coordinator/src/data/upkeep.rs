//! The upkeep of chunks: background work on every coordinator that keeps the right chunks on its
//! disk.
//!
//! * [`collecting`] removes unreferenced chunks ([`super::collect`] decides).
//! * [`repairing`] finds chunks with too few copies ([`super::repair`] decides), and [`copying`]
//!   fetches them.
//! * [`verifying`] reads all chunks now and then. It sets damaged chunks aside, and repair replaces
//!   them.
//! * [`asking`] has the requests between coordinators.
//!
//! Each kind of work is a pass over all chunks that repeats after a pause; an operator can start
//! one at once. Apart from copying, a pass uses one thread and pauses often, so that clients'
//! requests go first. A pass stores no progress, because the chunks are on the disk and the
//! references in the state.

pub mod asking;
mod collecting;
mod copying;
mod repairing;
mod verifying;

use super::collect::Pace;
use super::copies::CopiesStatus;
use super::others::{Farewells, Others, Roll};
use crate::clock;
use crate::data::storage::Storage;
use lote_shared::network::{Network, PeerId};
use lote_types::protocol::storage::{Pass, Request, Status, Work};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How often repair checks for membership changes between passes.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Minimum pause between repair passes while copies are missing or a coordinator does not answer.
const AGAIN_SOON: Duration = Duration::from_secs(1);
/// Maximum pause between repair passes while copies are missing or a coordinator does not answer,
/// unless a pass itself takes longer.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// The pause between repair passes while a coordinator waits for repair before it can leave the
/// cluster.
const WAITED_FOR: Duration = Duration::from_secs(1);

/// How long a request to defer collection lasts.
const DEFERRED: Duration = Duration::from_secs(600);
/// How often a request to defer garbage collection is forwarded to the other coordinators.
const TELL_EVERY: Duration = Duration::from_secs(60);

/// A reading of the wall clock and the monotonic clock, in ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clock {
    pub monotonic_ms: u64,
    pub wall_ms: u64,
}

impl Clock {
    /// Reads the real wall clock, without the tests' offset, because file timestamps come from that
    /// clock.
    fn now() -> Clock {
        Clock { monotonic_ms: clock::monotonic_ms(), wall_ms: clock::files_ms() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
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
pub const GRACE: Duration = Duration::from_secs(3_600);

impl Default for Settings {
    fn default() -> Settings {
        Settings::of_grace(GRACE)
    }
}

impl Settings {
    /// Derives the settings from a grace period. Use a period of a few seconds only in tests: a
    /// write that takes longer than the period from its last chunk to its commit could lose the
    /// chunks that it reused.
    pub fn of_grace(grace: Duration) -> Settings {
        Settings {
            grace,
            every: (grace / 2).clamp(Duration::from_millis(500), Duration::from_secs(1_800)),
            verify_every: Duration::from_secs(7 * 24 * 3_600),
            silent_max: grace.min(Duration::from_secs(600)),
        }
    }
}

/// Runs one coordinator's garbage collection, repair and verification of chunks. Cheap to clone.
#[derive(Clone)]
pub struct Upkeep {
    inner: Arc<Inner>,
}

struct Inner {
    storage: Storage,
    network: Network,
    others: Roll,
    farewells: Farewells,
    known: CopiesStatus,
    settings: Settings,
    status: Mutex<Status>,
    free: Notify,
    repair: Notify,
    verify: Notify,
    stopping: AtomicBool,
    /// Nothing is removed before this time of the monotonic clock, in ms.
    deferred_ms: AtomicU64,
    /// When the other coordinators were last asked to defer collection.
    told_ms: Mutex<Option<u64>>,
}

/// Returns the pause after a repair pass that scanned for `took` and found work. `in_vain` counts
/// consecutive passes without progress. So repair scans half of the time while other coordinators
/// make copies, and backs off while one is down.
fn rest(took: Duration, in_vain: u32) -> Duration {
    took.max(AGAIN_SOON).saturating_mul(1 << in_vain.min(10)).min(took.max(AGAIN_AFTER))
}

impl std::fmt::Debug for Upkeep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upkeep").field("settings", &self.inner.settings).finish_non_exhaustive()
    }
}

impl Upkeep {
    /// Creates the upkeep. Repair records in `farewells` which leaving coordinators are still
    /// needed, and in `known` whether all files have enough copies.
    pub fn new(
        storage: Storage,
        network: Network,
        others: Roll,
        farewells: Farewells,
        known: CopiesStatus,
        settings: Settings,
    ) -> Upkeep {
        let status =
            Mutex::new(Status { damaged: storage.chunks.damaged_count(), ..Status::default() });
        let inner = Inner {
            storage,
            network,
            others,
            farewells,
            known,
            settings,
            status,
            free: Notify::new(),
            repair: Notify::new(),
            verify: Notify::new(),
            stopping: AtomicBool::new(false),
            deferred_ms: AtomicU64::new(0),
            told_ms: Mutex::new(None),
        };
        Upkeep { inner: Arc::new(inner) }
    }

    /// Starts the passes, which run until [`Upkeep::stop`]. Must be called on the runtime that runs
    /// the network.
    pub fn start(&self) {
        tokio::spawn(self.clone().collect());
        tokio::spawn(self.clone().repair());
        tokio::spawn(self.clone().verify());
    }

    /// Stops the running passes after about one more chunk.
    pub fn stop(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
        [&self.inner.free, &self.inner.repair, &self.inner.verify]
            .into_iter()
            .for_each(Notify::notify_one);
    }

    /// Starts a pass at once, or right after the running pass.
    pub fn begin(&self, work: Work) {
        match work {
            Work::Verify => self.inner.verify.notify_one(),
            Work::Repair => self.inner.repair.notify_one(),
            Work::Free => self.inner.free.notify_one(),
        }
    }

    /// Defers collection on this coordinator for a while.
    fn defer_here(&self) {
        let until = Clock::now().monotonic_ms.saturating_add(DEFERRED.as_millis() as u64);
        self.inner.deferred_ms.fetch_max(until, Ordering::Relaxed);
    }

    /// How much longer collection is deferred on this coordinator.
    fn deferred(&self) -> Option<Duration> {
        let until = self.inner.deferred_ms.load(Ordering::Relaxed);
        let left = until.saturating_sub(Clock::now().monotonic_ms);
        (left > 0).then(|| Duration::from_millis(left))
    }

    /// Defers collection on all coordinators, for a reader of an older state such as a backup.
    /// Notifies the others before it returns, at most once a minute.
    pub async fn defer(&self) {
        self.defer_here();

        let now = Clock::now().monotonic_ms;
        {
            let mut told = self.inner.told_ms.lock();
            if told.is_some_and(|told| now.saturating_sub(told) < TELL_EVERY.as_millis() as u64) {
                return;
            }
            *told = Some(now);
        }

        let others = (self.inner.others)().all();
        let tell = |peer| asking::ask(&self.inner.network, peer, &Request::Defer);
        for (peer, told) in others
            .iter()
            .zip(futures::future::join_all(others.iter().map(|peer| tell(*peer))).await)
        {
            if let Err(error) = told {
                tracing::info!(%peer, %error, "could not tell a coordinator about the running backup");
            }
        }
    }

    /// The status of upkeep on this coordinator.
    pub fn status(&self) -> Status {
        self.inner.status.lock().clone()
    }

    fn is_stopping(&self) -> bool {
        self.inner.stopping.load(Ordering::Relaxed)
    }

    async fn collect(self) {
        let mut collector =
            super::collect::Collector::new(self.inner.settings.grace.as_millis() as u64);
        let mut pause = self.inner.settings.every.min(Duration::from_secs(10));
        let mut rest = Duration::ZERO;

        loop {
            let refused = async {
                tokio::time::sleep(rest).await;
                self.inner.storage.chunks.refused().await;
            };
            let pace = tokio::select! {
                () = self.inner.free.notified() => Pace::Soon,
                () = refused => Pace::Soon,
                () = tokio::time::sleep(pause) => Pace::Usual,
            };
            if self.is_stopping() {
                return;
            }

            let mut busy = Duration::ZERO;
            let work = collecting::collect(&self, &mut collector, pace, &mut busy);
            self.pass(|status| &mut status.collection, work).await;

            // Pause after an urgent pass. Otherwise repeated uploads to a full disk would cause
            // endless passes that free nothing.
            rest = if pace == Pace::Soon { collecting::rest(busy) } else { Duration::ZERO };
            // Collect soon after a backup has stopped deferring collection.
            let after_backup = self.deferred().map(|left| left + Duration::from_secs(1));
            pause =
                after_backup.unwrap_or(self.inner.settings.every).min(self.inner.settings.every);
        }
    }

    async fn repair(self) {
        let mut silence = super::repair::Silence::default();
        let mut members: Option<Others> = None;
        let mut pause = Duration::ZERO;
        let mut rested = Duration::ZERO;
        let mut missing = u64::MAX;
        let mut in_vain = 0;

        loop {
            let asked =
                tokio::time::timeout(LOOK_EVERY, self.inner.repair.notified()).await.is_ok();
            if self.is_stopping() {
                return;
            }

            rested += LOOK_EVERY;
            let now = (self.inner.others)();
            if !asked && rested < pause && members.as_ref() == Some(&now) {
                continue;
            }

            members = Some(now.clone());
            rested = Duration::ZERO;
            let farewells = &self.inner.farewells;
            let may_go = |peer: &PeerId| farewells.needed(*peer) == Some(0);
            let leaving = now.leaving.clone();
            let own_leaves = now.own_leaves;
            let began = clock::monotonic();
            let mut copying = Duration::ZERO;

            let work = repairing::pass(&self, now, &mut silence, &mut copying);
            let ended = self.pass(|status| &mut status.repair, work).await;

            let every = self.inner.settings.every;
            let copies = self.inner.known.get();
            let is_done = ended && (copies.are_whole || own_leaves);
            in_vain = if is_done || copies.missing < missing { 0 } else { in_vain + 1 };
            missing = if is_done { u64::MAX } else { copies.missing };
            pause = match is_done {
                _ if !leaving.iter().all(may_go) => every.min(WAITED_FOR),
                true => every,
                false => {
                    every.min(rest(clock::monotonic().saturating_sub(began + copying), in_vain))
                }
            };
        }
    }

    async fn verify(self) {
        let mut asked = false;
        loop {
            if !asked {
                let pause = self.inner.settings.verify_every;
                asked = tokio::time::timeout(pause, self.inner.verify.notified()).await.is_ok();
            }
            if self.is_stopping() {
                return;
            }

            let found = self.inner.status.lock().damaged;
            let pass = verifying::pass(&self, std::mem::take(&mut asked));
            self.pass(|status| &mut status.verification, pass).await;
            if self.inner.status.lock().damaged > found {
                self.begin(Work::Repair);
            }
        }
    }

    /// Runs a pass and records its status. Returns whether the pass ended without an error.
    async fn pass(
        &self,
        of: impl Fn(&mut Status) -> &mut Pass,
        work: impl Future<Output = Result<(), String>>,
    ) -> bool {
        {
            let mut status = self.inner.status.lock();
            let pass = of(&mut status);
            (pass.running, pass.done, pass.started_ms) = (true, 0, Some(clock::wall().0));
        }

        let result = work.await;
        let mut status = self.inner.status.lock();
        let pass = of(&mut status);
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
                    "chunk upkeep did not finish its pass; the next pass continues"
                );
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repair_looks_again_soon_and_ever_less_often_if_nothing_changes() {
        let ms = Duration::from_millis;
        for (took, in_vain, expected) in [
            (50, 0, 1_000),
            (50, 3, 8_000),
            (50, u32::MAX, 60_000),
            (5_000, 0, 5_000),
            (5_000, 9, 60_000),
            (600_000, 0, 600_000),
            (600_000, 9, 600_000),
        ] {
            assert_eq!(rest(ms(took), in_vain), ms(expected), "{took} ms, {in_vain}");
        }
    }
}
