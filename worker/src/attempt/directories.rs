//! Creates an attempt's directories, and removes them after the retention time. All functions
//! block.

use super::fetch::local_failure;
use crate::disk::layout::TaskLayout;
use crate::machine::podman;
use crate::users::permissions::{self, TreeOwnership};
use lote_keeper::remove_tree;
use lote_types::model::FailureInfo;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::Path;

const CREATE_TRIES_MAX: u32 = 10;

/// Makes the task directory and an empty `wd`. Whatever an earlier attempt, or an earlier task of
/// the same name, left there is removed (`task-execution.md` §2).
///
/// Only the worker can enter the directory until `release` hands it to the task's user.
pub fn prepare(task: &TaskLayout) -> Result<(), FailureInfo> {
    create(task).map_err(|error| creation_failure(&error))
}

/// Creates the folder for one user's private application packages.
pub(crate) fn prepare_packages(folder: &Path, group: u32) -> Result<(), FailureInfo> {
    permissions::create_group_dir(folder, group).map_err(|error| creation_failure(&error))
}

/// Hands the prepared directory to the task's user, or makes it readable for others if the task
/// runs as the worker.
pub fn release(task: &TaskLayout, owner: Option<TreeOwnership>) -> Result<(), FailureInfo> {
    let released = match owner {
        Some(owner) => permissions::chown_tree(&task.directory, owner),
        None => fs::set_permissions(&task.directory, PermissionsExt::from_mode(0o755)),
    };
    released.map_err(|error| creation_failure(&error))
}

pub(super) fn creation_failure(error: &io::Error) -> FailureInfo {
    let message = format!("the task directory cannot be created: {error}");
    local_failure(error, "ResourceDirectoryCreateFailed", message)
}

fn create(task: &TaskLayout) -> io::Result<()> {
    for tries in 1.. {
        match DirBuilder::new().mode(0o700).create(&task.directory) {
            Ok(()) => break,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                empty(&task.directory)?;
                break;
            }
            // Recreate the job's directory and retry: removing the job's last task may just have
            // deleted it.
            Err(error) if error.kind() == ErrorKind::NotFound && tries < CREATE_TRIES_MAX => {
                task.directory.parent().map_or(Ok(()), fs::create_dir_all)?;
            }
            Err(error) => return Err(error),
        }
    }

    fs::create_dir(task.working())
}

/// Empties an attempt's directory as far as possible.
pub fn clear(task: &TaskLayout) {
    if let Err(error) = empty(&task.directory) {
        tracing::debug!(
            directory = %task.directory.display(),
            %error,
            "could not empty a task's directory"
        );
    }
}

/// Empties a directory and makes it private to the worker. The path must not be a symlink.
fn empty(directory: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(directory)?;
    if !metadata.is_dir() {
        return Err(io::Error::new(
            ErrorKind::NotADirectory,
            "the task directory is not a directory",
        ));
    }

    let worker_uid = rustix::process::geteuid().as_raw();
    if metadata.uid() != worker_uid {
        lchown(directory, Some(worker_uid), None)?;
    }
    fs::set_permissions(directory, PermissionsExt::from_mode(0o700))?;
    podman::delete_reclaiming(directory, || {
        Ok(remove_tree::ensure_empty(File::open(directory)?.as_fd(), true)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn every_attempt_starts_clean_and_touches_nothing_else() {
        let base = tempfile::tempdir().unwrap();
        let outside = base.path().join("outside");
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("keep"), "x").unwrap();
        let task = TaskLayout { directory: base.path().join("workitems/j/job-1/t") };
        prepare(&task).unwrap();
        fs::write(task.stdout(), "old").unwrap();
        fs::create_dir_all(task.working().join("a/b")).unwrap();
        symlink(&outside, task.working().join("a/link")).unwrap();
        symlink(&outside, task.directory.join("link")).unwrap();
        fs::set_permissions(task.working().join("a"), PermissionsExt::from_mode(0o000)).unwrap();
        prepare(&task).unwrap();
        let left: Vec<_> =
            fs::read_dir(&task.directory).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(left, ["wd"]);
        assert_eq!(fs::read_dir(task.working()).unwrap().count(), 0);
        assert!(outside.join("keep").exists());

        // A symlink in place of the task directory is not followed.
        fs::remove_dir_all(&task.directory).unwrap();
        symlink(&outside, &task.directory).unwrap();
        let failure = prepare(&task).unwrap_err();
        assert_eq!(failure.code, "ResourceDirectoryCreateFailed");
        assert!(outside.join("keep").exists());
    }
}
