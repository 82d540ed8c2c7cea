//! Snapshots of a job's folder, for machines that cannot access the original
//! (`docs/guides/without-shared-files.md`).

use super::is_default;
use crate::content::Manifest;
use crate::model::{HostCapacity, HostKey, JobId, Person, Timestamp};
use crate::protocol::snapshot_results::{ResultAuthor, ResultOrigin, ResultTicket};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::path::{Component, Path};

/// The failure code of an attempt whose changed files could not be stored.
pub const NOT_STORED: &str = "FileUploadMiscError";

/// The host label that says whether tasks can mount snapshots: empty if they can, or else the
/// reason.
pub const MOUNTS_LABEL: &str = "lote.mounts";
/// The environment variable that is set for a task that runs in a snapshot.
pub const SNAPSHOT_VARIABLE: &str = "LOTE_SNAPSHOT";
/// The limit of [`Snapshot::from_rounds`], which is sent with every task.
pub const ROUND_RANGES_MAX: usize = 1_000;
/// Maximum number of folders in a [`Snapshot`].
pub const TREES_MAX: usize = 64;
const SYNC_PATTERNS_MAX: usize = 100;
const SYNC_PATTERN_BYTES_MAX: usize = 1_000;
const AWAITED_MAX: usize = 2_000;
const SYSTEM_FOLDERS: [&str; 12] =
    ["bin", "boot", "dev", "etc", "lib", "lib32", "lib64", "proc", "run", "sbin", "sys", "usr"];

/// The folders that are sent with a job, as they were at its submission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Snapshot {
    /// The folder in which the tasks run. Only changes to this folder are copied back to the
    /// submitter's folder.
    pub folder: SentTree,
    /// The additional trees: software environments, and the folders given with `--with`.
    #[serde(skip_serializing_if = "is_default")]
    pub others: Vec<SentTree>,
    /// The cluster's time just before the client read the folder.
    pub taken: Timestamp,
    /// The jobs whose results the tasks find in the folder.
    #[serde(skip_serializing_if = "is_default")]
    pub after: Vec<AwaitedResults>,
    /// The submitter's home folder.
    pub home: Option<String>,
    /// The worker on the submitting machine, which copies the results into the submitter's folder.
    /// If `None`, the user fetches them with `lote job pull`.
    pub courier: Option<HostKey>,
    /// The system's interpreters that the environments use.
    #[serde(skip_serializing_if = "is_default")]
    pub interpreters: Vec<String>,
    /// The version of glibc that the sent programs and libraries need, if a virtualenv is sent.
    pub libc: Option<(u32, u32)>,
    /// The storage container that holds the sent folders. The coordinator sets this field, and
    /// ignores its value in a request.
    pub container: String,
    /// The submitting user, as confirmed by a worker's signature. The coordinator sets this field,
    /// and ignores its value in a request.
    pub person: Option<Person>,
    /// Distinguishes the submitter's folder from another one that later has the same path.
    #[serde(skip_serializing_if = "is_default")]
    pub identity: Option<FolderIdentity>,
    /// The patterns of `--sync`.
    #[serde(skip_serializing_if = "is_default")]
    pub sync: Vec<String>,
    /// The entries of `folder` that rounds of awaited jobs created.
    #[serde(skip_serializing_if = "is_default")]
    pub from_rounds: Vec<RoundEntries>,
}

/// Consecutive entries of a tree's index, which one attempt's rounds of `--sync` created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundEntries {
    pub author: ResultAuthor,
    pub entries: Range<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FolderIdentity {
    pub inode: u64,
    /// A new folder often gets the inode of a deleted one. Not every file system has this time.
    pub created_us: Option<u64>,
}

impl FolderIdentity {
    pub fn matches(self, other: FolderIdentity) -> bool {
        self.inode == other.inode
            && self.created_us.zip(other.created_us).is_none_or(|(own, other)| own == other)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentTree {
    pub path: String,
    /// The hexadecimal hash of the tree's index, which is also the name of the tree's blob.
    pub id: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AwaitedResults {
    pub job: JobId,
    /// Whether each task gets only the results of the awaited job's task with the same id.
    pub is_each: bool,
}

/// A snapshot as the leader hands it to one attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountedSnapshot {
    pub snapshot: Snapshot,
    /// The content to mount, or the reason why the attempt cannot start.
    pub contents: Result<SnapshotContents, String>,
    /// `None` in a cluster below version 12.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ticket: Option<ResultTicket>,
    /// Set if the snapshot is a stored job's project.
    #[serde(default, skip_serializing_if = "is_default")]
    pub project: Option<ProjectMount>,
}

/// How the first tree of a stored job's project relates to a task's scratch folder.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProjectMount {
    /// The task starts in its scratch folder, and its writes to all trees are discarded.
    #[default]
    Separate,
    /// The task starts in the tree, where it finds its inputs. Its writes there go to the scratch
    /// folder.
    BeneathScratch,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotContents {
    /// The trees' manifests, in the order of [`Snapshot::trees`].
    pub trees: Vec<Manifest>,
    /// The results of awaited jobs and of earlier attempts, the oldest first.
    pub results: Vec<Manifest>,
    /// The origin of each result. A leader of version 11 sends none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origins: Vec<ResultOrigin>,
    /// The results that the snapshot already has, of the jobs that also have some in `results`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delivered: Vec<(ResultOrigin, Manifest)>,
}

/// Identifies the submitter's folder, so that a host that was not checked at submission can
/// distinguish the folder from a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SameFolder {
    pub inode: u64,
    /// The hosts that have seen the folder, as inclusive ranges of host keys.
    pub seen_by: Vec<(HostKey, HostKey)>,
}

impl SameFolder {
    pub fn new(inode: u64, mut hosts: Vec<HostKey>) -> SameFolder {
        hosts.sort_unstable();
        let ranges = hosts.chunk_by(|one, next| one.0.checked_add(1) == Some(next.0));
        SameFolder {
            inode,
            seen_by: ranges.map(|range| (range[0], range[range.len() - 1])).collect(),
        }
    }

    pub fn is_seen_by(&self, host: HostKey) -> bool {
        self.seen_by.iter().any(|(first, last)| (*first..=*last).contains(&host))
    }
}

/// Whether a folder may be sent with a job: its path must be absolute and outside the system's
/// folders.
pub fn is_sendable_folder(path: &Path) -> bool {
    let mut parts = path.components();
    parts.next() == Some(Component::RootDir)
        && parts.clone().all(|part| matches!(part, Component::Normal(_)))
        && parts
            .next()
            .is_some_and(|first| SYSTEM_FOLDERS.iter().all(|name| first.as_os_str() != *name))
}

/// Refuses too many or too long patterns of `--sync`.
pub fn check_sync_size(patterns: &[String]) -> Result<(), String> {
    if patterns.len() > SYNC_PATTERNS_MAX
        || patterns.iter().any(|pattern| pattern.len() > SYNC_PATTERN_BYTES_MAX)
    {
        return Err(format!(
            "at most {SYNC_PATTERNS_MAX} patterns of up to {SYNC_PATTERN_BYTES_MAX} bytes each are \
             allowed"
        ));
    }
    Ok(())
}

impl Snapshot {
    pub fn trees(&self) -> impl Iterator<Item = &SentTree> {
        std::iter::once(&self.folder).chain(&self.others)
    }

    /// Refuses a snapshot that no worker would mount, with the reason.
    pub fn check(&self) -> Result<(), String> {
        if self.others.len() >= TREES_MAX || self.after.len() > AWAITED_MAX {
            return Err(format!(
                "a job's snapshot can contain at most {TREES_MAX} folders, and the results of at \
                 most {AWAITED_MAX} jobs"
            ));
        }

        check_sync_size(&self.sync).map_err(|reason| format!("--sync: {reason}"))?;

        let bounds =
            self.from_rounds.iter().flat_map(|part| [part.entries.start, part.entries.end]);
        if self.from_rounds.len() > ROUND_RANGES_MAX || !bounds.is_sorted() {
            return Err(format!("`fromRounds` takes at most {ROUND_RANGES_MAX} ascending ranges"));
        }

        let mut paths = self.trees().map(|tree| &tree.path).chain(&self.home);
        match paths.find(|path| !is_sendable_folder(Path::new(path))) {
            Some(path) => {
                Err(format!("`{path}` must be an absolute path outside the system's folders"))
            }
            None => Ok(()),
        }
    }
}

impl HostCapacity {
    /// Why the host's tasks cannot run in a snapshot.
    pub fn mount_obstacle(&self) -> Option<&str> {
        match self.labels.iter().find(|(name, _)| name == MOUNTS_LABEL) {
            Some((_, reason)) => Some(reason.as_str()).filter(|reason| !reason.is_empty()),
            None => Some("its worker is from an earlier release; upgrade the worker"),
        }
    }
}
