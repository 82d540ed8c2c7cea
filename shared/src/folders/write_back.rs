//! Writes a result into the user's folder by the [rule](super::rule), with the rights of the calling thread. Blocking.
//!
//! Every path is opened one component at a time from the folder's descriptor, without following links. Writing a result twice loses
//! nothing, so an interrupted delivery is simply repeated.

use super::archive;
use super::index::{Content, Entry, as_path, join, split};
use super::rule::{Found, Verdict, judge};
use super::{CONFLICTS, PRIVATE};
use crate::model::{JobId, TaskId};
use crate::protocol::folder::{Delivery, Tally};
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The name prefix of a temporary file that has not been renamed into place yet.
pub const DRAFT_PREFIX: &str = ".lote-draft-";
/// The maximum number of conflict folders per task. Each run that wrote a different version needs its own folder.
const SHELVES_MAX: u32 = 10_000;
const PLAIN: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

/// An entry with the offset of its content in the archive.
type Item<'a> = (&'a Entry, u64);

pub fn write_back(
    mut tree: impl Read + Seek,
    folder: &Path,
    job: &JobId,
    task: &TaskId,
) -> io::Result<Delivery> {
    let (index, _) = archive::open(&mut tree)?;
    let at = |path: &[u8], error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", folder.join(as_path(path)).display()))
    };
    let root = fs::open(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let mut writer = Writer {
        tree,
        root: root.map_err(|error| at(b"", error.into()))?,
        shelf: format!("{CONFLICTS}/{job}/{task}"),
        is_interim: index.is_interim,
        closed: vec![CONFLICTS.into()],
        delivery: Delivery::default(),
    };
    let items: Vec<Item> = index.with_offsets().collect();
    let (own, home) = items.split_at(index.entries.len());
    // Remove the deepest entries first, so that each folder is empty when it is removed.
    let removals = own.iter().rev().filter(|(entry, _)| entry.content.is_none());
    for item in removals.chain(own.iter().filter(|(entry, _)| entry.content.is_some())) {
        writer.apply(*item).map_err(|error| at(&item.0.path, error))?;
    }
    for item in home.iter().filter(|(entry, _)| entry.content.is_some() && !entry.is_folder()) {
        let place = writer
            .shelve(&join(b"home", &item.0.path), *item)
            .map_err(|error| at(CONFLICTS.as_bytes(), error))?;
        count(&mut writer.delivery.from_home, &place);
    }
    index.dropped.iter().for_each(|path| writer.delivery.dropped.add(1, path));
    Ok(writer.delivery)
}

fn count(tally: &mut Tally, path: &[u8]) {
    tally.add(1, &String::from_utf8_lossy(path));
}

struct Writer<R> {
    tree: R,
    root: OwnedFd,
    shelf: String,
    is_interim: bool,
    /// Folders that the task has not seen, such as `.git`. The task's files below these paths are treated as conflicts.
    closed: Vec<Vec<u8>>,
    delivery: Delivery,
}

impl<R: Read + Seek> Writer<R> {
    fn apply(&mut self, item @ (entry, _): Item) -> io::Result<()> {
        let (path, name) = (&entry.path[..], split(&entry.path).1);
        let is_closed = self.closed.iter().any(|folder| as_path(path).starts_with(as_path(folder)));
        let verdict = match entry.log_from {
            _ if is_closed => Verdict::Conflict,
            Some(from) if self.append(item, from)? => Verdict::Replace,
            Some(1..) => return Ok(()),
            _ => self.put(path, entry.base.as_ref(), item)?,
        };
        let is_unseen = entry.base.is_none() && PRIVATE.iter().any(|private| private.as_bytes() == name);
        match (verdict, &entry.content) {
            (Verdict::Done, Some(Content::Folder)) if is_unseen => self.closed.push(path.to_vec()),
            (_, Some(Content::Folder)) | (Verdict::Done, None) => {}
            (_, None) if entry.base == Some(Content::Folder) => {}
            (Verdict::Conflict, _) if self.is_interim => {}
            (Verdict::Conflict, None) => count(&mut self.delivery.kept, path),
            (Verdict::Conflict, Some(_)) => {
                let place = self.shelve(path, item)?;
                count(&mut self.delivery.conflicts, &place);
            }
            (_, None) => count(&mut self.delivery.removed, path),
            (_, Some(_)) => count(&mut self.delivery.written, path),
        }
        Ok(())
    }

    /// Saves an entry in the conflicts folder, and returns its path there.
    fn shelve(&mut self, path: &[u8], item: Item) -> io::Result<Vec<u8>> {
        for number in 1..=SHELVES_MAX {
            let shelf = if number == 1 { self.shelf.clone() } else { format!("{}.{number}", self.shelf) };
            let place = join(shelf.as_bytes(), path);
            if self.put(&place, None, item)? != Verdict::Conflict {
                return Ok(place);
            }
        }
        Err(io::Error::other(format!(
            "cannot write to {}; make the folder writable, and `{CONFLICTS}` a plain folder",
            self.shelf
        )))
    }

    fn enter(&self, path: &[u8], creates: bool) -> io::Result<OwnedFd> {
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        names.try_fold(self.root.try_clone()?, |folder, name| {
            let open = || fs::openat(&folder, name, OFlags::PATH | OFlags::DIRECTORY | PLAIN, Mode::empty());
            match open() {
                Err(Errno::NOENT) if creates => {
                    fs::mkdirat(&folder, name, Mode::from_raw_mode(0o777)).and_then(|()| open())
                }
                opened => opened,
            }
            .map_err(io::Error::from)
        })
    }

    /// Appends to an output file in place, so that `tail -f` keeps working. Returns false unless the file's bytes after offset `from` are a
    /// prefix of the entry.
    fn append(&mut self, (entry, offset): Item, from: u64) -> io::Result<bool> {
        let (folder, name) = split(&entry.path);
        let flags = OFlags::RDWR | OFlags::APPEND | PLAIN;
        let file =
            self.enter(folder, false).and_then(|folder| Ok(fs::openat(folder, name, flags, Mode::empty())?));
        let Ok(mut file) = file.map(File::from) else { return Ok(false) };
        let found = file.metadata()?;
        let shared = found.len().checked_sub(from).filter(|shared| *shared <= entry.length());
        // Do not append to a file with several hard links: another link may be outside the folder.
        let Some(shared) = shared.filter(|_| found.is_file() && found.nlink() == 1) else { return Ok(false) };
        file.seek(SeekFrom::Start(from))?;
        self.tree.seek(SeekFrom::Start(offset))?;
        if Content::of_file((&file).take(shared))? != Content::of_file((&mut self.tree).take(shared))? {
            return Ok(false);
        }
        io::copy(&mut (&mut self.tree).take(entry.length() - shared), &mut file).map(|_| true)
    }

    fn put(&mut self, path: &[u8], base: Option<&Content>, item: Item) -> io::Result<Verdict> {
        self.try_put(path, base, item).or_else(|error| match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::NOTDIR) if item.0.content.is_none() => Ok(Verdict::Done),
            // Report a conflict: the path is obstructed, or the user has just changed it.
            Some(
                Errno::NOENT
                | Errno::NOTDIR
                | Errno::ISDIR
                | Errno::LOOP
                | Errno::EXIST
                | Errno::NOTEMPTY
                | Errno::ACCESS
                | Errno::PERM
                | Errno::BUSY,
            ) => Ok(Verdict::Conflict),
            _ => Err(error),
        })
    }

    fn try_put(
        &mut self,
        path: &[u8],
        base: Option<&Content>,
        item @ (entry, _): Item,
    ) -> io::Result<Verdict> {
        let (folder, name) = split(path);
        let folder = &self.enter(folder, entry.content.is_some())?;
        let (found, mut old) = look(folder, name)?;
        let verdict = judge(base, entry.content.as_ref(), &found);
        if verdict == Verdict::Done
            && matches!(found, Found::Content(Content::File { .. }))
            && old.is_some_and(|old| old.st_nlink == 1)
        {
            // Copy the time of an unchanged file too, because `make` relies on it. Ignore a failure, as on another user's file.
            let _ = entry.stamp(&fs::openat(folder, name, PLAIN, Mode::empty())?.into());
        }
        if matches!(verdict, Verdict::Done | Verdict::Conflict) {
            return Ok(verdict);
        }
        if found == Found::Content(Content::Folder) {
            fs::unlinkat(folder, name, AtFlags::REMOVEDIR)?;
            old = None;
        }
        let draft = format!("{DRAFT_PREFIX}{:016x}", rand::random::<u64>());
        let place = Place { folder, name, draft: &draft };
        let drafted = match &entry.content {
            Some(Content::File { .. }) => self.draft(place, item, old.is_some()),
            Some(Content::Link { target }) => Ok(fs::symlinkat(&target[..], folder, &draft)?),
            None | Some(Content::Folder) => {
                old.map_or(Ok(()), |old| place.remove(&old))?;
                if entry.is_folder() {
                    fs::mkdirat(folder, name, Mode::from_raw_mode(entry.mode | 0o700))?;
                }
                return Ok(verdict);
            }
        };
        match (drafted, old) {
            (Ok(()), Some(old)) => place.replace(&old)?,
            (drafted, _) => drafted.and_then(|()| place.create()).inspect_err(|_| place.discard())?,
        }
        Ok(verdict)
    }

    fn draft(&mut self, place: Place, item: Item, replaces: bool) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | PLAIN;
        let mut file = File::from(fs::openat(place.folder, place.draft, flags, Mode::RUSR | Mode::WUSR)?);
        archive::extract(&mut self.tree, item, &mut file)?;
        item.0.stamp(&file)?;
        // Sync before replacing a file, so that a crash cannot leave an empty file instead of the old version.
        if replaces { file.sync_data() } else { Ok(()) }
    }
}

fn look(folder: &OwnedFd, name: &[u8]) -> io::Result<(Found, Option<Stat>)> {
    let stat = match fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => return Ok((Found::Nothing, None)),
        stat => stat?,
    };
    let content = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => Content::Folder,
        FileType::Symlink => Content::Link { target: fs::readlinkat(folder, name, [])?.into_bytes() },
        FileType::RegularFile => {
            Content::of_file(File::from(fs::openat(folder, name, PLAIN, Mode::empty())?))?
        }
        _ => return Ok((Found::Obstacle, None)),
    };
    Ok((Found::Content(content), Some(stat)))
}

/// A destination file, and the temporary file (the draft) next to it.
///
/// The user may save the file at any moment. So the old version is first renamed to the draft's name, and deleted only if it has not
/// changed since the comparison. Otherwise it is renamed back, and the method fails with `EEXIST`.
#[derive(Clone, Copy)]
struct Place<'a> {
    folder: &'a OwnedFd,
    name: &'a [u8],
    draft: &'a str,
}

impl Place<'_> {
    fn rename(self, flags: RenameFlags) -> rustix::io::Result<()> {
        fs::renameat_with(self.folder, self.draft, self.folder, self.name, flags)
    }

    fn discard(self) {
        // Ignore a failure: a leftover temporary file only wastes space.
        let _ = fs::unlinkat(self.folder, self.draft, AtFlags::empty());
    }

    fn draft_is(self, old: &Stat) -> bool {
        let facts = |stat: &Stat| (stat.st_ino, stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
        fs::statat(self.folder, self.draft, AtFlags::SYMLINK_NOFOLLOW)
            .is_ok_and(|now| facts(&now) == facts(old))
    }

    fn create(self) -> io::Result<()> {
        Ok(match self.rename(RenameFlags::NOREPLACE) {
            // Fall back to a hard link, because NFS does not support rename flags.
            Err(Errno::INVAL) => {
                fs::linkat(self.folder, self.draft, self.folder, self.name, AtFlags::empty())
                    .map(|()| self.discard())
            }
            renamed => renamed,
        }?)
    }

    fn remove(self, old: &Stat) -> io::Result<()> {
        fs::renameat(self.folder, self.name, self.folder, self.draft)?;
        if !self.draft_is(old) {
            return self.create().and(Err(Errno::EXIST.into()));
        }
        self.discard();
        Ok(())
    }

    fn replace(self, old: &Stat) -> io::Result<()> {
        let replaced = match self.rename(RenameFlags::EXCHANGE) {
            Ok(()) if !self.draft_is(old) => {
                self.rename(RenameFlags::EXCHANGE)?;
                Err(Errno::EXIST.into())
            }
            Err(Errno::INVAL) => Place { draft: &format!("{}-old", self.draft), ..self }
                .remove(old)
                .and_then(|()| self.create()),
            exchanged => exchanged.map_err(io::Error::from),
        };
        self.discard();
        replaced
    }
}
