//! Input and output files of tasks (`files-and-storage.md` §4, §5).

use super::application::PackageReference;
use crate::model::ids::{ApplicationId, PackageVersion};
use serde::{Deserialize, Serialize};

/// Name prefix of the containers that hold files sent with a job. Such a container is deleted with
/// the last job that names it.
pub const FILES_PREFIX: &str = "lote-files-";
/// The same, if one of the files is private, so that no job with them may be shared. The name says
/// so because it is all that retries, copies and schedules pass on.
pub const PRIVATE_FILES_PREFIX: &str = "lote-files-private-";

/// Maximum number of copies that an account may request.
pub const COPIES_MAX: u8 = 9;

/// Where a resource file's content comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResourceSource {
    /// A single file, downloaded with an HTTP(S) GET.
    HttpUrl(String),
    /// All blobs of a container whose names start with `prefix`. The URL's SAS must allow reading
    /// and listing.
    ContainerUrl {
        /// Container URL with its SAS.
        url: String,
        /// Only blobs whose names start with this prefix are downloaded; empty means all blobs.
        prefix: String,
    },
    /// All blobs whose names start with `prefix`, from a container in the account's own storage.
    AutoStorage {
        container: String,
        /// Only blobs whose names start with this prefix are downloaded; empty means all blobs.
        prefix: String,
    },
    /// A version of an application, installed once per node outside `wd`. Occurs only in messages
    /// to hosts.
    Package {
        application: ApplicationId,
        version: PackageVersion,
        /// URL of the zip, with its SAS.
        url: String,
    },
    /// An unavailable package, with the reason. Occurs only in messages to hosts.
    NoPackage { reference: PackageReference, why: String },
    /// A file share that the machine must already have mounted; it appears below the node's mounts
    /// directory. Occurs only in start tasks, and is sent only to hosts that have the label
    /// [`MACHINE_LABEL`](crate::model::MACHINE_LABEL) (the machine's resources).
    Mount { share: String },
}

/// An input file, or a container of input files, downloaded to the task's working directory (`wd`)
/// before the command starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceFile {
    /// Where the content comes from.
    pub source: ResourceSource,
    /// Destination relative to `wd`: a file path for a single URL, a directory for a container.
    /// Empty means `wd` itself.
    pub file_path: String,
    /// Unix permission bits, e.g. `0o770`.
    pub file_mode: u32,
}

impl ResourceFile {
    /// The permission bits of a file whose request specifies none (`files-and-storage.md` §4).
    pub const DEFAULT_MODE: u32 = 0o770;
}

/// When an output file is uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadCondition {
    /// Upload if the exit code is 0.
    TaskSuccess,
    /// Upload after a non-zero exit code or a time-out.
    TaskFailure,
    /// Upload after both success and failure.
    TaskCompletion,
}

/// A container that output goes to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerDestination {
    /// Container URL with a SAS that allows writing.
    pub url: String,
    /// The blob's name, or a virtual directory if the file pattern has a wildcard. Empty if not
    /// specified.
    pub path: String,
    /// Extra headers for the upload, already checked against the allow-list.
    pub headers: Vec<(String, String)>,
}

/// Files to upload after the command ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputFile {
    /// Pattern relative to `wd`, or absolute.
    pub pattern: String,
    /// Where the matching files are uploaded.
    pub destination: ContainerDestination,
    /// When the matching files are uploaded.
    pub condition: UploadCondition,
}
