//! The ends of an attempt's logs. A worker stores them in the cluster if its files may disappear
//! soon, because it is temporary or because the pool may shrink.

use super::files::AttemptRecord;
use crate::format::size;
use crate::model::{AttemptOutcome, LogsToStore};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// How much of the end of each log is kept.
pub const LOG_END_BYTES_MAX: u64 = 1 << 20;
/// How much of each log of a successful attempt outlives a pool's node. Successes are many, and
/// their logs are seldom read.
const SUCCESS_BYTES_MAX: u64 = 64 << 10;

impl LogsToStore {
    /// How much of each log is stored after this outcome; `None` if the logs are not stored.
    pub fn bytes_max(self, outcome: &AttemptOutcome) -> Option<u64> {
        let has_succeeded =
            matches!(outcome, AttemptOutcome::Exited { exit_code: 0, upload: None });
        match self {
            LogsToStore::Nothing => None,
            LogsToStore::Failures if has_succeeded || outcome.is_cut_short() => None,
            LogsToStore::All if has_succeeded => Some(SUCCESS_BYTES_MAX),
            LogsToStore::Failures | LogsToStore::All => Some(LOG_END_BYTES_MAX),
        }
    }
}

/// The part of one log that is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The bytes at the start of the log that are not kept.
    pub skipped_bytes: u64,
    pub kept_bytes: u64,
}

impl LogEnd {
    /// The length of the whole log.
    pub fn log_bytes(self) -> u64 {
        self.skipped_bytes.saturating_add(self.kept_bytes)
    }

    /// The line that a reader gets in place of the skipped bytes; empty if the log is whole.
    pub fn omission_line(self) -> String {
        if self.skipped_bytes == 0 {
            return String::new();
        }
        format!("[lote: the first {} were not kept]\n", size(self.skipped_bytes))
    }
}

/// Describes a content that holds the end of standard output, and then that of standard error.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnds {
    pub stdout: LogEnd,
    pub stderr: LogEnd,
}

impl LogEnds {
    /// Whether the ends are within their limit, and fill a content of this length.
    pub fn describes(self, content_bytes: u64) -> bool {
        self.stdout.kept_bytes <= LOG_END_BYTES_MAX
            && self.stderr.kept_bytes <= LOG_END_BYTES_MAX
            && self.stdout.kept_bytes + self.stderr.kept_bytes == content_bytes
    }

    /// One log's end, and its place in the content; `None` if the record is no log.
    pub fn locate(self, record: AttemptRecord) -> Option<(LogEnd, Range<u64>)> {
        let (end, start) = match record {
            AttemptRecord::Stdout => (self.stdout, 0),
            AttemptRecord::Stderr => (self.stderr, self.stdout.kept_bytes),
            AttemptRecord::Usage => return None,
        };
        Some((end, start..start.saturating_add(end.kept_bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_is_stored_of_a_failure_than_of_a_success() {
        let outcomes = [
            AttemptOutcome::Exited { exit_code: 0, upload: None },
            AttemptOutcome::Exited { exit_code: 1, upload: None },
            AttemptOutcome::WallClock { exit_code: None },
            AttemptOutcome::Killed { exit_code: None },
        ];
        let stored_kib = |logs: LogsToStore| {
            outcomes.each_ref().map(|outcome| logs.bytes_max(outcome).map(|bytes| bytes >> 10))
        };

        assert_eq!(stored_kib(LogsToStore::Nothing), [None; 4]);
        assert_eq!(stored_kib(LogsToStore::Failures), [None, Some(1024), Some(1024), None]);
        assert_eq!(stored_kib(LogsToStore::All), [Some(64), Some(1024), Some(1024), Some(1024)]);
    }
}
