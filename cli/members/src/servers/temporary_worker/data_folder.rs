//! Creates the data folder of a temporary worker, on a disk on which snapshots can be mounted.
//!
//! The home folder is no candidate: on a cluster it is a network file system, which cannot hold the
//! upper layer of an overlay.

use anyhow::anyhow;
use lote_keeper::remove_tree::remove_tree;
use lote_terminal::note;
use lote_worker::node::system;
use lote_worker::snapshots::mount_obstacle;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const PREFIX: &str = "lote-worker-";
/// `/tmp` comes last, because it is often held in memory.
const SYSTEM_FOLDERS: [&str; 2] = ["/var/tmp", "/tmp"];

/// A folder that this process has created. Dropping the value keeps the folder, which may hold the
/// only copy of a result.
#[derive(Debug)]
pub struct DataFolder {
    pub path: PathBuf,
    /// Why no snapshot can be mounted from this folder.
    pub mount_obstacle: Option<String>,
}

impl DataFolder {
    /// Creates the folder below `parent`, or else below one of the temporary folders.
    pub fn create(parent: Option<&Path>) -> anyhow::Result<DataFolder> {
        if let Some(parent) = parent {
            let created = fs::create_dir_all(parent).and_then(|()| DataFolder::create_in(parent));
            return created.map_err(|error| {
                anyhow!(
                    "cannot create a folder in {}: {error}; choose another --data-dir",
                    parent.display()
                )
            });
        }

        let users_choice = std::env::var_os("TMPDIR").filter(|path| !path.is_empty());
        let parents = users_choice.into_iter().chain(SYSTEM_FOLDERS.map(Into::into));
        DataFolder::create_in_best(parents.map(PathBuf::from))
    }

    /// Prefers the first parent that can mount snapshots, and then the first that is writable.
    fn create_in_best(parents: impl Iterator<Item = PathBuf>) -> anyhow::Result<DataFolder> {
        let mut fallback: Option<DataFolder> = None;
        let mut failures = Vec::new();

        for parent in parents {
            match DataFolder::create_in(&parent) {
                Ok(folder) if folder.mount_obstacle.is_none() => {
                    fallback.into_iter().for_each(DataFolder::remove);
                    return Ok(folder);
                }
                Ok(folder) if fallback.is_some() => folder.remove(),
                Ok(folder) => fallback = Some(folder),
                Err(error) => failures.push(format!("{}: {}", parent.display(), error.kind())),
            }
        }

        fallback.ok_or_else(|| {
            anyhow!(
                "cannot create a data folder ({}); choose a folder on a local disk with --data-dir",
                failures.join("; ")
            )
        })
    }

    fn create_in(parent: &Path) -> io::Result<DataFolder> {
        let private = Permissions::from_mode(0o700);
        let folder =
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent);
        let path = folder?.keep();

        let mount_obstacle = mount_obstacle(&path.join("trial"));
        Ok(DataFolder { path, mount_obstacle })
    }

    pub fn remove(self) {
        system::remove_all(&self.path);
        if let Err(error) = remove_tree(&self.path) {
            note!("warning: could not remove {}: {error}", self.path.display());
        }
    }
}
