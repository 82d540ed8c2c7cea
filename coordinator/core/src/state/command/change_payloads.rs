//! Command payloads that describe changes to schedules, nodes, keys and packages.

use lote_types::model::{DeallocationOption, PackageVersion};
use lote_types::spec::SchedulePatch;
use serde::{Deserialize, Serialize};

/// An optional field of a patch; `None` keeps the current value.
pub type Change<T> = Option<T>;

/// A change requested for one node. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeChange {
    /// The node gets no more tasks. The option decides what happens to its current tasks.
    DisableScheduling(DeallocationOption),
    EnableScheduling,
    /// Wipes and restarts the node. The option decides what happens to its tasks.
    Reimage(DeallocationOption),
    /// Restarts the node and keeps its files. The option decides what happens to its tasks.
    Reboot(DeallocationOption),
    /// The node frees its host's capacity but stays in the pool. The option decides what happens to
    /// its tasks.
    Deallocate(DeallocationOption),
    /// Gives a deallocated node a host again.
    Start,
}

/// A change to an account's keys. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Adds a key. It becomes the first key, which the service signs with.
    Add(Vec<u8>),
    Remove(Vec<u8>),
}

/// A change to an application or its packages. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackageChange {
    /// Activates a package whose zip is in this blob. Creates the application if it does not exist.
    Activate {
        version: PackageVersion,
        container: String,
        blob: String,
        is_default: bool,
    },
    Delete {
        version: PackageVersion,
    },
    Settings {
        display_name: Change<Option<String>>,
        allow_updates: Change<bool>,
        default_version: Change<Option<PackageVersion>>,
    },
    /// Removes the application, which must have no packages left.
    Remove,
    /// Creates the application without packages; no-op if it exists.
    Make,
}

/// A change to a schedule. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleOperation {
    Patch(Box<SchedulePatch>),
    Disable,
    Enable,
    Terminate {
        force: bool,
    },
    Delete,
    /// A forced `Delete`: the schedule's jobs do not wait for their release tasks.
    Discard,
}
