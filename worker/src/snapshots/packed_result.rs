//! A result that is packed into a folder, from which another machine can upload it. Blocking.
//!
//! ```text
//! files/      what the task wrote in its folder
//! outside/    what it wrote in its home folder, and in the folders of `--with`
//! index       the index of the result's tree; written last
//! ```
//!
//! These are plain files, so that their user can read them whatever becomes of the cluster.

use super::SnapshotStore;
use super::changes::{ChangePlace, FileChange, StageChanges};
use super::staging_folder::Stage;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::{BYTES_MAX, EntryContent, TreeEntry, TreeIndex, as_path};
use lote_types::protocol::results_delivery::Remark;
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata, ResultTicket};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

const INDEX_FILE: &str = "index";

#[derive(Debug, Clone)]
pub(crate) struct PackedResult(pub PathBuf);

/// What the cluster needs beside a result's tree.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ResultLabel {
    pub ticket: ResultTicket,
    pub facts: ResultMetadata,
}

impl SnapshotStore {
    /// Packs the changes of an ended attempt. Returns `None` if it has nothing to store.
    pub(crate) fn pack(
        &self,
        stage: &Stage,
        kind: ResultKind,
        target: &PackedResult,
    ) -> io::Result<Option<ResultLabel>> {
        if !stage.upper(0).try_exists()? {
            return Ok(None);
        }

        let record = stage.record()?;
        let changes = self.collect_changes(stage, &record, true)?;
        if !changes.must_be_stored(&record) {
            return Ok(None);
        }
        if changes.remarks.0.contains_key(&Remark::Unreadable) {
            return Err(io::Error::other("some of the task's files cannot be read"));
        }
        let ticket = record.ticket.ok_or_else(|| io::Error::other("the task has no ticket"))?;

        // A partial copy would only use up the quota that the next result needs.
        target.write(&changes).inspect_err(|_| super::remove(&target.0))?;
        let facts = ResultMetadata { kind, remarks: changes.remarks, ..record.facts };
        Ok(Some(ResultLabel { ticket, facts }))
    }
}

impl PackedResult {
    fn folder(&self, place: ChangePlace) -> PathBuf {
        self.0.join(match place {
            ChangePlace::Inside => "files",
            ChangePlace::Outside => "outside",
        })
    }

    fn write(&self, changes: &StageChanges) -> io::Result<()> {
        remove_tree(&self.0)?;
        let mut folders = vec![self.folder(ChangePlace::Inside), self.folder(ChangePlace::Outside)];
        folders.iter().try_for_each(fs::create_dir_all)?;

        let index = changes.write_each(|place, change| {
            let path = self.folder(place).join(as_path(&change.entry.path));
            if change.entry.is_folder() {
                folders.push(path.clone());
            }
            write_change(change, &path)
        })?;
        folders.iter().try_for_each(|folder| File::open(folder)?.sync_all())?;

        let mut file = File::create_new(self.0.join(INDEX_FILE))?;
        file.write_all(&index.encode()?)?;
        file.sync_all()?;
        File::open(&self.0)?.sync_all()
    }

    pub fn index(&self) -> io::Result<TreeIndex> {
        let mut bytes = Vec::new();
        File::open(self.0.join(INDEX_FILE))?.take(BYTES_MAX).read_to_end(&mut bytes)?;
        TreeIndex::decode(&bytes)
    }

    /// Writes the tree that the worker would have uploaded. Fails if a file has changed since.
    pub fn write_tree(&self, index: &TreeIndex, mut tree: &mut dyn Write) -> io::Result<()> {
        for (place, entries) in
            [(ChangePlace::Inside, &index.entries), (ChangePlace::Outside, &index.home)]
        {
            for entry in entries.iter().filter(|entry| entry.length() > 0) {
                let mut file = File::open(self.folder(place).join(as_path(&entry.path)))?;
                archive::extract(&mut file, (entry, 0), &mut tree)?;
            }
        }
        tree.write_all(&archive::encode_trailer(index)?.0)
    }

    /// Moves the files into the folder of rescued results. This can be repeated.
    pub fn rescue(&self, rescued: &Path) -> io::Result<()> {
        let name = self.0.file_name().unwrap_or_default().display();
        let mark = if self.0.join(INDEX_FILE).try_exists()? { "" } else { "-incomplete" };

        for (place, suffix) in [(ChangePlace::Inside, ""), (ChangePlace::Outside, "-outside")] {
            let source = self.folder(place);
            if !source.try_exists()? || fs::read_dir(&source)?.next().is_none() {
                continue;
            }

            DirBuilder::new().recursive(true).mode(0o700).create(rescued)?;
            match fs::rename(source, rescued.join(format!("{name}{suffix}{mark}"))) {
                // The worker has saved a copy itself.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists
                    ) => {}
                moved => moved?,
            }
            File::open(rescued)?.sync_all()?;
        }
        Ok(())
    }
}

fn write_change(change: &FileChange, path: &Path) -> io::Result<TreeEntry> {
    match &change.entry.content {
        None => {}
        Some(EntryContent::Folder) => fs::create_dir(path)?,
        Some(EntryContent::Link { target }) => symlink(as_path(target), path)?,
        Some(EntryContent::File { .. }) => {
            let mode = change.entry.mode | 0o600;
            let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
            let entry = change.write(&mut file)?;
            file.sync_all()?;
            return Ok(entry);
        }
    }
    Ok(change.entry.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::changes::BaseFiles;
    use crate::snapshots::upper_layer::UpperLayer;
    use std::sync::Arc;

    #[test]
    fn a_packed_result_gives_the_same_tree_unless_it_is_damaged() {
        let base = tempfile::tempdir().unwrap();
        let upper = base.path().join("upper");
        fs::create_dir_all(upper.join("out")).unwrap();
        fs::write(upper.join("out/model"), "weights").unwrap();
        fs::write(upper.join("done"), "").unwrap();
        symlink("out/model", upper.join("latest")).unwrap();

        let layer = Arc::new(UpperLayer::at(&upper).unwrap());
        let no_files = BaseFiles::default();
        let listing = layer.list(&no_files.index, |_| false).unwrap();
        let changes = StageChanges::from_listing(&layer, listing, &no_files).unwrap();
        let mut expected = Vec::new();
        changes.write(&mut expected).unwrap();

        let packed = PackedResult(base.path().join("packed"));
        packed.write(&changes).unwrap();
        let index = packed.index().unwrap();
        let mut tree = Vec::new();
        packed.write_tree(&index, &mut tree).unwrap();
        assert_eq!(tree, expected);

        fs::write(packed.0.join("files/latest"), "changed").unwrap();
        let error = packed.write_tree(&index, &mut io::sink()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}
