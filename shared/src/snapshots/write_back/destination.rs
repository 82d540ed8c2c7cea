//! The user's folder as the [`DestinationFolder`] of one result.

use super::conflict_folder::{ConflictFolder, OLDER_SUFFIX};
use super::draft::{DraftFile, is_unchanged};
use super::folder_descriptor::{RootFolder, is_obstruction, open_in};
use super::permissions::{change_mode, follows_default_acl, inherit};
use crate::snapshots::archive;
use crate::snapshots::conflict_rule::{ModeChange, PathState};
use crate::snapshots::deliver::{DestinationFolder, EntryWithOffset, FileGrowth};
use crate::snapshots::delivery_ledger::DeliveredVersion;
use crate::snapshots::index::{EntryContent, TreeEntry, modified_ns, split};
use crate::snapshots::open_writers::WriterDetector;
use crate::sparse::SparseWriter;
use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;

pub struct DiskFolder<'a, R> {
    root: &'a RootFolder,
    tree: R,
    conflict_folder: &'a ConflictFolder,
    writers: WriterDetector,
    /// The metadata of the paths at the time when they were judged.
    inspected: BTreeMap<Vec<u8>, Metadata>,
    /// Why a time or a mode could not be set. This fails the delivery at its end.
    pub adjust_error: Option<io::Error>,
}

pub fn growing_version(file: &File) -> io::Result<DeliveredVersion> {
    let metadata = file.metadata()?;
    Ok(DeliveredVersion::Growing { length: metadata.len(), modified_ns: modified_ns(&metadata) })
}

impl<'a, R: Read + Seek> DiskFolder<'a, R> {
    pub fn new(
        root: &'a RootFolder,
        tree: R,
        conflict_folder: &'a ConflictFolder,
    ) -> DiskFolder<'a, R> {
        DiskFolder {
            root,
            tree,
            conflict_folder,
            writers: WriterDetector::default(),
            inspected: BTreeMap::new(),
            adjust_error: None,
        }
    }

    /// Turns an obstruction into `None`.
    fn unless_obstructed<T>(&self, path: &[u8], outcome: io::Result<T>) -> io::Result<Option<T>> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_obstruction(&error) => Ok(None),
            Err(error) => Err(self.root.error_at(path, &error)),
        }
    }

    fn try_adjust(&self, entry: &TreeEntry, mode: ModeChange) -> io::Result<()> {
        if let Some(EntryContent::Link { .. }) = entry.content {
            let (folder, name) = split(&entry.path);
            return entry.stamp_time_at(self.root.open_folder(folder)?, name);
        }

        let file = self.root.open_file(&entry.path, OFlags::RDONLY)?;
        let metadata = file.metadata()?;
        if entry.is_folder() && metadata.is_dir() {
            entry.stamp_time_at(&file, b".").and(change_mode(&file, mode))?;
        } else if !entry.is_folder() && metadata.is_file() && metadata.nlink() == 1 {
            // `make` relies on the time of a file that was written with the same content.
            entry.stamp_time(&file)?;
            change_mode(&file, mode)?;
        }
        Ok(())
    }

    fn write_entry(
        &mut self,
        path: &[u8],
        item: EntryWithOffset,
        mode: ModeChange,
        mut old: Option<Metadata>,
    ) -> io::Result<()> {
        let (folder, name) = split(path);
        let folder = &self.root.open_folder(folder)?;
        let draft = DraftFile::new(folder, name);

        if let Some(old) = old.take_if(|old| old.is_dir() || item.0.is_folder()) {
            draft.remove(&old)?;
        }
        self.root.note_written(path);

        match &item.0.content {
            Some(EntryContent::File { .. }) => {
                let old_file = old.as_ref().filter(|old| old.is_file());
                let needs_publishing = self.write_draft(&draft, folder, name, item, mode, old_file);
                if !matches!(needs_publishing, Ok(true)) {
                    draft.discard();
                    return needs_publishing.map(drop);
                }
            }
            Some(EntryContent::Link { target }) => draft.create_link(target, item.0)?,
            None | Some(EntryContent::Folder) => return make_folder(folder, name, mode),
        }

        draft.publish(old.as_ref())
    }

    /// Writes a file's draft. Returns false if the old file itself took the content, because a new
    /// file could not get its owner or group.
    fn write_draft(
        &mut self,
        draft: &DraftFile,
        folder: &File,
        name: &[u8],
        item: EntryWithOffset,
        mode: ModeChange,
        old: Option<&Metadata>,
    ) -> io::Result<bool> {
        let follows_acl = follows_default_acl(folder, mode)?;
        let file = draft.create_file(if follows_acl { 0o666 } else { 0o600 })?;
        archive::extract(&mut self.tree, item, &mut SparseWriter(&file))?;
        item.0.stamp_time(&file)?;

        if let Some(old) = old {
            let existing = open_in(folder, name, OFlags::RDONLY)?;
            // A large file takes long to arrive, so a writer may have come since the verdict.
            if self.writers.has_writer(&existing)? {
                return Err(Errno::BUSY.into());
            }

            // A crash must not leave an empty file in place of the old version.
            file.sync_data()?;
            if !inherit(&file, &existing)? {
                overwrite(&open_in(folder, name, OFlags::WRONLY)?, old, &file, mode)?;
                return Ok(false);
            }
        }

        if !follows_acl {
            change_mode(&file, mode)?;
        }
        Ok(true)
    }

    fn try_extend(
        &mut self,
        (entry, offset): EntryWithOffset,
        from: u64,
    ) -> io::Result<Option<FileGrowth>> {
        let mut file = self.root.open_to_append(&entry.path)?;
        let before = growing_version(&file)?;
        let Some(present_length) = file.metadata()?.len().checked_sub(from) else {
            return Ok(None);
        };
        let common_length = present_length.min(entry.length());

        file.seek(SeekFrom::Start(from))?;
        self.tree.seek(SeekFrom::Start(offset))?;
        if EntryContent::of_file((&file).take(common_length))?
            != EntryContent::of_file((&mut self.tree).take(common_length))?
        {
            return Ok(None);
        }

        if let Err(error) =
            io::copy(&mut (&mut self.tree).take(entry.length() - common_length), &mut file)
        {
            // Half of the new bytes would look like an edit of the user when the delivery is
            // repeated.
            file.set_len(from + present_length)?;
            return Err(error);
        }

        if from == 0 {
            self.root.note_written(&entry.path);
        }
        Ok(Some(FileGrowth { before, after: growing_version(&file)? }))
    }
}

fn make_folder(parent: &File, name: &[u8], mode: ModeChange) -> io::Result<()> {
    if follows_default_acl(parent, mode)? {
        return Ok(fs::mkdirat(parent, name, Mode::from_raw_mode(0o777))?);
    }

    fs::mkdirat(parent, name, Mode::RWXU)?;
    change_mode(&open_in(parent, name, OFlags::DIRECTORY)?, mode)
}

/// Copies a draft into the file that it replaces, as the task would have written it in a shared
/// folder.
fn overwrite(
    mut file: &File,
    inspected: &Metadata,
    mut draft: &File,
    mode: ModeChange,
) -> io::Result<()> {
    let current = file.metadata()?;
    // Another link may be outside the folder, or be a conflict copy.
    if !is_unchanged(&current, inspected) || current.nlink() > 1 {
        return Err(Errno::EXIST.into());
    }

    // Reserve the room first, so that a full disk leaves the old version whole.
    let length = draft.metadata()?.len();
    if let Err(full @ (Errno::NOSPC | Errno::DQUOT)) =
        fs::fallocate(file, fs::FallocateFlags::KEEP_SIZE, 0, length)
    {
        return Err(full.into());
    }

    draft.rewind()?;
    io::copy(&mut draft, &mut file)?;
    file.set_len(length)?;
    change_mode(file, mode)?;
    file.sync_data()
}

impl<R: Read + Seek> DestinationFolder for DiskFolder<'_, R> {
    fn look(&mut self, path: &[u8]) -> io::Result<PathState> {
        let (state, metadata) = self.root.inspect(path, &self.writers)?;
        self.inspected.extend(metadata.map(|metadata| (path.to_vec(), metadata)));
        Ok(state)
    }

    fn write(&mut self, item: EntryWithOffset, mode: ModeChange) -> io::Result<bool> {
        let path = &item.0.path;
        let old = self.inspected.remove(path);
        let written = self.write_entry(path, item, mode, old);
        Ok(self.unless_obstructed(path, written)?.is_some())
    }

    fn remove(&mut self, path: &[u8]) -> io::Result<bool> {
        let Some(old) = self.inspected.remove(path) else { return Ok(false) };
        let (folder, name) = split(path);
        let removed = self
            .root
            .open_folder(folder)
            .and_then(|folder| DraftFile::new(&folder, name).remove(&old));
        Ok(self.unless_obstructed(path, removed)?.is_some())
    }

    fn adjust(&mut self, entry: &TreeEntry, mode: ModeChange) {
        // An obstruction is expected on another user's files, whose time and mode the task could
        // not have set in place either. The same holds for a file system without them.
        if let Err(error) = self.unless_obstructed(&entry.path, self.try_adjust(entry, mode))
            && error.kind() != io::ErrorKind::Unsupported
        {
            self.adjust_error.get_or_insert(error);
        }
    }

    fn extend(&mut self, item: EntryWithOffset, from: u64) -> io::Result<Option<FileGrowth>> {
        let extended = self.try_extend(item, from);
        Ok(self.unless_obstructed(&item.0.path, extended)?.flatten())
    }

    fn save_conflict_copy(
        &mut self,
        name: &[u8],
        item @ (entry, _): EntryWithOffset,
    ) -> io::Result<Vec<u8>> {
        self.conflict_folder.save(self.root, "", name, |path| {
            match self.root.inspect(path, &self.writers)?.0 {
                PathState::Nothing => {
                    self.write_entry(path, item, ModeChange::Set(entry.mode), None)
                }
                PathState::Present(existing)
                    if Some(&existing.content) == entry.content.as_ref() =>
                {
                    Ok(())
                }
                _ => Err(Errno::EXIST.into()),
            }
        })
    }

    /// Makes a hard link, which needs no room and leaves the path in place until it is replaced.
    fn save_displaced_version(&mut self, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let (folder, name) = split(path);
        let Some(folder) = self.unless_obstructed(path, self.root.open_folder(folder))? else {
            return Ok(None);
        };
        let inode = self.inspected.get(path).map(Metadata::ino);

        let mut is_linked = true;
        let saved_at = self.conflict_folder.save(self.root, OLDER_SUFFIX, path, |saved_at| {
            let parent = self.root.open_folder(split(saved_at).0)?;
            match fs::linkat(&folder, name, &parent, name, AtFlags::empty()) {
                Err(Errno::EXIST)
                    if Some(open_in(&parent, name, OFlags::PATH)?.metadata()?.ino()) == inode => {}
                Err(error @ (Errno::EXIST | Errno::NOSPC | Errno::DQUOT)) => {
                    return Err(error.into());
                }
                linked => is_linked = linked.is_ok(),
            }
            Ok(())
        })?;

        self.root.note_written(&saved_at);
        Ok(is_linked.then_some(saved_at))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.root.sync()
    }
}
