//! Garbage collection of this coordinator's chunks: single periodic passes, or several in a row
//! when space is needed soon.
//!
//! A pass processes the store in slices: groups of sub-folders with up to [`SLICE_MAX`] chunks. It
//! lists a slice's chunks, then marks the chunks that the state refers to. This bounds memory use,
//! at the cost of reading every file's chunk list once per slice.

use super::super::gc::{ChunkRemoval, Collector, MARGIN_MS, Pace, ScannedChunk, SliceLimits};
use super::super::referenced_chunks;
use super::{ChunkMaintenance, ClockReading, rpc};
use crate::folder_snapshots::free_quota;
use futures::future::join_all;
use lote_shared::chunks::ChunkId;
use lote_shared::chunks::store::AddedChunks;
use lote_types::model::Mib;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum number of chunks listed in memory at once, at about 48 bytes each. A sub-folder with
/// more chunks is only partly scanned.
const SLICE_MAX: usize = 512 * 1024;
/// The number of chunks removed between two pauses.
const REMOVALS_PER_PAUSE: usize = 64;
const REMOVAL_PAUSE: Duration = Duration::from_millis(5);
/// The minimum pause between two passes when space is needed soon.
const COOLDOWN_MIN: Duration = Duration::from_secs(5);
/// How often a pausing pass checks for shutdown.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The totals of one pass.
#[derive(Debug, Default, Clone, Copy)]
struct GcTotals {
    chunks: u64,
    bytes: u64,
    unreferenced: u64,
    unreferenced_bytes: u64,
}

/// The unfinished writes and other conditions that keep chunks from being collected.
#[derive(Debug, Default)]
struct GcBlockers {
    /// The age of the oldest open write.
    oldest_ms: Option<u64>,
    /// The number of coordinators that did not answer.
    silent: usize,
    /// Whether the wall clock has jumped. File timestamps are then unreliable for one grace period.
    has_jumped: bool,
}

/// Returns the pause after work that took `busy`, so that clients get half of the disk's time.
pub(super) fn cooldown(busy: Duration) -> Duration {
    COOLDOWN_MIN.max(busy)
}

/// Runs one pass. With [`Pace::Soon`], runs passes until the unreferenced chunks that the first
/// pass found are gone. `busy` receives the time that the passes took.
pub(super) async fn collect(
    maintenance: &ChunkMaintenance,
    collector: &mut Collector,
    pace: Pace,
    busy: &mut Duration,
) -> Result<(), String> {
    let mut end_ms = None;
    if pace == Pace::Soon {
        delete_unused_snapshots(maintenance).await;

        // Without this wait, a chunk that was just written would be too young for the first pass.
        tokio::time::sleep(Duration::from_millis(MARGIN_MS + 50)).await;
    }

    loop {
        let started_ms = ClockReading::now().monotonic_ms;
        let (totals, blockers) = run_pass(maintenance, collector, pace).await?;
        let now_ms = ClockReading::now().monotonic_ms;
        let elapsed = Duration::from_millis(now_ms - started_ms);
        *busy += elapsed;

        if pace == Pace::Usual || totals.unreferenced == 0 {
            return Ok(());
        }

        let end_ms = *end_ms.get_or_insert(now_ms + collector.grace_ms(pace));
        if started_ms >= end_ms || maintenance.remaining_deferral().is_some() {
            return explain_leftovers(maintenance, &totals, &blockers, collector.grace_ms(pace));
        }

        let next_ms = end_ms.min(now_ms + cooldown(elapsed).as_millis() as u64);
        while ClockReading::now().monotonic_ms < next_ms {
            tokio::time::sleep(SHUTDOWN_POLL_INTERVAL).await;
            if maintenance.is_stopping() {
                return Err("the coordinator is stopping".to_owned());
            }
        }
    }
}

/// The snapshots of deleted jobs would otherwise keep their chunks for a week.
async fn delete_unused_snapshots(maintenance: &ChunkMaintenance) {
    if let Some(engine) = maintenance.inner.storage.backend.engine()
        && let Err(error) = free_quota::delete_all_unused(engine).await
    {
        // The pass can still free the space of files that are deleted already.
        tracing::warn!(%error, "could not delete the snapshots of deleted jobs");
    }
}

/// Returns an error that explains why unreferenced content remains, unless that content is merely
/// too new.
fn explain_leftovers(
    maintenance: &ChunkMaintenance,
    totals: &GcTotals,
    blockers: &GcBlockers,
    grace_ms: u64,
) -> Result<(), String> {
    let size = Mib(totals.unreferenced_bytes.div_ceil(1 << 20));
    let minutes = |duration: Duration| duration.as_secs().div_ceil(60);

    if let Some(remaining) = maintenance.remaining_deferral() {
        return Err(format!(
            "{size} of unreferenced data is kept for {} more min, because a backup may read it",
            minutes(remaining)
        ));
    }

    if blockers.has_jumped {
        return Err(format!(
            "{size} of unreferenced data is kept until the grace period ends, because this \
             coordinator's clock has jumped"
        ));
    }

    if blockers.silent > 0 {
        return Err(format!(
            "{size} of unreferenced data is kept until the grace period ends, because {} of the \
             coordinators did not report which uploads are in progress",
            blockers.silent
        ));
    }

    match blockers.oldest_ms.filter(|age| *age > grace_ms) {
        Some(age) => Err(format!(
            "{size} of unreferenced data is kept, because an upload that began {} min ago is still \
             in progress and may need the data",
            minutes(Duration::from_millis(age))
        )),
        None => Ok(()),
    }
}

/// Finds the age of the oldest unfinished write on any coordinator. A coordinator that does not
/// answer may have sent chunks here, so it is assumed to have a write as old as the grace period.
async fn find_blockers(maintenance: &ChunkMaintenance) -> GcBlockers {
    let peers = (maintenance.inner.peers)().all();
    let query = |peer| rpc::request_oldest_hold(&maintenance.inner.network, peer);
    let answers = join_all(peers.into_iter().map(query)).await;

    let local_age = maintenance.inner.storage.chunks.oldest_hold();
    let mut blockers = GcBlockers {
        oldest_ms: local_age.map(|age| age.as_millis() as u64),
        ..GcBlockers::default()
    };
    for answer in answers {
        let age = match answer {
            Ok(age) => age,
            Err(_) => {
                blockers.silent += 1;
                Some(maintenance.inner.settings.grace.as_millis() as u64)
            }
        };
        blockers.oldest_ms = blockers.oldest_ms.max(age);
    }
    blockers
}

async fn run_pass(
    maintenance: &ChunkMaintenance,
    collector: &mut Collector,
    pace: Pace,
) -> Result<(GcTotals, GcBlockers), String> {
    let mut totals = GcTotals::default();
    let mut blockers = GcBlockers::default();
    let mut next = Some(0_u8);
    let mut listed_additions = AddedChunks::default();

    while let Some(first) = next {
        let now = ClockReading::now();
        blockers = find_blockers(maintenance).await;
        let mut slice = collector.begin(now, pace, blockers.oldest_ms);
        blockers.has_jumped = slice.is_none();
        if maintenance.remaining_deferral().is_some() {
            slice = slice.map(SliceLimits::without_removals);
        }

        let handle = maintenance.clone();
        let (folders, mut scanned) = run_blocking(move || list_slice(&handle, first)).await?;
        listed_additions = maintenance.inner.storage.chunks.added();

        // Bring the local state up to date, because the mark phase must see every acknowledged
        // write.
        let backend = &maintenance.inner.storage.backend;
        let applied = match pace {
            Pace::Usual => backend.linearize().await,
            Pace::Soon => backend.settle().await,
        };
        applied.map_err(|error| error.to_string())?;

        let handle = maintenance.clone();
        scanned = run_blocking(move || mark_referenced(&handle, scanned)).await?;

        for chunk in &scanned {
            totals.chunks += 1;
            totals.bytes += u64::from(chunk.bytes);
            if !chunk.referenced {
                totals.unreferenced += 1;
                totals.unreferenced_bytes += u64::from(chunk.bytes);
            }
        }

        next = folders.end().checked_add(1);
        if let Some(slice) = slice {
            let removals = collector.decide(slice, ClockReading::now(), folders, &scanned);
            let handle = maintenance.clone();
            let (count, bytes) = run_blocking(move || remove(&handle, slice, &removals)).await?;
            totals.unreferenced = totals.unreferenced.saturating_sub(count);
            totals.unreferenced_bytes = totals.unreferenced_bytes.saturating_sub(bytes);
            (totals.chunks, totals.bytes) =
                (totals.chunks.saturating_sub(count), totals.bytes.saturating_sub(bytes));
        }

        maintenance.inner.status.lock().collection.done = totals.chunks;
    }

    let mut status = maintenance.inner.status.lock();
    *maintenance.inner.counted_additions.lock() = listed_additions;
    (status.chunks, status.bytes) = (totals.chunks, totals.bytes);
    (status.unreferenced, status.unreferenced_bytes) =
        (totals.unreferenced, totals.unreferenced_bytes);
    Ok((totals, blockers))
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string()))
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Lists the chunks of as many sub-folders as fit within [`SLICE_MAX`] chunks, sorted by name.
fn list_slice(
    maintenance: &ChunkMaintenance,
    first: u8,
) -> Result<(RangeInclusive<u8>, Vec<ScannedChunk>), String> {
    let mut scanned = Vec::new();
    let mut last = first;
    for byte in first..=255 {
        let count_before = scanned.len();
        let listed = maintenance.inner.storage.chunks.list(byte, |chunk| {
            if scanned.len() < SLICE_MAX {
                let bytes = u32::try_from(chunk.bytes).unwrap_or(u32::MAX);
                scanned.push(ScannedChunk {
                    id: chunk.id,
                    written_ms: unix_ms(chunk.written),
                    bytes,
                    referenced: false,
                });
            }
        });
        listed.map_err(|error| error.to_string())?;

        last = byte;
        // Stop if another sub-folder of the same size would not fit.
        if scanned.len() + (scanned.len() - count_before) > SLICE_MAX {
            break;
        }
    }

    scanned.sort_unstable_by_key(|chunk: &ScannedChunk| chunk.id);
    Ok((first..=last, scanned))
}

/// Marks the chunks in `scanned` that the state refers to.
fn mark_referenced(
    maintenance: &ChunkMaintenance,
    mut scanned: Vec<ScannedChunk>,
) -> Result<Vec<ScannedChunk>, String> {
    if scanned.is_empty() {
        return Ok(scanned);
    }

    let mut mark = |id: ChunkId| {
        if let Ok(index) = scanned.binary_search_by_key(&id, |chunk| chunk.id) {
            scanned[index].referenced = true;
        }
    };

    let storage = &maintenance.inner.storage;
    let is_stopping = || maintenance.is_stopping();
    // Fail the pass if a blob's chunk list is unreadable, because that list could refer to any
    // chunk. Fetched lists are kept, so that later passes do not depend on other coordinators.
    let chunks = storage.chunks.with_keeping();
    referenced_chunks::for_each(&*storage.backend, &chunks, &is_stopping, Err, |chunk, _| {
        mark(chunk.id)
    })
    .map_err(|error| error.to_string())?;
    Ok(scanned)
}

/// Returns the number of removed chunks, and their bytes.
fn remove(
    maintenance: &ChunkMaintenance,
    slice: SliceLimits,
    removals: &[ChunkRemoval],
) -> Result<(u64, u64), String> {
    let mut count = 0;
    let mut bytes = 0;
    for (index, removal) in removals.iter().enumerate() {
        if maintenance.is_stopping()
            || maintenance.remaining_deferral().is_some()
            || !slice.is_valid(ClockReading::now())
        {
            break;
        }

        let before = UNIX_EPOCH + Duration::from_millis(removal.before_ms);
        if maintenance
            .inner
            .storage
            .chunks
            .remove_older(removal.id, before)
            .map_err(|error| error.to_string())?
        {
            count += 1;
            bytes += u64::from(removal.bytes);
            let mut status = maintenance.inner.status.lock();
            status.collected += 1;
            status.collected_bytes += u64::from(removal.bytes);
        }

        if index % REMOVALS_PER_PAUSE == REMOVALS_PER_PAUSE - 1 {
            std::thread::sleep(REMOVAL_PAUSE);
        }
    }

    Ok((count, bytes))
}

#[cfg(test)]
mod tests {
    use super::super::MaintenanceSettings;
    use super::*;
    use crate::api::blob::tests::rig::Rig;
    use crate::chunks::copies_status::CopiesStatus;
    use crate::chunks::peer_coordinators::{LeavingCoordinators, PeerCoordinators};
    use lote_shared::chunks::store::DiskReservation;
    use lote_shared::chunks::{ChunkPosition, Error};
    use lote_shared::network::{Network, NetworkConfig, PeerIdentity};
    use lote_types::protocol::storage::{CoordinatorStorageStatus, MaintenanceKind};
    use std::sync::Arc;

    #[derive(Debug)]
    struct Full;

    impl DiskReservation for Full {
        fn ask(&self, _: u64) -> Result<(), Error> {
            Err(Error::Full("no room".to_owned()))
        }
    }

    async fn until(
        maintenance: &ChunkMaintenance,
        is_so: impl Fn(&CoordinatorStorageStatus) -> bool,
    ) -> CoordinatorStorageStatus {
        for _ in 0..600 {
            let status = maintenance.status();
            if is_so(&status) {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("{:?}", maintenance.status());
    }

    #[actix_rt::test]
    async fn room_that_is_wanted_now_does_not_wait_for_the_next_pass() {
        let rig = Rig::new();
        rig.create("cont").await;
        for name in ["stays", "refused", "asked"] {
            assert_eq!(
                rig.put(&format!("/acct/cont/{name}"), &[], name.as_bytes()).await.status,
                201
            );
        }
        let delete = async |name| {
            assert_eq!(
                rig.send("DELETE", &format!("/acct/cont/{name}"), &[], b"").await.status,
                202
            );
        };
        let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        let network =
            Network::start(NetworkConfig::new(PeerIdentity::ephemeral(), listen)).await.unwrap();
        let settings = MaintenanceSettings {
            every: Duration::from_secs(3_600),
            ..MaintenanceSettings::from_grace(Duration::from_secs(2))
        };
        let chunks = rig.api.storage.chunks.clone();
        let others = Arc::new(PeerCoordinators::default);
        let farewells = LeavingCoordinators::default();
        let storage = rig.api.storage.clone();
        let known = CopiesStatus::open(rig.folder.path());
        let maintenance =
            ChunkMaintenance::new(storage, network, others, farewells, known, settings);
        maintenance.start();

        delete("refused").await;
        let write = || {
            chunks
                .clone()
                .with_disk_reservation(Arc::new(Full))
                .group()
                .add(b"new", ChunkPosition::Whole)
        };
        assert!(matches!(write(), Err(Error::Full(_))));
        until(&maintenance, |status| status.collected == 1 && !status.collection.running).await;

        delete("asked").await;
        maintenance.defer_locally();
        maintenance.begin(MaintenanceKind::Free);
        let status = until(&maintenance, |status| status.collection.trouble.is_some()).await;
        assert!(status.collection.trouble.unwrap().contains("a backup may read it"));
        assert_eq!((status.collected, status.unreferenced, status.chunks), (1, 1, 2));
        maintenance.stop();
    }
}
