//! Reads the upper layer of an overlay: the folder that holds a task's writes. Blocking.
//!
//! The task's user can change the layer at any moment. So no path leaves the layer, and only that
//! user's files are read.

use crate::disk::safe_open::open_beneath;
use crate::users::user_namespace::is_real_root;
use lote_shared::snapshots::index::{
    ENTRIES_MAX, PATH_MAX, TreeEntry, TreeIndex, as_path, invalid, join, split,
};
use rustix::fs::{Dir, Mode, OFlags};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

#[derive(Debug)]
pub struct UpperLayer {
    root: File,
    pub user: u32,
    pub group: u32,
}

/// What the task sees at a path.
#[derive(Debug, Clone)]
pub enum LayerEntry<'a> {
    Upper(Metadata),
    /// An entry of the snapshot that has a new path, because the task renamed a folder above it.
    Moved(&'a TreeEntry),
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

impl UpperLayer {
    pub fn at(path: &Path) -> io::Result<UpperLayer> {
        UpperLayer::with_root(File::open(path)?)
    }

    /// Like [`UpperLayer::at`], but fails if the folder is a symbolic link.
    pub fn without_link(path: &Path) -> io::Result<UpperLayer> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        UpperLayer::with_root(rustix::fs::open(path, flags, Mode::empty())?.into())
    }

    fn with_root(root: File) -> io::Result<UpperLayer> {
        let metadata = root.metadata()?;
        Ok(UpperLayer { root, user: metadata.uid(), group: metadata.gid() })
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

    pub fn is_users_file(&self, metadata: &Metadata) -> bool {
        metadata.is_file() && (metadata.uid() == self.user || self.user == 0)
    }

    pub fn file(&self, path: &[u8]) -> io::Result<File> {
        let file = self.open(path, OFlags::NONBLOCK | OFlags::NOCTTY)?;
        if !self.is_users_file(&file.metadata()?) {
            let message =
                format!("{} is not a file owned by the task's user", as_path(path).display());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        Ok(file)
    }

    /// The names that the layer itself has in a folder.
    pub fn names(&self, folder: &[u8]) -> io::Result<BTreeSet<Vec<u8>>> {
        names_in(&self.open(folder, OFlags::DIRECTORY)?)
    }

    /// Lists all paths at which the task's view differs from `base`, and their parent folders.
    pub fn list<'a>(
        &self,
        base: &'a TreeIndex,
        is_skipped: fn(&[u8]) -> bool,
    ) -> io::Result<Listing<'a>> {
        let mut listing = Listing::new();
        let mut moved = BTreeSet::<Vec<u8>>::new();
        // The folders to visit, each paired with the snapshot folder that underlies its parent in
        // the overlay.
        let mut pending = vec![(Vec::new(), Some(Vec::new()))];

        while let Some((path, parent_origin)) = pending.pop() {
            let folder = match self.open(&path, OFlags::DIRECTORY) {
                Ok(folder) => folder,
                Err(error) => {
                    listing.insert(path, failed_entry(error)?);
                    continue;
                }
            };
            let origin = lower_origin(&folder, split(&path).1, parent_origin)?;
            let names = names_in(&folder)?;

            if moved.contains(split(&path).0) || origin.as_ref() != Some(&path) {
                moved.insert(path.clone());
                hide_below(&mut listing, base, &path);
                if let Some(origin) = &origin {
                    let folder = RenamedFolder { origin, path: &path, names: &names };
                    show_moved(&mut listing, base, folder);
                }
            }

            for name in &names {
                let path = join(&path, name);
                let entry = self.look_up(&path)?;
                match &entry {
                    LayerEntry::Upper(metadata) if metadata.is_dir() && is_skipped(name) => {
                        continue;
                    }
                    LayerEntry::Upper(metadata) if metadata.is_dir() => {
                        pending.push((path.clone(), origin.clone()))
                    }
                    LayerEntry::Unreadable | LayerEntry::Vanished => {}
                    _ => hide_below(&mut listing, base, &path),
                }
                listing.insert(path, entry);
            }

            if listing.len() > ENTRIES_MAX {
                return Err(invalid(format!("the task has changed more than {ENTRIES_MAX} files")));
            }
        }
        Ok(listing)
    }

    /// What the layer itself has at a path.
    pub fn look_up<'a>(&self, path: &[u8]) -> io::Result<LayerEntry<'a>> {
        let metadata = match self.open(path, OFlags::PATH).and_then(|entry| entry.metadata()) {
            Ok(metadata) => metadata,
            Err(error) => return failed_entry(error),
        };

        Ok(if metadata.is_dir() || metadata.is_file() || metadata.is_symlink() {
            LayerEntry::Upper(metadata)
        } else if metadata.file_type().is_char_device() && metadata.rdev() == 0 {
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

/// The snapshot's folder that shows through a folder of the layer. `parent_origin` shows through
/// its parent.
fn lower_origin(
    folder: &File,
    name: &[u8],
    parent_origin: Option<Vec<u8>>,
) -> io::Result<Option<Vec<u8>>> {
    if overlay_attribute(folder, "opaque")?.is_some_and(|value| value == b"y") {
        return Ok(None);
    }
    Ok(match overlay_attribute(folder, "redirect")? {
        Some(redirect) if redirect.starts_with(b"/") => Some(redirect[1..].to_vec()),
        redirect => parent_origin
            .map(|parent_origin| join(&parent_origin, redirect.as_deref().unwrap_or(name))),
    })
}

/// A failure is an error, because a renamed folder would otherwise come back empty.
fn overlay_attribute(folder: &File, name: &str) -> io::Result<Option<Vec<u8>>> {
    let namespace = if is_real_root() { "trusted" } else { "user" };
    let mut value = [0; 4_096];
    match rustix::fs::fgetxattr(folder, format!("{namespace}.overlay.{name}"), &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        // On a disk without attributes the overlay has set none either.
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(io::Error::other(format!(
            "the extended attribute `{name}` of the overlay file system cannot be read: {error}"
        ))),
    }
}

fn hide_below(listing: &mut Listing, base: &TreeIndex, folder: &[u8]) {
    listing.extend(base.below(folder).map(|entry| (entry.path.clone(), LayerEntry::Deleted)));
}

/// A folder of the snapshot that the task has renamed from `origin` to `path`.
struct RenamedFolder<'a> {
    origin: &'a [u8],
    path: &'a [u8],
    /// The entries that the layer itself has in this folder.
    names: &'a BTreeSet<Vec<u8>>,
}

/// Adds the entries of a renamed folder at their new paths, apart from those that the layer has.
fn show_moved<'a>(listing: &mut Listing<'a>, base: &'a TreeIndex, folder: RenamedFolder<'_>) {
    let RenamedFolder { origin, path, names } = folder;
    for entry in base.below(origin) {
        let rest = &entry.path[join(origin, b"").len()..];
        if rest.split(|byte| *byte == b'/').next().is_some_and(|first| !names.contains(first)) {
            listing.insert(join(path, rest), LayerEntry::Moved(entry));
        }
    }
}
