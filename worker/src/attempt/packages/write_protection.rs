//! Keeps tasks from changing a package that other users' tasks run. Blocking.
//!
//! A zip that was made on a Windows drive, or after `chmod -R 777`, lets everyone write its files.

use super::APPLICATIONS_FOLDER;
use crate::disk::safe_open::open_beneath;
use crate::users::TaskUsers;
use rustix::fs::OFlags;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use walkdir::WalkDir;

const WRITABLE_BY_OTHERS: u32 = 0o022;
/// Exists next to a node's root once its packages are protected. Later starts then need not visit
/// every file, and do not undo a `chmod` of the pool's start task.
const MARKER_FILE: &str = "packages-protected";

/// Protects the packages that were installed by an earlier release, or while tasks ran as the
/// worker's user.
pub(crate) fn repair_node(root: &Path, users: TaskUsers) -> io::Result<()> {
    let marker = root.with_file_name(MARKER_FILE);
    let is_marked = marker.try_exists()?;
    if users == TaskUsers::Worker {
        return if is_marked { fs::remove_file(marker) } else { Ok(()) };
    }
    if is_marked {
        return Ok(());
    }

    if let Some(file) = protect_tree(&root.join(APPLICATIONS_FOLDER))? {
        tracing::warn!(
            example = %file.display(),
            "files of application packages were writable by tasks, and are now read-only; a task \
             may have changed them, so reimage this node with `lote node reimage`"
        );
        rustix::fs::syncfs(File::open(root)?)?;
    }

    // A full disk must not keep the node from starting. The next start then checks again.
    if let Err(error) = File::create(marker) {
        tracing::debug!(%error, "could not record that a node's packages are protected");
    }
    Ok(())
}

/// Lets only their owner write the files of a tree, without following links. Returns one of the
/// files that others could write.
pub(super) fn protect_tree(tree: &Path) -> io::Result<Option<PathBuf>> {
    let top = File::open(tree)?;
    let protect = |entry: walkdir::Result<walkdir::DirEntry>| -> io::Result<Option<PathBuf>> {
        let entry = entry?;
        if !entry.file_type().is_file() || entry.metadata()?.mode() & WRITABLE_BY_OTHERS == 0 {
            return Ok(None);
        }

        let relative = entry.path().strip_prefix(tree).map_err(io::Error::other)?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
        let file = File::from(open_beneath(top.as_fd(), relative, flags)?);
        let mode = file.metadata()?.mode() & !WRITABLE_BY_OTHERS;
        file.set_permissions(Permissions::from_mode(mode))?;
        Ok(Some(entry.into_path()))
    };

    let mut example = None;
    for entry in WalkDir::new(tree) {
        match protect(entry) {
            // The package was evicted during the walk.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            protected => example = example.or(protected?),
        }
    }
    Ok(example)
}
