//! The directory layout of a host and of a node (`files-and-storage.md` §1).
//!
//! ```text
//! <data dir>/keeper/                 socket, exit records
//! <data dir>/unstored/               results that outlive their node (`node::actor`)
//! <data dir>/nodes/<node id>/state   what the node knows about itself (`node::journal`)
//! <data dir>/nodes/<node id>/history earlier logs and usage (`node_files::task_history`)
//! <data dir>/nodes/<node id>/root    AZ_BATCH_NODE_ROOT_DIR:
//!                                    applications fsmounts shared startup volatile workitems
//! ```
//!
//! For ownership and permissions, see [`crate::users::permissions`].

use lote_types::model::{JobId, TaskId, task_directory};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

pub use lote_shared::file_names::safe_relative_path;

/// Directories every node root has.
pub(crate) const NODE_DIRECTORIES: [&str; 6] =
    ["applications", "fsmounts", "shared", "startup", "volatile", "workitems"];

/// The folder in the data directory for results that a removed node could not store.
pub(crate) const UNSTORED_FOLDER: &str = "unstored";

/// The number of components in the path of a task's directory
/// (`lote_types::model::task_directory`).
pub(crate) const TASK_DEPTH: usize = 4;
/// The name of [`TaskLayout::project_link`].
pub(crate) const PROJECT_LINK: &str = "project";
/// The file in a task's directory to which its tracer writes.
pub(crate) const TRACE_FILE: &str = ".lote-reads";

/// The directories of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLayout {
    pub root: PathBuf,
}

/// The directories of one task, or of the start task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskLayout {
    pub directory: PathBuf,
}

impl TaskLayout {
    pub fn working(&self) -> PathBuf {
        self.directory.join("wd")
    }

    pub fn stdout(&self) -> PathBuf {
        self.directory.join("stdout.txt")
    }

    pub fn stderr(&self) -> PathBuf {
        self.directory.join("stderr.txt")
    }

    /// The link to the project beneath the working directory. It is out of the task's reach.
    pub(crate) fn project_link(&self) -> PathBuf {
        let node_root = self.directory.ancestors().nth(TASK_DEPTH).unwrap_or(&self.directory);
        let task_path = self.directory.strip_prefix(node_root).unwrap_or(Path::new(""));
        history_directory(node_root, task_path).join(PROJECT_LINK)
    }

    /// The list of the files in the working directory that equal the project's.
    pub(crate) fn project_copies(&self) -> PathBuf {
        self.project_link().with_file_name("project-copies")
    }
}

impl NodeLayout {
    pub fn new(root: PathBuf) -> NodeLayout {
        NodeLayout { root }
    }

    pub fn startup(&self) -> TaskLayout {
        TaskLayout { directory: self.root.join("startup") }
    }

    /// The directory of a task; `None` if an id is no valid name (ids come over the wire).
    pub fn task(&self, job_id: &str, task_id: &str) -> Option<TaskLayout> {
        Some(TaskLayout { directory: self.root.join(task_path(job_id, task_id)?) })
    }
}

/// The path of a task's directory below its node's root; `None` if an id is no valid name.
pub fn task_path(job_id: &str, task_id: &str) -> Option<String> {
    let job = JobId::new(job_id).ok()?;
    let task = TaskId::new(task_id).ok()?;
    let is_valid = match job.as_str().split_once(':') {
        Some((schedule, run)) => !schedule.is_empty() && !run.is_empty() && !run.contains(':'),
        None => true,
    };
    is_valid.then(|| task_directory(&job, &task))
}

/// The path of a job's directory below its node's root. It contains the task directories.
pub fn job_path(job_id: &str) -> Option<String> {
    Some(task_path(job_id, "any")?.rsplit_once('/')?.0.to_owned())
}

/// The directory, beside the node's root, with the worker's records of the task at `task_path`.
pub(crate) fn history_directory(root: &Path, task_path: &Path) -> PathBuf {
    root.with_file_name("history").join(task_path)
}

/// The directory, beside the node's root, that holds task directories until they are deleted.
pub(crate) fn removed_directory(root: &Path) -> PathBuf {
    root.with_file_name("removed")
}

/// Moves a task's directory aside, and removes the job's and schedule's directories if they are
/// then empty. Returns the path left to delete.
pub fn set_aside(directory: &Path, aside: &Path) -> Option<PathBuf> {
    static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
    let destination = aside.join(NEXT_NUMBER.fetch_add(1, Ordering::Relaxed).to_string());
    let moved = fs::rename(directory, &destination).or_else(|_| {
        // Do not create the parents: that would recreate the directory of a deleted node.
        fs::create_dir(aside).or_else(|error| match error.kind() {
            ErrorKind::AlreadyExists => Ok(()),
            _ => Err(error),
        })?;
        fs::rename(directory, &destination)
    });

    let to_delete = match moved {
        Ok(()) => Some(destination),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        // Delete the directory in place: moving another user's directory needs write permission on
        // it.
        Err(_) => return Some(directory.to_owned()),
    };

    for parent in directory.ancestors().skip(1).take(2) {
        if fs::remove_dir(parent).is_err() {
            break;
        }
    }
    to_delete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_directories_have_both_forms() {
        assert_eq!(task_path("render", "t1").as_deref(), Some("workitems/render/job-1/t1"));
        assert_eq!(task_path("nightly:job-3", "t1").as_deref(), Some("workitems/nightly/job-3/t1"));
        for (job, task) in
            [("..", "t"), ("a/b", "t"), ("a", ".."), ("a", ""), (":job-1", "t"), ("a:b:c", "t")]
        {
            assert_eq!(task_path(job, task), None, "{job} {task}");
        }
    }

    #[test]
    fn paths_stay_inside() {
        for (path, clean) in [
            ("a/b", Some("a/b")),
            ("a//b/./c", Some("a/b/c")),
            ("", Some("")),
            ("a/", Some("a")),
            ("..a", Some("..a")),
        ] {
            assert_eq!(safe_relative_path(path), clean.map(PathBuf::from), "{path}");
        }
        for path in ["/a", "../a", "a/../../b", "a/..", "a\0b"] {
            assert_eq!(safe_relative_path(path), None, "{path}");
        }
    }
}
