//! The host's cache of chunks, which all its nodes and tasks share: its size limit and eviction
//! order.
//!
//! Tasks' files are written from the cache, so each chunk is fetched once. Over its limit, the
//! cache evicts the least recently used chunks. Each fetch takes a hold on the store and touches
//! its chunks. Chunks written or touched since the oldest hold began are never evicted, even if the
//! cache then exceeds its limit. Losing a chunk is harmless, since it is fetched again.
//!
//! While no download runs, the cache copies in its "borrowed" chunks, which so far exist only in
//! tasks' files (`chunks::read_from_task_files`).

use lote_shared::chunks::{self, ChunkId, ChunkStore, Manifest, read};
use std::fs::File;
use std::io;
use std::time::{Duration, SystemTime};
use tokio::sync::oneshot;

/// How often to check whether the cache is idle and can copy in the chunks that exist only in
/// tasks' files (borrowed chunks).
const SETTLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of checks after which even a busy host copies chunks from tasks' files into the
/// cache. Until then the cache holds those files open, so deleting them frees no space.
const BUSY_CHECKS_MAX: u32 = 30;
/// The niceness (lowest priority) of the thread that copies chunks from tasks' files into the
/// cache.
const SETTLE_NICE: i32 = 19;
/// A safety margin for comparing file timestamps, which come from a coarse clock.
const TIMESTAMP_MARGIN: Duration = Duration::from_secs(1);
/// The upper bound of the default cache size, in bytes.
const DEFAULT_SIZE_MAX: u64 = 20 << 30;
/// The lower bound of the default cache size, in bytes.
const DEFAULT_SIZE_MIN: u64 = 1 << 30;

/// The assumed block size of the disk, in bytes.
const DISK_BLOCK_BYTES: u64 = 4096;
/// The assumed disk overhead per file, in bytes.
const FILE_OVERHEAD_BYTES: u64 = 512;

/// The disk space that a chunk's file uses.
pub(super) fn disk_usage(bytes: u64) -> u64 {
    bytes.next_multiple_of(DISK_BLOCK_BYTES).saturating_add(FILE_OVERHEAD_BYTES)
}

/// The default cache size: a tenth of the disk, between 1 and 20 GiB.
pub(crate) fn default_size(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).clamp(DEFAULT_SIZE_MIN, DEFAULT_SIZE_MAX)
}

/// A chunk in the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CachedChunk {
    pub last_used: SystemTime,
    pub id: ChunkId,
    pub bytes: u64,
}

/// The size to which a full cache is reduced: a tenth below its limit, so that not every check has
/// to evict.
pub(super) fn size_after_eviction(bytes_max: u64) -> u64 {
    bytes_max - bytes_max / 10
}

/// Returns the chunks without which the others take at most `target_bytes`, the least recently used
/// first.
pub(super) fn least_recently_used(
    mut cached: Vec<CachedChunk>,
    target_bytes: u64,
) -> Vec<CachedChunk> {
    cached.sort_unstable_by_key(|chunk| (chunk.last_used, chunk.id));

    let mut kept_bytes: u64 = 0;
    while let Some(newest) = cached.last()
        && kept_bytes.saturating_add(newest.bytes) <= target_bytes
    {
        kept_bytes += newest.bytes;
        cached.pop();
    }
    cached
}

pub(super) fn total_bytes(cached: &[CachedChunk]) -> u64 {
    cached.iter().map(|chunk| chunk.bytes).fold(0, u64::saturating_add)
}

/// Chooses the chunks to evict if the cache exceeds `bytes_max`. Chunks used at or after `cutoff`
/// stay.
fn choose_evictions(cached: Vec<CachedChunk>, bytes_max: u64, cutoff: SystemTime) -> Vec<ChunkId> {
    if total_bytes(&cached) <= bytes_max {
        return Vec::new();
    }

    let excess = least_recently_used(cached, size_after_eviction(bytes_max));
    excess.iter().take_while(|chunk| chunk.last_used < cutoff).map(|chunk| chunk.id).collect()
}

/// Sets a file's timestamp to the present time of its file system, which records its last use.
pub(crate) fn mark_used(file: &File) -> io::Result<()> {
    let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
    let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
    Ok(rustix::fs::futimens(file, &times)?)
}

/// Marks all of these chunks that are cached as recently used, and then fails if any is not.
/// Blocking.
pub(super) fn touch_chunks(cache: &ChunkStore, ids: &[ChunkId]) -> Result<(), chunks::Error> {
    let mut group = cache.cache_group();
    let mut outcome = Ok(());
    for id in ids {
        outcome = outcome.and(group.adopt(*id).map(drop));
    }
    outcome
}

/// Marks all chunks of a file as recently used. Returns whether all are cached. Blocking.
pub fn touch(cache: &ChunkStore, manifest: &Manifest) -> bool {
    let mut group = cache.cache_group();
    let mut all_cached = true;
    let walked = read::references(cache, manifest, &mut |id| all_cached &= group.adopt(id).is_ok());
    walked.is_ok() && all_cached
}

/// The number of a file's chunks that are cached. Blocking.
pub(super) fn count_chunks(cache: &ChunkStore, manifest: &Manifest) -> u64 {
    let mut count = 0;
    // The walk fails at the first list of chunks that is missing, which ends the count too.
    let _ = read::references(cache, manifest, &mut |id| count += u64::from(cache.contains(id)));
    count
}

pub(crate) async fn settle_periodically(cache: &ChunkStore) {
    let mut busy_checks = 0;
    loop {
        tokio::time::sleep(SETTLE_INTERVAL).await;
        let is_due = busy_checks >= BUSY_CHECKS_MAX;
        if !cache.borrows() || (cache.oldest_hold().is_some() && !is_due) {
            busy_checks += u32::from(cache.borrows());
            continue;
        }

        busy_checks = 0;
        let cache = cache.clone();
        let (sender, receiver) = oneshot::channel();
        // Use a new thread, because a thread cannot raise its priority again.
        let thread = std::thread::Builder::new().name("lote-settle".to_owned()).spawn(move || {
            let thread_id = Some(rustix::thread::gettid());
            if let Err(error) = rustix::process::setpriority_process(thread_id, SETTLE_NICE) {
                tracing::debug!(
                    %error,
                    "could not lower the priority of copying files into the cache; \
                     copying at normal priority"
                );
            }
            sender.send(settle(&cache, is_due)).ok();
        });

        match (thread, receiver.await) {
            (Ok(_), Ok(Ok(()))) => {}
            (Ok(_), Ok(Err(error))) => {
                tracing::info!(%error, "could not add a file to the cache")
            }
            _ => tracing::warn!("the thread that copies files into the cache failed"),
        }
    }
}

/// Copies the chunks that exist only in tasks' files into the cache. Unless `is_due`, stops when a
/// download is running.
fn settle(cache: &ChunkStore, is_due: bool) -> Result<(), chunks::Error> {
    while (is_due || cache.oldest_hold().is_none()) && cache.settle()? {}
    Ok(())
}

pub(crate) fn sweep(cache: &ChunkStore, bytes_max: u64) -> Result<(), chunks::Error> {
    let cutoff = eviction_cutoff(cache);
    let evicted = choose_evictions(list(cache)?, bytes_max, cutoff);
    // A chunk that was touched since the listing stays.
    evicted.into_iter().try_for_each(|id| cache.remove_older(id, cutoff).map(drop))
}

/// A running transfer may need the chunks that were used at this time or later.
#[expect(
    clippy::disallowed_methods,
    reason = "compared with the file system's times, which are this clock's"
)]
pub(crate) fn eviction_cutoff(cache: &ChunkStore) -> SystemTime {
    let age = cache.oldest_hold().unwrap_or(Duration::ZERO).saturating_add(TIMESTAMP_MARGIN);
    SystemTime::now().checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Lists the cached chunks in no particular order. Blocking.
pub(crate) fn list(cache: &ChunkStore) -> Result<Vec<CachedChunk>, chunks::Error> {
    let mut cached = Vec::new();
    for byte in 0..=255_u8 {
        cache.list(byte, |chunk| {
            cached.push(CachedChunk {
                last_used: chunk.written,
                id: chunk.id,
                bytes: disk_usage(chunk.bytes),
            });
        })?;
    }
    Ok(cached)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::FileWriter;

    #[test]
    fn what_was_used_longest_ago_goes_first_and_nothing_young() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let chunk =
            |n: u8, used| CachedChunk { last_used: at(used), id: ChunkId([n; 32]), bytes: 100 };
        let cached = vec![chunk(1, 30), chunk(2, 10), chunk(3, 20), chunk(4, 40)];
        let evicted = |max, cutoff| -> Vec<u8> {
            choose_evictions(cached.clone(), max, at(cutoff)).iter().map(|id| id.0[0]).collect()
        };
        assert!(evicted(400, 100).is_empty());
        assert_eq!(evicted(399, 100), [2]);
        assert_eq!(evicted(210, 100), [2, 3, 1]);
        assert_eq!(evicted(0, 100), [2, 3, 1, 4]);
        assert_eq!(evicted(0, 30), [2, 3], "used since");
    }

    #[test]
    fn small_files_count_with_what_they_take_of_the_disk() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(folder.path()).unwrap();
        for n in 0..100_u8 {
            FileWriter::cached(&cache, ()).copy_from([n].as_slice()).unwrap();
        }
        std::thread::sleep(TIMESTAMP_MARGIN + Duration::from_millis(200));
        let mut left = 0;
        sweep(&cache, 50 * DISK_BLOCK_BYTES).unwrap();
        cache.for_each(|_, _| left += 1).unwrap();
        assert!((30..50).contains(&left), "{left} files of a block each");
    }

    #[test]
    fn a_file_that_is_held_and_touched_stays_and_goes_later() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(folder.path()).unwrap();
        let file = |seed: u8| {
            let bytes = vec![seed; 3 * 1024 * 1024];
            FileWriter::cached(&cache, ()).copy_from(bytes.as_slice()).unwrap().0
        };
        let old = file(1);
        let needed = file(2);
        std::thread::sleep(TIMESTAMP_MARGIN + Duration::from_millis(200));
        let hold = cache.hold();
        assert!(touch(&cache, &needed));
        std::thread::sleep(TIMESTAMP_MARGIN + Duration::from_millis(200));
        sweep(&cache, 0).unwrap();
        assert!(!touch(&cache, &old));
        assert!(touch(&cache, &needed), "a hold that began before it was touched");
        drop(hold);
        std::thread::sleep(TIMESTAMP_MARGIN + Duration::from_millis(200));
        sweep(&cache, 0).unwrap();
        assert!(!touch(&cache, &needed));
    }

    #[test]
    fn the_default_follows_the_disk() {
        assert_eq!(default_size(0), 1 << 30);
        assert_eq!(default_size(100 << 30), 10 << 30);
        assert_eq!(default_size(1 << 50), 20 << 30);
    }
}
