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

use super::ENTRIES_KEPT;
use super::raft::{Entry, LogPosition};
use crate::numbered::of_number;
use crate::sabotage::{Sabotage, misread};
use crate::scenario::Scenario;
use lote_core::state::keys::RowKey;
use lote_core::state::{Batch, Cluster, Event, Reply, Stamp, keys};
use lote_types::model::Timestamp;
use lote_types::protocol::codec;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

/// With seeds 1, 17, 33, … each coordinator has its own copy of the state; with other seeds they
/// share one.
const APART: u64 = 16;

/// The rows of a store. A hash map, because writes are far more frequent than ordered scans.
pub type Rows = HashMap<RowKey, Vec<u8>>;

/// The result of applying a log entry.
#[derive(Debug, Default)]
pub struct AppliedEntry {
    place: LogPosition,
    pub replies: Vec<Reply>,
    pub events: Vec<Event>,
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
    pub fn of(cluster: &Cluster) -> StateSummary {
        let mut seen = StateSummary { clock: cluster.clock(), ..StateSummary::default() };
        for counts in cluster.all_jobs().map(|job| job.counts) {
            seen.tasks += counts.active + counts.running + counts.completed();
            seen.completed += counts.completed();
        }
        seen
    }
}

impl AppliedEntry {
    /// Applies an entry and records its changes in `batch`.
    pub fn of(
        entry: &Entry,
        cluster: &mut Cluster,
        bug: Option<Sabotage>,
        batch: &mut Batch,
    ) -> AppliedEntry {
        let stamp = Stamp { index: entry.place.index, now: entry.now };
        let apply = |command| match bug {
            None => cluster.apply(stamp, command, batch),
            Some(_) => cluster.apply(stamp, &misread(bug, command), batch),
        };

        let replies = entry.commands.iter().map(apply).collect();
        let events = std::mem::take(&mut batch.events);
        AppliedEntry { place: entry.place, replies, events, seen: StateSummary::of(cluster) }
    }

    /// Encodes the replies and the batch's changes, but not the events.
    pub fn written(&self, batch: &Batch) -> Vec<u8> {
        let mut bytes = codec::encode(1, &self.replies).unwrap_or_default();
        for (key, is_there) in batch.changed() {
            bytes.extend_from_slice(&[u8::from(is_there), key.len() as u8, (key.len() >> 8) as u8]);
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
    came: VecDeque<Arc<AppliedEntry>>,
    /// Task spec rows, indexed by task key. They are "cold": read from the store on demand.
    cold: Vec<Option<Vec<u8>>>,
    /// For each coordinator, the last log index that it has flushed to disk.
    flushed: BTreeMap<u32, u64>,
}

impl SharedClusterState {
    /// Whether the coordinators share one state in this run. A single coordinator that may crash
    /// has its own state and restarts from its rows.
    pub fn is_for(seed: u64, scenario: &Scenario) -> bool {
        let is_quiet = scenario.faults.rates.is_empty() && scenario.faults.planned.is_empty();
        is_quiet || (scenario.cluster.coordinators > 1 && seed % APART != 1)
    }

    /// Returns the index of the newest applied entry and the state after it.
    pub fn newest(&self) -> (u64, &Cluster) {
        (self.place().index, &self.cluster)
    }

    fn place(&self) -> LogPosition {
        self.came.back().map_or_else(LogPosition::default, |came| came.place)
    }

    /// Returns the stored task spec row with this key.
    pub fn row(&self, key: &[u8]) -> Option<&[u8]> {
        self.cold.get(cold_place(key)?)?.as_deref()
    }

    /// Returns the state after entry `index`, unless a later entry has been applied.
    pub fn state(&self, index: u64) -> Option<Arc<Cluster>> {
        (self.place().index == index).then(|| Arc::clone(&self.cluster))
    }

    fn came(&self, index: u64) -> Option<&Arc<AppliedEntry>> {
        let first = self.came.front()?.place.index;
        self.came.get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// Returns the clock and the task counts after entry `index`.
    pub fn seen(&self, index: u64) -> StateSummary {
        self.came(index).map(|came| came.seen).unwrap_or_default()
    }

    /// Records that coordinator `by` has flushed all entries up to `up_to`. The index decreases if
    /// the coordinator lost its disk.
    pub fn flushed(&mut self, by: u32, up_to: u64) {
        self.flushed.insert(by, up_to);
        let all_have = self.flushed.values().min().copied().unwrap_or(0);
        // Keep the results of all entries that the logs still hold: a coordinator that loses its
        // disk replays them.
        let needed = all_have.saturating_sub(ENTRIES_KEPT);
        while self.came.front().is_some_and(|came| came.place.index < needed) {
            self.came.pop_front();
        }
    }

    /// Returns the result of an entry. If no coordinator has applied the entry yet, applies it and
    /// also returns its writes. `state` is the coordinator's view of the state if it leads.
    pub fn apply(
        &mut self,
        entry: &Entry,
        state: &mut Option<Arc<Cluster>>,
        bug: Option<Sabotage>,
    ) -> Result<(Arc<AppliedEntry>, Option<Batch>), String> {
        let LogPosition { term, index } = entry.place;
        let newest = self.place().index;

        if index == newest + 1 {
            // Drop this reference first, or `make_mut` would copy the state.
            let looks = state.take().is_some();
            let mut batch = Batch::in_memory(entry.commands.len());
            let came = Arc::new(AppliedEntry::of(
                entry,
                Arc::make_mut(&mut self.cluster),
                bug,
                &mut batch,
            ));

            self.came.push_back(Arc::clone(&came));
            *state = looks.then(|| Arc::clone(&self.cluster));
            return Ok((came, Some(batch)));
        }

        let came =
            self.came(index).cloned().ok_or_else(|| format!("nobody knows entry {index}"))?;
        if came.place != entry.place {
            return Err(format!(
                "entry {index} is of term {term}, and of term {} elsewhere",
                came.place.term
            ));
        }

        match state {
            Some(state) if index == newest => *state = Arc::clone(&self.cluster),
            // This coordinator leads, but another has already applied the entry: apply it again to
            // this leader's own copy.
            Some(state) => {
                let mut batch = Batch::in_memory(entry.commands.len());
                let again = AppliedEntry::of(entry, Arc::make_mut(state), bug, &mut batch);
                if again.replies != came.replies {
                    return Err(format!(
                        "entry {index} came to something else when it was applied again"
                    ));
                }
            }
            None => {}
        }

        Ok((came, None))
    }

    /// Stores the task spec rows that the batch wrote, for later reads.
    pub fn keep(&mut self, batch: Batch) {
        for (key, value) in batch.writes {
            let Some(task) = cold_place(&key) else { continue };
            *of_number(&mut self.cold, task) = value;
        }
    }
}

/// Returns the task number in a task spec's row key; `None` for keys of other tables.
fn cold_place(key: &[u8]) -> Option<usize> {
    let (.., rest) = keys::split(key).filter(|(_, table, _)| *table == keys::Table::TaskSpec)?;
    Some(u64::from_be_bytes(rest.try_into().ok()?) as usize)
}
