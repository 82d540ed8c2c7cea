//! Checks that the store has no row of a job, task, pool, node, package or blob once the user has
//! deleted all of them.
//!
//! The tables that may keep rows are listed, so a new table is checked without a change here.

use lote_core::state::WriteBatch;
use lote_core::state::persistence::keys;
use lote_core::state::persistence::keys::{HEAD_BYTES, RowKey, StoreTable};
use lote_types::model::NodeKey;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct RowChecker {
    /// The keys of the existing rows that have to go.
    rows: BTreeSet<RowKey>,
}

impl RowChecker {
    pub fn record(&mut self, batch: &WriteBatch) {
        for (key, exists) in batch.changed().filter(|(key, _)| !may_stay(key)) {
            if exists {
                self.rows.insert(key.into());
            } else {
                self.rows.remove(key);
            }
        }
    }

    pub fn check(&self) -> Result<(), String> {
        let left: Vec<_> = self.rows.iter().filter_map(|key| keys::split(key)).collect();
        let Some((_, table, key)) = left.first() else { return Ok(()) };
        Err(format!("{} rows are left; the first is {key:?} in the table {table:?}", left.len()))
    }
}

fn may_stay(key: &[u8]) -> bool {
    let Some((_, table, rest)) = keys::split(key) else { return false };
    match table {
        StoreTable::Meta => is_counter_or_cache(key),
        // The account's counter of blobs.
        StoreTable::Container => rest.is_empty(),
        table => describes_cluster(table) || is_history(table),
    }
}

fn describes_cluster(table: StoreTable) -> bool {
    matches!(
        table,
        StoreTable::Account
            | StoreTable::Clock
            | StoreTable::CoreQuota
            | StoreTable::Host
            | StoreTable::HostBoot
            | StoreTable::HostCondition
            | StoreTable::HostLoad
            | StoreTable::HostSurvey
            | StoreTable::Membership
    )
}

/// Whether the table records the past, and is limited by age or size.
fn is_history(table: StoreTable) -> bool {
    matches!(
        table,
        StoreTable::Audit
            | StoreTable::DepartedHost
            | StoreTable::HostHistory
            | StoreTable::Recent
            | StoreTable::Sample
            | StoreTable::Spent
            | StoreTable::SpentEntries
            | StoreTable::SpentPage
    )
}

/// The first byte after the table says what a row of `Meta` is.
fn is_counter_or_cache(key: &[u8]) -> bool {
    let examples = [
        RowKey::from_slice(&keys::META),
        keys::cached_reply(0),
        keys::departed_node(NodeKey(0)),
        keys::element_numbers(),
        keys::last_job_before_lending(),
        keys::last_released_job(),
    ];
    examples.iter().any(|example| example.get(HEAD_BYTES) == key.get(HEAD_BYTES))
}
