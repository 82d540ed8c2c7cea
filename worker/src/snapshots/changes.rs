//! Lists an attempt's changed files, and writes them as a tree straight from its stage. Blocking.

use super::lower_layer::{self, FILES_FOLDER};
use super::periodic_sync::live_file::LiveFile;
use super::staging_folder::{Stage, StageRecord};
use super::upper_layer::{LayerEntry, Listing, UpperLayer, is_unreadable};
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::snapshots::index::{
    EntryContent, TreeEntry, TreeIndex, as_path, join, parents, split,
};
use lote_shared::snapshots::sync_patterns::SyncPatterns;
use lote_shared::snapshots::unfinished_files::UnfinishedFile;
use lote_shared::snapshots::write_back::has_acl;
use lote_shared::snapshots::{WITH_FOLDERS, archive, sqlite_files};
use lote_types::protocol::results_delivery::{Remark, Remarks};
use parking_lot::Mutex;
use rustix::fs::OFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The names at the top of a virtualenv or conda environment that belong to its software.
const SOFTWARE_NAMES: &str = "CACHEDIR.TAG bin compiler_compat conda-meta condabin envs etc \
                              include lib lib64 libexec man pkgs pyvenv.cfg sbin share ssl var";

/// The files with which an attempt started.
#[derive(Debug, Default)]
pub struct BaseFiles {
    pub index: TreeIndex,
    files: PathBuf,
}

/// A tree before it is written. The hashes of its files are not known yet.
#[derive(Default)]
pub struct StageChanges {
    pub inside: BTreeMap<Vec<u8>, FileChange>,
    /// See [`TreeIndex::home`].
    outside: BTreeMap<Vec<u8>, FileChange>,
    dropped: Vec<String>,
    pub remarks: Remarks,
    pub is_interim: bool,
    /// Set only in a round, and ordered by path.
    pub unfinished: Vec<UnfinishedFile>,
}

/// Whether a change is in the job's folder.
#[derive(Debug, Clone, Copy)]
pub enum ChangePlace {
    Inside,
    Outside,
}

pub struct FileChange {
    pub entry: TreeEntry,
    pub source: Option<ContentSource>,
}

pub enum ContentSource {
    Layer {
        layer: Arc<UpperLayer>,
        path: Vec<u8>,
        found: Metadata,
    },
    Layout(PathBuf),
    /// A file of a running task, which is checked while it is read.
    Live(LiveFile),
    /// The offset in a file of copies.
    Copy(Arc<File>, u64),
    /// The offset in an earlier round's tree.
    Round(Arc<Mutex<StoredFileReader>>, u64),
}

/// Python's bytecode does not count as a change.
pub fn is_bytecode_folder(name: &[u8]) -> bool {
    name == b"__pycache__"
}

/// Whether a path in an environment is software. Users also keep results in such a folder.
fn is_software(path: &[u8]) -> bool {
    let top = parents(path).next().unwrap_or(path);
    top.starts_with(b".") || SOFTWARE_NAMES.split(' ').any(|name| name.as_bytes() == top)
}

impl BaseFiles {
    pub fn read(layout: &Path) -> io::Result<BaseFiles> {
        Ok(BaseFiles { index: lower_layer::read_index(layout)?, files: layout.join(FILES_FOLDER) })
    }

    pub fn content_at(&self, path: &[u8]) -> Option<EntryContent> {
        self.index.get(path)?.content.clone()
    }
}

impl FileChange {
    /// Describes a file, folder or link of the layer, and notes what a tree cannot carry of it.
    pub fn from_upper(
        layer: &Arc<UpperLayer>,
        path: &[u8],
        metadata: Metadata,
        remarks: &mut Remarks,
    ) -> io::Result<FileChange> {
        if metadata.is_symlink() {
            let target =
                rustix::fs::readlinkat(layer.open(path, OFlags::PATH)?, c"", [])?.into_bytes();
            return Ok(FileChange {
                entry: TreeEntry::new(path.to_vec(), EntryContent::Link { target }, &metadata),
                source: None,
            });
        }

        let (file, content) = if metadata.is_dir() {
            (layer.open(path, OFlags::DIRECTORY)?, EntryContent::Folder)
        } else {
            (layer.file(path)?, EntryContent::File { length: metadata.len(), hash: [0; 32] })
        };
        let mut entry = TreeEntry::new(path.to_vec(), content, &metadata);

        let has_other_readers = metadata.gid() != layer.group
            || (has_acl(&file)? && !has_acl(&layer.open(b"", OFlags::DIRECTORY)?)?);
        if has_other_readers {
            // The group's bits were meant for other people than the group that the file will have.
            entry.mode &= 0o707 | (entry.mode & 0o007) << 3;
        }
        if has_other_readers || metadata.mode() & 0o7000 != 0 {
            remarks.note(Remark::Access, path);
        }

        let source = metadata.is_file().then(|| ContentSource::Layer {
            layer: Arc::clone(layer),
            path: path.to_vec(),
            found: metadata,
        });
        Ok(FileChange { entry, source })
    }

    /// Copies the content to `tree`, and returns the entry with its hash.
    pub fn write(&self, mut tree: &mut dyn Write) -> io::Result<TreeEntry> {
        let mut entry = self.entry.clone();
        match &self.source {
            None => {}
            Some(ContentSource::Layer { layer, path, .. }) => {
                let mut file = layer.file(path)?;
                file.seek(SeekFrom::Start(entry.log_from.unwrap_or(0)))?;
                entry.content = Some(EntryContent::copy(file.take(entry.length()), &mut tree)?);
            }
            Some(ContentSource::Layout(path)) => {
                archive::extract(&mut File::open(path)?, (&entry, 0), &mut tree)?
            }
            Some(ContentSource::Live(live)) => entry.content = Some(live.copy_to(tree)?),
            Some(ContentSource::Copy(copies, offset)) => {
                archive::extract(&mut &**copies, (&entry, *offset), &mut tree)?
            }
            Some(ContentSource::Round(round, offset)) => {
                archive::extract(&mut *round.lock(), (&entry, *offset), &mut tree)?
            }
        }
        Ok(entry)
    }

    pub fn metadata(&self) -> Option<&Metadata> {
        if let Some(ContentSource::Layer { found: metadata, .. }) = &self.source {
            Some(metadata)
        } else {
            None
        }
    }

    /// The overlay copies a file up as soon as the file is opened for writing, so a file of the
    /// layer may be unchanged.
    fn equals(&self, old: &TreeEntry) -> io::Result<bool> {
        let attributes = |entry: &TreeEntry| (entry.length(), entry.mode, entry.modified_ns);
        Ok(!old.is_folder()
            && attributes(&self.entry) == attributes(old)
            && self.write(&mut io::sink())?.content == old.content)
    }
}

impl StageChanges {
    /// Lists all changes of an attempt that has ended.
    pub fn collect(
        stage: &Stage,
        record: &StageRecord,
        base: &BaseFiles,
    ) -> io::Result<StageChanges> {
        let upper = Arc::new(UpperLayer::at(&stage.upper(0))?);
        let listing = upper.list(&base.index, is_bytecode_folder)?;
        let mut changes = StageChanges::from_listing(&upper, listing, base)?;

        let journals: BTreeSet<Vec<u8>> = changes
            .inside
            .keys()
            .filter(|path| sqlite_files::database_of(path).is_some())
            .cloned()
            .collect();
        changes.inside.retain(|path, change| {
            change.entry.content.is_none()
                || !sqlite_files::is_shared_memory(path, |log| journals.contains(log))
        });

        // A round may have delivered another version of a file that is now as it was. And a journal
        // is only delivered with its database.
        let synced = SyncPatterns::new(&record.snapshot.sync).map_err(io::Error::other)?;
        let with_journal: BTreeSet<Vec<u8>> =
            journals.iter().flat_map(|journal| sqlite_files::group_of(journal)).collect();
        for (path, mut change) in std::mem::take(&mut changes.inside) {
            let old = base.index.get(&path);
            if record.logs.contains(&path) && change.metadata().is_some() {
                change.entry.log_from = Some(0);
            } else if !synced.matches(&path, false)
                && !with_journal.contains(&path)
                && old.map_or(Ok(false), |old| change.equals(old))?
            {
                continue;
            }
            changes.inside.insert(path, change);
        }

        changes.note_hard_links();
        changes.add_home(stage)?;
        changes.add_other_trees(stage, record)?;
        // The task may have moved a file to where it cannot be read.
        if changes.remarks.0.contains_key(&Remark::Unreadable) {
            changes.inside.retain(|_, change| change.entry.content.is_some());
        }
        Ok(changes)
    }

    pub fn from_listing(
        layer: &Arc<UpperLayer>,
        listing: Listing,
        base: &BaseFiles,
    ) -> io::Result<StageChanges> {
        let mut changes = StageChanges::default();
        for (path, layer_entry) in listing {
            let old = base.content_at(&path);
            let change = match layer_entry {
                LayerEntry::Deleted if old.is_none() => None,
                LayerEntry::Deleted => {
                    Some(FileChange { entry: TreeEntry::default(), source: None })
                }
                LayerEntry::Moved(entry) => {
                    let source = (entry.length() > 0)
                        .then(|| ContentSource::Layout(base.files.join(as_path(&entry.path))));
                    Some(FileChange { entry: entry.clone(), source })
                }
                layer_entry => changes.describe(layer, &path, layer_entry)?,
            };

            if let Some(FileChange { entry, source }) = change {
                changes.inside.insert(
                    path.clone(),
                    FileChange { entry: TreeEntry { path, base: old, ..entry }, source },
                );
            }
        }
        Ok(changes)
    }

    /// Adds a change, unless its parent folder is missing. Returns whether it was added.
    pub fn insert_below_parent(&mut self, change: FileChange) -> bool {
        let (parent, _) = split(&change.entry.path);
        let has_parent = parent.is_empty()
            || self.inside.get(parent).is_some_and(|parent| parent.entry.is_folder());
        if has_parent {
            self.inside.insert(change.entry.path.clone(), change);
        }
        has_parent
    }

    /// Describes an entry that the layer itself has, or notes why the entry cannot come back.
    fn describe(
        &mut self,
        layer: &Arc<UpperLayer>,
        path: &[u8],
        layer_entry: LayerEntry,
    ) -> io::Result<Option<FileChange>> {
        let remark = match layer_entry {
            LayerEntry::Upper(metadata) => {
                match FileChange::from_upper(layer, path, metadata, &mut self.remarks) {
                    Err(error) if is_unreadable(&error) => Remark::Unreadable,
                    change => return change.map(Some),
                }
            }
            LayerEntry::Unreadable => Remark::Unreadable,
            LayerEntry::Special => Remark::Special,
            LayerEntry::Vanished => {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    "a process is still changing the files",
                ));
            }
            LayerEntry::Deleted | LayerEntry::Moved(_) => return Ok(None),
        };

        self.remarks.note(remark, path);
        Ok(None)
    }

    fn note_hard_links(&mut self) {
        let mut by_inode = BTreeMap::<u64, Vec<&[u8]>>::new();
        for (path, change) in &self.inside {
            if let Some(metadata) = change.metadata().filter(|metadata| metadata.nlink() > 1) {
                by_inode.entry(metadata.ino()).or_default().push(path);
            }
        }
        for path in by_inode.into_values().filter(|paths| paths.len() > 1).flatten() {
            self.remarks.note(Remark::HardLink, path);
        }
    }

    fn add_home(&mut self, stage: &Stage) -> io::Result<()> {
        if !stage.home().try_exists()? {
            return Ok(());
        }

        let home = Arc::new(UpperLayer::at(&stage.home())?);
        for (path, layer_entry) in home.list(&TreeIndex::default(), |name| {
            is_bytecode_folder(name) || name.starts_with(b".")
        })? {
            let is_mount_point = matches!(
                &layer_entry,
                LayerEntry::Upper(metadata) if !metadata.is_file() || metadata.mtime() == 0
            );
            if !is_mount_point
                && !path.starts_with(b".")
                && let Some(change) = self.describe(&home, &path, layer_entry)?
            {
                self.add_outside(b"", change);
            }
        }
        Ok(())
    }

    fn add_other_trees(&mut self, stage: &Stage, record: &StageRecord) -> io::Result<()> {
        for (number, tree) in (1..).zip(&record.snapshot.others) {
            // Two trees may have one path on this machine, and then only one is mounted.
            if !stage.upper(number).try_exists()? {
                continue;
            }

            let layer = Arc::new(UpperLayer::at(&stage.upper(number))?);
            let names = tree.path.split('/').filter(|name| !matches!(*name, "" | "."));
            let prefix =
                names.fold(WITH_FOLDERS.to_vec(), |prefix, name| join(&prefix, name.as_bytes()));
            let is_environment = record.environments.contains(&number);

            let mut has_dropped = false;
            for (path, layer_entry) in layer.list(&TreeIndex::default(), is_bytecode_folder)? {
                let is_discarded = is_environment && is_software(&path);
                match layer_entry {
                    // Tools leave empty lock files in environments.
                    LayerEntry::Upper(metadata)
                        if metadata.is_dir() || (is_discarded && metadata.len() == 0) => {}
                    LayerEntry::Deleted => has_dropped = true,
                    _ if is_discarded => has_dropped = true,
                    layer_entry => {
                        if let Some(change) = self.describe(&layer, &path, layer_entry)? {
                            self.add_outside(&prefix, change);
                        }
                    }
                }
            }

            if has_dropped {
                self.dropped.push(tree.path.clone());
            }
        }
        Ok(())
    }

    /// Adds a change outside the snapshot's folder, with the folders around it.
    fn add_outside(&mut self, prefix: &[u8], mut change: FileChange) {
        change.entry.path = join(prefix, &change.entry.path);

        for folder in parents(&change.entry.path) {
            let entry = TreeEntry {
                path: folder.to_vec(),
                content: Some(EntryContent::Folder),
                mode: 0o700,
                ..TreeEntry::default()
            };
            self.outside.insert(folder.to_vec(), FileChange { entry, source: None });
        }
        self.outside.insert(change.entry.path.clone(), change);
    }

    pub fn is_empty(&self) -> bool {
        self.inside.is_empty()
            && self.outside.is_empty()
            && self.dropped.is_empty()
            && self.remarks.0.is_empty()
    }

    /// The size of all files, in bytes.
    pub fn length(&self) -> u64 {
        self.inside
            .values()
            .chain(self.outside.values())
            .map(|change| change.entry.length())
            .fold(0, u64::saturating_add)
    }

    /// Even an empty result undoes the attempt's rounds.
    pub fn must_be_stored(&self, record: &StageRecord) -> bool {
        !self.is_empty() || !record.snapshot.sync.is_empty()
    }

    /// Has `write` copy each change, in the order of a tree, and returns the tree's index.
    pub fn write_each(
        &self,
        mut write: impl FnMut(ChangePlace, &FileChange) -> io::Result<TreeEntry>,
    ) -> io::Result<TreeIndex> {
        let inside = self.inside.values().map(|change| write(ChangePlace::Inside, change));
        let entries = inside.collect::<io::Result<_>>()?;

        let outside = self.outside.values().map(|change| write(ChangePlace::Outside, change));
        let mut home: Vec<_> = outside.collect::<io::Result<_>>()?;
        home.extend(self.unfinished.iter().map(UnfinishedFile::to_entry));

        Ok(TreeIndex { entries, home, dropped: self.dropped.clone(), is_interim: self.is_interim })
    }

    pub fn write(&self, tree: &mut dyn Write) -> io::Result<TreeIndex> {
        let index = self.write_each(|_, change| change.write(tree))?;
        tree.write_all(&archive::encode_trailer(&index)?.0)?;
        Ok(index)
    }
}
