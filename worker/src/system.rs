//! A node's own operating system: the record of its container, and its ids and paths.
//!
//! ```text
//! <node>/system   the record; a node that has one runs no command on the machine itself
//! <node>/root     /mnt/batch/tasks inside
//! <node>/trust    /mnt/batch/trust inside: copies of the authorities that tasks trust
//! ```
//!
//! | inside | under a root worker | under an ordinary user's worker |
//! |---|---|---|
//! | root | the first id of the node's block | a subordinate id |
//! | `_azbatch` | another id of the block | that user |
//!
//! `node::system` starts and removes the container, and `attempt::actor::system` runs tasks in it.

pub(crate) mod id_blocks;
pub(crate) mod image_builder;

use id_blocks::BLOCK_SIZE;
use lote_azure_proxy::client_settings::TrustFiles;
use lote_keeper::isolation::system::SystemProcess;
use lote_keeper::launch::users::UnixCredentials;
use lote_shared::atomic_file;
use lote_types::model::pools::node_system::NodeSystem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The root directory of a Linux node on Azure.
pub(crate) const AZURE_ROOT: &str = "/mnt/batch/tasks";
pub(crate) const TRUST_MOUNT_POINT: &str = "/mnt/batch/trust";
pub(crate) const ROOT_ID: u32 = 0;
/// The user and the group of `_azbatch`, as in `deploy/node/Containerfile`.
pub(crate) const TASK_USER_ID: u32 = 1_000;

const RECORD_FILE: &str = "system";
const RECORD_BYTES_MAX: u64 = 1 << 20;

/// The podman container of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SystemContainer {
    /// The node's directory, above its root.
    #[serde(skip)]
    pub directory: PathBuf,
    pub system: NodeSystem,
    /// A reimaged node gets a new name, so it can never find its old container.
    pub name: String,
    /// The start of the node's block of ids. Only a root worker claims one.
    pub first_id: Option<u32>,
    /// The mount points of the shares with which the container was created.
    pub shares: BTreeSet<PathBuf>,
    /// `None` if the container has yet to be started.
    pub process: Option<SystemProcess>,
}

impl SystemContainer {
    /// Records that a new node has a system.
    pub fn create(directory: &Path, system: &NodeSystem) -> io::Result<SystemContainer> {
        let container = SystemContainer {
            directory: directory.to_owned(),
            system: system.clone(),
            name: format!("lote-node-{:016x}", rand::random::<u64>()),
            first_id: None,
            shares: BTreeSet::new(),
            process: None,
        };

        fs::create_dir_all(directory)?;
        container.save()?;
        Ok(container)
    }

    /// `None` if the node uses the machine's own system.
    pub fn load(directory: &Path) -> io::Result<Option<SystemContainer>> {
        use io::ErrorKind::{NotADirectory, NotFound};
        let file = match File::open(directory.join(RECORD_FILE)) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(None),
            opened => opened?,
        };

        let record = serde_json::from_reader(BufReader::new(file.take(RECORD_BYTES_MAX)))?;
        Ok(Some(SystemContainer { directory: directory.to_owned(), ..record }))
    }

    pub fn save(&self) -> io::Result<()> {
        let record = serde_json::to_vec(self)?;
        atomic_file::replace(&self.directory.join(RECORD_FILE), &record, atomic_file::OWNER_ONLY)
    }

    /// The machine's view of a user inside; `None` if the worker cannot switch users.
    pub fn credentials(&self, id: u32) -> Option<UnixCredentials> {
        let first = self.first_id?;
        Some(UnixCredentials { user: first + id, group: first + id, also: first })
    }

    /// The ranges of podman's `--uidmap` and `--gidmap`.
    pub fn id_map(&self) -> Vec<String> {
        if let Some(first) = self.first_id {
            return vec![format!("0:{first}:{BLOCK_SIZE}")];
        }

        // Here podman calls the user 0, and counts the subordinate ids from 1.
        let next = TASK_USER_ID + 1;
        vec![
            format!("0:1:{TASK_USER_ID}"),
            format!("{TASK_USER_ID}:0:1"),
            format!("{next}:{next}:{}", BLOCK_SIZE - next),
        ]
    }

    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    pub fn trust_folder(&self) -> PathBuf {
        self.directory.join("trust")
    }

    /// Makes the files of [`trust_files`] exist, and keeps them up to date.
    pub fn share_authorities(&self, bundle: &Path) -> io::Result<()> {
        let folder = self.trust_folder().join(trust_name(bundle));
        let copy = TrustFiles::in_folder(&folder);
        let changed = fs::metadata(bundle)?.modified()?;
        let copied = fs::metadata(&copy.bundle).and_then(|metadata| metadata.modified());
        if copied.is_ok_and(|copied| copied > changed) {
            return Ok(());
        }

        fs::create_dir_all(folder)?;
        copy.write_for(&trust_files(bundle), &lote_shared::ca_bundle::read(bundle)?, "")
    }
}

/// Where tasks inside find the authorities of one of the worker's bundles.
pub(crate) fn trust_files(bundle: &Path) -> TrustFiles {
    TrustFiles::in_folder(&Path::new(TRUST_MOUNT_POINT).join(trust_name(bundle)))
}

fn trust_name(bundle: &Path) -> String {
    blake3::hash(bundle.as_os_str().as_bytes()).to_hex()[..16].to_owned()
}

/// The path that a file below the node's root has inside.
pub(crate) fn path_inside(node_root: &Path, path: &Path) -> Option<PathBuf> {
    Some(Path::new(AZURE_ROOT).iter().chain(path.strip_prefix(node_root).ok()?).collect())
}

/// The reverse of [`path_inside`]; `None` for a file that only the container has.
pub(crate) fn path_outside(node_root: &Path, path: &Path) -> Option<PathBuf> {
    Some(node_root.iter().chain(path.strip_prefix(AZURE_ROOT).ok()?).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_does_not_pass_for_a_plain_node() {
        let node = tempfile::tempdir().unwrap();
        assert!(SystemContainer::load(node.path()).unwrap().is_none());

        let system = NodeSystem { name: "debian 12".into(), image: "debian".into() };
        let created = SystemContainer::create(node.path(), &system).unwrap();
        assert_eq!(SystemContainer::load(node.path()).unwrap().unwrap().name, created.name);

        fs::write(node.path().join(RECORD_FILE), "").unwrap();
        assert!(SystemContainer::load(node.path()).is_err());
    }
}
