//! Reads the upper layer of an overlay: the folder that holds a task's writes. Blocking.
//!
//! The task's user can change the layer at any moment. So no path leaves the layer, and only that
//! user's files are read.

use crate::disk::beneath::open_beneath;
use crate::users::namespace::is_real_root;
use lote_shared::folders::index::{
    ENTRIES_MAX, Entry, Index, PATH_MAX, as_path, invalid, join, split,
};
use rustix::fs::{Dir, OFlags};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

#[derive(Debug)]
pub struct Layer {
    root: File,
    pub user: u32,
    pub group: u32,
}

/// What the task sees at a path.
#[derive(Debug)]
pub enum LayerEntry<'a> {
    Upper(Metadata),
    /// An entry of the snapshot that has a new path, because the task renamed a folder above it.
    Moved(&'a Entry),
    Deleted,
    /// A pipe, a socket or a device.
    Special,
    Unreadable,
    /// A process removed the entry while the layer was listed.
    Vanished,
}

pub type Listing<'a> = BTreeMap<Vec<u8>, LayerEntry<'a>>;

/// Whether an error concerns only its own path, and will stay.
pub fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidFilename)
}

impl Layer {
    pub fn at(path: &Path) -> io::Result<Layer> {
        let root = File::open(path)?;
        let found = root.metadata()?;
        Ok(Layer { root, user: found.uid(), group: found.gid() })
    }

    pub fn open(&self, path: &[u8], flags: OFlags) -> io::Result<File> {
        if path.len() > PATH_MAX {
            return Err(Errno::NAMETOOLONG.into());
        }

        let path = as_path(if path.is_empty() { b"." } else { path });
        let opened = open_beneath(self.root.as_fd(), path, flags | OFlags::NOFOLLOW)
            .map_err(io::Error::from);
        opened
            .map(File::from)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    pub fn is_users_file(&self, found: &Metadata) -> bool {
        found.is_file() && (found.uid() == self.user || self.user == 0)
    }

    pub fn file(&self, path: &[u8]) -> io::Result<File> {
        let file = self.open(path, OFlags::NONBLOCK | OFlags::NOCTTY)?;
        if !self.is_users_file(&file.metadata()?) {
            let why = format!("{} is no file of the task's user", as_path(path).display());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        Ok(file)
    }

    /// Lists all paths at which the task's view differs from `base`, and their parent folders.
    pub fn list<'a>(
        &self,
        base: &'a Index,
        is_skipped: fn(&[u8]) -> bool,
    ) -> io::Result<Listing<'a>> {
        let mut all = Listing::new();
        let mut moved = BTreeSet::<Vec<u8>>::new();
        // The folders to visit, each paired with the snapshot folder that underlies its parent in
        // the overlay.
        let mut next = vec![(Vec::new(), Some(Vec::new()))];

        while let Some((path, above)) = next.pop() {
            let folder = match self.open(&path, OFlags::DIRECTORY) {
                Ok(folder) => folder,
                Err(error) => {
                    all.insert(path, failed_entry(error)?);
                    continue;
                }
            };
            let origin = origin_of(&folder, split(&path).1, above)?;
            let names = names_in(&folder)?;

            if moved.contains(split(&path).0) || origin.as_ref() != Some(&path) {
                moved.insert(path.clone());
                hide_below(&mut all, base, &path);
                origin
                    .iter()
                    .for_each(|origin| show_moved(&mut all, base, (origin, &path), &names));
            }

            for name in &names {
                let path = join(&path, name);
                let entry = self.entry(&path).or_else(failed_entry)?;
                match &entry {
                    LayerEntry::Upper(found) if found.is_dir() && is_skipped(name) => continue,
                    LayerEntry::Upper(found) if found.is_dir() => {
                        next.push((path.clone(), origin.clone()))
                    }
                    LayerEntry::Unreadable | LayerEntry::Vanished => {}
                    _ => hide_below(&mut all, base, &path),
                }
                all.insert(path, entry);
            }

            if all.len() > ENTRIES_MAX {
                return Err(invalid(format!("the task has changed more than {ENTRIES_MAX} files")));
            }
        }
        Ok(all)
    }

    fn entry<'a>(&self, path: &[u8]) -> io::Result<LayerEntry<'a>> {
        let found = self.open(path, OFlags::PATH)?.metadata()?;
        Ok(if found.is_dir() || found.is_file() || found.is_symlink() {
            LayerEntry::Upper(found)
        } else if found.file_type().is_char_device() && found.rdev() == 0 {
            LayerEntry::Deleted
        } else {
            LayerEntry::Special
        })
    }
}

fn failed_entry<'a>(error: io::Error) -> io::Result<LayerEntry<'a>> {
    match error.kind() {
        io::ErrorKind::NotFound => Ok(LayerEntry::Vanished),
        _ if is_unreadable(&error) => Ok(LayerEntry::Unreadable),
        _ => Err(error),
    }
}

fn names_in(folder: &File) -> io::Result<BTreeSet<Vec<u8>>> {
    let mut names = BTreeSet::new();
    for entry in Dir::read_from(folder)?.take(ENTRIES_MAX + 3) {
        names.insert(entry?.file_name().to_bytes().to_vec());
    }
    names.retain(|name| !matches!(&name[..], b"." | b".."));
    Ok(names)
}

/// The snapshot's folder that shows through a folder of the layer. `above` shows through its
/// parent.
fn origin_of(folder: &File, name: &[u8], above: Option<Vec<u8>>) -> io::Result<Option<Vec<u8>>> {
    if attribute(folder, "opaque")?.is_some_and(|value| value == b"y") {
        return Ok(None);
    }
    Ok(match attribute(folder, "redirect")? {
        Some(to) if to.starts_with(b"/") => Some(to[1..].to_vec()),
        to => above.map(|above| join(&above, to.as_deref().unwrap_or(name))),
    })
}

/// A failure is an error, because a renamed folder would otherwise come back empty.
fn attribute(folder: &File, name: &str) -> io::Result<Option<Vec<u8>>> {
    let space = if is_real_root() { "trusted" } else { "user" };
    let mut value = [0; 4_096];
    match rustix::fs::fgetxattr(folder, format!("{space}.overlay.{name}"), &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        // On a disk without attributes the overlay has set none either.
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(io::Error::other(format!(
            "the overlay's attribute `{name}` cannot be read: {error}"
        ))),
    }
}

fn hide_below(all: &mut Listing, base: &Index, folder: &[u8]) {
    all.extend(base.below(folder).map(|entry| (entry.path.clone(), LayerEntry::Deleted)));
}

/// Adds the entries of a renamed folder at their new paths, apart from those that the layer has
/// under `names`.
fn show_moved<'a>(
    all: &mut Listing<'a>,
    base: &'a Index,
    (origin, path): (&[u8], &[u8]),
    names: &BTreeSet<Vec<u8>>,
) {
    for entry in base.below(origin) {
        let rest = &entry.path[join(origin, b"").len()..];
        if rest.split(|byte| *byte == b'/').next().is_some_and(|first| !names.contains(first)) {
            all.insert(join(path, rest), LayerEntry::Moved(entry));
        }
    }
}
