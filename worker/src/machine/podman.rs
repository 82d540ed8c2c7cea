//! Calls podman on the worker's own behalf: for nodes that have an operating system, and for the
//! files that containers leave. Blocking.

use super::container_runtime::{runtime, runtime_environment};
use lote_keeper::remove_tree::remove_tree;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use walkdir::WalkDir;

/// The options of `timeout`. The first container of an image may need a copy of all its files.
const TIME_LIMIT: [&str; 3] = ["-s", "KILL", "10m"];

pub(crate) fn program() -> io::Result<&'static Path> {
    runtime().filter(|path| path.ends_with("podman")).ok_or_else(|| {
        io::Error::other("podman is not installed; install it, and restart the worker")
    })
}

/// Whether the users of containers, other than root, have subordinate ids of the worker's user.
pub(crate) fn is_rootless() -> bool {
    !rustix::process::geteuid().is_root() && program().is_ok()
}

/// Says where the worker's podman looks for images. The user's shell may have other variables, and
/// so another store.
pub(crate) fn describe_store() -> io::Result<String> {
    Ok(format!("the worker's podman keeps its images in {}", store()?.display()))
}

pub(crate) fn store() -> io::Result<PathBuf> {
    call(&["info", "--format={{.Store.GraphRoot}}"]).map(PathBuf::from)
}

pub(crate) fn has_image(image: &str) -> io::Result<bool> {
    let arguments = ["image", "exists", image];
    let output = command(&TIME_LIMIT, &arguments)?.output()?;
    match output.status.code() {
        Some(0) => Ok(true),
        Some(1) => Ok(false),
        _ => Err(failure(&arguments, &output)),
    }
}

/// Returns podman's output, or an error with its last message.
pub(crate) fn call(arguments: &[&str]) -> io::Result<String> {
    let output = command(&TIME_LIMIT, arguments)?.output()?;
    if !output.status.success() {
        return Err(failure(arguments, &output));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The command that runs podman under `timeout`, which gets the options in `time_limit`.
pub(crate) fn command(time_limit: &[&str], arguments: &[&str]) -> io::Result<Command> {
    let mut command = Command::new("timeout");
    command.args(time_limit).arg(program()?).args(arguments);
    command.env_clear().envs(runtime_environment()).current_dir("/");
    Ok(command)
}

fn failure(arguments: &[&str], output: &Output) -> io::Error {
    let command = arguments.first().unwrap_or(&"");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let reason = match stderr.trim().lines().last() {
        Some(line) => line.trim_start_matches("Error: ").to_owned(),
        None => output.status.to_string(),
    };
    io::Error::other(format!("`podman {command}` failed: {reason}"))
}

/// Gives an ordinary user the files that subordinate ids have made in a tree, so that the worker
/// can read and delete them.
pub(crate) fn reclaim_files(tree: &Path) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    let is_own = |entry: walkdir::Result<walkdir::DirEntry>| {
        entry.and_then(|entry| entry.metadata()).is_ok_and(|metadata| metadata.uid() == user)
    };

    // A call of podman takes as long as many short tasks.
    if !tree.try_exists()? || WalkDir::new(tree).follow_root_links(false).into_iter().all(is_own) {
        return Ok(());
    }
    call(&["unshare", "chown", "-hR", "0:0", &tree.to_string_lossy()]).map(drop)
}

/// Runs `delete`, and once more after [`reclaim_files`] if it lacked the permission.
pub(crate) fn delete_reclaiming(
    tree: &Path,
    delete: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    match delete() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && is_rootless() => {
            reclaim_files(tree)?;
            delete()
        }
        outcome => outcome,
    }
}

/// Removes a tree in which containers may have written.
pub(crate) fn remove_task_files(tree: &Path) -> io::Result<()> {
    delete_reclaiming(tree, || remove_tree(tree))
}
