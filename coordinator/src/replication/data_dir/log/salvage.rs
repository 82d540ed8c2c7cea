//! Reads the remains of a damaged log for `lote recover`. It writes nothing and tolerates any
//! damage.
//!
//! A segment is read up to its first flaw, because later bytes cannot be told from garbage. The
//! next segment is readable again, since its header holds the running hash of all earlier records.

use super::disk::LogDisk;
use super::record::{EntryId, LogEntry, LogRecord, RaftLogState, Vote};
use super::segment::{self, RecordScanner};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The readable part of a damaged log.
#[derive(Debug, Default)]
pub struct SalvagedLog {
    /// Entries by index; there may be gaps.
    pub entries: BTreeMap<u64, LogEntry>,
    pub vote: Option<Vote>,
    /// The greatest entry id that any entry or state record mentions.
    pub greatest: Option<EntryId>,
    /// A message for each missing or unreadable part.
    pub flaws: Vec<String>,
    /// Whether any segment file was found.
    pub found: bool,
}

/// Reads every segment up to its first flaw.
pub(crate) fn salvage(disk: &dyn LogDisk) -> std::io::Result<SalvagedLog> {
    let mut salvage = SalvagedLog::default();

    let names = disk.list()?;
    let mut numbers: Vec<u64> =
        names.iter().filter_map(|name| segment::file_number(name)).collect();
    numbers.sort_unstable();

    let mut expected = None;
    for number in numbers {
        let name = segment::file_name(number);
        for gap in expected.unwrap_or(number)..number {
            salvage.flaws.push(format!("log file `{}` is missing", segment::file_name(gap)));
        }

        expected = Some(number.saturating_add(1));
        salvage.found = true;
        if let Err(error) = salvage.read_segment(disk, number, &name) {
            salvage.flaws.push(format!("log file `{name}` cannot be read: {error}"));
        }
    }

    Ok(salvage)
}

impl SalvagedLog {
    fn read_segment(&mut self, disk: &dyn LogDisk, number: u64, name: &str) -> std::io::Result<()> {
        let file = disk.open(name)?;
        let mut bytes = vec![0; usize::try_from(file.size()?).unwrap_or(0)];
        file.read_at(0, &mut bytes)?;

        let header = match segment::read_header(number, &bytes) {
            Ok(header) => header,
            Err(flaw) => {
                self.flaws.push(format!("log file `{name}`: {flaw}"));
                return Ok(());
            }
        };

        let mut scan = RecordScanner::new(Bytes::from(bytes), header.chain);
        let flaw = loop {
            match scan.next_record() {
                Ok(Some((record, _, _))) => self.apply_record(record),
                Ok(None) => break None,
                Err(flaw) => break Some(flaw),
            }
        };

        let end = scan.offset();
        match flaw {
            // Ignore a torn write beyond the segment's last synced offset: the write was never
            // acknowledged.
            Some(_) if end >= header.mark.end => {}
            Some(flaw) => {
                self.flaws.push(format!("log file `{name}` is damaged at offset {end}: {flaw}"))
            }
            None if end < header.mark.end => {
                self.flaws.push(format!(
                    "log file `{name}` ends at offset {end}, but {} bytes were written",
                    header.mark.end
                ));
            }
            None => {}
        }
        Ok(())
    }

    fn apply_record(&mut self, record: LogRecord) {
        match record {
            LogRecord::State(state) => self.apply_state(state),
            LogRecord::Entry(entry) => {
                // An entry replaces earlier entries at the same or a higher index.
                self.entries.split_off(&entry.id.index);
                while self
                    .entries
                    .last_key_value()
                    .is_some_and(|(_, last)| last.id.term > entry.id.term)
                {
                    self.entries.pop_last();
                }

                self.greatest = self.greatest.max(Some(entry.id));
                self.entries.insert(entry.id.index, entry);
            }
            LogRecord::Vote(vote) => self.apply_vote(vote),
            LogRecord::Committed(id) => self.greatest = self.greatest.max(Some(id)),
            LogRecord::Truncate { from, .. } => {
                self.entries.split_off(&from);
            }
            LogRecord::Purge(id) => self.greatest = self.greatest.max(Some(id)),
        }
    }

    /// Adopts the state with which the next segment begins.
    fn apply_state(&mut self, state: RaftLogState) {
        if let Some(vote) = state.vote {
            self.apply_vote(vote);
        }
        self.greatest = self.greatest.max(state.last);

        let Some(last) = state.last else { return };
        self.entries.split_off(&last.index.saturating_add(1));
        if self.entries.get(&last.index).is_some_and(|entry| entry.id != last) {
            // Drop all earlier entries: the damaged part replaced some entries, and it is unknown
            // which.
            self.entries.clear();
        }
    }

    fn apply_vote(&mut self, vote: Vote) {
        if self.vote.is_none_or(|old| (old.term, old.node) < (vote.term, vote.node)) {
            self.vote = Some(vote);
        }
    }
}
