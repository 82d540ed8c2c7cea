//! Mounts of pools: shares that the machine has mounted already appear below
//! `AZ_BATCH_NODE_MOUNTS_DIR`.
//!
//! The worker mounts nothing: that needs root and credentials, and deleting a node's files must
//! never descend into a share. It creates a symlink instead. If the share is missing, the node
//! reports an error and does not give tasks an empty directory.

pub(crate) mod table;
mod volumes;

use lote_types::model::{FailureInfo, NodeError, ResourceFile, ResourceSource};
use lote_types::protocol::host::NodeGrant;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use table::{MountTable, normalize_share};
pub(crate) use volumes::{ShareUser, ShareVolumes, system_volumes, volume_option};

/// The start task's failure code if its node lacks a share.
pub const FAILURE_CODE: &str = "MountConfigurationError";
/// The error code of a node whose share has been unmounted since the node started.
pub(crate) const VANISHED_CODE: &str = "ShareUnmounted";
/// The device name of a mounted blob container is this prefix and `ACCOUNT/CONTAINER`.
const BLOB_PREFIX: &str = "blobfuse:";

pub(crate) fn has_nfs_mount() -> bool {
    MountTable::read().is_ok_and(|table| table.has_nfs())
}

/// Creates a symlink to the share at `path` below the node's root.
pub fn link_share(root: &Path, share: &str, path: &Path) -> Result<(), FailureInfo> {
    let failed = |message: String| {
        FailureInfo::user(FAILURE_CODE, message)
            .with("Source", share)
            .with("Path", path.display().to_string())
    };

    let table = MountTable::read().map_err(failed)?;
    let not_mounted = || failed(format!("{}, then reboot the node", not_mounted_message(share)));
    let entry = table.find(share).ok_or_else(not_mounted)?;

    let link = link_path(root, path);
    let create_link = || {
        fs::create_dir_all(link.parent().unwrap_or(root))?;
        match fs::remove_file(&link) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        symlink(&entry.mount_point, &link)
    };
    create_link().map_err(|error| failed(format!("{}: {error}", link.display())))
}

/// Fails if the node's pool names a blob container of another account.
pub(crate) fn check_accounts(grant: &NodeGrant) -> Result<(), FailureInfo> {
    let account = &grant.account_name;
    match shares_of(grant).find(|(share, _)| is_foreign_container(share, account)) {
        None => Ok(()),
        Some((share, _)) => {
            let message = format!(
                "the pool cannot use `{share}`, because it may mount only the containers of its \
                 own account `{account}`"
            );
            Err(FailureInfo::user(FAILURE_CODE, message).with("Source", share))
        }
    }
}

pub(crate) fn has_shares(grant: &NodeGrant) -> bool {
    shares_of(grant).next().is_some()
}

/// Fails if a link of the node leads to a bare mount point, where a task's results would be lost.
pub(crate) fn check_links(root: &Path, grant: &NodeGrant) -> Result<(), NodeError> {
    let table = MountTable::read().map_err(|message| node_error(VANISHED_CODE, message))?;

    for (share, file) in shares_of(grant) {
        // The start task makes the links, and reports the shares that are missing then.
        let Ok(target) = fs::read_link(link_path(root, Path::new(&file.file_path))) else {
            continue;
        };
        if !table.provides(share, &target) {
            let message = format!(
                "`{share}` is no longer mounted on this machine; the node takes tasks again when \
                 the share is back in the same place"
            );
            return Err(node_error(VANISHED_CODE, message));
        }
    }
    Ok(())
}

/// The names of the node's shares, which the leader lists among the start task's files.
fn shares_of(grant: &NodeGrant) -> impl Iterator<Item = (&str, &ResourceFile)> {
    let files = grant.start_task.iter().flat_map(|task| &task.resource_files);
    files.filter_map(|file| match &file.source {
        ResourceSource::Mount { share } => Some((share.as_str(), file)),
        _ => None,
    })
}

fn link_path(root: &Path, path: &Path) -> PathBuf {
    root.join("fsmounts").join(path)
}

/// The source of an NFS share is free text, so it too can spell the name of a container.
fn is_foreign_container(share: &str, account: &str) -> bool {
    let share = normalize_share(share);
    share.strip_prefix(BLOB_PREFIX).is_some_and(|path| path.split('/').next() != Some(account))
}

/// Says what to do if this machine has not mounted the share.
pub fn check_mounted(share: &str) -> Result<(), String> {
    MountTable::read()?.find(share).map(drop).ok_or_else(|| not_mounted_message(share))
}

fn not_mounted_message(share: &str) -> String {
    let how = if share.starts_with(BLOB_PREFIX) {
        format!(" with `rclone mount --devname {share}` (see `lote docs node-systems`)")
    } else {
        String::new()
    };
    format!("this machine has not mounted `{share}`; mount it there{how}")
}

fn node_error(code: &str, message: String) -> NodeError {
    NodeError { code: code.to_owned(), message, details: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_reaches_the_container_of_another_account() {
        for share in ["blobfuse:bob/data", "BlobFuse:bob/data/", r"https:blobfuse:anna\data"] {
            assert!(is_foreign_container(share, "ann"), "{share}");
        }
        for share in ["blobfuse:ann/data", "nas:/bob/data"] {
            assert!(!is_foreign_container(share, "ann"), "{share}");
        }
    }
}
