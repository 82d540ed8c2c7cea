//! Verifies the unpacked snapshots (layouts) that a worker finds on its disk.
//!
//! Layouts are not synced, so a disk that is repaired without a reboot can have empty or torn files
//! in a layout that is marked as complete.

use super::lower_layer::{self, FILES_FOLDER, family_of};
use super::{LAYOUTS_FOLDER, SnapshotStore, blocking};
use lote_shared::snapshots::index::{EntryContent, as_path};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

impl SnapshotStore {
    /// Call this whenever the disk may have been mounted again.
    pub(crate) fn distrust_layouts(&self) {
        self.verified_families.lock().clear();
    }

    /// Discards the damaged versions of a layout's folder, unless they have been verified. All
    /// versions count, because a new one links the files of an older one.
    pub(super) async fn verify_family(self: &Arc<Self>, key: &str) -> io::Result<()> {
        let family = family_of(key).to_owned();
        let lock = self.unpack_locks.of(family.clone()).lock_owned().await;
        if self.verified_families.lock().contains(&family) {
            return Ok(());
        }

        let this = Arc::clone(self);
        blocking(move || {
            let _lock = lock;
            let mut check = LayoutCheck::default();
            for layout in lower_layer::versions(&this.root.join(LAYOUTS_FOLDER), &family) {
                if lower_layer::is_marked_complete(&layout) && check.is_damaged(&layout)? {
                    tracing::warn!(path = %layout.display(), "discarding a damaged snapshot");
                    match fs::rename(&layout, this.discarded_name()) {
                        // A sweep has just evicted it.
                        Err(error) if error.kind() == ErrorKind::NotFound => {}
                        renamed => renamed?,
                    }
                }
            }

            this.verified_families.lock().insert(family);
            Ok(())
        })
        .await
    }
}

#[derive(Default)]
struct LayoutCheck {
    /// Versions share most of their files, which are read only once.
    intact_inodes: BTreeSet<u64>,
}

impl LayoutCheck {
    fn is_damaged(&mut self, layout: &Path) -> io::Result<bool> {
        match self.matches_index(layout) {
            Err(error) if [ErrorKind::NotFound, ErrorKind::InvalidData].contains(&error.kind()) => {
                Ok(true)
            }
            matches => Ok(!matches?),
        }
    }

    fn matches_index(&mut self, layout: &Path) -> io::Result<bool> {
        let files = layout.join(FILES_FOLDER);
        for entry in lower_layer::read_index(layout)?.entries {
            let Some(content) = &entry.content else { continue };
            match self.matches(&files.join(as_path(&entry.path)), content) {
                Ok(true) => {}
                // The mode keeps the tasks of a worker that is not root from reading it too.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                mismatch => return mismatch,
            }
        }
        Ok(true)
    }

    fn matches(&mut self, path: &Path, content: &EntryContent) -> io::Result<bool> {
        let found = path.symlink_metadata()?;
        Ok(match content {
            EntryContent::Folder => found.is_dir(),
            EntryContent::Link { target } => {
                found.is_symlink() && path.read_link()? == as_path(target)
            }
            EntryContent::File { .. } if self.intact_inodes.contains(&found.ino()) => true,
            EntryContent::File { .. } => {
                let is_intact =
                    found.is_file() && EntryContent::of_file(File::open(path)?)? == *content;
                self.intact_inodes.extend(is_intact.then_some(found.ino()));
                is_intact
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::lower_layer::INDEX_FILE;
    use super::*;
    use lote_shared::snapshots::index::{TreeEntry, TreeIndex};

    #[test]
    fn a_layout_is_damaged_if_a_file_or_its_index_has_lost_data() {
        let layout = tempfile::tempdir().unwrap();
        let is_damaged = || LayoutCheck::default().is_damaged(layout.path()).unwrap();
        let model = layout.path().join(FILES_FOLDER).join("model");
        fs::create_dir(layout.path().join(FILES_FOLDER)).unwrap();

        let content = EntryContent::of_file(&b"abc"[..]).ok();
        let entry = TreeEntry { path: b"model".to_vec(), content, ..TreeEntry::default() };
        let index = TreeIndex { entries: vec![entry], ..TreeIndex::default() };
        fs::write(layout.path().join(INDEX_FILE), index.encode().unwrap()).unwrap();
        assert!(is_damaged());

        for text in ["", "\0\0\0", "abc"] {
            fs::write(&model, text).unwrap();
            assert_eq!(is_damaged(), text != "abc");
        }

        fs::write(layout.path().join(INDEX_FILE), "").unwrap();
        assert!(is_damaged());
    }
}
