//! Calls podman on the worker's own behalf: for nodes that have an operating system, and for the
//! files that containers leave. Blocking.

use super::{runtime, runtime_environment};
use lote_keeper::remove_tree::remove_tree;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use walkdir::WalkDir;

/// The first container of an image may need a copy of all its files.
const TIMEOUT: &str = "10m";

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
    let store = call(&["info", "--format={{.Store.GraphRoot}}"])?;
    Ok(format!("the worker's podman keeps its images in {store}"))
}

/// Returns podman's output, or an error with its last message.
pub(crate) fn call(arguments: &[&str]) -> io::Result<String> {
    let output = Command::new("timeout")
        .args(["-s", "KILL", TIMEOUT])
        .arg(program()?)
        .args(arguments)
        .env_clear()
        .envs(runtime_environment())
        .current_dir("/")
        .output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }

    let command = arguments.first().unwrap_or(&"");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let reason = match stderr.trim().lines().last() {
        Some(line) => line.trim_start_matches("Error: ").to_owned(),
        None => output.status.to_string(),
    };
    Err(io::Error::other(format!("`podman {command}` failed: {reason}")))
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
