//! What a node remembers of an ended task's files that the cluster's storage has too. All functions
//! block.
//!
//! ```text
//! <node>/history/<task's path>/cluster-files   a JSON list of the files that may be removed
//!                              removed-files   a line of JSON for each removal
//!                              placeholder     a dangling link, if the job may read the files
//!                              project         see `snapshots::copied_up`
//!                              project-copies  see `snapshots::copied_up`
//! ```
//!
//! The list is not synced, because its loss only keeps the files. A removal is durable before its
//! file goes, because a file that vanished from the listings would be missed without an error.

use super::task_history;
use crate::disk::layout::PROJECT_LINK;
use crate::transfer::cluster_copy::ClusterCopy;
use lote_types::protocol::files::RemovedFile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const LIST_FILE: &str = "cluster-files";
const REMOVALS_FILE: &str = "removed-files";
const PLACEHOLDER_FILE: &str = "placeholder";
/// The slash keeps a write through the link from creating the target. Below 60 bytes, a link needs
/// no block of the disk.
pub(super) const PLACEHOLDER_TARGET: &str = "removed by Lote to free disk space/download it again";
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A file that had the bytes of a blob when it was transferred.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedFile {
    /// The path below the task's directory.
    pub path: String,
    pub copy: ClusterCopy,
}

/// A later line replaces an earlier one of the same path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RemovalLine {
    pub path: String,
    /// `None` if the path is not to be listed any longer.
    pub file: Option<RemovedFile>,
}

/// The removed files of a task, by their paths below its directory.
pub(super) type RemovedFiles = BTreeMap<String, RemovedFile>;

/// The records of one task's directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskRecords {
    pub node_root: PathBuf,
    /// The path of the task's directory below the node's root.
    pub task_path: PathBuf,
}

impl TaskRecords {
    fn folder(&self) -> PathBuf {
        task_history::folder(&self.node_root, &self.task_path)
    }

    fn create_folder(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.folder())
    }

    /// The link that takes the place of a removed file, so that `cat ../../*/wd/part` fails instead
    /// of omitting that file.
    pub(super) fn placeholder(&self) -> PathBuf {
        self.folder().join(PLACEHOLDER_FILE)
    }

    /// Records that other tasks of the job may read the files. Must precede the list.
    pub fn mark_as_read_by_job(&self) -> io::Result<()> {
        self.create_folder()?;
        symlink(PLACEHOLDER_TARGET, self.placeholder())
    }

    pub(super) fn is_read_by_job(&self) -> bool {
        self.placeholder().is_symlink()
    }

    pub(super) fn write_list(&self, files: &[RecordedFile]) -> io::Result<()> {
        self.create_folder()?;
        fs::write(self.folder().join(LIST_FILE), serde_json::to_vec(files)?)
    }

    pub(super) fn read_list(&self) -> io::Result<Vec<RecordedFile>> {
        Ok(serde_json::from_slice(&self.read(LIST_FILE)?)?)
    }

    /// When the task ended. Fails if it has no list.
    pub(super) fn listed_at(&self) -> io::Result<SystemTime> {
        fs::metadata(self.folder().join(LIST_FILE))?.modified()
    }

    /// Returns the file of the removals, for the caller to sync.
    pub(super) fn append_removals(&self, lines: &[RemovalLine]) -> io::Result<File> {
        // Each line begins with a line break, in case a crash has cut off the line before it.
        let mut bytes = Vec::new();
        for line in lines {
            bytes.push(b'\n');
            serde_json::to_writer(&mut bytes, line)?;
        }

        let path = self.folder().join(REMOVALS_FILE);
        let mut file = File::options().create(true).append(true).open(path)?;
        file.write_all(&bytes)?;
        Ok(file)
    }

    pub(super) fn read_removals(&self) -> io::Result<RemovedFiles> {
        let bytes = match self.read(REMOVALS_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            bytes => bytes?,
        };

        let mut removed = RemovedFiles::new();
        // A line that was cut off belongs to a removal that did not take place.
        for line in bytes.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice) {
            match line {
                RemovalLine { path, file: Some(file) } => removed.insert(path, file),
                RemovalLine { path, file: None } => removed.remove(&path),
            };
        }
        Ok(removed)
    }

    pub(super) fn erase(&self) -> io::Result<()> {
        // This runs before every attempt, and few of them have the folder.
        let folder = self.folder();
        if !folder.try_exists()? {
            return Ok(());
        }

        for name in [LIST_FILE, REMOVALS_FILE, PLACEHOLDER_FILE, PROJECT_LINK] {
            match fs::remove_file(folder.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.folder().join(name))?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// Finds the tasks of all nodes below a worker's data folder that have a list.
pub(super) fn find_all(data_dir: &Path) -> impl Iterator<Item = TaskRecords> + use<> {
    let nodes = fs::read_dir(data_dir.join("nodes")).into_iter().flatten().flatten();
    nodes.flat_map(|node| {
        let node_root = node.path().join("root");
        let history = task_history::folder(&node_root, Path::new(""));

        let entries = walkdir::WalkDir::new(&history).into_iter().flatten();
        entries.filter(|entry| entry.file_name() == LIST_FILE).filter_map(move |list| {
            let task_path = list.path().parent()?.strip_prefix(&history).ok()?.to_owned();
            Some(TaskRecords { node_root: node_root.clone(), task_path })
        })
    })
}
