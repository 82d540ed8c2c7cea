//! Requests from coordinators to a host about a user's folder. They travel as an
//! [operation](super::files::NodeFileOperation) on files.

pub use super::results_delivery::{Delivery, FileTally};

use super::snapshot_results::DeliveryRequest;
use crate::model::Person;
use serde::{Deserialize, Serialize};

/// The name prefix of the marker file by which hosts recognise the submitter's folder.
pub const MARKER_PREFIX: &str = ".lote-look-";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderRequest {
    pub folder: String,
    /// The user whose permissions apply; `None` means the worker's own user.
    pub person: Option<Person>,
    pub action: FolderAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FolderAction {
    /// Looks for the file with the [`marker_name`].
    Look {
        marker: u64,
    },
    /// This variant and the next are no longer sent. They keep the number of the last one.
    Retired1,
    Retired2,
    /// Writes results into the folder, and stops at the first failure.
    Write(Box<DeliveryRequest>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FolderResponse {
    Seen(FolderVisibility),
    /// This variant and the next are no longer sent. They keep the number of the last one.
    Retired1,
    Retired2,
    Written(Vec<Result<Delivery, String>>),
}

/// A host's view of the folder's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum FolderVisibility {
    /// The host sees the submitter's folder. `is_owner` means that the worker can act as the user
    /// who wrote the marker file.
    Same {
        inode: u64,
        is_owner: bool,
    },
    Other,
    Missing,
    /// The tasks' user cannot enter the path.
    Closed,
    /// The host did not answer in time.
    Unknown,
}

pub fn marker_name(marker: u64) -> String {
    format!("{MARKER_PREFIX}{marker:016x}")
}
