//! Recognises a machine's personal queue after the machine was renamed.
//!
//! The machine's id alone is not enough: machines from one disk image have the same id, and may
//! share home folders. Taking another machine's queue would be worse than missing one's own.

use crate::identity::private_file::write_private;
use crate::text_encoding;
use lote_shared::machine_id;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};

const RECORD_FILE: &str = "machine.json";
/// Maximum number of entries of the user's state folder that are examined.
const ENTRIES_MAX: usize = 1_000;
/// The magic numbers of ext4, XFS, Btrfs, ZFS, F2FS, bcachefs, eCryptfs and overlayfs.
const LOCAL_FILE_SYSTEMS: [u32; 8] =
    [0xEF53, 0x5846_5342, 0x9123_683E, 0x2FC1_2FC1, 0xF2F5_2010, 0xCA45_1A4E, 0xF15F, 0x794C_7630];

/// The machine on which a queue was last started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MachineRecord {
    /// Empty if the system has no id.
    id: String,
    boot: String,
    /// The network namespace, which tells the containers of one running kernel apart.
    network: String,
}

impl MachineRecord {
    fn current() -> MachineRecord {
        let network = fs::read_link("/proc/self/ns/net").unwrap_or_default();
        MachineRecord {
            id: machine_id::hash(),
            boot: machine_id::kernel(),
            network: network.to_string_lossy().into_owned(),
        }
    }

    fn read(data_dir: &Path) -> Option<MachineRecord> {
        serde_json::from_str(&text_encoding::read(&data_dir.join(RECORD_FILE)).ok()?).ok()
    }

    fn is_same_machine(&self, current: &MachineRecord, is_on_local_disk: bool) -> bool {
        if self.boot == current.boot {
            return !self.boot.is_empty() && self == current;
        }
        is_on_local_disk && !self.id.is_empty() && self.id == current.id
    }
}

/// Records that the queue in this folder runs on this machine.
pub fn write(data_dir: &Path) -> anyhow::Result<()> {
    write_private(&data_dir.join(RECORD_FILE), &serde_json::to_vec(&MachineRecord::current())?)
}

/// Finds the queue that was last started on this machine, among the folders in `parent` whose names
/// begin with `prefix`.
pub fn find_queue(parent: &Path, prefix: &str) -> Option<PathBuf> {
    let is_of_this_machine = |folder: &PathBuf| {
        MachineRecord::read(folder).is_some_and(|record| {
            record.is_same_machine(&MachineRecord::current(), is_on_local_disk(folder))
        })
    };

    fs::read_dir(parent)
        .ok()?
        .flatten()
        .take(ENTRIES_MAX)
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .filter(is_of_this_machine)
        .min()
}

/// Whether the path is on a kind of file system that other machines do not mount.
pub fn is_on_local_disk(path: &Path) -> bool {
    let file_system = path.ancestors().find_map(|folder| rustix::fs::statfs(folder).ok());
    file_system.is_some_and(|found| LOCAL_FILE_SYSTEMS.contains(&(found.f_type as u32)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record([id, boot, network]: [&str; 3]) -> MachineRecord {
        MachineRecord { id: id.to_owned(), boot: boot.to_owned(), network: network.to_owned() }
    }

    #[test]
    fn a_renamed_machine_is_recognised_and_a_clone_is_not() {
        for (case, recorded, current, is_on_local_disk, expected) in [
            ("renamed", ["a", "1", "n"], ["a", "1", "n"], false, true),
            ("renamed, without an id", ["", "1", "n"], ["", "1", "n"], false, true),
            ("renamed and rebooted", ["a", "1", "n"], ["a", "2", "n"], true, true),
            ("a clone with the same home", ["a", "1", "n"], ["a", "2", "n"], false, false),
            ("another container", ["a", "1", "n"], ["a", "1", "m"], true, false),
            ("another machine", ["a", "1", "n"], ["b", "2", "n"], true, false),
            ("rebooted, without an id", ["", "1", "n"], ["", "2", "n"], true, false),
        ] {
            let is_same = record(recorded).is_same_machine(&record(current), is_on_local_disk);
            assert_eq!(is_same, expected, "{case}");
        }
    }
}
