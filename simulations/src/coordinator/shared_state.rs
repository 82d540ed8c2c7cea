//! A single copy of the cluster state that all simulated coordinators share, as they do for most
//! seeds.
//!
//! All coordinators apply the same entries and get the same results. So the first coordinator to
//! apply an entry does it for the others, which reuse its replies, events and counts. This module
//! checks that all of them have the same entry. It does not check that applying the entry again, or
//! loading the stored state, gives the same result: for that, some seeds give each coordinator its
//! own state ([`SharedClusterState::is_for`]), and those runs compare everything.
//!
//! The leader reads the state while it decides. A leader that was cut off keeps reading the state
//! as it was at that time; the next leader continues with a copy.

use super::RETAINED_ENTRIES;
use super::raft::{LogPosition, SimulatedLogEntry};
use crate::dense_map::get_or_grow;
use crate::planted_bugs::{Sabotage, alter_command, alter_writes};
use crate::scenario::Scenario;
use lote_core::state::persistence::keys;
use lote_core::state::persistence::keys::RowKey;
use lote_core::state::{Cluster, LogStamp, Reply, StateEvent, WriteBatch};
use lote_types::model::Timestamp;
use lote_types::protocol::codec;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

/// With seeds 1, 17, 33, … each coordinator has its own copy of the state; with other seeds they
/// share one.
const SEPARATE_STATE_PERIOD: u64 = 16;

/// The rows of a store. A hash map, because writes are far more frequent than ordered scans.
pub type Rows = HashMap<RowKey, Vec<u8>>;

/// The result of applying a log entry.
#[derive(Debug, Default)]
pub struct AppliedEntry {
    position: LogPosition,
    pub replies: Vec<Reply>,
    pub events: Vec<StateEvent>,
    pub seen: StateSummary,
}

/// The cluster clock and task counts: all that followers need from the state.
#[derive(Debug, Clone, Copy, Default)]
pub struct StateSummary {
    pub clock: Timestamp,
    pub tasks: u64,
    pub completed: u64,
}

impl StateSummary {
    pub fn from_cluster(cluster: &Cluster) -> StateSummary {
        let mut summary = StateSummary { clock: cluster.clock(), ..StateSummary::default() };
        for counts in cluster.all_jobs().map(|job| job.counts) {
            summary.tasks += counts.active + counts.running + counts.completed();
            summary.completed += counts.completed();
        }
        summary
    }
}

impl AppliedEntry {
    /// Applies an entry and records its changes in `batch`.
    pub fn apply(
        entry: &SimulatedLogEntry,
        cluster: &mut Cluster,
        bug: Option<Sabotage>,
        batch: &mut WriteBatch,
    ) -> AppliedEntry {
        let stamp = LogStamp { index: entry.place.index, now: entry.now };
        let apply = |command| match bug {
            None => cluster.apply(stamp, command, batch),
            Some(_) => cluster.apply(stamp, &alter_command(bug, command), batch),
        };

        let replies = entry.commands.iter().map(apply).collect();
        alter_writes(bug, batch);
        let events = std::mem::take(&mut batch.events);
        AppliedEntry {
            position: entry.place,
            replies,
            events,
            seen: StateSummary::from_cluster(cluster),
        }
    }

    /// Encodes the replies and the batch's changes, but not the events.
    pub fn encode_changes(&self, batch: &WriteBatch) -> Vec<u8> {
        let mut bytes = codec::encode(1, &self.replies).unwrap_or_default();
        for (key, is_present) in batch.changed() {
            bytes.extend_from_slice(&[
                u8::from(is_present),
                key.len() as u8,
                (key.len() >> 8) as u8,
            ]);
            bytes.extend_from_slice(key);
        }

        // Keys first, then values; each is prefixed with its length.
        for value in batch.writes.iter().filter_map(|(_, value)| value.as_deref()) {
            bytes.extend_from_slice(&(value.len() as u64).to_le_bytes());
            bytes.extend_from_slice(value);
        }
        bytes
    }
}

#[derive(Debug, Default)]
pub struct SharedClusterState {
    /// The state after the newest entry that any coordinator has applied.
    cluster: Arc<Cluster>,
    /// The results of the entries in log order, as far back as a coordinator may need them.
    results: VecDeque<Arc<AppliedEntry>>,
    /// Task spec rows, indexed by task key. They are "cold": read from the store on demand.
    task_specs: Vec<Option<Vec<u8>>>,
    /// For each coordinator, the last log index that it has flushed to disk.
    flushed: BTreeMap<u32, u64>,
}

impl SharedClusterState {
    /// Whether the coordinators share one state in this run. A single coordinator that may crash
    /// has its own state and restarts from its rows.
    pub fn is_for(seed: u64, scenario: &Scenario) -> bool {
        let is_quiet = scenario.faults.rates.is_empty() && scenario.faults.planned.is_empty();
        is_quiet || (scenario.cluster.coordinators > 1 && seed % SEPARATE_STATE_PERIOD != 1)
    }

    /// Returns the index of the newest applied entry and the state after it.
    pub fn newest(&self) -> (u64, &Cluster) {
        (self.newest_position().index, &self.cluster)
    }

    fn newest_position(&self) -> LogPosition {
        self.results.back().map_or_else(LogPosition::default, |result| result.position)
    }

    /// Returns the stored task spec row with this key.
    pub fn row(&self, key: &[u8]) -> Option<&[u8]> {
        self.task_specs.get(task_spec_index(key)?)?.as_deref()
    }

    /// Returns the state after entry `index`, unless a later entry has been applied.
    pub fn state(&self, index: u64) -> Option<Arc<Cluster>> {
        (self.newest_position().index == index).then(|| Arc::clone(&self.cluster))
    }

    fn result(&self, index: u64) -> Option<&Arc<AppliedEntry>> {
        let first = self.results.front()?.position.index;
        self.results.get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// Returns the clock and the task counts after entry `index`.
    pub fn seen(&self, index: u64) -> StateSummary {
        self.result(index).map(|result| result.seen).unwrap_or_default()
    }

    /// Records that coordinator `coordinator` has flushed all entries up to `up_to`. The index
    /// decreases if the coordinator lost its disk.
    pub fn flushed(&mut self, coordinator: u32, up_to: u64) {
        self.flushed.insert(coordinator, up_to);
        let flushed_by_all = self.flushed.values().min().copied().unwrap_or(0);
        // Keep the results of all entries that the logs still hold: a coordinator that loses its
        // disk replays them.
        let oldest_needed = flushed_by_all.saturating_sub(RETAINED_ENTRIES);
        while self.results.front().is_some_and(|result| result.position.index < oldest_needed) {
            self.results.pop_front();
        }
    }

    /// Returns the result of an entry. If no coordinator has applied the entry yet, applies it and
    /// also returns its writes. `state` is the coordinator's view of the state if it leads.
    pub fn apply(
        &mut self,
        entry: &SimulatedLogEntry,
        state: &mut Option<Arc<Cluster>>,
        bug: Option<Sabotage>,
    ) -> Result<(Arc<AppliedEntry>, Option<WriteBatch>), String> {
        let LogPosition { term, index } = entry.place;
        let newest = self.newest_position().index;

        if index == newest + 1 {
            // Drop this reference first, or `make_mut` would copy the state.
            let needs_state = state.take().is_some();
            let mut batch = WriteBatch::in_memory(entry.commands.len());
            let result = Arc::new(AppliedEntry::apply(
                entry,
                Arc::make_mut(&mut self.cluster),
                bug,
                &mut batch,
            ));

            self.results.push_back(Arc::clone(&result));
            *state = needs_state.then(|| Arc::clone(&self.cluster));
            return Ok((result, Some(batch)));
        }

        let result = self
            .result(index)
            .cloned()
            .ok_or_else(|| format!("no coordinator has log entry {index}"))?;
        if result.position != entry.place {
            return Err(format!(
                "log entry {index} has term {term} on one coordinator, but term {} on another",
                result.position.term
            ));
        }

        match state {
            Some(state) if index == newest => *state = Arc::clone(&self.cluster),
            // This coordinator leads, but another has already applied the entry: apply it again to
            // this leader's own copy.
            Some(state) => {
                let mut batch = WriteBatch::in_memory(entry.commands.len());
                let reapplied = AppliedEntry::apply(entry, Arc::make_mut(state), bug, &mut batch);
                if reapplied.replies != result.replies {
                    return Err(format!(
                        "log entry {index} gave a different result when it was applied again"
                    ));
                }
            }
            None => {}
        }

        Ok((result, None))
    }

    /// Stores the task spec rows that the batch wrote, for later reads.
    pub fn keep(&mut self, batch: WriteBatch) {
        for (key, value) in batch.writes {
            let Some(task) = task_spec_index(&key) else { continue };
            *get_or_grow(&mut self.task_specs, task) = value;
        }
    }
}

/// Returns the task number in a task spec's row key; `None` for keys of other tables.
fn task_spec_index(key: &[u8]) -> Option<usize> {
    let (.., rest) =
        keys::split(key).filter(|(_, table, _)| *table == keys::StoreTable::TaskSpec)?;
    Some(u64::from_be_bytes(rest.try_into().ok()?) as usize)
}
