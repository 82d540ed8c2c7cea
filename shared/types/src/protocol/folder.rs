//! Requests from coordinators to a host about a user's folder. They travel as an
//! [operation](super::files::NodeFileOperation) on files.

pub use super::results_delivery::{Delivery, FileTally};

use super::snapshot_results::DeliveryRequest;
use crate::content::Manifest;
use crate::model::{JobId, Person, TaskId};
use crate::versions::delivery::{ReleasedDelivery, without_names};
use serde::{Deserialize, Serialize};

/// The first version of the hosts' protocol with these requests.
pub const FOLDER_PROTOCOL: u32 = 11;
/// The first version of the hosts' protocol with [`FolderAction::WriteWithNames`].
pub const FILE_NAMES_PROTOCOL: u32 = 13;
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
    Look { marker: u64 },
    /// [`FolderAction::Write`] as release 7732dae has it.
    Deliver { job: JobId, results: Vec<(TaskId, Manifest)> },
    /// Writes results into the folder, and stops at the first failure. Since protocol 12.
    Write(Box<DeliveryRequest>),
    /// Like [`FolderAction::Write`], and the answer has [`Delivery::names`]. Since protocol 13.
    WriteWithNames(Box<DeliveryRequest>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FolderResponse {
    Seen(FolderVisibility),
    Delivered(Vec<Result<ReleasedDelivery, String>>),
    Written(#[serde(with = "without_names")] Vec<Result<Delivery, String>>),
    WrittenWithNames(Vec<Result<Delivery, String>>),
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
    /// The host did not answer in time, or is of an earlier release.
    Unknown,
}

pub fn marker_name(marker: u64) -> String {
    format!("{MARKER_PREFIX}{marker:016x}")
}
