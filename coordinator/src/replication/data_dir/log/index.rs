//! The log's index in memory: the location of each entry, and the content of recent entries.
//!
//! Pure. The same [`LogIndex::apply`] replays a journal on opening and follows the writer while
//! running.

use super::record::{EntryId, LogEntry, LogRecord, RaftLogState};
use crate::replication::format_index;
use bytes::Bytes;
use std::collections::VecDeque;

/// The location of an entry's record on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordLocation {
    pub segment: u64,
    pub offset: u64,
    pub size: u32,
}

#[derive(Debug)]
struct IndexSlot {
    id: EntryId,
    /// The entry's location on disk; `None` until the entry is written.
    location: Option<RecordLocation>,
    /// The cached body. It is kept while the entry is recent or unwritten.
    body: Option<Bytes>,
}

/// An inconsistency between the records of the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Inconsistency {
    #[error("entry {found} is out of sequence (previous entry: {})", format_index(*last))]
    Gap { last: Option<u64>, found: u64 },
    #[error(
        "an instruction to truncate the log at entry {from} does not match the remaining entries \
         (last entry: {})",
        format_index(*last)
    )]
    Truncation { from: u64, last: Option<u64> },
    #[error(
        "entries are missing, starting with entry {from} (first entry found: {})",
        format_index(*first)
    )]
    Missing { from: u64, first: Option<u64> },
    #[error("the start of a log file does not match the end of the previous log file")]
    State,
}

/// The in-memory index of the log. It holds the consecutive entries after `state.purged`, up to
/// `state.last`.
#[derive(Debug, Default)]
pub struct LogIndex {
    state: RaftLogState,
    slots: VecDeque<IndexSlot>,
    cached_bytes: usize,
    /// Slots before this position in `slots` hold no body.
    cached_from: usize,
}

/// Where to find an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntrySource {
    Cached(LogEntry),
    OnDisk(EntryId, RecordLocation),
}

impl LogIndex {
    /// Creates an index that tracks only the log's state, not its entries; see
    /// [`LogIndex::follow`].
    pub fn without_entries(state: RaftLogState) -> LogIndex {
        LogIndex { state, ..LogIndex::default() }
    }

    /// Like [`LogIndex::apply`], but tracks only the state and no entries.
    pub fn follow(&mut self, record: &LogRecord) -> Result<(), Inconsistency> {
        self.apply(record, None, false)?;
        self.slots.clear();
        self.cached_from = 0;
        Ok(())
    }

    pub fn state(&self) -> RaftLogState {
        self.state
    }

    /// Applies a record to the index. `cache_body` says whether an entry's bytes stay in memory
    /// until the entry is written.
    pub fn apply(
        &mut self,
        record: &LogRecord,
        location: Option<RecordLocation>,
        cache_body: bool,
    ) -> Result<(), Inconsistency> {
        match record {
            LogRecord::State(state) => {
                let is_first = self.state == RaftLogState::default() && self.slots.is_empty();
                if !is_first && self.state != *state {
                    return Err(Inconsistency::State);
                }
                self.state = *state;
            }
            LogRecord::Entry(entry) => self.push(entry, location, cache_body)?,
            LogRecord::Vote(vote) => self.state.vote = Some(*vote),
            LogRecord::Committed(id) => self.state.committed = self.state.committed.max(Some(*id)),
            LogRecord::Truncate { from, last } => self.truncate(*from, *last)?,
            LogRecord::Purge(id) => self.purge(*id),
        }
        Ok(())
    }

    fn push(
        &mut self,
        entry: &LogEntry,
        location: Option<RecordLocation>,
        cache_body: bool,
    ) -> Result<(), Inconsistency> {
        let last = self.state.last.map(|id| id.index);
        if last.is_some_and(|last| last.checked_add(1) != Some(entry.id.index)) {
            return Err(Inconsistency::Gap { last, found: entry.id.index });
        }

        if cache_body {
            self.cached_bytes += entry.body.len();
        } else {
            self.cached_from = self.slots.len() + 1;
        }

        self.slots.push_back(IndexSlot {
            id: entry.id,
            location,
            body: cache_body.then(|| entry.body.clone()),
        });
        self.state.last = Some(entry.id);
        Ok(())
    }

    fn truncate(&mut self, from: u64, last: Option<EntryId>) -> Result<(), Inconsistency> {
        if last.is_some_and(|last| last.index.checked_add(1) != Some(from)) {
            return Err(Inconsistency::Truncation { from, last: last.map(|id| id.index) });
        }

        while self.slots.back().is_some_and(|slot| slot.id.index >= from) {
            self.drop_slot(VecDeque::pop_back);
        }

        self.cached_from = self.cached_from.min(self.slots.len());
        self.state.last = last;
        // Lower the commit position if needed, because a truncated entry cannot be committed.
        self.state.committed = self.state.committed.min(last);
        Ok(())
    }

    fn purge(&mut self, upto: EntryId) {
        while self.slots.front().is_some_and(|slot| slot.id.index <= upto.index) {
            self.drop_slot(VecDeque::pop_front);
            self.cached_from = self.cached_from.saturating_sub(1);
        }

        self.state.purged = self.state.purged.max(Some(upto));
        if self.state.last.is_none_or(|last| last.index < upto.index) {
            self.state.last = Some(upto);
        }
    }

    fn drop_slot(&mut self, pop: impl FnOnce(&mut VecDeque<IndexSlot>) -> Option<IndexSlot>) {
        if let Some(body) = pop(&mut self.slots).and_then(|slot| slot.body) {
            self.cached_bytes -= body.len();
        }
    }

    /// Checks after a replay that no entry is missing between the purged and the last position.
    pub fn check_complete(&self) -> Result<(), Inconsistency> {
        let first = self.slots.front().map(|slot| slot.id.index);
        let purged = self.state.purged.map(|id| id.index);
        let last = self.state.last.map(|id| id.index);

        let from = match (purged, last) {
            (_, None) => return Ok(()),
            (Some(purged), Some(last)) if last <= purged => return Ok(()),
            (purged, Some(_)) => purged.map_or(0, |purged| purged + 1),
        };
        if first == Some(from) { Ok(()) } else { Err(Inconsistency::Missing { from, first }) }
    }

    /// Records where the writer put an entry. The entry may have been truncated since.
    pub fn place(&mut self, id: EntryId, set_location: RecordLocation) {
        if let Some(slot) = self.slot_mut(id.index)
            && slot.id == id
        {
            slot.location = Some(set_location);
        }
    }

    /// Evicts the cached bodies of the oldest written entries until the cache fits into `limit`
    /// bytes.
    pub fn evict(&mut self, limit: usize) {
        while self.cached_bytes > limit {
            let Some(slot) =
                self.slots.get_mut(self.cached_from).filter(|slot| slot.location.is_some())
            else {
                return;
            };
            self.cached_bytes -= slot.body.take().map_or(0, |body| body.len());
            self.cached_from += 1;
        }
    }

    /// Finds the existing entries in `from..end`, up to `bytes_max` bytes. The first entry is
    /// included whatever its size.
    pub fn find(&self, from: u64, end: u64, bytes_max: usize) -> Vec<EntrySource> {
        let Some(first) = self.slots.front().map(|slot| slot.id.index) else {
            return Vec::new();
        };

        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let mut sources = Vec::new();
        let mut bytes = 0;
        for slot in self.slots.iter().skip(skip).take_while(|slot| slot.id.index < end) {
            let size = match (&slot.body, slot.location) {
                (Some(body), _) => body.len(),
                (None, location) => location.map_or(0, |location| location.size as usize),
            };
            bytes += size;
            if !sources.is_empty() && bytes > bytes_max {
                break;
            }

            match (&slot.body, slot.location) {
                (Some(body), _) => {
                    sources.push(EntrySource::Cached(LogEntry { id: slot.id, body: body.clone() }))
                }
                (None, Some(location)) => sources.push(EntrySource::OnDisk(slot.id, location)),
                (None, None) => break,
            }
        }

        sources
    }

    /// Returns the id of the entry at `index`, if that entry is in the log or is the last purged
    /// entry.
    pub fn id_at(&self, index: u64) -> Option<EntryId> {
        if let Some(purged) = self.state.purged.filter(|id| id.index == index) {
            return Some(purged);
        }

        let first = self.slots.front()?.id.index;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        self.slots.get(position).map(|slot| slot.id)
    }

    fn slot_mut(&mut self, index: u64) -> Option<&mut IndexSlot> {
        let first = self.slots.front()?.id.index;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        self.slots.get_mut(position)
    }

    pub fn entries(&self) -> usize {
        self.slots.len()
    }
}
