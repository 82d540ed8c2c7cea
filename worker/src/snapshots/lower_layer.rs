//! Unpacks a snapshot's tree archive, plus any task results, into the folder that overlay mounts
//! use as their lower layer. Blocking.
//!
//! Only the worker can enter an unpacked tree (a layout), and nothing changes it. So a new version
//! hard-links its unchanged files from the previous version, and needs only the chunks of the
//! others.

use super::staging_folder::StageRecord;
use super::{paths_in, short_hash};
use crate::disk::space;
use crate::transfer::cache::mark_used;
use crate::transfer::content_part::ContentPart;
use lote_keeper::remove_tree::remove_tree;
use lote_shared::chunks::read::StoredFileReader;
use lote_shared::chunks::{self, ChunkId, ChunkStore, ChunkWalk, Manifest};
use lote_shared::snapshots::archive;
use lote_shared::snapshots::in_memory::{LocatedEntry, SnapshotMerge};
use lote_shared::snapshots::index::{self, EntryContent, TreeEntry, TreeIndex, as_path, invalid};
use lote_shared::sparse::SparseWriter;
use lote_types::model::TaskId;
use lote_types::protocol::snapshot_results::ResultOrigin;
use lote_types::spec::folder_snapshot::{RoundEntries, SentTree, SnapshotContents};
use lote_types::stored_formats::delivery::unknown_origin;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub const FILES_FOLDER: &str = "files";
pub const INDEX_FILE: &str = "index";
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
    from_rounds: Vec<RoundEntries>,
    owner: Option<(u32, u32)>,
}

/// The entries of a layout, and where their contents come from.
pub struct UnpackPlan {
    layout: Layout,
    layout_dir: PathBuf,
    entries: Vec<LocatedEntry>,
    last_version: Option<LastVersion>,
}

/// The version of a layout's folder that was used last.
struct LastVersion {
    index: TreeIndex,
    files: PathBuf,
}

/// The part of a layout's key that all versions for the same folder and user share.
pub fn family_of(key: &str) -> &str {
    key.split_once('-').map_or(key, |(family, _)| family)
}

/// The layouts of one family.
pub fn versions(layouts_dir: &Path, family: &str) -> impl Iterator<Item = PathBuf> {
    paths_in(layouts_dir).filter(move |path| {
        path.file_name().is_some_and(|name| family_of(&name.to_string_lossy()) == family)
    })
}

pub fn is_marked_complete(layout: &Path) -> bool {
    layout.join(SIZE_FILE).exists()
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
        let trees = record.snapshot.trees().zip(&record.contents.trees).enumerate();
        trees.map(|(at, (tree, content))| Layout::new(record, tree, *content, at == 0)).collect()
    }

    fn new(record: &StageRecord, tree: &SentTree, content: Manifest, has_results: bool) -> Layout {
        let SnapshotContents { results, origins, delivered, .. } =
            if has_results { record.contents.clone() } else { SnapshotContents::default() };
        let from_rounds = if has_results { record.snapshot.from_rounds.clone() } else { vec![] };

        let owner = record.owner;
        let family = short_hash(&format!("{owner:?} {}", tree.path));
        // Without rounds, the key stays the one that the stages of version 13 have.
        let mut inputs = serde_json::json!([tree.id, results, origins, delivered]).to_string();
        inputs.extend(from_rounds.iter().map(|range| serde_json::json!(range).to_string()));
        let key = format!("{family}-{}", short_hash(&inputs));

        let contents = [content].into_iter().chain(results).collect();
        Layout { key, id: tree.id.clone(), contents, origins, delivered, from_rounds, owner }
    }

    /// Marks the unpacked snapshot as used now; returns false if it is incomplete.
    pub fn touch(&self, layouts_dir: &Path) -> bool {
        File::open(layouts_dir.join(&self.key).join(SIZE_FILE))
            .is_ok_and(|file| mark_used(&file).is_ok())
    }

    /// The trees whose indexes [`Layout::plan`] reads.
    pub fn indexed_trees(&self) -> impl Iterator<Item = Manifest> {
        self.contents.iter().copied().chain(self.delivered.iter().map(|(_, content)| *content))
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

        merge.note_rounds(&self.from_rounds);
        for (origin, content) in &self.delivered {
            merge.note_delivered(&archive::open(&mut open(*content))?.0, origin);
        }

        // Results without origins count as one attempt's, so the later version wins, as in version
        // 11.
        let unknown = unknown_origin(TaskId::of_number(0));
        for (number, content) in results.iter().enumerate() {
            merge.add(
                archive::open(&mut open(*content))?.0,
                self.origins.get(number).unwrap_or(&unknown),
            )?;
        }
        Ok(merge.finish())
    }

    fn last_version(&self, layouts_dir: &Path) -> Option<LastVersion> {
        let versions = versions(layouts_dir, family_of(&self.key));
        let (_, last) = versions.filter_map(|path| Some((usage(&path)?, path))).max()?;
        Some(LastVersion { index: read_index(&last).ok()?, files: last.join(FILES_FOLDER) })
    }

    /// Reads the indexes of the trees, and of the version from which files can be linked.
    pub fn plan(
        self,
        layouts_dir: &Path,
        open: impl Fn(Manifest) -> StoredFileReader,
    ) -> io::Result<UnpackPlan> {
        Ok(UnpackPlan {
            entries: self.merge(&open)?,
            last_version: self.last_version(layouts_dir),
            layout_dir: layouts_dir.join(&self.key),
            layout: self,
        })
    }
}

impl UnpackPlan {
    /// The file of the last version that is the same as this entry.
    fn link_source(&self, entry: &TreeEntry) -> Option<PathBuf> {
        let last = self.last_version.as_ref()?;
        (last.index.get(&entry.path) == Some(entry)).then(|| last.files.join(as_path(&entry.path)))
    }

    /// The parts of the trees that hold the files which cannot be linked.
    pub fn needed_parts(&self, cache: &ChunkStore) -> Vec<(Manifest, ContentPart)> {
        let mut ranges = vec![Vec::new(); self.layout.contents.len()];
        for LocatedEntry { entry, tree, offset } in &self.entries {
            if entry.length() > 0 && self.link_source(entry).is_none() {
                ranges[*tree].push(*offset..offset.saturating_add(entry.length()));
            }
        }

        let mut parts = Vec::new();
        for (content, ranges) in self.layout.contents.iter().zip(ranges) {
            if !ranges.is_empty() {
                // The list of the tree's chunks is missing only if it was damaged.
                let chunks = chunks_within(cache, content, ranges);
                parts.push((*content, chunks.map_or(ContentPart::Whole, ContentPart::Chunks)));
            }
        }
        parts
    }

    pub fn unpack(self, open: impl Fn(Manifest) -> StoredFileReader) -> io::Result<()> {
        let layout = &self.layout;
        let layout_dir = &self.layout_dir;
        let files = layout_dir.join(FILES_FOLDER);
        remove_tree(layout_dir)?;
        fs::create_dir_all(&files)?;

        let mut current: Option<(usize, StoredFileReader)> = None;
        for LocatedEntry { entry, tree, offset } in &self.entries {
            let path = files.join(as_path(&entry.path));
            let link = |source| fs::hard_link(source, &path).is_ok();
            match &entry.content {
                Some(EntryContent::Folder) => fs::create_dir(&path)?,
                Some(EntryContent::Link { target }) => symlink(as_path(target), &path)?,
                _ if self.link_source(entry).is_some_and(link) => continue,
                _ => {
                    current.take_if(|(open_tree, _)| open_tree != tree);
                    let (_, reader) =
                        current.get_or_insert_with(|| (*tree, open(layout.contents[*tree])));
                    let file = File::create_new(&path)?;
                    space::ensure_free(&file, entry.length())?;
                    archive::extract(reader, (entry, *offset), &mut SparseWriter(&file))?;
                    entry.stamp(&file)?;
                }
            }
            layout.owner.map_or(Ok(()), |(user, group)| lchown(&path, Some(user), Some(group)))?;
        }

        let index = TreeIndex {
            entries: self.entries.into_iter().map(|located| located.entry).collect(),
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

/// The chunks of `content` that overlap any of the ranges, in the order of the content.
fn chunks_within(
    cache: &ChunkStore,
    content: &Manifest,
    mut ranges: Vec<Range<u64>>,
) -> Result<Vec<ChunkId>, chunks::Error> {
    ranges.sort_unstable_by_key(|range| range.start);
    let mut ranges = ranges.into_iter().peekable();

    let mut ids = Vec::new();
    let mut walk = ChunkWalk::new(cache, content, 0..content.length)?;
    while let Some(chunk) = walk.next_piece()? {
        while ranges.next_if(|range| range.end <= chunk.start).is_some() {}
        if ranges.peek().is_some_and(|range| chunk.overlaps(range)) {
            ids.push(chunk.id);
        }
    }
    Ok(ids)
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

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::chunks::{CHUNK, FileWriter};

    #[test]
    fn only_the_chunks_that_hold_a_needed_byte_are_chosen() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ChunkStore::open(folder.path()).unwrap();
        let (content, ()) =
            FileWriter::cached(&cache, ()).copy_from(&vec![1; 5 * CHUNK][..]).unwrap();

        let mut walk = ChunkWalk::new(&cache, &content, 0..content.length).unwrap();
        let all = Vec::from_iter(std::iter::from_fn(|| walk.next_piece().unwrap()));
        let chosen = |ranges: &[(usize, usize)]| -> Vec<usize> {
            let ranges = ranges.iter().map(|(start, end)| *start as u64..*end as u64).collect();
            let ids = chunks_within(&cache, &content, ranges).unwrap();
            (0..all.len()).filter(|number| ids.contains(&all[*number].id)).collect()
        };

        assert_eq!(chosen(&[(CHUNK, 2 * CHUNK)]), [1]);
        assert_eq!(chosen(&[(CHUNK - 1, 2 * CHUNK + 1)]), [0, 1, 2]);
        assert_eq!(chosen(&[(4 * CHUNK, 4 * CHUNK + 1), (5, 9), (0, 5)]), [0, 4]);
        assert_eq!(chosen(&[(0, 3 * CHUNK), (5, 9)]), [0, 1, 2]);
    }
}
