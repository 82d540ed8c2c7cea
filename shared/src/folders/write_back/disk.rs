//! The user's folder as the [`Destination`] of one result.

use super::access::{change_mode, follows_default_acl, inherit};
use super::draft::{Draft, is_unchanged};
use super::root::{Root, is_obstruction, open_in};
use super::shelf::{OLDER, Shelf};
use crate::folders::archive;
use crate::folders::deliver::{Destination, Extension, Item};
use crate::folders::index::{Content, Entry, modified_ns, split};
use crate::folders::ledger::DeliveredVersion;
use crate::folders::rule::{Found, ModeChange};
use crate::folders::writers::Writers;
use crate::sparse::SparseWriter;
use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;

pub struct DiskFolder<'a, R> {
    root: &'a Root,
    tree: R,
    shelf: &'a Shelf,
    writers: Writers,
    /// The paths as they were judged.
    judged: BTreeMap<Vec<u8>, Metadata>,
}

pub fn growing_version(file: &File) -> io::Result<DeliveredVersion> {
    let found = file.metadata()?;
    Ok(DeliveredVersion::Growing { length: found.len(), modified_ns: modified_ns(&found) })
}

impl<'a, R: Read + Seek> DiskFolder<'a, R> {
    pub fn new(root: &'a Root, tree: R, shelf: &'a Shelf) -> DiskFolder<'a, R> {
        DiskFolder { root, tree, shelf, writers: Writers::default(), judged: BTreeMap::new() }
    }

    /// Turns an obstruction into `None`.
    fn unless_obstructed<T>(&self, path: &[u8], outcome: io::Result<T>) -> io::Result<Option<T>> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_obstruction(&error) => Ok(None),
            Err(error) => Err(self.root.failed_at(path, &error)),
        }
    }

    fn put(
        &mut self,
        path: &[u8],
        item: Item,
        mode: ModeChange,
        mut old: Option<Metadata>,
    ) -> io::Result<()> {
        let (folder, name) = split(path);
        let folder = &self.root.enter(folder)?;
        let draft = Draft::new(folder, name);

        if let Some(old) = old.take_if(|old| old.is_dir() || item.0.is_folder()) {
            draft.remove(&old)?;
        }
        self.root.note_written(path);

        match &item.0.content {
            Some(Content::File { .. }) => {
                let old_file = old.as_ref().filter(|old| old.is_file());
                let needs_publishing = self.fill(&draft, (folder, name), item, mode, old_file);
                if !matches!(needs_publishing, Ok(true)) {
                    draft.discard();
                    return needs_publishing.map(drop);
                }
            }
            Some(Content::Link { target }) => draft.make_link(target)?,
            None | Some(Content::Folder) => return make_folder(folder, name, mode),
        }

        draft.publish(old.as_ref())
    }

    /// Writes a file's draft. Returns false if the old file itself took the content, because a new
    /// file could not get its owner or group.
    fn fill(
        &mut self,
        draft: &Draft,
        (folder, name): (&File, &[u8]),
        item: Item,
        mode: ModeChange,
        old: Option<&Metadata>,
    ) -> io::Result<bool> {
        let follows_acl = follows_default_acl(folder, mode)?;
        let file = draft.make_file(if follows_acl { 0o666 } else { 0o600 })?;
        archive::extract(&mut self.tree, item, &mut SparseWriter(&file))?;
        item.0.stamp_time(&file)?;

        if let Some(old) = old {
            let present = open_in(folder, name, OFlags::RDONLY)?;
            // A large file takes long to arrive, so a writer may have come since the verdict.
            if self.writers.has_writer(&present)? {
                return Err(Errno::BUSY.into());
            }

            // A crash must not leave an empty file in place of the old version.
            file.sync_data()?;
            if !inherit(&file, &present)? {
                overwrite(&open_in(folder, name, OFlags::WRONLY)?, old, &file, mode)?;
                return Ok(false);
            }
        }

        if !follows_acl {
            change_mode(&file, mode)?;
        }
        Ok(true)
    }

    fn try_extend(&mut self, (entry, offset): Item, from: u64) -> io::Result<Option<Extension>> {
        let mut file = self.root.open_to_append(&entry.path)?;
        let before = growing_version(&file)?;
        let Some(present) = file.metadata()?.len().checked_sub(from) else { return Ok(None) };
        let shared = present.min(entry.length());

        file.seek(SeekFrom::Start(from))?;
        self.tree.seek(SeekFrom::Start(offset))?;
        if Content::of_file((&file).take(shared))?
            != Content::of_file((&mut self.tree).take(shared))?
        {
            return Ok(None);
        }

        if let Err(error) = io::copy(&mut (&mut self.tree).take(entry.length() - shared), &mut file)
        {
            // Half of the new bytes would look like an edit of the user when the delivery is
            // repeated.
            file.set_len(from + present)?;
            return Err(error);
        }

        if from == 0 {
            self.root.note_written(&entry.path);
        }
        Ok(Some(Extension { before, after: growing_version(&file)? }))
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
    judged: &Metadata,
    mut draft: &File,
    mode: ModeChange,
) -> io::Result<()> {
    let now = file.metadata()?;
    // Another link may be outside the folder, or keep this version aside.
    if !is_unchanged(&now, judged) || now.nlink() > 1 {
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

impl<R: Read + Seek> Destination for DiskFolder<'_, R> {
    fn look(&mut self, path: &[u8]) -> io::Result<Found> {
        let (found, metadata) = self.root.look(path, &self.writers)?;
        self.judged.extend(metadata.map(|metadata| (path.to_vec(), metadata)));
        Ok(found)
    }

    fn write(&mut self, item: Item, mode: ModeChange) -> io::Result<bool> {
        let path = &item.0.path;
        let old = self.judged.remove(path);
        let written = self.put(path, item, mode, old);
        Ok(self.unless_obstructed(path, written)?.is_some())
    }

    fn remove(&mut self, path: &[u8]) -> io::Result<bool> {
        let Some(old) = self.judged.remove(path) else { return Ok(false) };
        let (folder, name) = split(path);
        let removed =
            self.root.enter(folder).and_then(|folder| Draft::new(&folder, name).remove(&old));
        Ok(self.unless_obstructed(path, removed)?.is_some())
    }

    fn adjust(&mut self, entry: &Entry, mode: ModeChange) {
        let Ok(file) = self.root.open_file(&entry.path, OFlags::RDONLY) else { return };
        let Ok(found) = file.metadata() else { return };

        // Errors are expected on another user's files, whose mode the task could not have changed
        // in place either.
        if entry.is_folder() && found.is_dir() {
            let _ = change_mode(&file, mode);
        } else if !entry.is_folder() && found.is_file() && found.nlink() == 1 {
            // `make` relies on the time of a file that was written with the same content.
            let _ = entry.stamp_time(&file).and_then(|()| change_mode(&file, mode));
        }
    }

    fn extend(&mut self, item: Item, from: u64) -> io::Result<Option<Extension>> {
        let extended = self.try_extend(item, from);
        Ok(self.unless_obstructed(&item.0.path, extended)?.flatten())
    }

    fn keep_aside(&mut self, name: &[u8], item @ (entry, _): Item) -> io::Result<Vec<u8>> {
        self.shelf.place(self.root, ("", name), |path| {
            match self.root.look(path, &self.writers)?.0 {
                Found::Nothing => self.put(path, item, ModeChange::Set(entry.mode), None),
                Found::Present(here) if Some(&here.content) == entry.content.as_ref() => Ok(()),
                _ => Err(Errno::EXIST.into()),
            }
        })
    }

    /// Makes a hard link, which needs no room and leaves the path in place until it is replaced.
    fn keep_older_aside(&mut self, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let (folder, name) = split(path);
        let Some(folder) = self.unless_obstructed(path, self.root.enter(folder))? else {
            return Ok(None);
        };
        let inode = self.judged.get(path).map(Metadata::ino);

        let mut is_linked = true;
        let place = self.shelf.place(self.root, (OLDER, path), |place| {
            let shelf = self.root.enter(split(place).0)?;
            match fs::linkat(&folder, name, &shelf, name, AtFlags::empty()) {
                Err(Errno::EXIST)
                    if Some(open_in(&shelf, name, OFlags::PATH)?.metadata()?.ino()) == inode => {}
                Err(error @ (Errno::EXIST | Errno::NOSPC | Errno::DQUOT)) => {
                    return Err(error.into());
                }
                linked => is_linked = linked.is_ok(),
            }
            Ok(())
        })?;

        self.root.note_written(&place);
        Ok(is_linked.then_some(place))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.root.sync()
    }
}
