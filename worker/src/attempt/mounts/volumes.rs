//! Decides which of a node's shares a task's container or the node's own system gets.
//!
//! A share is mounted inside at the path that it has on the machine, so the node's links lead to
//! it. A pool's name for a share is free text that can match any mount, even the system disk. So
//! only network and FUSE file systems are passed on.

use super::table::{MountEntry, MountTable};
use super::{FAILURE_CODE, check_accounts, node_error, not_mounted_message, shares_of};
use crate::system::AZURE_ROOT;
use crate::users::TaskUsers;
use lote_types::model::NodeError;
use lote_types::protocol::host::NodeGrant;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const SHARED_FILE_SYSTEMS: [&str; 5] = ["nfs", "nfs4", "cifs", "smb3", "fuse"];

/// What the shares would be mounted in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShareUser {
    /// A task's container. `has_owner` is true if the job belongs to a signed-in user.
    Container {
        has_owner: bool,
    },
    System,
}

#[derive(Debug, Default)]
pub(crate) struct ShareVolumes {
    pub mount_points: BTreeSet<PathBuf>,
    /// Why a share is left out, if one is.
    pub obstacle: Option<&'static str>,
}

impl ShareVolumes {
    /// Reads the mount table, unless the pool has no shares.
    pub fn find(
        grant: &NodeGrant,
        users: TaskUsers,
        user: ShareUser,
    ) -> Result<ShareVolumes, String> {
        let mut volumes = ShareVolumes::default();
        if !super::has_shares(grant) {
            return Ok(volumes);
        }

        check_accounts(grant).map_err(|failure| failure.message)?;
        let table = MountTable::read()?;
        for (share, _) in shares_of(grant) {
            let Some(entry) = table.find(share) else {
                // A system keeps the volumes that it is created with, so it must not lack one.
                if user == ShareUser::System {
                    return Err(not_mounted_message(share));
                }
                volumes.obstacle = Some("it was not mounted on the machine");
                continue;
            };

            match find_obstacle(entry, users, user) {
                None => _ = volumes.mount_points.insert(entry.mount_point.clone()),
                obstacle => volumes.obstacle = obstacle,
            }
        }
        Ok(volumes)
    }
}

/// Returns the mount points of the shares that the node's system gets.
pub(crate) fn system_volumes(
    grant: &NodeGrant,
    users: TaskUsers,
) -> Result<BTreeSet<PathBuf>, NodeError> {
    let volumes = ShareVolumes::find(grant, users, ShareUser::System)
        .map_err(|message| node_error(FAILURE_CODE, message))?;
    Ok(volumes.mount_points)
}

/// Docker has no options for `nosuid` and `nodev`, and keeps those of the machine's mount.
pub(crate) fn volume_option(mount_point: &Path, is_podman: bool) -> String {
    let path = mount_point.display();
    let flags = if is_podman { ":nosuid,nodev" } else { "" };
    format!("--volume={path}:{path}{flags}")
}

fn find_obstacle(entry: &MountEntry, users: TaskUsers, user: ShareUser) -> Option<&'static str> {
    let is_private = entry.file_system == "fuse" && !entry.allows_others;
    let has_unfit_path = Path::new(AZURE_ROOT).starts_with(&entry.mount_point)
        || entry.mount_point.to_string_lossy().contains(':');

    let obstacles = [
        (
            matches!(users, TaskUsers::Own | TaskUsers::People),
            "the worker runs with --task-users own or people",
        ),
        (user == ShareUser::Container { has_owner: true }, "the job belongs to a signed-in user"),
        (
            !SHARED_FILE_SYSTEMS.contains(&entry.file_system.as_str()),
            "it is not an NFS, CIFS or FUSE mount",
        ),
        (user == ShareUser::System && is_private, "it was mounted without --allow-other"),
        (has_unfit_path, "its mount point has a colon, or covers /mnt/batch/tasks"),
    ];
    obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_jobs_get_only_real_shares() {
        let container = ShareUser::Container { has_owner: false };
        let owned = ShareUser::Container { has_owner: true };
        let system = ShareUser::System;

        for (mount, users, user, is_given) in [
            ("/a rw - nfs4 s rw", TaskUsers::Worker, container, true),
            ("/a rw - cifs s rw", TaskUsers::Machine, system, true),
            ("/a rw - fuse.rclone s rw", TaskUsers::Worker, container, true),
            ("/a rw - fuse.rclone s rw,allow_other", TaskUsers::Worker, system, true),
            ("/a rw - fuse.rclone s rw", TaskUsers::Worker, system, false),
            ("/a rw - nfs4 s rw", TaskUsers::Own, container, false),
            ("/a rw - nfs4 s rw", TaskUsers::People, system, false),
            ("/a rw - nfs4 s rw", TaskUsers::Machine, owned, false),
            ("/a rw - ext4 s rw", TaskUsers::Machine, container, false),
            ("/a rw - fuseblk s rw", TaskUsers::Machine, container, false),
            ("/ rw - nfs4 s rw", TaskUsers::Machine, container, false),
            ("/etc:/a rw - nfs4 s rw", TaskUsers::Machine, container, false),
        ] {
            let table = MountTable::parse(&format!("1 0 0:1 / {mount}"));
            let obstacle = find_obstacle(table.find("s").unwrap(), users, user);
            assert_eq!(obstacle.is_none(), is_given, "{mount} {users:?} {user:?}");
        }
    }
}
