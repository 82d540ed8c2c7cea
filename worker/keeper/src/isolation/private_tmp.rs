//! Gives an attempt its own `/tmp` and `/dev/shm`, in a mount namespace.
//!
//! `/tmp` is a folder on the worker's disk. `/dev/shm` is a new tmpfs, which disappears when the
//! attempt's last process exits.

use crate::isolation::mounts;
use crate::log_line;
use crate::remove_tree::remove_tree;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::{io, thread};

const TMP: &str = "/tmp";

fn tmp_root(keeper_dir: &Path) -> PathBuf {
    keeper_dir.join("tmp")
}

fn attempt_tmp(keeper_dir: &Path, key: &str) -> PathBuf {
    tmp_root(keeper_dir).join(blake3::hash(key.as_bytes()).to_hex().as_str())
}

/// Returns the namespace. The `needed` paths that are below the machine's `/tmp` stay visible.
pub fn create_namespace(keeper_dir: &Path, key: &str, needed: &[PathBuf]) -> io::Result<File> {
    let tmp_dir = attempt_tmp(keeper_dir, key);
    fs::create_dir_all(tmp_root(keeper_dir))?;
    fs::create_dir(&tmp_dir)?;
    fs::set_permissions(&tmp_dir, Permissions::from_mode(0o1777))?;

    // Create the namespace on a temporary thread, because a thread cannot leave it again.
    thread::scope(|scope| {
        let mounter = thread::Builder::new().spawn_scoped(scope, || mount_all(&tmp_dir, needed))?;
        mounter.join().unwrap_or_else(|_| {
            Err(io::Error::other(
                "internal error: the thread that mounts the private /tmp panicked",
            ))
        })
    })
}

fn mount_all(tmp_dir: &Path, needed: &[PathBuf]) -> io::Result<File> {
    mounts::unshare(libc::CLONE_NEWNS)?;
    // Let later mounts on the machine, such as automounted homes, propagate into the namespace.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;

    for relative in needed.iter().filter_map(|path| path.strip_prefix(TMP).ok()) {
        let Some(Component::Normal(name)) = relative.components().next() else {
            return Err(io::Error::other(
                "the task cannot run in /tmp itself, because it gets a private /tmp; submit it \
                 from another folder",
            ));
        };
        bind_mount(&Path::new(TMP).join(name), &tmp_dir.join(name))?;
    }

    mount_bind_recursive(tmp_dir, TMP)?;
    mount("shm", "/dev/shm", "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=1777")?;
    File::open("/proc/thread-self/ns/mnt")
}

/// Bind-mounts `path` at `target`. Skips a symlink, which may point into a folder that the task's
/// user cannot enter.
fn bind_mount(path: &Path, target: &Path) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(source) = rustix::fs::open(path, flags, Mode::empty()).map(File::from) else {
        return Ok(());
    };

    match source.metadata()?.file_type() {
        _ if target.exists() => return Ok(()),
        kind if kind.is_dir() => fs::create_dir(target)?,
        kind if kind.is_file() => drop(File::create(target)?),
        _ => return Ok(()),
    }

    Ok(mount_bind_recursive(format!("/proc/thread-self/fd/{}", source.as_raw_fd()), target)?)
}

/// Removes the folder of an attempt that has ended.
pub fn remove(keeper_dir: &Path, key: &str) {
    remove_in_background(vec![attempt_tmp(keeper_dir, key)]);
}

/// Removes the folders that an earlier keeper has left.
pub fn remove_leftovers(keeper_dir: &Path) {
    if let Ok(entries) = fs::read_dir(tmp_root(keeper_dir)) {
        remove_in_background(entries.flatten().map(|entry| entry.path()).collect());
    }
}

/// Removes folders on a new thread, as they may hold millions of files. If the thread cannot start,
/// the next keeper removes them.
fn remove_in_background(folders: Vec<PathBuf>) {
    let _ = thread::Builder::new().name("remover".into()).spawn(move || {
        for folder in folders {
            if let Err(error) = remove_tree(&folder) {
                log_line(&format!("{} could not be removed: {error}", folder.display()));
            }
        }
    });
}
