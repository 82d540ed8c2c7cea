//! Checks that an entry gives the same replies and rows on every coordinator, and again when
//! replayed after a crash. At the end, all coordinators must hold the same state, including the
//! in-memory indexes.
//!
//! A lagging replica is not a violation: only applied entries are compared.

use lote_core::state::Cluster;
use std::collections::BTreeMap;

/// Number of entries whose results are kept for comparison.
const ENTRIES_MAX: usize = 50_000;

#[derive(Debug, Default)]
pub struct ReplicaChecker {
    /// For each entry, the hash of its result and the coordinator that applied it first.
    entries: BTreeMap<u64, (blake3::Hash, u32)>,
    newest: u64,
}

impl ReplicaChecker {
    /// Compares an entry's result with its earlier result. Returns true if the entry was applied
    /// for the first time.
    pub fn check_applied(
        &mut self,
        coordinator: u32,
        index: u64,
        hash: blake3::Hash,
    ) -> Result<bool, String> {
        if index > self.newest {
            self.newest = index;
            self.entries.insert(index, (hash, coordinator));
            if self.entries.len() > ENTRIES_MAX {
                self.entries.pop_first();
            }
            return Ok(true);
        }

        match self.entries.get(&index) {
            Some((first_hash, first_coordinator)) if *first_hash != hash => Err(format!(
                "log entry {index} gave different results on coordinators {coordinator} and \
                 {first_coordinator}"
            )),
            _ => Ok(false),
        }
    }

    /// Records that some coordinator has applied the log up to `index`.
    pub fn record_index(&mut self, index: u64) {
        self.newest = self.newest.max(index);
    }

    pub fn newest(&self) -> u64 {
        self.newest
    }
}

/// Compares the replicas' whole states. Several coordinators may share one state.
pub fn check<'a>(replicas: impl Iterator<Item = (u64, &'a Cluster)>) -> Result<(), String> {
    let mut by_index: BTreeMap<u64, Vec<&Cluster>> = BTreeMap::new();
    for (index, cluster) in replicas {
        let states = by_index.entry(index).or_default();
        if !states.iter().any(|other| std::ptr::eq(*other, cluster)) {
            states.push(cluster);
        }
    }

    for (index, clusters) in by_index.into_iter().filter(|(_, clusters)| clusters.len() > 1) {
        let mut digests = clusters.into_iter().map(Cluster::digest);
        let first = digests.next();
        if digests.any(|digest| Some(digest) != first) {
            return Err(format!(
                "two coordinators have different states after applying log entry {index}"
            ));
        }
    }
    Ok(())
}
