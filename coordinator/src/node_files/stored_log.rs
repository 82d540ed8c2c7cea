//! The end of a log that a worker has stored, read like the file that the worker had.
//!
//! Offsets and the length are those of the whole log, so a client that followed the file on the
//! worker continues where it stopped.

use super::explain_failed_read;
use super::host_requests::NodeFileContent;
use crate::chunks::lost_files::KnownLosses;
use bytes::Bytes;
use futures::StreamExt;
use lote_core::state::jobs::results::StoredLogs;
use lote_shared::chunks::{ChunkStore, read};
use lote_types::model::Timestamp;
use lote_types::protocol::files::{AttemptRecord, Error, NodeFileProperties};
use lote_types::protocol::log_ends::{LOG_END_BYTES_MAX, LogEnd};

/// A regular file that cannot be changed.
const FILE_MODE: u32 = 0o100_444;

#[derive(Debug, Clone)]
pub struct StoredLog {
    end: LogEnd,
    kept: Bytes,
    stored: Timestamp,
}

impl StoredLog {
    /// Reads one of an attempt's logs from the chunks. Blocking.
    pub(super) fn load(
        chunks: &ChunkStore,
        losses: &KnownLosses,
        logs: StoredLogs,
        record: AttemptRecord,
    ) -> Result<StoredLog, Error> {
        let (end, range) = logs.ends.locate(record).ok_or(Error::NotFound)?;
        let content = read::read_all(chunks, &logs.content, 2 * LOG_END_BYTES_MAX)
            .map_err(|error| explain_failed_read(losses, &error))?;

        let kept = content.get(range.start as usize..range.end as usize);
        let kept = kept.ok_or_else(|| {
            Error::Io(
                "the coordinator's copy of the task's log is damaged: its end is missing"
                    .to_owned(),
            )
        })?;
        Ok(StoredLog { end, kept: Bytes::copy_from_slice(kept), stored: logs.stored })
    }

    pub fn properties(&self) -> NodeFileProperties {
        NodeFileProperties {
            directory: false,
            length: self.end.log_bytes(),
            modified: self.stored,
            mode: FILE_MODE,
        }
    }

    /// The bytes from `start` to the exclusive `end`. A line stands for those that were not kept.
    pub fn bytes(&self, start: u64, end: Option<u64>) -> Vec<u8> {
        let mut bytes = Vec::new();
        if start < self.end.skipped_bytes {
            bytes.extend(self.end.omission_line().bytes());
        }

        let position =
            |offset: u64| offset.saturating_sub(self.end.skipped_bytes).min(self.end.kept_bytes);
        let first = position(start);
        let last = position(end.unwrap_or(u64::MAX)).max(first);
        bytes.extend_from_slice(&self.kept[first as usize..last as usize]);
        bytes
    }

    /// Like [`NodeFileAccess::read`](super::host_requests::NodeFileAccess::read).
    pub fn read(&self, start: u64, end: Option<u64>) -> Result<NodeFileContent, Error> {
        let properties = self.properties();
        if start > 0 && start >= properties.length {
            return Err(Error::InvalidRange { length: properties.length });
        }

        let content = Bytes::from(self.bytes(start, end));
        let length = content.len() as u64;
        let bytes = futures::stream::iter([Ok(content)]).boxed();
        Ok(NodeFileContent { properties, start, length, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(skipped_bytes: u64, kept: &'static str) -> StoredLog {
        let end = LogEnd { skipped_bytes, kept_bytes: kept.len() as u64 };
        StoredLog { end, kept: Bytes::from(kept), stored: Timestamp(0) }
    }

    fn text(log: &StoredLog, start: u64, end: Option<u64>) -> String {
        String::from_utf8(log.bytes(start, end)).unwrap()
    }

    #[test]
    fn offsets_are_those_of_the_whole_log() {
        let log = log(100, "abcdef");
        assert_eq!(log.properties().length, 106);
        assert_eq!(text(&log, 100, None), "abcdef");
        assert_eq!(text(&log, 102, Some(104)), "cd");
        assert_eq!(text(&log, 104, Some(1_000)), "ef");
        assert_eq!(log.read(106, None).unwrap_err(), Error::InvalidRange { length: 106 });
    }

    #[test]
    fn a_line_stands_for_the_bytes_that_were_not_kept() {
        let line = "[lote: the first 100 bytes were not kept]\n";
        assert_eq!(text(&log(100, "abc"), 0, None), format!("{line}abc"));
        assert_eq!(text(&log(100, "abc"), 5, Some(10)), line);
        assert_eq!(text(&log(0, "abc"), 0, None), "abc");
        assert_eq!(log(0, "").read(0, None).unwrap().length, 0);
    }
}
