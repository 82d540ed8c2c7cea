//! Syncs the machine's local file systems. Blocks.
//!
//! The system call `sync` would report no error, and hang on a dead file server. A network file
//! system needs no sync here, because it sends a file to its server when the file is closed.

use crate::attempt::mounts::table::{MOUNT_TABLE, unescape};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The local file systems whose source is not a device.
const TYPES_WITHOUT_DEVICE: [&str; 3] = ["zfs", "ecryptfs", "bcachefs"];

#[derive(Debug, PartialEq)]
struct LocalMount<'a> {
    device: &'a str,
    mount_point: PathBuf,
}

/// Fails only for the mounts above the `needed` folders. A broken disk that no task is known to use
/// must not keep the mark from moving.
pub(super) fn sync_all(needed: &[&Path]) -> io::Result<()> {
    let table = fs::read(MOUNT_TABLE)?;
    let table = String::from_utf8_lossy(&table);

    let mut synced = BTreeSet::new();
    for LocalMount { device, mount_point } in table.lines().filter_map(parse_local_mount) {
        if synced.contains(device) {
            continue;
        }

        // A user may own a folder on a disk whose top folder they cannot list.
        let folders: Vec<&Path> =
            needed.iter().copied().filter(|folder| folder.starts_with(&mount_point)).collect();
        let mut paths = [&*mount_point].into_iter().chain(folders.iter().copied());
        let Some(opened) = paths.find_map(|path| File::open(path).ok()) else { continue };

        match rustix::fs::syncfs(opened) {
            Ok(()) => _ = synced.insert(device),
            Err(_) if folders.is_empty() => {}
            Err(error) => {
                return Err(io::Error::other(format!("{}: {error}", mount_point.display())));
            }
        }
    }
    Ok(())
}

/// Returns `None` unless the line describes a writable mount of a local disk.
fn parse_local_mount(line: &str) -> Option<LocalMount<'_>> {
    let (mount, file_system) = line.split_once(" - ")?;
    let [_, _, device, _, mount_point, options, ..] = mount.split(' ').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let (kind, source) = file_system.split_once(' ')?;

    // Any other overlay is another container's, whose disk is mounted here too.
    let is_own_container = kind == "overlay" && mount_point == "/";
    let is_local =
        source.starts_with("/dev/") || TYPES_WITHOUT_DEVICE.contains(&kind) || is_own_container;
    // The source of a FUSE mount may be `/dev/fuse`, wherever its files are.
    let is_fuse = kind == "fuse" || kind.starts_with("fuse.");

    (is_local && !is_fuse && options.starts_with("rw"))
        .then(|| LocalMount { device, mount_point: unescape(mount_point).into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writable_local_disks_are_synced() {
        let table = r"1 0 0:31 /@ / rw,relatime shared:1 - btrfs /dev/sda2 rw
2 1 8:17 / /media/my\040disk rw - ext4 /dev/sdb1 rw
3 1 0:40 / /tank rw - zfs tank rw
4 1 7:0 / /snap/core ro - squashfs /dev/loop0 ro
5 1 0:41 / /home rw - nfs4 server:/home rw
6 1 0:42 / /cloud rw - fuse /dev/fuse rw
7 1 0:43 / /run rw - tmpfs run rw
8 1 0:44 / /var/lib/docker/merged rw - overlay overlay rw";

        let mounts = table.lines().filter_map(parse_local_mount).map(|mount| mount.mount_point);
        assert_eq!(mounts.collect::<Vec<_>>(), ["/", "/media/my disk", "/tank"].map(PathBuf::from));
    }
}
