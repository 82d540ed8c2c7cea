//! Fetches the copies that repair decided on. Most files are small, so network and disk latency
//! dominate. Chunks are therefore fetched concurrently and synced in groups.

use crate::clock;
use lote_shared::chunks::store::Group;
use lote_shared::chunks::{ChunkId, ChunkStore, Error};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of fetching threads, each with one chunk in memory. An equal number of request slots
/// stays free for clients that read missing chunks ([`super::super::replicas`]).
const TOGETHER: usize = 4;
/// The number of copies that a thread syncs together.
const GROUP: usize = 16;
/// Pause of a thread after each copy. While clients write the pause lasts as long as the copy took,
/// so that half of the threads are idle.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The result of copying some chunks. A chunk that was neither copied nor failed is left for a
/// later pass.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub made: BTreeSet<ChunkId>,
    /// One chunk that could not be copied, with the error.
    pub failed: Option<(ChunkId, Error)>,
}

/// Fetches these chunks into the store. Starts no further chunk once `goes_on` returns false.
/// Blocks.
pub(super) fn copy(
    store: &ChunkStore,
    ids: &[ChunkId],
    goes_on: &(dyn Fn() -> bool + Sync),
) -> Copied {
    let next = AtomicUsize::new(0);
    let copied = Mutex::new(Copied::default());
    let take = || ids.get(next.fetch_add(1, Ordering::Relaxed)).copied().filter(|_| goes_on());

    let work = || {
        let mut group = store.group();
        let mut brought = Vec::new();
        while let Some(id) = take() {
            let began = clock::monotonic();
            match group.bring(id) {
                Ok(()) => brought.push(id),
                Err(error) => copied.lock().failed = Some((id, error)),
            }
            if brought.len() == GROUP {
                keep(&mut group, &mut brought, &copied);
            }

            let took = clock::monotonic().saturating_sub(began);
            let is_written_to = store.oldest_hold().is_some();
            std::thread::sleep(if is_written_to { took.clamp(PAUSE, PAUSE_MAX) } else { PAUSE });
        }
        keep(&mut group, &mut brought, &copied);
    };

    std::thread::scope(|scope| {
        for _ in 0..TOGETHER.min(ids.len()) {
            scope.spawn(work);
        }
    });
    copied.into_inner()
}

/// Makes the fetched chunks durable.
fn keep(group: &mut Group, brought: &mut Vec<ChunkId>, copied: &Mutex<Copied>) {
    let kept = group.commit();
    let mut copied = copied.lock();
    match (kept, brought.last()) {
        (Ok(()), _) => copied.made.extend(brought.iter()),
        (Err(error), Some(id)) => copied.failed = Some((*id, error)),
        (Err(_), None) => {}
    }
    brought.clear();
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::Position;
    use lote_shared::chunks::seal::Seal;
    use lote_shared::chunks::store::Elsewhere;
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
        let (id, seal) = Seal::of(&bytes, Position::Whole);
        (id, seal, bytes)
    }

    impl Elsewhere for Others {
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
        let store = ChunkStore::open(folder.path()).unwrap().with_elsewhere(others.clone());
        let ids: Vec<ChunkId> = (0..101).map(|number| chunk(number).0).collect();

        assert!(copy(&store, &ids, &|| false).made.is_empty());
        let copied = copy(&store, &ids, &|| true);
        assert_eq!(copied.made, ids[..100].iter().copied().collect());
        assert!(matches!(copied.failed, Some((id, Error::Missing(_))) if id == ids[100]));
        assert!(ids[..100].iter().all(|id| store.local().read(*id).is_ok()));
        assert!((2..=TOGETHER).contains(&others.most.load(Ordering::Relaxed)));
    }
}
