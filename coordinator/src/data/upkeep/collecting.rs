//! Garbage collection of this coordinator's chunks: single periodic passes, or several in a row
//! when space is needed soon.
//!
//! A pass processes the store in slices: groups of sub-folders with up to [`SLICE_MAX`] chunks. It
//! lists a slice's chunks, then marks the chunks that the state refers to. This bounds memory use,
//! at the cost of reading every file's chunk list once per slice.

use super::super::collect::{Collector, MARGIN_MS, Pace, Removal, ScannedChunk, Slice};
use super::super::references;
use super::{Clock, Upkeep, asking};
use futures::future::join_all;
use lote_shared::chunks::ChunkId;
use lote_types::model::Mib;
use lote_types::protocol::storage::{Request, Response};
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum number of chunks listed in memory at once, at about 48 bytes each. A sub-folder with
/// more chunks is only partly scanned.
const SLICE_MAX: usize = 512 * 1024;
/// The number of chunks removed between two pauses.
const BREATH: usize = 64;
const PAUSE: Duration = Duration::from_millis(5);
/// The minimum pause between two passes when space is needed soon.
const REST: Duration = Duration::from_secs(5);
/// How often a pausing pass checks for shutdown.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A coordinator counts as silent if it does not report the age of its open writes within this
/// time.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The totals of one pass.
#[derive(Debug, Default, Clone, Copy)]
struct Sum {
    chunks: u64,
    bytes: u64,
    unreferenced: u64,
    unreferenced_bytes: u64,
}

/// The unfinished writes and other conditions that keep chunks from being collected.
#[derive(Debug, Default)]
struct Held {
    /// The age of the oldest open write.
    oldest_ms: Option<u64>,
    /// The number of coordinators that did not answer.
    silent: usize,
    /// Whether the wall clock has jumped. File timestamps are then unreliable for one grace period.
    has_jumped: bool,
}

/// Returns the pause after work that took `busy`, so that clients get half of the disk's time.
pub(super) fn rest(busy: Duration) -> Duration {
    REST.max(busy)
}

/// Runs one pass. With [`Pace::Soon`], runs passes until the unreferenced chunks that the first
/// pass found are gone. `busy` receives the time that the passes took.
pub(super) async fn collect(
    upkeep: &Upkeep,
    collector: &mut Collector,
    pace: Pace,
    busy: &mut Duration,
) -> Result<(), String> {
    let mut end_ms = None;
    if pace == Pace::Soon {
        // Without this wait, a chunk that was just written would be too young for the first pass.
        tokio::time::sleep(Duration::from_millis(MARGIN_MS + 50)).await;
    }

    loop {
        let began_ms = Clock::now().monotonic_ms;
        let (sum, held) = pass(upkeep, collector, pace).await?;
        let now_ms = Clock::now().monotonic_ms;
        let took = Duration::from_millis(now_ms - began_ms);
        *busy += took;

        if pace == Pace::Usual || sum.unreferenced == 0 {
            return Ok(());
        }

        let end_ms = *end_ms.get_or_insert(now_ms + collector.grace_ms(pace));
        if began_ms >= end_ms || upkeep.deferred().is_some() {
            return kept(upkeep, &sum, &held, collector.grace_ms(pace));
        }

        let next_ms = end_ms.min(now_ms + rest(took).as_millis() as u64);
        while Clock::now().monotonic_ms < next_ms {
            tokio::time::sleep(LOOK_EVERY).await;
            if upkeep.is_stopping() {
                return Err("the coordinator stops".to_owned());
            }
        }
    }
}

/// Returns an error that explains why unreferenced content remains, unless that content is merely
/// too new.
fn kept(upkeep: &Upkeep, sum: &Sum, held: &Held, grace_ms: u64) -> Result<(), String> {
    let size = Mib(sum.unreferenced_bytes.div_ceil(1 << 20));
    let minutes = |duration: Duration| duration.as_secs().div_ceil(60);

    if let Some(left) = upkeep.deferred() {
        return Err(format!(
            "{size} that nothing refers to stay for {} more min, as a backup may read them",
            minutes(left)
        ));
    }

    if held.has_jumped {
        return Err(format!(
            "{size} that nothing refers to stay for the grace period, as the clock here has jumped"
        ));
    }

    if held.silent > 0 {
        return Err(format!(
            "{size} that nothing refers to stay for the grace period: {} coordinator(s) do not \
             say what is being written",
            held.silent
        ));
    }

    match held.oldest_ms.filter(|age| *age > grace_ms) {
        Some(age) => Err(format!(
            "{size} that nothing refers to stay until an upload ends that began {} min ago, as it \
             may need them",
            minutes(Duration::from_millis(age))
        )),
        None => Ok(()),
    }
}

/// Finds the age of the oldest unfinished write on any coordinator. A coordinator that does not
/// answer may have sent chunks here, so it is assumed to have a write as old as the grace period.
async fn held_anywhere(upkeep: &Upkeep) -> Held {
    let others = (upkeep.inner.others)().all();
    let ask = |peer| {
        let asked = asking::ask(&upkeep.inner.network, peer, &Request::OldestHold);
        tokio::time::timeout(ANSWER_WITHIN, asked)
    };
    let answers = join_all(others.into_iter().map(ask)).await;

    let own = upkeep.inner.storage.chunks.oldest_hold();
    let mut held = Held { oldest_ms: own.map(|age| age.as_millis() as u64), ..Held::default() };
    for answer in answers {
        let age = match answer {
            Ok(Ok(Response::OldestHold(age))) => age,
            _ => {
                held.silent += 1;
                Some(upkeep.inner.settings.grace.as_millis() as u64)
            }
        };
        held.oldest_ms = held.oldest_ms.max(age);
    }
    held
}

async fn pass(
    upkeep: &Upkeep,
    collector: &mut Collector,
    pace: Pace,
) -> Result<(Sum, Held), String> {
    let mut sum = Sum::default();
    let mut held = Held::default();
    let mut next = Some(0_u8);

    while let Some(first) = next {
        let now = Clock::now();
        held = held_anywhere(upkeep).await;
        let mut slice = collector.begin(now, pace, held.oldest_ms);
        held.has_jumped = slice.is_none();
        if upkeep.deferred().is_some() {
            slice = slice.map(Slice::sparing);
        }

        let work = upkeep.clone();
        let (folders, mut found) = blocking(move || list(&work, first)).await?;

        // Bring the local state up to date, because the mark phase must see every acknowledged
        // write.
        let backend = &upkeep.inner.storage.backend;
        let applied = match pace {
            Pace::Usual => backend.linearize().await,
            Pace::Soon => backend.settle().await,
        };
        applied.map_err(|error| error.to_string())?;

        let work = upkeep.clone();
        found = blocking(move || mark(&work, found)).await?;

        for chunk in &found {
            sum.chunks += 1;
            sum.bytes += u64::from(chunk.bytes);
            if !chunk.referenced {
                sum.unreferenced += 1;
                sum.unreferenced_bytes += u64::from(chunk.bytes);
            }
        }

        next = folders.end().checked_add(1);
        if let Some(slice) = slice {
            let removals = collector.decide(slice, Clock::now(), folders, &found);
            let work = upkeep.clone();
            let (count, bytes) = blocking(move || remove(&work, slice, &removals)).await?;
            sum.unreferenced = sum.unreferenced.saturating_sub(count);
            sum.unreferenced_bytes = sum.unreferenced_bytes.saturating_sub(bytes);
            (sum.chunks, sum.bytes) =
                (sum.chunks.saturating_sub(count), sum.bytes.saturating_sub(bytes));
        }

        upkeep.inner.status.lock().collection.done = sum.chunks;
    }

    let mut status = upkeep.inner.status.lock();
    (status.chunks, status.bytes) = (sum.chunks, sum.bytes);
    (status.unreferenced, status.unreferenced_bytes) = (sum.unreferenced, sum.unreferenced_bytes);
    Ok((sum, held))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string()))
}

fn ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Lists the chunks of as many sub-folders as fit within [`SLICE_MAX`] chunks, sorted by name.
fn list(upkeep: &Upkeep, first: u8) -> Result<(RangeInclusive<u8>, Vec<ScannedChunk>), String> {
    let mut found = Vec::new();
    let mut last = first;
    for byte in first..=255 {
        let before = found.len();
        let listed = upkeep.inner.storage.chunks.list(byte, |chunk| {
            if found.len() < SLICE_MAX {
                let bytes = u32::try_from(chunk.bytes).unwrap_or(u32::MAX);
                found.push(ScannedChunk {
                    id: chunk.id,
                    written_ms: ms(chunk.written),
                    bytes,
                    referenced: false,
                });
            }
        });
        listed.map_err(|error| error.to_string())?;

        last = byte;
        // Stop if another sub-folder of the same size would not fit.
        if found.len() + (found.len() - before) > SLICE_MAX {
            break;
        }
    }

    found.sort_unstable_by_key(|chunk: &ScannedChunk| chunk.id);
    Ok((first..=last, found))
}

/// Marks the chunks in `found` that the state refers to.
fn mark(upkeep: &Upkeep, mut found: Vec<ScannedChunk>) -> Result<Vec<ScannedChunk>, String> {
    if found.is_empty() {
        return Ok(found);
    }

    let mut each = |id: ChunkId| {
        if let Ok(at) = found.binary_search_by_key(&id, |chunk| chunk.id) {
            found[at].referenced = true;
        }
    };

    let storage = &upkeep.inner.storage;
    let stopping = || upkeep.is_stopping();
    // Fail the pass if a blob's chunk list is unreadable, because that list could refer to any
    // chunk.
    references::for_each(&*storage.backend, &storage.chunks, &stopping, Err, |id, _| each(id))
        .map_err(|error| error.to_string())?;
    Ok(found)
}

/// Returns the number of removed chunks, and their bytes.
fn remove(upkeep: &Upkeep, slice: Slice, removals: &[Removal]) -> Result<(u64, u64), String> {
    let mut count = 0;
    let mut bytes = 0;
    for (at, removal) in removals.iter().enumerate() {
        if upkeep.is_stopping() || upkeep.deferred().is_some() || !slice.stands(Clock::now()) {
            break;
        }

        let before = UNIX_EPOCH + Duration::from_millis(removal.before_ms);
        if upkeep
            .inner
            .storage
            .chunks
            .remove_older(removal.id, before)
            .map_err(|error| error.to_string())?
        {
            count += 1;
            bytes += u64::from(removal.bytes);
            let mut status = upkeep.inner.status.lock();
            status.collected += 1;
            status.collected_bytes += u64::from(removal.bytes);
        }

        if at % BREATH == BREATH - 1 {
            std::thread::sleep(PAUSE);
        }
    }

    Ok((count, bytes))
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;
    use crate::api::blob::test_rig::Rig;
    use crate::data::copies::CopiesStatus;
    use crate::data::others::{Farewells, Others};
    use lote_shared::chunks::store::Room;
    use lote_shared::chunks::{Error, Position};
    use lote_shared::network::{Config, Identity, Network};
    use lote_types::protocol::storage::{Status, Work};
    use std::sync::Arc;

    #[derive(Debug)]
    struct Full;

    impl Room for Full {
        fn ask(&self, _: u64) -> Result<(), Error> {
            Err(Error::Full("no room".to_owned()))
        }
    }

    async fn until(upkeep: &Upkeep, is_so: impl Fn(&Status) -> bool) -> Status {
        for _ in 0..600 {
            let status = upkeep.status();
            if is_so(&status) {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("{:?}", upkeep.status());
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
        let network = Network::start(Config::new(Identity::ephemeral(), listen)).await.unwrap();
        let settings = Settings {
            every: Duration::from_secs(3_600),
            ..Settings::of_grace(Duration::from_secs(2))
        };
        let chunks = rig.api.storage.chunks.clone();
        let others = Arc::new(Others::default);
        let farewells = Farewells::default();
        let storage = rig.api.storage.clone();
        let known = CopiesStatus::open(rig.folder.path());
        let upkeep = Upkeep::new(storage, network, others, farewells, known, settings);
        upkeep.start();

        delete("refused").await;
        let write =
            || chunks.clone().with_room(Arc::new(Full)).group().add(b"new", Position::Whole);
        assert!(matches!(write(), Err(Error::Full(_))));
        until(&upkeep, |status| status.collected == 1 && !status.collection.running).await;

        delete("asked").await;
        upkeep.defer_here();
        upkeep.begin(Work::Free);
        let status = until(&upkeep, |status| status.collection.trouble.is_some()).await;
        assert!(status.collection.trouble.unwrap().contains("a backup may read them"));
        assert_eq!((status.collected, status.unreferenced, status.chunks), (1, 1, 2));
        upkeep.stop();
    }
}
