//! Unpacks a snapshot's tree archive, plus any task results, into the folder that overlay mounts
//! use as their lower layer. Blocking.
//!
//! Only the worker can enter an unpacked tree (a layout), and nothing changes it. So a new version
//! hard-links its unchanged files from the previous version.

use super::staging_folder::StageRecord;
use super::{paths_in, short_hash};
use crate::disk::space;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::chunks::Manifest;
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::in_memory::{LocatedEntry, SnapshotMerge};
use lote_shared::snapshots::index::{self, EntryContent, TreeIndex, as_path, invalid};
use lote_shared::sparse::SparseWriter;
use lote_types::model::TaskId;
use lote_types::protocol::snapshot_results::ResultOrigin;
use lote_types::spec::folder_snapshot::{SentTree, SnapshotContents};
use lote_types::versions::delivery::unknown_origin;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub const FILES_FOLDER: &str = "files";
const INDEX_FILE: &str = "index";
/// The file that marks a layout as complete. The file holds the layout's size in bytes, and its
/// timestamp records the last use.
const SIZE_FILE: &str = "size";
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
    /// See [`SnapshotContents::delivered`].
    delivered: Vec<(ResultOrigin, Manifest)>,
    owner: Option<(u32, u32)>,
}

/// Returns the time of last use and the size of an unpacked snapshot; `None` if the snapshot is not
/// fully unpacked.
pub fn usage(layout: &Path) -> Option<(SystemTime, u64)> {
    let file = File::open(layout.join(SIZE_FILE)).ok()?;
    Some((
        file.metadata().ok()?.modified().ok()?,
        io::read_to_string(file.take(20)).ok()?.parse().ok()?,
    ))
}

pub fn read_index(layout: &Path) -> io::Result<TreeIndex> {
    let mut bytes = Vec::new();
    File::open(layout.join(INDEX_FILE))?.take(index::BYTES_MAX).read_to_end(&mut bytes)?;
    TreeIndex::decode(&bytes)
}

impl Layout {
    /// The layouts of an attempt's trees. Results apply to the first one, the task's own folder.
    pub fn all_for(record: &StageRecord) -> Vec<Layout> {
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
        results: SnapshotContents,
        owner: Option<(u32, u32)>,
    ) -> Layout {
        let SnapshotContents { results, origins, delivered, .. } = results;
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
    pub fn touch(&self, layouts_dir: &Path) -> bool {
        let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
        let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
        File::open(layouts_dir.join(&self.key).join(SIZE_FILE))
            .is_ok_and(|file| rustix::fs::futimens(file, &times).is_ok())
    }

    /// Lists the snapshot with the results applied, by the same rule as in the user's folder.
    fn merge(&self, open: &impl Fn(Manifest) -> StoredFileReader) -> io::Result<Vec<LocatedEntry>> {
        let (snapshot, results) = self.contents.split_first().ok_or(io::ErrorKind::NotFound)?;
        // Verify the snapshot's id, which the voucher covers: anyone with the account's key could
        // have changed the blob.
        let snapshot = archive::open_sent(&mut open(*snapshot), &self.id)?;
        let mut merge = SnapshotMerge::new(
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
    fn last_version(&self, layouts_dir: &Path) -> Option<(TreeIndex, PathBuf)> {
        let family = self.key.split('-').next()?;
        let versions = paths_in(layouts_dir).filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(family))
        });
        let last = versions.max_by_key(|path| usage(path))?;
        Some((read_index(&last).ok()?, last.join(FILES_FOLDER)))
    }

    pub fn unpack(
        &self,
        layouts_dir: &Path,
        open: impl Fn(Manifest) -> StoredFileReader,
    ) -> io::Result<()> {
        let merged = self.merge(&open)?;
        let last = self.last_version(layouts_dir);

        let layout_dir = layouts_dir.join(&self.key);
        let files = layout_dir.join(FILES_FOLDER);
        remove_tree(&layout_dir)?;
        fs::create_dir_all(&files)?;

        let mut current: Option<(usize, StoredFileReader)> = None;
        for LocatedEntry { entry, tree, offset } in &merged {
            let name = as_path(&entry.path);
            let path = files.join(name);
            match (&entry.content, &last) {
                (Some(EntryContent::Folder), _) => fs::create_dir(&path)?,
                (Some(EntryContent::Link { target }), _) => symlink(as_path(target), &path)?,
                (_, Some((last_index, last_files)))
                    if last_index.get(&entry.path) == Some(entry)
                        && fs::hard_link(last_files.join(name), &path).is_ok() =>
                {
                    continue;
                }
                _ => {
                    current.take_if(|(open_tree, _)| open_tree != tree);
                    let (_, reader) =
                        current.get_or_insert_with(|| (*tree, open(self.contents[*tree])));
                    let file = File::create_new(&path)?;
                    space::ensure_free(&file, entry.length())?;
                    archive::extract(reader, (entry, *offset), &mut SparseWriter(&file))?;
                    entry.stamp(&file)?;
                }
            }
            self.owner.map_or(Ok(()), |(user, group)| lchown(&path, Some(user), Some(group)))?;
        }

        let index = TreeIndex {
            entries: merged.into_iter().map(|located| located.entry).collect(),
            ..TreeIndex::default()
        };
        finish_folders_and_links(&files, &index)?;

        fs::write(layout_dir.join(INDEX_FILE), index.encode()?)?;
        fs::write(
            layout_dir.join(SIZE_FILE),
            (index.length() + ENTRY_BYTES * (index.entries.len() as u64 + 4)).to_string(),
        )
    }
}

/// Sets the times of folders and links, and the modes of folders. This comes last, because each
/// new entry changes its folder's time, and a mode may forbid new entries.
fn finish_folders_and_links(files: &Path, index: &TreeIndex) -> io::Result<()> {
    let root = File::open(files)?;
    for entry in index.entries.iter().rev() {
        if !matches!(entry.content, Some(EntryContent::File { .. })) {
            entry.stamp_time_at(&root, &entry.path)?;
        }
        if entry.is_folder() {
            let mode = Permissions::from_mode(entry.mode);
            fs::set_permissions(files.join(as_path(&entry.path)), mode)?;
        }
    }
    Ok(())
}
