//! The output of applying one log entry: rows for the store, and events for the leader's I/O tasks.

use super::keys::{self, RowKey};
use crate::state::applying::apply_context::ROW_VERSION;
use crate::state::events::StateEvent;
use lote_types::protocol::codec;
use serde::Serialize;

/// The changes made by all commands of one log entry.
#[derive(Debug, Default)]
pub struct WriteBatch {
    /// Row writes as key and value. Later writes win; `None` deletes the row.
    pub writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub events: Vec<StateEvent>,
    /// The keys of the changed rows, each with whether the row exists now. Used only for a
    /// memory-only state, which is never reloaded.
    touched: Vec<(RowKey, bool)>,
    /// Index of the counters' row in `writes`, once a command has written it.
    counters_index: Option<usize>,
    is_in_memory: bool,
}

impl WriteBatch {
    /// Returns an empty batch with capacity for the typical changes of `count` commands.
    pub fn for_commands(count: usize) -> WriteBatch {
        WriteBatch {
            writes: Vec::with_capacity(4 * count + 1),
            events: Vec::with_capacity(4 * count),
            ..WriteBatch::default()
        }
    }

    /// Returns an empty batch for a memory-only state, which is never reloaded and needs no task
    /// events. The batch records which rows changed, but keeps values only for rows that the state
    /// does not hold in memory (cold rows).
    pub fn in_memory(count: usize) -> WriteBatch {
        let events = Vec::with_capacity(4 * count);
        let touched = Vec::with_capacity(4 * count);
        WriteBatch { is_in_memory: true, events, touched, ..WriteBatch::default() }
    }

    /// Returns the keys of the changed rows, and whether each row exists now.
    pub fn changed(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let touched = self.touched.iter().map(|(key, exists)| (key.as_slice(), *exists));
        touched.chain(self.writes.iter().map(|(key, value)| (key.as_slice(), value.is_some())))
    }

    /// Whether to record only that this row changed, without its value.
    fn records_key_only(&self, key: &[u8]) -> bool {
        self.is_in_memory && keys::split(key).is_some_and(|(_, table, _)| table.is_hot())
    }

    /// Whether task events are to be recorded.
    pub(in crate::state) fn records_task_events(&self) -> bool {
        !self.is_in_memory
    }

    pub(in crate::state) fn put<T: Serialize>(&mut self, key: RowKey, value: &T) {
        self.put_with_version(ROW_VERSION, key, value);
    }

    pub(in crate::state) fn put_with_version<T: Serialize>(
        &mut self,
        version: u8,
        key: RowKey,
        value: &T,
    ) {
        if self.records_key_only(&key) {
            self.touched.push((key, true));
        } else if let Some(bytes) = encode(version, value) {
            self.writes.push((key.to_vec(), Some(bytes)));
        }
    }

    pub(in crate::state) fn delete(&mut self, key: RowKey) {
        if self.records_key_only(&key) {
            self.touched.push((key, false));
        } else {
            self.writes.push((key.to_vec(), None));
        }
    }

    /// Writes the row with the state machine's counters, replacing that row's value from an earlier
    /// command in this batch.
    pub(in crate::state) fn put_counters<T: Serialize>(&mut self, counters: &T) {
        let Some(bytes) = (!self.is_in_memory).then(|| encode(ROW_VERSION, counters)).flatten()
        else {
            return;
        };

        match self.counters_index.and_then(|index| self.writes.get_mut(index)) {
            Some((_, earlier)) => *earlier = Some(bytes),
            None => {
                self.counters_index = Some(self.writes.len());
                self.writes.push((keys::META.to_vec(), Some(bytes)));
            }
        }
    }
}

fn encode<T: Serialize>(version: u8, value: &T) -> Option<Vec<u8>> {
    let bytes = codec::encode(version, value);
    // Encoding cannot exceed the codec's size limit: records are built from commands, which are far
    // below that limit.
    debug_assert!(bytes.is_ok(), "a record did not encode: {bytes:?}");
    bytes.ok()
}
