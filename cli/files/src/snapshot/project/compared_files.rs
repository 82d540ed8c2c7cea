//! The files of a project as a job that is not observed compares them: by path, content, executable
//! bit and link target. Times and empty folders do not count.

use super::notes::{ignore_line, short_path};
use crate::snapshot::abbreviated_list;
use crate::snapshot::ignore_rules::{BYTECODE_FOLDER, IGNORE_FILE};
use crate::snapshot::stored_snapshot::fetch_tree_index;
use lote_client::Client;
use lote_reads::project::ProjectFiles;
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path, split};
use lote_shared::snapshots::is_python_environment;
use lote_types::model::files::result_stamp::{Digest, DigestHasher};
use lote_types::spec::folder_snapshot::Snapshot;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub struct ComparedFiles {
    /// The path and the index of each folder, starting with the project's own.
    pub trees: Vec<(PathBuf, TreeIndex)>,
}

/// The kind of an entry, and its hash or target.
type FileVersion<'a> = (&'static str, &'a [u8]);

/// Returns `None` for an entry that is not compared.
fn version_of(entry: &TreeEntry) -> Option<FileVersion<'_>> {
    // Python checks its bytecode against the sources.
    let (folder, _) = split(&entry.path);
    if split(folder).1 == BYTECODE_FOLDER.as_bytes() {
        return None;
    }

    match entry.content.as_ref()? {
        EntryContent::Folder => None,
        EntryContent::File { hash, .. } if entry.mode & 0o100 != 0 => Some(("program", hash)),
        EntryContent::File { hash, .. } => Some(("file", hash)),
        EntryContent::Link { target } => Some(("link", target)),
    }
}

impl ComparedFiles {
    /// Returns `None` if a tree is no longer stored.
    pub async fn fetch(client: &Client, snapshot: &Snapshot) -> anyhow::Result<Option<Self>> {
        let mut trees = Vec::new();
        for tree in snapshot.trees() {
            let index = fetch_tree_index(client, &snapshot.container, tree).await?;
            let Some(index) = index else { return Ok(None) };
            trees.push((PathBuf::from(&tree.path), index));
        }
        Ok(Some(ComparedFiles { trees }))
    }

    pub fn into_project(self) -> ProjectFiles {
        ProjectFiles { trees: self.trees }
    }

    /// This goes into the stamps of results, so any change to it makes all projects run again.
    pub fn digest(&self) -> Digest {
        let mut all = DigestHasher::default();
        for (root, index) in &self.trees {
            let mut tree = DigestHasher::default();
            for entry in &index.entries {
                if let Some((kind, content)) = version_of(entry) {
                    tree.add(&entry.path).add(kind).add(content);
                }
            }
            all.add(root.as_os_str().as_bytes()).add_digest(tree.finish());
        }
        all.finish()
    }

    fn by_path(&self) -> BTreeMap<PathBuf, FileVersion<'_>> {
        let mut files = BTreeMap::new();
        for (root, index) in &self.trees {
            let versions = index
                .entries
                .iter()
                .filter_map(|entry| Some((root.join(as_path(&entry.path)), version_of(entry)?)));
            files.extend(versions);
        }
        files
    }

    /// Names the files that differ from those of an earlier submission.
    pub fn describe_changes(&self, earlier: &ComparedFiles) -> Option<String> {
        let old = earlier.by_path();
        let new = self.by_path();
        let paths = old.keys().chain(new.keys());
        let changed: BTreeSet<&PathBuf> =
            paths.filter(|path| old.get(*path) != new.get(*path)).collect();
        let first = changed.first()?;

        let describe = |path: &&PathBuf| match (old.get(*path), new.get(*path)) {
            (None, _) => format!("{} (new)", short_path(path)),
            (_, None) => format!("{} (removed)", short_path(path)),
            _ => short_path(path),
        };
        let mut text =
            format!("changed in the project: {}", abbreviated_list(changed.iter().map(describe)));

        let only_adds = changed.iter().all(|path| !old.contains_key(*path));
        if only_adds && let Some((root, added)) = earlier.outermost_addition(first) {
            text += &format!(
                "; if tasks do not read the new files, list them in {}, as in `{}`",
                short_path(&root.join(IGNORE_FILE)),
                ignore_line(added)
            );
        }
        Some(text)
    }

    /// Splits the path of a new file into its tree, and the first path on its way that the tree
    /// lacks. Returns `None` for an installed package.
    fn outermost_addition<'p>(&self, path: &'p Path) -> Option<(&Path, &'p Path)> {
        if path.ancestors().any(is_python_environment) {
            return None;
        }

        let containing = self.trees.iter().filter(|(root, _)| path.starts_with(root));
        let (root, index) = containing.max_by_key(|(root, _)| root)?;
        let is_new = |part: &&Path| {
            part.file_name().is_some() && index.get(part.as_os_str().as_bytes()).is_none()
        };
        Some((root, path.strip_prefix(root).ok()?.ancestors().take_while(is_new).last()?))
    }
}
