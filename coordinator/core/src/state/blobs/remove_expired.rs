//! Removes detached and expired records in bounded batches.

use super::super::persistence::keys::StoreTable;
use super::apply::BlobRowWriter;
use super::{AccountBlobs, STAGED_MAX_AGE_MS, SWEEP_MAX};
use lote_types::model::Timestamp;

impl AccountBlobs {
    /// Detaches a set of staged blocks from its blob name. A later sweep deletes the blocks.
    pub(super) fn detach_set(&mut self, key: u64, rows: &mut BlobRowWriter) {
        let Some(set) = self.block_sets.get(&key) else { return };
        if let Some(container) = self.containers.get_mut(&set.container) {
            container.staged.remove(&set.blob);
        }

        self.block_sets_by_age.remove(&(set.last_staged, key));
        self.detached_sets.insert(key);
        rows.put(StoreTable::Block, &[key], &set.row(true));
    }

    fn oldest_expired_set(&self, now: Timestamp) -> Option<u64> {
        let (last_staged, set) = self.block_sets_by_age.first()?;
        (last_staged.plus_ms(STAGED_MAX_AGE_MS) <= now).then_some(*set)
    }

    pub(super) fn needs_sweep(&self, now: Timestamp) -> bool {
        !self.detached_sets.is_empty()
            || !self.detached_containers.is_empty()
            || self.oldest_expired_set(now).is_some()
    }

    /// Removes one batch of rows. Returns whether more remain.
    pub(super) fn sweep(&mut self, now: Timestamp, rows: &mut BlobRowWriter) -> bool {
        for _ in 0..SWEEP_MAX {
            if let Some(set) = self.detached_sets.first().copied() {
                self.sweep_set(set, rows);
            } else if let Some(container) = self.detached_containers.first().copied() {
                self.sweep_container(container, rows);
            } else if let Some(set) = self.oldest_expired_set(now) {
                self.detach_set(set, rows);
            } else {
                return false;
            }
        }
        self.needs_sweep(now)
    }

    /// Removes one row of a detached block set: first the blocks, and the set's header row last.
    fn sweep_set(&mut self, key: u64, rows: &mut BlobRowWriter) {
        let block = self.block_sets.get_mut(&key).and_then(|set| set.blocks.pop_first());
        match block {
            Some((_, block)) => rows.remove(StoreTable::Block, &[key, block.number]),
            None => {
                self.block_sets.remove(&key);
                self.detached_sets.remove(&key);
                rows.remove(StoreTable::Block, &[key]);
            }
        }
    }

    /// Removes one row of a deleted container: first its block sets and blobs, and the container's
    /// own row last.
    fn sweep_container(&mut self, key: u64, rows: &mut BlobRowWriter) {
        let Some(container) = self.containers.get_mut(&key) else {
            self.detached_containers.remove(&key);
            return;
        };

        if let Some((_, set)) = container.staged.pop_first() {
            self.detach_set(set, rows);
        } else if let Some((_, blob)) = container.blobs.pop_first() {
            rows.remove_blob(&blob);
        } else {
            if !container.policies.is_empty() {
                rows.remove(StoreTable::Container, &[key, 0]);
            }
            if container.lease.is_some() {
                rows.remove(StoreTable::Container, &[key, 1]);
            }

            self.containers.remove(&key);
            self.detached_containers.remove(&key);
            rows.remove(StoreTable::Container, &[key]);
        }
    }
}
