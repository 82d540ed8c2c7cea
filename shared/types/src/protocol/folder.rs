//! Requests from coordinators to a host about a user's folder. They travel as an [operation](super::files::Operation) on files.

use crate::content::Manifest;
use crate::model::{JobId, Person, TaskId};
use serde::{Deserialize, Serialize};

/// The first version of the hosts' protocol with these requests.
pub const FOLDER_PROTOCOL: u32 = 11;
/// The name prefix of the marker file by which hosts recognise the submitter's folder.
pub const MARKER_PREFIX: &str = ".lote-look-";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub folder: String,
    /// The user whose permissions apply; `None` means the worker's own user.
    pub person: Option<Person>,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Looks for the file with the [`marker_name`].
    Look { marker: u64 },
    /// Writes results into the folder in this order, and stops at the first failure.
    Deliver { job: JobId, results: Vec<(TaskId, Manifest)> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Seen(Sight),
    Delivered(Vec<Result<Delivery, String>>),
}

/// A host's view of the folder's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Sight {
    /// The host sees the submitter's folder. `is_owner` means that the worker can act as the user who wrote the marker file.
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

/// The outcome of copying task results into the submitter's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub written: Tally,
    pub removed: Tally,
    /// Files that changed both in the task and in the user's folder, with the path where the task's versions were saved.
    pub conflicts: Tally,
    /// New files in the home folder, with the path where they were saved.
    pub from_home: Tally,
    /// Files that a task deleted, and that stay because they had changed in the folder.
    pub kept: Tally,
    /// A task's changes to the other folders that were sent with the job. These changes are discarded.
    pub dropped: Tally,
}

/// A number of files, and the longest path that all of them share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally(pub u64, pub String);

impl Tally {
    /// The maximum length of a recorded path. A longer path is shortened to its folder, to keep a stored [`Delivery`] small.
    const PATH_MAX: usize = 200;

    pub fn add(&mut self, count: u64, path: &str) {
        if count == 0 {
            return;
        }
        let known = if self.0 == 0 { path } else { &self.1 };
        let mut length = 0;
        let shared = known.split_inclusive('/').zip(path.split_inclusive('/')).take_while(|(one, other)| {
            length += one.len();
            one == other && length <= Tally::PATH_MAX
        });
        *self = Tally(self.0.saturating_add(count), shared.map(|(part, _)| part).collect());
    }
}

impl Delivery {
    pub fn add(&mut self, other: &Delivery) {
        for (sum, Tally(count, path)) in [
            (&mut self.written, &other.written),
            (&mut self.removed, &other.removed),
            (&mut self.conflicts, &other.conflicts),
            (&mut self.from_home, &other.from_home),
            (&mut self.kept, &other.kept),
            (&mut self.dropped, &other.dropped),
        ] {
            sum.add(*count, path);
        }
    }
}
