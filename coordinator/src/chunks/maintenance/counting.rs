//! Observes the conditions on which a count depends, for [`crate::chunks::census`].

use super::{ChunkMaintenance, rpc};
use crate::chunks::census::{CountBasis, OldestWrite, PeerEpochs};
use crate::clock;
use futures::future::join_all;
use lote_shared::network::PeerId;
use std::collections::BTreeSet;

impl ChunkMaintenance {
    /// Tells the census about all stores, and returns their epochs and the silent ones.
    pub(super) fn observe_stores(
        &self,
        holders_hash: u64,
        mut epochs: PeerEpochs,
    ) -> (CountBasis, BTreeSet<PeerId>) {
        epochs.insert(self.inner.network.peer(), self.inner.copies.own_epoch());
        self.inner.copies.census().observe_stores(holders_hash, epochs, clock::monotonic_ms())
    }

    pub(super) async fn is_count_due(&self, basis: &CountBasis) -> bool {
        if self.inner.copies.census().is_count_due(basis) {
            return true;
        }

        let awaits_old_writes = self.inner.copies.census().awaits_old_writes();
        awaits_old_writes && !self.has_old_writes(basis).await
    }

    pub(super) async fn begin_count(&self, basis: CountBasis) {
        if basis.epochs.len() > 1 {
            // The count is wrong if another holder uses the same folder.
            self.inner.storage.chunks.request_probe();
        }

        let has_old_writes = self.has_old_writes(&basis).await;
        self.inner.copies.census().begin_count(basis, has_old_writes);
    }

    /// Whether any of these stores may still have a write from before the newest epoch.
    async fn has_old_writes(&self, basis: &CountBasis) -> bool {
        let network = &self.inner.network;
        let asked_ms = clock::monotonic_ms();
        let mut others: Vec<PeerId> = basis.epochs.keys().copied().collect();
        others.retain(|peer| *peer != network.peer());
        let ask = |peer| rpc::request_oldest_hold(network, peer);
        let mut ages = join_all(others.into_iter().map(ask)).await;

        let own_age = self.inner.storage.chunks.oldest_hold();
        ages.push(Ok(own_age.map(|age| age.as_millis() as u64)));

        let oldest_write = |age: Result<Option<u64>, rpc::Error>| match age {
            Ok(Some(age_ms)) => OldestWrite::Open { age_ms },
            Ok(None) => OldestWrite::NoneOpen,
            Err(_) => OldestWrite::Unknown,
        };
        let writes: Vec<OldestWrite> = ages.into_iter().map(oldest_write).collect();
        self.inner.copies.census().has_old_writes(&writes, asked_ms)
    }

    /// Whether the last pass of repair has stopped before it had counted all chunks.
    pub(crate) fn has_count_failed(&self) -> bool {
        let repair = self.inner.status.lock().repair.clone();
        let has_ended = self.inner.copies.census().has_newest_count_ended();
        !repair.running && repair.trouble.is_some() && !has_ended
    }
}
