//! Uploads a folder as a tree: one blob with the folder's files and an index. For later versions,
//! uploads only the changed blocks.
//!
//! Each folder has a working blob, whose committed blocks the next version reuses. A tree is a copy
//! of that blob, named by the tree's id.

use super::display_path;
use super::hash_cache::{self, HashCache};
use super::scan::FolderScan;
use anyhow::Context;
use futures::stream;
use indicatif::{ProgressBar, ProgressStyle};
use lote_client::connection::retry_policy::RetryPolicy;
use lote_client::{Client, error_code};
use lote_shared::machine_id;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::{BYTES_MAX, EntryContent, TreeEntry, TreeIndex, as_path};
use lote_types::content::hash_tree::UNIT;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Small files share blocks of about this size. Block boundaries depend on the hashes of paths, so
/// editing a file moves no boundary.
const PACK_MEAN_BYTES: u64 = 512 << 10;
/// The mean size of the parts into which a changed block is split, and the most blocks that are
/// split.
const SPLIT_MEAN_BYTES: u64 = 128 << 10;
const SPLIT_BLOCKS_MAX: usize = 8;
const BLOCK_BYTES_MAX: u64 = 8 << 20;
const INDEX_BLOCK_BYTES: usize = 256 << 10;
/// Error codes that mean that a concurrent command has overwritten the working blob.
const CONFLICT_CODES: [&str; 2] = ["InvalidBlockList", "SourceConditionNotMet"];
/// The error code of a write beyond the person's storage limit.
const QUOTA_EXCEEDED_CODE: &str = "AuthorizationFailure";

pub struct UploadedTree {
    pub id: String,
    pub bytes: u64,
    pub new_bytes: u64,
    pub index: TreeIndex,
}

/// A file no longer has the bytes that were hashed.
#[derive(Debug, thiserror::Error)]
#[error("{} keeps changing; {remedy}", display_path(path))]
struct ChangedFile {
    path: PathBuf,
    remedy: &'static str,
}

/// A range of a file.
type FileRange<'a> = (&'a TreeEntry, Range<u64>);

#[derive(Clone)]
enum TreeBlock<'a> {
    Files(Vec<FileRange<'a>>),
    Index(&'a [u8]),
}

impl TreeBlock<'_> {
    /// The block id in hexadecimal, which is also valid Base64, as Blob Storage requires.
    fn id(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        match self {
            TreeBlock::Index(bytes) => _ = hasher.update(b"index").update(bytes),
            TreeBlock::Files(pieces) => {
                for (entry, range) in pieces {
                    if let Some(EntryContent::File { hash, .. }) = &entry.content {
                        hasher
                            .update(hash)
                            .update(&range.start.to_le_bytes())
                            .update(&range.end.to_le_bytes());
                    }
                }
            }
        }
        hasher.finalize().to_hex()[..32].to_owned()
    }

    fn length(&self) -> u64 {
        match self {
            TreeBlock::Index(bytes) => bytes.len() as u64,
            TreeBlock::Files(pieces) => {
                pieces.iter().map(|(_, range)| range.end - range.start).sum()
            }
        }
    }

    fn read(&self, scan: &FolderScan) -> Result<Vec<u8>, ChangedFile> {
        match self {
            TreeBlock::Index(bytes) => Ok(bytes.to_vec()),
            TreeBlock::Files(pieces) => Ok(pieces
                .iter()
                .map(|piece| read_piece(scan, piece))
                .collect::<Result<Vec<_>, _>>()?
                .concat()),
        }
    }
}

/// Reads a range of a file, and fails if the file has changed since it was hashed. Appended data,
/// as in a log, is allowed.
fn read_piece(scan: &FolderScan, (entry, range): &FileRange) -> Result<Vec<u8>, ChangedFile> {
    let path = scan.root.join(as_path(&entry.path));
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let is_same = File::open(&path).and_then(|file| {
        file.read_exact_at(&mut bytes, range.start)?;
        if bytes.len() as u64 == entry.length() {
            return Ok(Some(EntryContent::of_file(&bytes[..])?) == entry.content);
        }

        let is_untouched = scan.files.get(&entry.path).map(hash_cache::file_stamp)
            == Some(hash_cache::file_stamp(&file.metadata()?));
        Ok(is_untouched || Some(EntryContent::of_file(file.take(entry.length()))?) == entry.content)
    });

    match is_same {
        Ok(true) => Ok(bytes),
        _ => Err(ChangedFile { path, remedy: scan.remedy() }),
    }
}

fn split_into_blocks<'a>(index: &'a TreeIndex, trailer: &'a [u8]) -> Vec<TreeBlock<'a>> {
    let pieces = index.entries.iter().flat_map(|entry| {
        let starts = (0..entry.length()).step_by(BLOCK_BYTES_MAX as usize);
        starts.map(move |start| (entry, start..entry.length().min(start + BLOCK_BYTES_MAX)))
    });

    let mut blocks = pack_pieces(pieces, PACK_MEAN_BYTES);
    blocks.extend(trailer.chunks(INDEX_BLOCK_BYTES).map(TreeBlock::Index));
    blocks
}

/// Groups pieces into blocks of about `mean` bytes. Only a block of one piece has more than twice
/// that.
fn pack_pieces<'a>(pieces: impl Iterator<Item = FileRange<'a>>, mean: u64) -> Vec<TreeBlock<'a>> {
    let mut packs: Vec<Vec<FileRange>> = Vec::new();
    let mut capacity_left = 0;
    for (entry, range) in pieces {
        let length = range.end - range.start;
        match packs.last_mut() {
            Some(pack) if length <= capacity_left => pack.push((entry, range)),
            _ => {
                packs.push(vec![(entry, range)]);
                capacity_left = 2 * mean;
            }
        }

        let [a, b, c, d, ..] = *blake3::hash(&entry.path).as_bytes();
        let ends_pack = u64::from(u32::from_le_bytes([a, b, c, d])) % mean < entry.length();
        capacity_left = if ends_pack { 0 } else { capacity_left.saturating_sub(length) };
    }
    packs.into_iter().map(TreeBlock::Files).collect()
}

/// Splits the changed blocks, if they are few. The same place tends to change again, as when the
/// results of a sweep arrive, and each version then stores less of the files around it.
fn split_changed<'a>(blocks: Vec<TreeBlock<'a>>, stored: &BTreeSet<String>) -> Vec<TreeBlock<'a>> {
    let mut parts = Vec::new();
    let mut changed = 0;
    for block in &blocks {
        match block {
            TreeBlock::Files(pieces) if !stored.contains(&block.id()) => {
                changed += 1;
                parts.extend(pack_pieces(pieces.iter().cloned(), SPLIT_MEAN_BYTES));
            }
            _ => parts.push(block.clone()),
        }

        if stored.is_empty() || changed > SPLIT_BLOCKS_MAX {
            return blocks;
        }
    }

    // The storage rewrites a blob whose blocks are mostly tiny, which would end all sharing.
    let bytes: u64 = parts.iter().map(TreeBlock::length).sum();
    if bytes < (parts.len() * UNIT) as u64 { blocks } else { parts }
}

fn build_index(
    scan: &FolderScan,
    hashes: &mut HashCache,
    mode: Option<u32>,
) -> anyhow::Result<TreeIndex> {
    let has_folder_times = scan.has_folder_times();

    let mut index = TreeIndex::default();
    for (name, metadata) in &scan.files {
        let path = scan.root.join(as_path(name));
        let content = match metadata {
            _ if metadata.is_dir() => Ok(EntryContent::Folder),
            _ if metadata.is_symlink() => fs::read_link(&path)
                .map(|target| EntryContent::Link { target: target.into_os_string().into_vec() }),
            _ => hashes.content(&path, metadata),
        };

        if !content.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let entry = TreeEntry::new(
                name.clone(),
                content.with_context(|| format!("could not read {}", display_path(&path)))?,
                metadata,
            );
            let has_time =
                metadata.is_file() || (has_folder_times && !scan.environments.contains(&path));
            index.entries.push(TreeEntry {
                mode: mode.unwrap_or(entry.mode),
                modified_ns: if has_time { entry.modified_ns } else { 0 },
                ..entry
            });
        }
    }

    hashes.save();
    Ok(index)
}

/// The index that an upload of the folder would have. Blocking.
pub(super) fn read_index(scan: &FolderScan) -> anyhow::Result<TreeIndex> {
    build_index(scan, &mut HashCache::open(&scan.root), None)
}

/// Uploads the folder. `mode` overrides the mode of each file. Reading blocks the thread, since the
/// command has no other work.
pub(crate) async fn upload_tree(
    client: &Client,
    container: &str,
    mut scan: FolderScan,
    mode: Option<u32>,
) -> anyhow::Result<UploadedTree> {
    let mut hashes = HashCache::open(&scan.root);
    let mut retries = RetryPolicy::CONFLICT.start();

    loop {
        let index = build_index(&scan, &mut hashes, mode)?;
        let error = match try_upload(client, container, &scan, index).await {
            Ok(uploaded) => return Ok(uploaded),
            Err(error) => error,
        };

        match error.downcast_ref::<ChangedFile>() {
            Some(changed) => hashes.forget(&changed.path),
            None if CONFLICT_CODES.contains(&error_code(&error)) => {}
            None => return Err(error),
        }
        retries.pause_after(error).await?;

        for (name, metadata) in scan.files.iter_mut().filter(|(_, metadata)| metadata.is_file()) {
            fs::metadata(scan.root.join(as_path(name)))
                .into_iter()
                .for_each(|current| *metadata = current);
        }
    }
}

/// The blob that keeps the blocks of a folder's last upload from this machine.
pub(super) fn working_blob(folder: &Path) -> String {
    blake3::hash(format!("{} {folder:?}", machine_id::with_name(&machine_id::hash())).as_bytes())
        .to_string()
}

async fn try_upload(
    client: &Client,
    container: &str,
    scan: &FolderScan,
    index: TreeIndex,
) -> anyhow::Result<UploadedTree> {
    let (trailer, id) = archive::encode_trailer(&index)?;
    let bytes = index.length() + trailer.len() as u64;
    match client.intact_blobs_from(container, &id).await? {
        Some(blobs) if blobs.contains_key(&id) => {
            return Ok(UploadedTree { id, bytes, new_bytes: 0, index });
        }
        Some(_) => {}
        None => client.ensure_container(container).await?,
    }

    let working_name = &working_blob(&scan.root);
    let stored = client.block_ids(container, working_name).await?;
    let blocks = split_changed(split_into_blocks(&index, &trailer), &stored);
    let ids: Vec<String> = blocks.iter().map(TreeBlock::id).collect();
    let missing: BTreeMap<&String, &TreeBlock> =
        ids.iter().zip(&blocks).filter(|(id, _)| !stored.contains(*id)).collect();
    let new_bytes = missing.values().map(|block| block.length()).sum();

    let bar = &ProgressBar::new(new_bytes).with_style(ProgressStyle::with_template(
        "{bar:40} {binary_bytes} of {binary_total_bytes} sent",
    )?);

    let contents =
        missing.into_iter().map(|(id, block)| anyhow::Ok((id.clone(), block.read(scan)?.into())));
    let staged = client.stage_blocks((container, working_name), stream::iter(contents), bar).await;
    bar.finish_and_clear();

    if let Err(error) = staged {
        if error_code(&error) == QUOTA_EXCEEDED_CODE {
            // Drop the staged blocks, which would take the room that results need. If this fails,
            // the cluster drops them later.
            let _ = client.put_blob(container, working_name, Vec::new()).await;
        }
        return Err(error);
    }

    let version = client.commit_blocks(container, working_name, &ids, &[]).await?;
    client.copy_version((container, working_name), (container, &id), Some(&version)).await?;
    Ok(UploadedTree { id, bytes, new_bytes, index })
}

/// Fetches only the index of a stored tree, given the tree's length.
pub(crate) async fn fetch_index(
    client: &Client,
    (container, name): (&str, &str),
    length: u64,
) -> anyhow::Result<TreeIndex> {
    let fetch_tail = async |count: u64| {
        let mut bytes = Vec::new();
        client
            .get_blob_after(
                container,
                name,
                length.saturating_sub(count),
                &mut bytes,
                &ProgressBar::hidden(),
            )
            .await?;

        let size = u64::from_le_bytes(
            *bytes.last_chunk().context("the stored snapshot is truncated or corrupt")?,
        );
        bytes.truncate(bytes.len() - 8);
        anyhow::Ok((bytes, size.min(BYTES_MAX)))
    };

    Ok(TreeIndex::decode(&fetch_tail(fetch_tail(8).await?.1 + 8).await?.0)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_keeps_changing_is_sent_in_small_blocks() {
        let metadata = fs::metadata(".").unwrap();
        let file = |name: String, length| {
            let hash = blake3::hash(name.as_bytes()).into();
            TreeEntry::new(name.into_bytes(), EntryContent::File { hash, length }, &metadata)
        };
        let mut index = TreeIndex::default();
        index.entries.extend((0..1_000).map(|number| file(format!("data-{number}"), 20_000)));

        for place in (100..1_000).step_by(200) {
            let mut stored: BTreeSet<_> =
                split_into_blocks(&index, &[]).iter().map(TreeBlock::id).collect();
            for round in 0..3 {
                index.entries.insert(place, file(format!("result-{place}-{round}"), 10));
                let all = split_changed(split_into_blocks(&index, &[]), &stored);
                let new: u64 = all
                    .iter()
                    .filter(|block| !stored.contains(&block.id()))
                    .map(TreeBlock::length)
                    .sum();

                assert_eq!(all.iter().map(TreeBlock::length).sum::<u64>(), index.length());
                assert!(round == 0 || new <= 2 * SPLIT_MEAN_BYTES, "{new} bytes at {place}");
                stored = all.iter().map(TreeBlock::id).collect();
            }
        }
    }
}
