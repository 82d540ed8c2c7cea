//! Gives each system of a root worker a block of user and group ids that nothing else uses.
//!
//! All workers of a machine record their blocks in one folder, as links from a block's first id to
//! its node's directory. A block whose directory is gone is free again. Blocking.

use crate::users::ids::is_listed;
use crate::users::user_namespace::has_ids;
use lote_keeper::launch::users::POOL_IDS_FIRST;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub(crate) const BLOCK_SIZE: u32 = 65_536;
/// The end of the range that systemd sets aside for containers, just below the pools' hashed ids.
const IDS: Range<u32> = 0x6000_0000..POOL_IDS_FIRST;
const FOLDER: &str = "/var/lib/lote-node-ids";

/// The machine's blocks, locked against other workers.
pub(crate) struct IdBlocks {
    folder: PathBuf,
    lock: File,
    /// The lines of `/etc/subuid` and `/etc/subgid`.
    subordinate_ids: String,
}

impl IdBlocks {
    pub fn open() -> io::Result<IdBlocks> {
        if !has_ids(IDS) {
            return Err(io::Error::other(
                "the worker runs in a container that has too few ids; run it on the machine itself",
            ));
        }

        let mut subordinate_ids = String::new();
        for path in ["/etc/subuid", "/etc/subgid"] {
            match fs::read_to_string(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                lines => subordinate_ids.extend([lines?.as_str(), "\n"]),
            }
        }

        IdBlocks::open_in(Path::new(FOLDER), subordinate_ids)
            .map_err(|error| io::Error::other(format!("{FOLDER} cannot be used: {error}")))
    }

    fn open_in(folder: &Path, subordinate_ids: String) -> io::Result<IdBlocks> {
        fs::create_dir_all(folder)?;
        let lock = File::open(folder)?;
        lock.lock()?;
        Ok(IdBlocks { folder: folder.to_owned(), lock, subordinate_ids })
    }

    /// Returns the first id of the node's block. A node that has had a block needs the same again.
    pub fn claim(&self, node: &Path, earlier: Option<u32>) -> io::Result<u32> {
        // Always search from the start, because podman may keep a copy of the image for each block.
        let candidates = earlier.map_or(IDS, |first| first..first + 1);
        for first in candidates.step_by(BLOCK_SIZE as usize) {
            if !self.is_subordinate(first) && self.try_claim(node, first)? {
                return Ok(first);
            }
        }

        Err(io::Error::other(match earlier {
            Some(first) => format!("its ids from {first} are now in other use; reimage the node"),
            None => format!(
                "no block of ids from {} to {} is free; shorten the ranges in /etc/subuid and \
                 /etc/subgid",
                IDS.start, IDS.end
            ),
        }))
    }

    fn try_claim(&self, node: &Path, first: u32) -> io::Result<bool> {
        if self.is_held_by(node, first) {
            return Ok(true);
        }

        // By systemd's convention, a container manager lists the first id of its block as a user.
        let link = self.link(first);
        if link.try_exists()? || is_listed(first)? {
            return Ok(false);
        }

        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        symlink(node, link)?;
        self.lock.sync_all()?;
        Ok(true)
    }

    pub fn release(&self, node: &Path, first: u32) -> io::Result<()> {
        if self.is_held_by(node, first) { fs::remove_file(self.link(first)) } else { Ok(()) }
    }

    fn link(&self, first: u32) -> PathBuf {
        self.folder.join(first.to_string())
    }

    fn is_held_by(&self, node: &Path, first: u32) -> bool {
        fs::read_link(self.link(first)).is_ok_and(|holder| holder == node)
    }

    fn is_subordinate(&self, first: u32) -> bool {
        let mut ranges = self.subordinate_ids.lines().filter_map(|line| {
            let mut numbers = line.trim().split(':').skip(1).map(str::parse::<u64>);
            let start = numbers.next()?.ok()?;
            Some(start..start.saturating_add(numbers.next()?.ok()?))
        });
        ranges.any(|ids| ids.start < u64::from(first + BLOCK_SIZE) && u64::from(first) < ids.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_overlaps_neither_another_node_nor_a_subordinate_range() {
        let [folder, one, other, third] = [(); 4].map(|()| tempfile::tempdir().unwrap());
        let block = |number: u32| IDS.start + number * BLOCK_SIZE;
        let blocks = IdBlocks::open_in(folder.path(), format!("ann:{}:2\n", block(1) - 1)).unwrap();

        assert_eq!(blocks.claim(one.path(), None).unwrap(), block(2));
        assert_eq!(blocks.claim(other.path(), None).unwrap(), block(3));
        assert_eq!(blocks.claim(other.path(), Some(block(3))).unwrap(), block(3));

        blocks.release(third.path(), block(3)).unwrap();
        assert!(blocks.claim(third.path(), Some(block(3))).is_err());

        drop(one);
        assert_eq!(blocks.claim(third.path(), None).unwrap(), block(2));
    }
}
