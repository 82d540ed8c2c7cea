//! Gives an attempt its own `/tmp` and `/dev/shm`, in a mount namespace.
//!
//! `/tmp` is a folder on the worker's disk. `/dev/shm` is a new tmpfs, which disappears when the
//! attempt's last process exits.

use super::{mounts, say};
use crate::removal::remove_tree;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::{io, thread};

const TMP: &str = "/tmp";

fn all_in(keeper: &Path) -> PathBuf {
    keeper.join("tmp")
}

fn folder_of(keeper: &Path, key: &str) -> PathBuf {
    all_in(keeper).join(blake3::hash(key.as_bytes()).to_hex().as_str())
}

/// Returns the namespace. The `needed` paths that are below the machine's `/tmp` stay visible.
pub fn make(keeper: &Path, key: &str, needed: &[PathBuf]) -> io::Result<File> {
    let own = folder_of(keeper, key);
    fs::create_dir_all(all_in(keeper))?;
    fs::create_dir(&own)?;
    fs::set_permissions(&own, Permissions::from_mode(0o1777))?;

    // Create the namespace on a temporary thread, because a thread cannot leave it again.
    thread::scope(|scope| {
        let making = thread::Builder::new().spawn_scoped(scope, || mount_all(&own, needed))?;
        making.join().unwrap_or_else(|_| Err(io::Error::other("its thread has panicked")))
    })
}

fn mount_all(own: &Path, needed: &[PathBuf]) -> io::Result<File> {
    mounts::unshare(libc::CLONE_NEWNS)?;
    // Let later mounts on the machine, such as automounted homes, propagate into the namespace.
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;

    for below in needed.iter().filter_map(|path| path.strip_prefix(TMP).ok()) {
        let Some(Component::Normal(name)) = below.components().next() else {
            return Err(io::Error::other(
                "the task is to run in /tmp itself; submit it from another folder",
            ));
        };
        keep(&Path::new(TMP).join(name), &own.join(name))?;
    }

    mount_bind_recursive(own, TMP)?;
    mount("shm", "/dev/shm", "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=1777")?;
    File::open("/proc/thread-self/ns/mnt")
}

/// Bind-mounts `path` at `target`. Skips a symlink, which may point into a folder that the task's
/// user cannot enter.
fn keep(path: &Path, target: &Path) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(found) = rustix::fs::open(path, flags, Mode::empty()).map(File::from) else {
        return Ok(());
    };

    match found.metadata()?.file_type() {
        _ if target.exists() => return Ok(()),
        kind if kind.is_dir() => fs::create_dir(target)?,
        kind if kind.is_file() => drop(File::create(target)?),
        _ => return Ok(()),
    }

    Ok(mount_bind_recursive(format!("/proc/thread-self/fd/{}", found.as_raw_fd()), target)?)
}

/// Removes the folder of an attempt that has ended.
pub fn remove(keeper: &Path, key: &str) {
    remove_later(vec![folder_of(keeper, key)]);
}

/// Removes the folders that an earlier keeper has left.
pub fn clear(keeper: &Path) {
    if let Ok(entries) = fs::read_dir(all_in(keeper)) {
        remove_later(entries.flatten().map(|entry| entry.path()).collect());
    }
}

/// Removes folders on a new thread, as they may hold millions of files. If the thread cannot start,
/// the next keeper removes them.
fn remove_later(folders: Vec<PathBuf>) {
    let _ = thread::Builder::new().name("remover".into()).spawn(move || {
        for folder in folders {
            if let Err(error) = remove_tree(&folder) {
                say(&format!("{} could not be removed: {error}", folder.display()));
            }
        }
    });
}
