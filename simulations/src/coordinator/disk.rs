//! A coordinator's rows on its simulated disk. As in the real store, a crash rolls the rows back to
//! the last flush, and replaying the log restores the later changes.

use super::shared_state::Rows;
use crate::simulation::World;
use lote_core::state::persistence::keys::RowKey;
use lote_core::state::{Cluster, LoadError, WriteBatch};

#[derive(Debug, Default)]
pub struct CoordinatorDisk {
    rows: Rows,
    /// The undo log: each row changed since the last flush, with its previous value.
    unflushed: Vec<(RowKey, Option<Vec<u8>>)>,
    /// The index of the last entry whose rows are durable.
    flushed: u64,
}

impl CoordinatorDisk {
    /// Reads one row: from the shared state if the coordinators share one, else from this disk.
    pub fn row<'a>(&'a self, world: &'a World, key: &[u8]) -> Option<&'a [u8]> {
        match &world.book {
            Some(shared_state) => shared_state.row(key),
            None => self.rows.get(key).map(Vec::as_slice),
        }
    }

    pub fn flushed(&self) -> u64 {
        self.flushed
    }

    /// Writes the rows of an applied entry as one batch.
    pub fn write(&mut self, batch: WriteBatch) {
        for (key, value) in batch.writes {
            let key = RowKey::from_slice(&key);
            let previous = match value {
                Some(value) => match self.rows.get_mut(&key) {
                    Some(row) => Some(std::mem::replace(row, value)),
                    None => self.rows.insert(key.clone(), value),
                },
                None => self.rows.remove(&key),
            };
            self.unflushed.push((key, previous));
        }
    }

    /// Makes all writes durable. `applied` is the index of the last entry written.
    pub fn flush(&mut self, applied: u64) {
        self.unflushed.clear();
        self.flushed = applied;
    }

    /// Takes the rows back to the last flush.
    pub fn crash(&mut self) {
        for (key, previous) in std::mem::take(&mut self.unflushed).into_iter().rev() {
            match previous {
                Some(previous) => self.rows.insert(key, previous),
                None => self.rows.remove(&key),
            };
        }
    }

    pub fn load(&self) -> Result<Cluster, LoadError> {
        let mut rows: Vec<_> = self.rows.iter().filter(|(key, _)| is_hot(key)).collect();
        rows.sort_unstable();
        Cluster::load(rows.into_iter().map(|(key, value)| (key.to_vec(), value.clone())))
    }

    /// All rows, as of the last applied entry.
    pub fn copy(&self) -> Rows {
        self.rows.clone()
    }

    /// Replaces all rows with another coordinator's snapshot.
    pub fn replace(&mut self, rows: Rows, applied: u64) {
        *self = CoordinatorDisk { rows, unflushed: Vec::new(), flushed: applied };
    }
}

fn is_hot(key: &[u8]) -> bool {
    lote_core::state::persistence::keys::split(key).is_some_and(|(_, table, _)| table.is_hot())
}
