//! The verdict on a disk, as its machine reports it. The message formats must not change.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// While its disk has a fault, a worker sends `Some(DiskFault)` to each coordinator this often, on
/// a stream of `Protocol::WorkerDisk`. It sends `None` once the disk works again.
pub const WORKER_REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskState {
    #[default]
    Good,
    Full,
    ReadOnly,
    /// The disk returns errors, or is no longer mounted.
    Failed,
    /// Calls to the disk do not return.
    Stalled,
}

impl DiskState {
    pub const ALL: [DiskState; 5] = [
        DiskState::Good,
        DiskState::Full,
        DiskState::ReadOnly,
        DiskState::Failed,
        DiskState::Stalled,
    ];

    /// The state's name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            DiskState::Good => "good",
            DiskState::Full => "full",
            DiskState::ReadOnly => "read_only",
            DiskState::Failed => "failed",
            DiskState::Stalled => "stalled",
        }
    }

    /// Whether the disk needs a repair. A full disk only needs space.
    pub fn is_fault(self) -> bool {
        !matches!(self, DiskState::Good | DiskState::Full)
    }

    pub fn is_readable(self) -> bool {
        !matches!(self, DiskState::Failed | DiskState::Stalled)
    }
}

/// Completes a sentence that begins with "the disk".
impl fmt::Display for DiskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskState::Good => "works",
            DiskState::Full => "is full",
            DiskState::ReadOnly => "is read-only",
            DiskState::Failed => "has failed",
            DiskState::Stalled => "does not respond",
        })
    }
}

/// A disk that needs a repair. Only operators may see the folder and the cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    pub state: DiskState,
    pub folder: String,
    /// What the probe found, such as the operating system's error message.
    pub cause: String,
}

impl DiskFault {
    /// The folder, the cause and the remedy, for operators.
    pub fn details(&self) -> String {
        let remedy = match self.state {
            DiskState::Stalled => "Check the disk or its file server",
            _ => "Check `dmesg` on that machine, then repair the disk and mount it again",
        };
        format!("{}: {}. {remedy}", self.folder, self.cause)
    }
}

/// The second frame of `Protocol::Condition`. Builds before version 16 do not send it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorDiskFaults {
    pub log: Option<DiskFault>,
    pub storage: Option<DiskFault>,
}
