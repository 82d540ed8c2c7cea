//! Opening a log: replays all segments, cuts a torn tail, and refuses any other damage.

use super::disk::{LogDisk, LogFile};
use super::index::{LogIndex, RecordLocation};
use super::record::{ChainHash, LogRecord, RaftLogState, RecordError};
use super::segment::{self, LogSegmentHeaderError, RecordScanner, SyncMark};
use super::{Error, io_error};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEMPORARY_SUFFIX: &str = ".new";

/// The segment that is written to.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub number: u64,
    pub file: Arc<dyn LogFile>,
    /// The file offset of the next record.
    pub end: u64,
    /// The offset up to which the file is synced.
    pub durable: u64,
    pub mark: SyncMark,
    pub chain: ChainHash,
}

pub(super) struct RecoveredLog {
    pub index: LogIndex,
    pub files: BTreeMap<u64, Arc<dyn LogFile>>,
    pub segments: Segments,
    pub current: ActiveSegment,
}

/// Maps each segment to the greatest entry index written to it, including truncated entries.
pub(super) type Segments = BTreeMap<u64, Option<u64>>;

/// Reads the existing segments. If there are none and `may_create` is set, creates the first.
pub(super) fn recover(disk: &dyn LogDisk, may_create: bool) -> Result<RecoveredLog, Error> {
    let names = disk.list().map_err(|error| io_error(".", "list", error))?;
    for name in names.iter().filter(|name| name.ends_with(TEMPORARY_SUFFIX)) {
        // Delete an unfinished segment: it holds no acknowledged write.
        disk.remove(name).map_err(|error| io_error(name, "remove", error))?;
    }

    let mut numbers: Vec<u64> =
        names.iter().filter_map(|name| segment::file_number(name)).collect();
    numbers.sort_unstable();
    let Some((&first, &last)) = numbers.first().zip(numbers.last()) else {
        if !may_create {
            return Err(Error::Missing);
        }

        let current = create_segment(disk, 1, ChainHash::default(), RaftLogState::default())?;
        let files = BTreeMap::from([(1, current.file.clone())]);
        let segments = Segments::from([(1, None)]);
        return Ok(RecoveredLog { index: LogIndex::default(), files, segments, current });
    };

    if let Some(gap) = (first..=last).find(|number| !numbers.contains(number)) {
        return Err(Error::MissingSegment { file: segment::file_name(gap) });
    }

    let mut replay = SegmentReplay {
        index: LogIndex::default(),
        files: BTreeMap::new(),
        segments: Segments::new(),
        chain: None,
    };
    let mut current = None;
    for number in first..=last {
        current = Some(replay.replay_segment(disk, number, number == last)?);
    }

    let SegmentReplay { index, files, segments, .. } = replay;
    let current = current.ok_or(Error::Missing)?;
    index.check_complete().map_err(|inconsistency| Error::Damaged {
        file: segment::file_name(first),
        offset: segment::RECORDS_OFFSET,
        why: inconsistency.to_string(),
    })?;
    Ok(RecoveredLog { index, files, segments, current })
}

/// Creates a segment file atomically: it is written and synced before it gets its final name.
pub(super) fn create_segment(
    disk: &dyn LogDisk,
    number: u64,
    chain: ChainHash,
    state: RaftLogState,
) -> Result<ActiveSegment, Error> {
    let name = segment::file_name(number);
    let temporary = format!("{name}{TEMPORARY_SUFFIX}");
    let (bytes, chain) = segment::encode_start(number, chain, state);
    let end = bytes.len() as u64;
    let mark = SyncMark { sequence: 1, end, sealed: false };

    let file = disk.create(&temporary).map_err(|error| io_error(&temporary, "create", error))?;
    file.write_at(0, &bytes)
        .and_then(|()| SyncMark { sequence: 0, ..mark }.write(&*file))
        .and_then(|()| mark.write(&*file))
        .and_then(|()| file.sync())
        .map_err(|error| io_error(&temporary, "write", error))?;

    disk.rename(&temporary, &name)
        .and_then(|()| disk.sync())
        .map_err(|error| io_error(&name, "create", error))?;
    Ok(ActiveSegment { number, file, end, durable: end, mark, chain })
}

struct SegmentReplay {
    index: LogIndex,
    files: BTreeMap<u64, Arc<dyn LogFile>>,
    segments: Segments,
    /// The running hash of all records at the end of the previous segment. The oldest segment's
    /// starting value is trusted.
    chain: Option<ChainHash>,
}

impl SegmentReplay {
    fn replay_segment(
        &mut self,
        disk: &dyn LogDisk,
        number: u64,
        is_last: bool,
    ) -> Result<ActiveSegment, Error> {
        let name = segment::file_name(number);
        let damaged = |offset: u64, reason: &dyn std::fmt::Display| Error::Damaged {
            file: name.clone(),
            offset,
            why: reason.to_string(),
        };

        let file = disk.open(&name).map_err(|error| io_error(&name, "open", error))?;
        let size = file.size().map_err(|error| io_error(&name, "read", error))?;
        let mut bytes =
            vec![0; usize::try_from(size).map_err(|_| damaged(0, &"the file is too large"))?];
        file.read_at(0, &mut bytes).map_err(|error| io_error(&name, "read", error))?;

        let header = segment::read_header(number, &bytes).map_err(|flaw| match flaw {
            LogSegmentHeaderError::Newer(found) => {
                Error::NewerFormat { found, supported: segment::VERSION }
            }
            flaw => damaged(0, &flaw),
        })?;
        if self.chain.is_some_and(|chain| chain != header.chain) {
            return Err(damaged(0, &RecordError::Chain));
        }
        if is_last && header.mark.sealed {
            return Err(Error::MissingSegment { file: segment::file_name(number + 1) });
        }

        let mut scan = RecordScanner::new(Bytes::from(bytes), header.chain);
        let mut is_first_record = true;
        let mut greatest_index = None;
        let flaw = loop {
            match scan.next_record() {
                Err(flaw) => break Some(flaw),
                Ok(None) => break None,
                Ok(Some((record, offset, size))) => {
                    if is_first_record != matches!(record, LogRecord::State(_)) {
                        return Err(damaged(
                            offset,
                            &"the file's initial state record is misplaced or duplicated",
                        ));
                    }
                    is_first_record = false;
                    if let LogRecord::Entry(entry) = &record {
                        greatest_index = greatest_index.max(Some(entry.id.index));
                    }

                    let location = RecordLocation { segment: number, offset, size };
                    self.index
                        .apply(&record, Some(location), false)
                        .map_err(|reason| damaged(offset, &reason))?;
                }
            }
        };

        let end = scan.offset();
        let synced_end = header.mark.end;
        if end < synced_end {
            return Err(match flaw {
                // The remaining bytes are valid, so the file was truncated.
                None | Some(RecordError::Short) if size < synced_end => {
                    Error::BehindMark { file: name, end, mark: synced_end }
                }
                flaw => damaged(end, &flaw.unwrap_or(RecordError::Short)),
            });
        }

        if let Some(flaw) = flaw {
            if !is_last {
                return Err(damaged(end, &flaw));
            }

            tracing::warn!(
                file = name,
                from = end,
                to = size,
                %flaw,
                "discarding an incomplete write at the end of the Raft log; the write was never \
                 acknowledged"
            );
            file.truncate(end)
                .and_then(|()| file.sync())
                .map_err(|error| io_error(&name, "truncate", error))?;
        }

        self.chain = Some(scan.chain());
        self.files.insert(number, file.clone());
        self.segments.insert(number, greatest_index);

        // Count records as durable only up to the synced offset in the segment's header: after a
        // kill, later records may be only in the page cache.
        let durable = synced_end;
        Ok(ActiveSegment { number, file, end, durable, mark: header.mark, chain: scan.chain() })
    }
}
