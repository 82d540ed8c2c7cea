//! The ends of an attempt's logs. A temporary worker stores them in the cluster, because it may
//! vanish without notice.

use super::files::AttemptRecord;
use crate::format::size;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// How much of the end of each log is kept.
pub const LOG_END_BYTES_MAX: u64 = 1 << 20;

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

    pub fn are_whole(self) -> bool {
        self.stdout.skipped_bytes == 0 && self.stderr.skipped_bytes == 0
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
