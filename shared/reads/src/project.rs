//! The files that were sent with `--with`, by their paths on the submitter's machine.

use crate::list::{Fact, FileContent};
use lote_shared::snapshots::index::{EntryContent, TreeIndex, split};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub struct ProjectFiles {
    /// The path and the index of each folder, starting with the project's own.
    pub trees: Vec<(PathBuf, TreeIndex)>,
}

impl ProjectFiles {
    /// Returns `None` if nothing was sent under this path.
    pub fn fact(&self, path: &Path) -> Option<Fact> {
        let (index, relative) = self.locate(path)?;
        if relative.is_empty() {
            return Some(Fact::Folder);
        }

        let entry = index.get(relative)?;
        Some(match entry.content.as_ref()? {
            EntryContent::Folder => Fact::Folder,
            EntryContent::Link { target } => Fact::Link(target.clone()),
            EntryContent::File { hash, .. } => {
                Fact::Content(FileContent { hash: *hash, is_program: entry.mode & 0o100 != 0 })
            }
        })
    }

    /// The names that were sent in a folder, in ascending order.
    pub fn names(&self, folder: &Path) -> Vec<Vec<u8>> {
        let Some((index, relative)) = self.locate(folder) else { return Vec::new() };
        let first = index.entries.partition_point(|entry| entry.path.as_slice() < relative);
        let below = index.entries[first..].iter().take_while(|it| it.path.starts_with(relative));

        let children =
            below.map(|entry| split(&entry.path)).filter(|(above, _)| *above == relative);
        children.map(|(_, name)| name.to_vec()).collect()
    }

    /// An environment inside the project is a tree of its own, so the innermost tree counts.
    fn locate<'p>(&self, path: &'p Path) -> Option<(&TreeIndex, &'p [u8])> {
        let containing = self.trees.iter().filter_map(|(root, index)| {
            Some((index, path.strip_prefix(root).ok()?.as_os_str().as_bytes()))
        });
        containing.min_by_key(|(_, relative)| relative.len())
    }
}
