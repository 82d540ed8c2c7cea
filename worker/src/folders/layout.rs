//! Unpacks a snapshot's tree archive, plus any task results, into the folder that overlay mounts use as their lower layer. Blocking.
//!
//! Only the worker can enter an unpacked tree (a layout), and nothing changes it. So a new version hard-links its unchanged files from the
//! previous version.

use super::{paths_in, short_hash};
use crate::removal::remove_tree;
use lote_shared::chunks::read::Reader;
use lote_shared::chunks::{ChunkStore, Manifest};
use lote_shared::folders::archive;
use lote_shared::folders::index::{self, Content, Entry, Index, as_path, invalid, split};
use lote_shared::spec::folder::SentTree;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::Path;
use std::time::SystemTime;

pub const FILES: &str = "files";
const INDEX: &str = "index";
/// The file that marks an unpacked snapshot (layout) as complete. The file holds the layout's size in bytes, and its timestamp records the
/// last use.
const SIZE: &str = "size";
/// The disk overhead of an entry, in addition to its content.
const ENTRY_BYTES: u64 = 4_096;

pub struct Layout {
    /// The name of the unpacked snapshot. All versions for the same folder and user share the part before the hyphen.
    pub key: String,
    id: String,
    /// The snapshot's tree, followed by the results to apply on top of it.
    pub contents: Vec<Manifest>,
    owner: Option<(u32, u32)>,
}

/// An entry, the index of the tree that contains it, and the offset of its content in that tree.
type Merged = (Entry, usize, u64);

/// Returns the time of last use and the size of an unpacked snapshot; `None` if the snapshot is not fully unpacked.
pub fn usage(layout: &Path) -> Option<(SystemTime, u64)> {
    let file = File::open(layout.join(SIZE)).ok()?;
    Some((file.metadata().ok()?.modified().ok()?, io::read_to_string(file.take(20)).ok()?.parse().ok()?))
}

pub fn index_of(layout: &Path) -> io::Result<Index> {
    let mut bytes = Vec::new();
    File::open(layout.join(INDEX))?.take(index::BYTES_MAX).read_to_end(&mut bytes)?;
    Index::decode(&bytes)
}

/// Merges the trees in order. The later version of a file wins, as in a shared folder.
fn merge(trees: impl Iterator<Item = io::Result<Index>>) -> io::Result<Vec<Merged>> {
    let mut all = BTreeMap::new();
    for (number, index) in trees.enumerate() {
        let index = index?;
        for (entry, offset) in index.with_offsets().take(index.entries.len()) {
            all.insert(
                entry.path.clone(),
                (Entry { base: None, log_from: None, ..entry.clone() }, number, offset),
            );
        }
    }
    let mut folders = BTreeSet::from([Vec::new()]);
    let exists = |(entry, ..): &Merged| {
        let exists = entry.content.is_some() && folders.contains(split(&entry.path).0);
        folders.extend((exists && entry.is_folder()).then(|| entry.path.clone()));
        exists
    };
    Ok(all.into_values().filter(exists).collect())
}

impl Layout {
    pub fn new(tree: &SentTree, contents: Vec<Manifest>, owner: Option<(u32, u32)>) -> Layout {
        let results: String = contents.iter().skip(1).map(|content| content.root.to_string()).collect();
        let key = format!(
            "{}-{}",
            short_hash(&format!("{owner:?} {}", tree.path)),
            short_hash(&format!("{} {results}", tree.id))
        );
        Layout { key, id: tree.id.clone(), contents, owner }
    }

    /// Marks the unpacked snapshot as used now; returns false if it is incomplete.
    pub fn touch(&self, all: &Path) -> bool {
        let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
        let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
        File::open(all.join(&self.key).join(SIZE))
            .is_ok_and(|file| rustix::fs::futimens(file, &times).is_ok())
    }

    pub fn make(&self, all: &Path, cache: &ChunkStore) -> io::Result<()> {
        let indexes = self.contents.iter().enumerate().map(|(number, content)| {
            let (index, id) = archive::open(&mut Reader::new(cache, *content))?;
            // Verify the snapshot's id, which the proof of the submitter's identity (voucher) covers: anyone with the account's key could
            // have changed the blob.
            if number == 0 && id != self.id {
                Err(invalid("the stored snapshot differs from the submitted one"))
            } else {
                Ok(index)
            }
        });
        let merged = merge(indexes)?;
        let index =
            Index { entries: merged.iter().map(|(entry, ..)| entry.clone()).collect(), ..Index::default() };
        let family = self.key.split('-').next().unwrap_or_default();
        let versions = paths_in(all)
            .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(family)));
        let last = versions
            .max_by_key(|path| usage(path))
            .and_then(|path| Some((index_of(&path).ok()?, path.join(FILES))));

        let (own, files) = (all.join(&self.key), all.join(&self.key).join(FILES));
        remove_tree(&own)?;
        fs::create_dir_all(&files)?;
        let mut open: Option<(usize, Reader)> = None;
        for (entry, number, offset) in &merged {
            let (name, path) = (as_path(&entry.path), files.join(as_path(&entry.path)));
            match (&entry.content, &last) {
                (Some(Content::Folder), _) => fs::create_dir(&path)?,
                (Some(Content::Link { target }), _) => symlink(as_path(target), &path)?,
                (_, Some((known, from)))
                    if known.get(&entry.path) == Some(entry)
                        && fs::hard_link(from.join(name), &path).is_ok() =>
                {
                    continue;
                }
                _ => {
                    open.take_if(|(of, _)| of != number);
                    let (_, tree) =
                        open.get_or_insert_with(|| (*number, Reader::new(cache, self.contents[*number])));
                    let mut file = File::create_new(&path)?;
                    archive::extract(tree, (entry, *offset), &mut file)?;
                    entry.stamp(&file)?;
                }
            }
            self.owner.map_or(Ok(()), |(user, group)| lchown(&path, Some(user), Some(group)))?;
        }
        for folder in index.entries.iter().rev().filter(|entry| entry.is_folder()) {
            fs::set_permissions(files.join(as_path(&folder.path)), Permissions::from_mode(folder.mode))?;
        }
        fs::write(own.join(INDEX), index.encode()?)?;
        fs::write(own.join(SIZE), (index.length() + ENTRY_BYTES * (merged.len() as u64 + 4)).to_string())
    }
}
