//! Keeps the chunk cache and the unpacked snapshots together within one size.
//!
//! Unpacked snapshots (layouts) that no task uses may take half of the cache. The latest version of
//! a folder may fill all of it for a day, because the next version links its files from there. The
//! chunks get what is left.

use super::SnapshotStore;
use super::lower_layer::family_of;
use crate::transfer::cache::{settle_periodically, sweep};
use lote_shared::chunks::ChunkStore;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// For how long after its last use the latest version of a folder may fill the whole cache.
const RECENT_IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A complete layout.
#[derive(Debug, Clone)]
pub(super) struct LayoutUsage {
    pub key: String,
    /// Whether an attempt needs it.
    pub is_used: bool,
    /// The time since an attempt last started in it.
    pub idle: Duration,
    pub bytes: u64,
}

/// Why a layout is worth keeping, the strongest reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LayoutRank {
    Used,
    LatestAndRecent,
    Other,
}

/// Returns the keys of the layouts to evict, and the size of the others.
pub(super) fn choose_evictions(
    mut layouts: Vec<LayoutUsage>,
    cache_bytes: u64,
) -> (Vec<String>, u64) {
    layouts.sort_by_key(|layout| layout.idle);

    let mut families = BTreeSet::new();
    let mut ranked = Vec::new();
    for layout in &layouts {
        let is_latest = families.insert(family_of(&layout.key));
        let rank = if layout.is_used {
            LayoutRank::Used
        } else if is_latest && layout.idle <= RECENT_IDLE_MAX {
            LayoutRank::LatestAndRecent
        } else {
            LayoutRank::Other
        };
        ranked.push((rank, layout));
    }
    ranked.sort_by_key(|(rank, _)| *rank);

    let mut evicted = Vec::new();
    let mut kept_bytes: u64 = 0;
    for (rank, layout) in ranked {
        let bytes_max = match rank {
            LayoutRank::Used => u64::MAX,
            LayoutRank::LatestAndRecent => cache_bytes,
            LayoutRank::Other => cache_bytes / 2,
        };

        let bytes_with_it = kept_bytes.saturating_add(layout.bytes);
        if bytes_with_it <= bytes_max {
            kept_bytes = bytes_with_it;
        } else {
            evicted.push(layout.key.clone());
        }
    }
    (evicted, kept_bytes)
}

/// Keeps the cache within its size, now and every minute, and copies in the chunks that exist only
/// in tasks' files.
pub async fn maintain(cache: ChunkStore, snapshots: Arc<SnapshotStore>, bytes_max: u64) {
    tokio::join!(enforce_limit(&cache, &snapshots, bytes_max), settle_periodically(&cache));
}

async fn enforce_limit(cache: &ChunkStore, snapshots: &Arc<SnapshotStore>, bytes_max: u64) {
    let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        ticks.tick().await;
        let cache = cache.clone();
        let snapshots = Arc::clone(snapshots);
        let swept = tokio::task::spawn_blocking(move || {
            sweep(&cache, bytes_max.saturating_sub(snapshots.sweep(bytes_max)))
        })
        .await;
        if let Ok(Err(error)) = swept {
            tracing::warn!(%error, "could not clean the chunk cache");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The evictions from a cache of 10 among layouts of `(key, hours since the last use, size)`.
    /// An attempt uses the layouts whose key ends in `used`.
    fn evicted(layouts: &[(&str, u64, u64)]) -> Vec<String> {
        let usage = |(key, hours, bytes): &(&str, u64, u64)| LayoutUsage {
            key: (*key).to_owned(),
            is_used: key.ends_with("used"),
            idle: Duration::from_secs(hours * 60 * 60),
            bytes: *bytes,
        };
        choose_evictions(layouts.iter().map(usage).collect(), 10).0
    }

    #[test]
    fn a_large_environment_stays_for_a_day() {
        assert!(evicted(&[("a-1", 23, 10)]).is_empty());
        assert!(evicted(&[("a-1", 25, 5)]).is_empty());
        assert_eq!(evicted(&[("a-1", 25, 6)]), ["a-1"]);
        assert_eq!(evicted(&[("a-1", 0, 11)]), ["a-1"]);
        assert_eq!(evicted(&[("a-1", 2, 6), ("b-1", 1, 6)]), ["a-1"]);
    }

    #[test]
    fn older_versions_displace_neither_the_chunks_nor_another_folder() {
        let versions = [("a-1", 3, 2), ("a-2", 2, 2), ("a-3", 1, 2)];
        assert_eq!(evicted(&versions), ["a-1"]);
        assert_eq!(evicted(&[&versions[..], &[("b-1", 20, 8)]].concat()), ["a-2", "a-1"]);
    }

    #[test]
    fn what_an_attempt_uses_always_stays() {
        assert_eq!(evicted(&[("a-used", 99, 20), ("b-1", 0, 1)]), ["b-1"]);
    }
}
