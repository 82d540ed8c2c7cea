//! Follows a path as the kernel does, so that each file has one name, and each link is noticed.

use libc::pid_t;
use lote_reads::comparison::Found;
use lote_reads::disk;
use lote_shared::snapshots::index::{as_path, split};
use std::collections::{BTreeMap, BTreeSet};

/// The kernel's limit.
const LINKS_MAX: usize = 40;
/// The magic numbers of NFS, SMB, Lustre, GPFS, Ceph, BeeGFS, AFS, PanFS and WekaFS.
const NETWORK_FILE_SYSTEMS: [u32; 11] = [
    0x0000_6969,
    0xFF53_4D42,
    0xFE53_4D42,
    0x0BD0_0BD0,
    0x4750_4653,
    0x00C3_6400,
    0x1983_0326,
    0x5346_414F,
    0x6B41_4653,
    0xAAD7_AAEA,
    0x1803_1977,
];

#[derive(Default)]
pub struct Resolver {
    /// The paths that are known to be folders.
    folders: BTreeSet<Vec<u8>>,
    network_folders: BTreeMap<Vec<u8>, bool>,
}

pub struct Resolved {
    /// It is empty for the root.
    pub path: Vec<u8>,
    pub found: Found,
    /// The links on the way, each with its target.
    pub links: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Resolver {
    pub fn resolve(&mut self, thread: pid_t, path: &[u8], follows_last: bool) -> Resolved {
        let mut resolved = Resolved { path: Vec::new(), found: Found::Folder, links: Vec::new() };
        let Resolved { path: real, found, links } = &mut resolved;
        let mut remaining = Vec::from_iter(names_from_last(path));

        while let Some(name) = remaining.pop() {
            let folder_length = real.len();
            if name == b".." {
                real.truncate(split(real).0.len());
                continue;
            }
            real.push(b'/');
            real.extend(name);
            if real == b"/proc/self" || real == b"/proc/thread-self" {
                *real = format!("/proc/{thread}").into_bytes();
            }
            if self.folders.contains(real) {
                continue;
            }

            match disk::look(as_path(real)) {
                Found::Folder => _ = self.folders.insert(real.clone()),
                Found::Link(target)
                    if (follows_last || !remaining.is_empty()) && links.len() < LINKS_MAX =>
                {
                    let link = real.clone();
                    real.truncate(if target.starts_with(b"/") { 0 } else { folder_length });
                    remaining.extend(names_from_last(&target));
                    links.push((link, target));
                }
                last => {
                    // The task wants the whole path, and not just its first missing folder.
                    if last == Found::Missing && !remaining.iter().any(|name| name == b"..") {
                        for name in remaining.iter().rev() {
                            real.push(b'/');
                            real.extend(name);
                        }
                    }
                    *found = last;
                    break;
                }
            }
        }
        resolved
    }

    /// Must be called before a folder is removed or renamed.
    pub fn forget_folders(&mut self) {
        self.folders.clear();
    }

    /// A missing folder counts as on the file system of the nearest existing one.
    pub fn is_on_network(&mut self, folder: &[u8]) -> bool {
        if let Some(known) = self.network_folders.get(folder) {
            return *known;
        }

        let found = as_path(folder).ancestors().find_map(|path| rustix::fs::statfs(path).ok());
        let is_network = found.is_some_and(|it| NETWORK_FILE_SYSTEMS.contains(&(it.f_type as u32)));
        self.network_folders.insert(folder.to_vec(), is_network);
        is_network
    }
}

fn names_from_last(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let names = path.rsplit(|byte| *byte == b'/');
    names.filter(|name| !matches!(*name, b"" | b".")).map(<[u8]>::to_vec)
}
