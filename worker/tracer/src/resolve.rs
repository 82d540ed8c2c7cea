//! Follows a path as the kernel does, so that each file has one name, and each link is noticed.

use libc::pid_t;
use lote_reads::comparison::Found;
use lote_reads::disk::{self, SharedFolders};
use lote_shared::snapshots::index::{as_path, split};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The kernel's limit.
const LINKS_MAX: usize = 40;

/// Leads to the files as the task sees them, which may have mounts of its own. The default is the
/// observer's own root.
#[derive(Debug, Clone, Copy, Default)]
pub struct TaskRoot(&'static [u8]);

impl TaskRoot {
    /// Makes the task's root the observer's working directory. Only root could make it its root.
    pub fn enter(root: OwnedFd) -> io::Result<TaskRoot> {
        rustix::process::fchdir(root)?;
        Ok(TaskRoot(b"./"))
    }

    /// The observer's path for one of the task. A link on its way could lead out of the task's
    /// root, so the path must have been resolved.
    pub fn path(self, real: &[u8]) -> PathBuf {
        as_path(&[self.0, real].concat()).to_owned()
    }
}

#[derive(Default)]
pub struct Resolver {
    pub root: TaskRoot,
    /// The paths that are known to be folders.
    folders: BTreeSet<Vec<u8>>,
    shared_folders: SharedFolders,
}

pub struct Resolved {
    /// It is empty for the root.
    pub path: Vec<u8>,
    pub found: Found,
    /// The links on the way, each with its target.
    pub links: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Resolver {
    pub fn new(root: TaskRoot) -> Resolver {
        Resolver { root, ..Resolver::default() }
    }

    /// Returns the path of an existing folder without links.
    pub fn find_folder(&mut self, path: &[u8]) -> Option<Vec<u8>> {
        let Resolved { path, found, .. } = self.resolve(0, path, true);
        let path = if path.is_empty() { b"/".to_vec() } else { path };
        (found == Found::Folder).then_some(path)
    }

    /// Returns the observer's path for the file that a path of the task leads to.
    pub fn locate(&mut self, thread: pid_t, path: &[u8]) -> PathBuf {
        let real = self.resolve(thread, path, true).path;
        self.root.path(&real)
    }

    /// Gives the same answer as [`disk::find_program`] would in the task.
    pub fn find_command(&mut self, name: &[u8], folders: &[PathBuf]) -> Option<Vec<u8>> {
        folders.iter().find_map(|it| self.find_program(name, it.as_os_str().as_encoded_bytes()))
    }

    fn find_program(&mut self, name: &[u8], folder: &[u8]) -> Option<Vec<u8>> {
        let folder = self.find_folder(folder)?;
        let path = [folder.strip_suffix(b"/").unwrap_or(&folder), name].join(&b'/');

        let Resolved { path: real, found: Found::File(_), .. } = self.resolve(0, &path, true)
        else {
            return None;
        };
        let is_executable = self.root.path(&real).metadata().ok()?.mode() & 0o111 != 0;
        is_executable.then_some(path)
    }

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

            // Most paths are those of the system's libraries, for which a second call would be waste.
            let path = self.root.path(real);
            let is_plain =
                !remaining.is_empty() || real.starts_with(b"/usr/") || real.starts_with(b"/etc/");
            match if is_plain { disk::look(&path) } else { self.shared_folders.look(&path) } {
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
                    // The task wants the whole path, not just its first missing or closed folder.
                    let is_unreached = matches!(last, Found::Missing | Found::Other);
                    if is_unreached && !remaining.iter().any(|name| name == b"..") {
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

    /// Whether other machines may share a folder's file system.
    pub fn is_on_network(&mut self, folder: &[u8]) -> bool {
        self.shared_folders.contains(&self.root.path(folder))
    }
}

fn names_from_last(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let names = path.rsplit(|byte| *byte == b'/');
    names.filter(|name| !matches!(*name, b"" | b".")).map(<[u8]>::to_vec)
}
