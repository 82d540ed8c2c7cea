//! What a worker's `Hello` says about the files that its machine has synced.
//!
//! A worker that syncs always has the label. It has a value only in the first `Hello` messages
//! after the machine has booted.

use crate::model::pools::node::HostCapacity;
use crate::model::time::Timestamp;

const SYNC_LABEL: &str = "lote.synced";

impl HostCapacity {
    /// Announces that the worker syncs its tasks' files. The tasks that succeeded from
    /// `unsynced_since` on may have lost theirs when the machine's previous boot ended.
    pub fn announce_syncs(&mut self, unsynced_since: Option<Timestamp>) {
        let value = unsynced_since.map_or_else(String::new, |since| since.0.to_string());
        self.labels.push((SYNC_LABEL.to_owned(), value));
    }

    pub fn syncs_files(&self) -> bool {
        self.labels.iter().any(|(name, _)| name == SYNC_LABEL)
    }

    /// See [`HostCapacity::announce_syncs`].
    pub fn unsynced_since(&self) -> Option<Timestamp> {
        let (_, value) = self.labels.iter().find(|(name, _)| name == SYNC_LABEL)?;
        value.parse().ok().map(Timestamp)
    }
}
