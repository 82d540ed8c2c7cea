//! Segment files: their names, their first pages, and the scan that finds their records again.
//!
//! ```text
//! 0000000000000001.log
//!   page 0   magic, version, number, chain value its first record continues, checksum
//!   page 1   mark slot 0 │ sequence, end, sealed, checksum
//!   page 2   mark slot 1 │ (written in turns, so that a torn write leaves the other one)
//!   page 3…  records, the first of them the log's `State`
//! ```
//! The **sync mark** is the offset up to which the file is known to be durable. It is written after
//! each sync and becomes durable with the next sync, so after a power loss at most the last batch
//! lies beyond it. Unreadable data beyond the mark was never acknowledged and is truncated.
//! Unreadable data before the mark counts as damage.

use super::disk::LogFile;
use super::record::{self, ChainHash, LogRecord, RecordError};
use bytes::Bytes;
use std::io;

pub const PAGE_SIZE: u64 = 4_096;
/// The file offset of a segment's first record.
pub const RECORDS_OFFSET: u64 = 3 * PAGE_SIZE;
pub const VERSION: u32 = 1;
const MAGIC: [u8; 8] = *b"LOTELOG\n";
const HEADER_SIZE: usize = 8 + 4 + 8 + 16 + 4;
const MARK_SIZE: usize = 8 + 8 + 1 + 4;

/// The name of a segment's file.
pub fn file_name(number: u64) -> String {
    format!("{number:016x}.log")
}

/// The number in a segment's file name.
pub fn file_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

/// How far a segment is known to be on stable storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncMark {
    /// Increases with each write of the mark. The slot with the greater sequence number wins.
    pub sequence: u64,
    /// The file offset up to which the segment is synced.
    pub end: u64,
    /// Whether this segment is closed and the log continues in the next segment.
    pub sealed: bool,
}

impl SyncMark {
    pub fn write(&self, file: &dyn LogFile) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(MARK_SIZE);
        bytes.extend_from_slice(&self.sequence.to_le_bytes());
        bytes.extend_from_slice(&self.end.to_le_bytes());
        bytes.push(u8::from(self.sealed));
        push_crc(&mut bytes);
        file.write_at(PAGE_SIZE * (1 + self.sequence % 2), &bytes)
    }

    /// Reads both copies of the mark, and returns the newer valid copy.
    fn read(start_of_file: &[u8]) -> Option<SyncMark> {
        let slots =
            [1, 2].map(|page| SyncMark::decode(start_of_file.get((PAGE_SIZE * page) as usize..)?));
        slots.into_iter().flatten().max_by_key(|mark| mark.sequence)
    }

    fn decode(page: &[u8]) -> Option<SyncMark> {
        let body = check_crc(page.get(..MARK_SIZE)?)?;
        let (sequence, rest) = body.split_first_chunk::<8>()?;
        let (end, rest) = rest.split_first_chunk::<8>()?;
        Some(SyncMark {
            sequence: u64::from_le_bytes(*sequence),
            end: u64::from_le_bytes(*end),
            sealed: rest == [1],
        })
    }
}

/// Returns the first bytes of a new segment, including its first record, and the running hash after
/// that record.
pub fn encode_start(
    number: u64,
    chain: ChainHash,
    state: record::RaftLogState,
) -> (Vec<u8>, ChainHash) {
    let mut out = Vec::with_capacity(RECORDS_OFFSET as usize + 256);
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&chain.0);
    push_crc(&mut out);
    out.resize(RECORDS_OFFSET as usize, 0);

    let mut chain = chain;
    record::encode(&LogRecord::State(state), &mut chain, &mut out);
    (out, chain)
}

fn push_crc(bytes: &mut Vec<u8>) {
    let crc = crc32c::crc32c(bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
}

fn check_crc(bytes: &[u8]) -> Option<&[u8]> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    (crc32c::crc32c(body) == u32::from_le_bytes(*crc)).then_some(body)
}

/// The header in the first pages of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSegmentHeader {
    pub chain: ChainHash,
    pub mark: SyncMark,
}

/// Why a segment's header is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogSegmentHeaderError {
    #[error("the file header is unreadable")]
    Header,
    #[error("the file's header belongs to a different log file (number {0})")]
    Number(u64),
    #[error("format version {0} is too new for this build of Lote")]
    Newer(u32),
    #[error("both copies of the file's recorded length are unreadable")]
    Mark,
}

pub fn read_header(number: u64, bytes: &[u8]) -> Result<LogSegmentHeader, LogSegmentHeaderError> {
    let header =
        bytes.get(..HEADER_SIZE).and_then(check_crc).ok_or(LogSegmentHeaderError::Header)?;
    let (magic, rest) = header.split_first_chunk::<8>().ok_or(LogSegmentHeaderError::Header)?;
    let (version, rest) = rest.split_first_chunk::<4>().ok_or(LogSegmentHeaderError::Header)?;
    let (stored_number, rest) =
        rest.split_first_chunk::<8>().ok_or(LogSegmentHeaderError::Header)?;
    let chain: [u8; 16] = rest.try_into().map_err(|_| LogSegmentHeaderError::Header)?;

    if *magic != MAGIC {
        return Err(LogSegmentHeaderError::Header);
    }

    let version = u32::from_le_bytes(*version);
    if version > VERSION {
        return Err(LogSegmentHeaderError::Newer(version));
    }

    let stored_number = u64::from_le_bytes(*stored_number);
    if stored_number != number {
        return Err(LogSegmentHeaderError::Number(stored_number));
    }

    Ok(LogSegmentHeader {
        chain: ChainHash(chain),
        mark: SyncMark::read(bytes).ok_or(LogSegmentHeaderError::Mark)?,
    })
}

/// The records of a segment, in order.
pub struct RecordScanner {
    bytes: Bytes,
    offset: u64,
    chain: ChainHash,
}

impl RecordScanner {
    pub fn new(bytes: Bytes, chain: ChainHash) -> RecordScanner {
        RecordScanner { bytes, offset: RECORDS_OFFSET, chain }
    }

    /// The offset of the next record. After an error, the offset of the unreadable record.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn chain(&self) -> ChainHash {
        self.chain
    }

    /// The next record with its offset and size; `None` exactly at the end of the file.
    pub fn next_record(&mut self) -> Result<Option<(LogRecord, u64, u32)>, RecordError> {
        let start = usize::try_from(self.offset).map_err(|_| RecordError::Short)?;
        if start == self.bytes.len() {
            return Ok(None);
        }
        if start > self.bytes.len() {
            return Err(RecordError::Short);
        }

        let (record, size) = record::decode(&self.bytes.slice(start..), &mut self.chain)?;
        let offset = self.offset;
        self.offset += size as u64;
        Ok(Some((record, offset, size as u32)))
    }
}
