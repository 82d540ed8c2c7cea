//! Fetches the copies that repair decided on. Most files are small, so network and disk latency
//! dominate. Chunks are therefore fetched concurrently and synced in groups.

use crate::clock;
use lote_shared::chunks::store::ChunkWriteGroup;
use lote_shared::chunks::{ChunkId, ChunkStore, Error};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of fetching threads, each with one chunk in memory. An equal number of request slots
/// stays free for clients that read missing chunks ([`super::super::replicas`]).
const THREADS: usize = 4;
/// The number of copies that a thread syncs together.
const SYNC_GROUP_SIZE: usize = 16;
/// Pause of a thread after each copy. While clients write the pause lasts as long as the copy took,
/// so that half of the threads are idle.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The result of copying some chunks. A chunk that was neither copied nor failed is left for a
/// later pass.
#[derive(Debug, Default)]
pub(super) struct CopyOutcome {
    pub succeeded: BTreeSet<ChunkId>,
    /// One chunk that could not be copied, with the error.
    pub failed: Option<(ChunkId, Error)>,
}

/// Fetches these chunks into the store. Starts no further chunk once `should_continue` returns
/// false. Blocks.
pub(super) fn copy(
    store: &ChunkStore,
    ids: &[ChunkId],
    should_continue: &(dyn Fn() -> bool + Sync),
) -> CopyOutcome {
    let next = AtomicUsize::new(0);
    let outcome = Mutex::new(CopyOutcome::default());
    let next_id =
        || ids.get(next.fetch_add(1, Ordering::Relaxed)).copied().filter(|_| should_continue());

    let work = || {
        let mut group = store.group();
        let mut fetched = Vec::new();
        while let Some(id) = next_id() {
            let started_at = clock::monotonic();
            match group.fetch_missing(id) {
                Ok(()) => fetched.push(id),
                Err(error) => outcome.lock().failed = Some((id, error)),
            }
            if fetched.len() == SYNC_GROUP_SIZE {
                commit_group(&mut group, &mut fetched, &outcome);
            }

            let elapsed = clock::monotonic().saturating_sub(started_at);
            let is_written_to = store.oldest_hold().is_some();
            std::thread::sleep(if is_written_to {
                elapsed.clamp(PAUSE_MIN, PAUSE_MAX)
            } else {
                PAUSE_MIN
            });
        }
        commit_group(&mut group, &mut fetched, &outcome);
    };

    std::thread::scope(|scope| {
        for _ in 0..THREADS.min(ids.len()) {
            scope.spawn(work);
        }
    });
    outcome.into_inner()
}

/// Makes the fetched chunks durable.
fn commit_group(
    group: &mut ChunkWriteGroup,
    fetched: &mut Vec<ChunkId>,
    outcome: &Mutex<CopyOutcome>,
) {
    let result = group.commit();
    let mut outcome = outcome.lock();
    match (result, fetched.last()) {
        (Ok(()), _) => outcome.succeeded.extend(fetched.iter()),
        (Err(error), Some(id)) => outcome.failed = Some((*id, error)),
        (Err(_), None) => {}
    }
    fetched.clear();
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::ChunkPosition;
    use lote_shared::chunks::file_trailer::Seal;
    use lote_shared::chunks::store::RemoteChunkSource;
    use std::sync::Arc;

    /// A mock that serves the chunks numbered below 100, and records the peak number of concurrent
    /// requests.
    #[derive(Debug, Default)]
    struct Others {
        asked: AtomicUsize,
        most: AtomicUsize,
    }

    fn chunk(number: u32) -> (ChunkId, Seal, Vec<u8>) {
        let bytes = number.to_le_bytes().to_vec();
        let (id, seal) = Seal::of(&bytes, ChunkPosition::Whole);
        (id, seal, bytes)
    }

    impl RemoteChunkSource for Others {
        fn fetch(&self, id: ChunkId) -> Option<(Vec<u8>, Seal)> {
            self.most.fetch_max(self.asked.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            // The first request waits for a second one, so that they overlap even on a slow
            // machine.
            for _ in 0..30_000 {
                if self.most.load(Ordering::Relaxed) > 1 {
                    break;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            self.asked.fetch_sub(1, Ordering::Relaxed);
            (0..100)
                .map(chunk)
                .find(|(found, ..)| *found == id)
                .map(|(_, seal, bytes)| (bytes, seal))
        }
    }

    #[test]
    fn copies_are_made_several_at_once_and_missing_chunks_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let others = Arc::new(Others::default());
        let store = ChunkStore::open(folder.path()).unwrap().with_remote_source(others.clone());
        let ids: Vec<ChunkId> = (0..101).map(|number| chunk(number).0).collect();

        assert!(copy(&store, &ids, &|| false).succeeded.is_empty());
        let outcome = copy(&store, &ids, &|| true);
        assert_eq!(outcome.succeeded, ids[..100].iter().copied().collect());
        assert!(matches!(outcome.failed, Some((id, Error::Missing(_))) if id == ids[100]));
        assert!(ids[..100].iter().all(|id| store.local().read(*id).is_ok()));
        assert!((2..=THREADS).contains(&others.most.load(Ordering::Relaxed)));
    }
}
