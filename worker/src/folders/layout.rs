//! Unpacks a snapshot's tree archive, plus any task results, into the folder that overlay mounts
//! use as their lower layer. Blocking.
//!
//! Only the worker can enter an unpacked tree (a layout), and nothing changes it. So a new version
//! hard-links its unchanged files from the previous version.

use super::stage::StageRecord;
use super::{paths_in, short_hash};
use crate::disk::room;
use lote_keeper::removal::remove_tree;
use lote_shared::chunks::Manifest;
use lote_shared::chunks::read::Reader;
use lote_shared::folders::archive;
use lote_shared::folders::index::{self, Content, Index, as_path, invalid};
use lote_shared::folders::memory::{Located, Merge};
use lote_shared::sparse::SparseWriter;
use lote_types::model::TaskId;
use lote_types::protocol::results::ResultOrigin;
use lote_types::spec::folder::{Contents, SentTree};
use lote_types::versions::delivery::unknown_origin;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub const FILES: &str = "files";
const INDEX: &str = "index";
/// The file that marks an unpacked snapshot (layout) as complete. The file holds the layout's size
/// in bytes, and its timestamp records the last use.
const SIZE: &str = "size";
/// The disk overhead of an entry, in addition to its content.
const ENTRY_BYTES: u64 = 4_096;

pub struct Layout {
    /// The name of the unpacked snapshot. All versions for the same folder and user share the part
    /// before the hyphen.
    pub key: String,
    id: String,
    /// The snapshot's tree, followed by the results to apply on top of it.
    pub contents: Vec<Manifest>,
    origins: Vec<ResultOrigin>,
    /// See [`Contents::delivered`].
    delivered: Vec<(ResultOrigin, Manifest)>,
    owner: Option<(u32, u32)>,
}

/// Returns the time of last use and the size of an unpacked snapshot; `None` if the snapshot is not
/// fully unpacked.
pub fn usage(layout: &Path) -> Option<(SystemTime, u64)> {
    let file = File::open(layout.join(SIZE)).ok()?;
    Some((
        file.metadata().ok()?.modified().ok()?,
        io::read_to_string(file.take(20)).ok()?.parse().ok()?,
    ))
}

pub fn index_of(layout: &Path) -> io::Result<Index> {
    let mut bytes = Vec::new();
    File::open(layout.join(INDEX))?.take(index::BYTES_MAX).read_to_end(&mut bytes)?;
    Index::decode(&bytes)
}

impl Layout {
    /// The layouts of an attempt's trees. Results apply to the first one, the task's own folder.
    pub fn all_of(record: &StageRecord) -> Vec<Layout> {
        let mut results = record.contents.clone();
        let trees = record.snapshot.trees().zip(&record.contents.trees);
        trees
            .map(|(tree, content)| {
                Layout::new(tree, *content, std::mem::take(&mut results), record.owner)
            })
            .collect()
    }

    fn new(
        tree: &SentTree,
        content: Manifest,
        results: Contents,
        owner: Option<(u32, u32)>,
    ) -> Layout {
        let Contents { results, origins, delivered, .. } = results;
        let family = short_hash(&format!("{owner:?} {}", tree.path));
        let version =
            short_hash(&serde_json::json!([tree.id, results, origins, delivered]).to_string());

        let contents = [content].into_iter().chain(results).collect();
        Layout {
            key: format!("{family}-{version}"),
            id: tree.id.clone(),
            contents,
            origins,
            delivered,
            owner,
        }
    }

    /// Marks the unpacked snapshot as used now; returns false if it is incomplete.
    pub fn touch(&self, all: &Path) -> bool {
        let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
        let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
        File::open(all.join(&self.key).join(SIZE))
            .is_ok_and(|file| rustix::fs::futimens(file, &times).is_ok())
    }

    /// Lists the snapshot with the results applied, by the same rule as in the user's folder.
    fn merge(&self, open: &impl Fn(Manifest) -> Reader) -> io::Result<Vec<Located>> {
        let (snapshot, results) = self.contents.split_first().ok_or(io::ErrorKind::NotFound)?;
        // Verify the snapshot's id, which the proof of the submitter's identity (voucher) covers:
        // anyone with the account's key could have changed the blob.
        let snapshot = archive::open_sent(&mut open(*snapshot), &self.id)?;
        let mut merge = Merge::new(
            snapshot
                .ok_or_else(|| invalid("the stored snapshot differs from the submitted one"))?,
        );

        for (origin, content) in &self.delivered {
            merge.note_delivered(&archive::open(&mut open(*content))?.0, origin);
        }

        // Results without origins count as one attempt's, so the later version wins, as in release
        // 7732dae.
        let unknown = unknown_origin(TaskId::of_number(0));
        for (number, content) in results.iter().enumerate() {
            merge.add(
                archive::open(&mut open(*content))?.0,
                self.origins.get(number).unwrap_or(&unknown),
            )?;
        }
        Ok(merge.finish())
    }

    /// The index and the files of the version of the same folder that was used last.
    fn last_version(&self, all: &Path) -> Option<(Index, PathBuf)> {
        let family = self.key.split('-').next()?;
        let versions = paths_in(all).filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(family))
        });
        let last = versions.max_by_key(|path| usage(path))?;
        Some((index_of(&last).ok()?, last.join(FILES)))
    }

    pub fn make(&self, all: &Path, open: impl Fn(Manifest) -> Reader) -> io::Result<()> {
        let merged = self.merge(&open)?;
        let last = self.last_version(all);

        let own = all.join(&self.key);
        let files = own.join(FILES);
        remove_tree(&own)?;
        fs::create_dir_all(&files)?;

        let mut current: Option<(usize, Reader)> = None;
        for Located { entry, tree, offset } in &merged {
            let name = as_path(&entry.path);
            let path = files.join(name);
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
                    current.take_if(|(of, _)| of != tree);
                    let (_, reader) =
                        current.get_or_insert_with(|| (*tree, open(self.contents[*tree])));
                    let file = File::create_new(&path)?;
                    room::ask(&file, entry.length())?;
                    archive::extract(reader, (entry, *offset), &mut SparseWriter(&file))?;
                    entry.stamp(&file)?;
                }
            }
            self.owner.map_or(Ok(()), |(user, group)| lchown(&path, Some(user), Some(group)))?;
        }

        let index = Index {
            entries: merged.into_iter().map(|located| located.entry).collect(),
            ..Index::default()
        };
        for folder in index.entries.iter().rev().filter(|entry| entry.is_folder()) {
            fs::set_permissions(
                files.join(as_path(&folder.path)),
                Permissions::from_mode(folder.mode),
            )?;
        }

        fs::write(own.join(INDEX), index.encode()?)?;
        fs::write(
            own.join(SIZE),
            (index.length() + ENTRY_BYTES * (index.entries.len() as u64 + 4)).to_string(),
        )
    }
}
