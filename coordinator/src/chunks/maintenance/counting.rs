//! Observes the conditions on which a count depends, for [`crate::chunks::census`].

use super::{ChunkMaintenance, rpc};
use crate::chunks::census::{CountBasis, StoreEpoch};
use crate::clock;
use futures::future::join_all;
use lote_shared::network::PeerId;
use std::collections::{BTreeMap, BTreeSet};

/// The epoch of each other coordinator's store; `None` if that store is out of reach.
pub(crate) type PeerEpochs = BTreeMap<PeerId, Option<StoreEpoch>>;

impl ChunkMaintenance {
    /// Tells the census about all stores, and returns their epochs and the silent ones.
    pub(super) fn observe_stores(
        &self,
        holders_hash: u64,
        mut epochs: PeerEpochs,
    ) -> (CountBasis, BTreeSet<PeerId>) {
        epochs.insert(self.inner.network.peer(), self.inner.copies.own_epoch());

        let mut basis = CountBasis { holders_hash, ..CountBasis::default() };
        let mut silent = BTreeSet::new();
        for (peer, epoch) in epochs {
            match epoch {
                Some(epoch) => _ = basis.epochs.insert(peer, epoch),
                None => _ = silent.insert(peer),
            }
        }

        self.inner.copies.census().observe(&basis, clock::monotonic_ms());
        (basis, silent)
    }

    pub(super) async fn is_count_due(&self, basis: &CountBasis) -> bool {
        if self.inner.copies.census().is_count_due(basis) {
            return true;
        }

        let awaits_old_writes = self.inner.copies.census().awaits_old_writes();
        awaits_old_writes && !self.has_old_writes(basis).await
    }

    pub(super) async fn begin_count(&self, basis: CountBasis) {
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

        let census = self.inner.copies.census();
        ages.into_iter().any(|age| match age {
            Ok(age_ms) => age_ms.is_some_and(|age_ms| census.is_old_write(age_ms, asked_ms)),
            Err(_) => true,
        })
    }

    /// Whether the last pass of repair has stopped before it had counted all chunks.
    pub(crate) fn has_count_failed(&self) -> bool {
        let repair = self.inner.status.lock().repair.clone();
        let has_ended = self.inner.copies.census().has_newest_count_ended();
        !repair.running && repair.trouble.is_some() && !has_ended
    }
}
