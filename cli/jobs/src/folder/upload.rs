//! Uploads a folder as a tree: one blob with the folder's files and an index. For later versions,
//! uploads only the changed blocks.
//!
//! Each folder has a working blob, whose committed blocks the next version reuses. A tree is a copy
//! of that blob, named by the tree's id.

use super::hashes::{self, Hashes};
use super::scan::Scan;
use super::shown;
use anyhow::Context;
use futures::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use lote_client::{Client, code_of, is_passing};
use lote_shared::chunks::tree::UNIT;
use lote_shared::folders::archive;
use lote_shared::folders::index::{BYTES_MAX, Content, Entry, Index, as_path};
use lote_shared::machine;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

/// Small files share blocks of about this size. Block boundaries depend on the hashes of paths, so
/// editing a file moves no boundary.
const PACK_MEAN: u64 = 512 << 10;
/// The mean size of the parts into which a changed block is split, and the most blocks that are
/// split.
const SPLIT_MEAN: u64 = 128 << 10;
const SPLIT_BLOCKS_MAX: usize = 8;
const BLOCK_MAX: u64 = 8 << 20;
const INDEX_BLOCK: usize = 256 << 10;
const AT_ONCE: usize = 8;
const TRIES: u32 = 8;
const PAUSE: Duration = Duration::from_millis(200);
/// Error codes that mean that a concurrent command has overwritten the working blob.
const OVERTAKEN: [&str; 2] = ["InvalidBlockList", "SourceConditionNotMet"];
/// The error code of a write beyond the person's storage limit.
const OVER_THE_LIMIT: &str = "AuthorizationFailure";

pub struct Sent {
    pub id: String,
    pub bytes: u64,
    pub new_bytes: u64,
}

/// A range of a file.
type Piece<'a> = (&'a Entry, Range<u64>);

#[derive(Clone)]
enum Block<'a> {
    Files(Vec<Piece<'a>>),
    Index(&'a [u8]),
}

impl Block<'_> {
    /// The block id in hexadecimal, which is also valid Base64, as Blob Storage requires.
    fn id(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        match self {
            Block::Index(bytes) => _ = hasher.update(b"index").update(bytes),
            Block::Files(pieces) => {
                for (entry, range) in pieces {
                    if let Some(Content::File { hash, .. }) = &entry.content {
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
            Block::Index(bytes) => bytes.len() as u64,
            Block::Files(pieces) => pieces.iter().map(|(_, range)| range.end - range.start).sum(),
        }
    }

    fn read(&self, scan: &Scan) -> io::Result<Vec<u8>> {
        match self {
            Block::Index(bytes) => Ok(bytes.to_vec()),
            Block::Files(pieces) => Ok(pieces
                .iter()
                .map(|piece| read_piece(scan, piece))
                .collect::<io::Result<Vec<_>>>()?
                .concat()),
        }
    }
}

/// Reads a range of a file, and fails if the file has changed since it was hashed. Appended data,
/// as in a log, is allowed.
fn read_piece(scan: &Scan, (entry, range): &Piece) -> io::Result<Vec<u8>> {
    let path = scan.root.join(as_path(&entry.path));
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let is_same = File::open(&path).and_then(|file| {
        file.read_exact_at(&mut bytes, range.start)?;
        if bytes.len() as u64 == entry.length() {
            return Ok(Some(Content::of_file(&bytes[..])?) == entry.content);
        }

        let is_untouched = scan.files.get(&entry.path).map(hashes::stamp)
            == Some(hashes::stamp(&file.metadata()?));
        Ok(is_untouched || Some(Content::of_file(file.take(entry.length()))?) == entry.content)
    });

    match is_same {
        Ok(true) => Ok(bytes),
        _ => Err(io::Error::new(
            ErrorKind::Interrupted,
            format!("{} keeps changing; {}", shown(path), scan.remedy()),
        )),
    }
}

fn blocks<'a>(index: &'a Index, ending: &'a [u8]) -> Vec<Block<'a>> {
    let pieces = index.entries.iter().flat_map(|entry| {
        let starts = (0..entry.length()).step_by(BLOCK_MAX as usize);
        starts.map(move |start| (entry, start..entry.length().min(start + BLOCK_MAX)))
    });

    let mut blocks = packs(pieces, PACK_MEAN);
    blocks.extend(ending.chunks(INDEX_BLOCK).map(Block::Index));
    blocks
}

/// Groups pieces into blocks of about `mean` bytes. Only a block of one piece has more than twice
/// that.
fn packs<'a>(pieces: impl Iterator<Item = Piece<'a>>, mean: u64) -> Vec<Block<'a>> {
    let mut packs: Vec<Vec<Piece>> = Vec::new();
    let mut room = 0;
    for (entry, range) in pieces {
        let length = range.end - range.start;
        match packs.last_mut() {
            Some(pack) if length <= room => pack.push((entry, range)),
            _ => {
                packs.push(vec![(entry, range)]);
                room = 2 * mean;
            }
        }

        let [a, b, c, d, ..] = *blake3::hash(&entry.path).as_bytes();
        let ends_pack = u64::from(u32::from_le_bytes([a, b, c, d])) % mean < entry.length();
        room = if ends_pack { 0 } else { room.saturating_sub(length) };
    }
    packs.into_iter().map(Block::Files).collect()
}

/// Splits the changed blocks, if they are few. The same place tends to change again, as when the
/// results of a sweep arrive, and each version then stores less of the files around it.
fn split_changed<'a>(blocks: Vec<Block<'a>>, stored: &BTreeSet<String>) -> Vec<Block<'a>> {
    let mut parts = Vec::new();
    let mut changed = 0;
    for block in &blocks {
        match block {
            Block::Files(pieces) if !stored.contains(&block.id()) => {
                changed += 1;
                parts.extend(packs(pieces.iter().cloned(), SPLIT_MEAN));
            }
            _ => parts.push(block.clone()),
        }

        if stored.is_empty() || changed > SPLIT_BLOCKS_MAX {
            return blocks;
        }
    }

    // The storage rewrites a blob whose blocks are mostly tiny, which would end all sharing.
    let bytes: u64 = parts.iter().map(Block::length).sum();
    if bytes < (parts.len() * UNIT) as u64 { blocks } else { parts }
}

fn index_of(scan: &Scan, hashes: &mut Hashes, mode: Option<u32>) -> anyhow::Result<Index> {
    let mut index = Index::default();
    for (name, found) in &scan.files {
        let path = scan.root.join(as_path(name));
        let content = match found {
            _ if found.is_dir() => Ok(Content::Folder),
            _ if found.is_symlink() => fs::read_link(&path)
                .map(|target| Content::Link { target: target.into_os_string().into_vec() }),
            _ => hashes.content(&path, found),
        };

        if !content.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let entry = Entry::new(
                name.clone(),
                content.with_context(|| format!("reading {}", shown(&path)))?,
                found,
            );
            index.entries.push(Entry { mode: mode.unwrap_or(entry.mode), ..entry });
        }
    }

    hashes.save();
    Ok(index)
}

/// Uploads the folder. `mode` overrides the mode of each file. Reading blocks the thread, since the
/// command has no other work.
pub async fn send(
    client: &Client,
    container: &str,
    mut scan: Scan,
    mode: Option<u32>,
) -> anyhow::Result<Sent> {
    let mut hashes = Hashes::of(&scan.root);
    let mut tries = 1;

    let may_pass = |error: &anyhow::Error| {
        let has_changed = error
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == ErrorKind::Interrupted);
        has_changed || is_passing(error) || OVERTAKEN.contains(&code_of(error))
    };

    loop {
        match send_once(client, container, &scan, &index_of(&scan, &mut hashes, mode)?).await {
            Err(error) if tries < TRIES && may_pass(&error) => {
                tokio::time::sleep(PAUSE * tries).await
            }
            sent => return sent,
        }

        tries += 1;
        for (name, found) in scan.files.iter_mut().filter(|(_, found)| found.is_file()) {
            fs::metadata(scan.root.join(as_path(name))).into_iter().for_each(|now| *found = now);
        }
    }
}

/// The blob that keeps the blocks of a folder's last upload from this machine.
pub(super) fn working_blob(folder: &Path) -> String {
    blake3::hash(format!("{} {folder:?}", machine::with_name(&machine::hash())).as_bytes())
        .to_string()
}

async fn send_once(
    client: &Client,
    container: &str,
    scan: &Scan,
    index: &Index,
) -> anyhow::Result<Sent> {
    let (ending, id) = archive::ending(index)?;
    let bytes = index.length() + ending.len() as u64;
    match client.blobs_from(container, &id).await? {
        Some(found) if found.contains_key(&id) => return Ok(Sent { id, bytes, new_bytes: 0 }),
        Some(_) => {}
        None => client.ensure_container(container).await?,
    }

    let working = &working_blob(&scan.root);
    let stored = client.block_ids(container, working).await?;
    let blocks = split_changed(blocks(index, &ending), &stored);
    let ids: Vec<String> = blocks.iter().map(Block::id).collect();
    let missing: BTreeMap<&String, &Block> =
        ids.iter().zip(&blocks).filter(|(id, _)| !stored.contains(*id)).collect();
    let new_bytes = missing.values().map(|block| block.length()).sum();

    let bar = &ProgressBar::new(new_bytes).with_style(ProgressStyle::with_template(
        "{bar:40} {binary_bytes} of {binary_total_bytes} sent",
    )?);

    // After a failure, let the blocks on their way arrive, so that none is staged after the upload
    // is discarded.
    let failure = OnceLock::new();
    let unsent = stream::iter(missing.into_iter().take_while(|_| failure.get().is_none()));
    let put = async |id: &str, block: &Block<'_>| {
        client.put_block(container, working, id, block.read(scan)?).await
    };
    let sent =
        unsent.for_each_concurrent(AT_ONCE, async |(id, block)| match put(id, block).await {
            Ok(()) => bar.inc(block.length()),
            Err(error) => _ = failure.set(error),
        });
    sent.await;
    bar.finish_and_clear();

    if let Some(error) = failure.into_inner() {
        if code_of(&error) == OVER_THE_LIMIT {
            // Drop the staged blocks, which would take the room that results need. If this fails,
            // the cluster drops them later.
            let _ = client.put_blob(container, working, Vec::new()).await;
        }
        return Err(error);
    }

    let version = client.commit_blocks(container, working, &ids, &[]).await?;
    client.copy_version((container, working), (container, &id), Some(&version)).await?;
    Ok(Sent { id, bytes, new_bytes })
}

/// Fetches only the index of a stored tree (packed folder), given the tree's length.
pub async fn index_in(
    client: &Client,
    (container, name): (&str, &str),
    length: u64,
) -> anyhow::Result<Index> {
    let last = async |count: u64| {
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

        let size = u64::from_le_bytes(*bytes.last_chunk().context("the blob is no tree")?);
        bytes.truncate(bytes.len() - 8);
        anyhow::Ok((bytes, size.min(BYTES_MAX)))
    };

    Ok(Index::decode(&last(last(8).await?.1 + 8).await?.0)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_keeps_changing_is_sent_in_small_blocks() {
        let found = fs::metadata(".").unwrap();
        let file = |name: String, length| {
            let hash = blake3::hash(name.as_bytes()).into();
            Entry::new(name.into_bytes(), Content::File { hash, length }, &found)
        };
        let mut index = Index::default();
        index.entries.extend((0..1_000).map(|number| file(format!("data-{number}"), 20_000)));

        for place in (100..1_000).step_by(200) {
            let mut stored: BTreeSet<_> = blocks(&index, &[]).iter().map(Block::id).collect();
            for round in 0..3 {
                index.entries.insert(place, file(format!("result-{place}-{round}"), 10));
                let all = split_changed(blocks(&index, &[]), &stored);
                let new: u64 = all
                    .iter()
                    .filter(|block| !stored.contains(&block.id()))
                    .map(Block::length)
                    .sum();

                assert_eq!(all.iter().map(Block::length).sum::<u64>(), index.length());
                assert!(round == 0 || new <= 2 * SPLIT_MEAN, "{new} bytes at {place}");
                stored = all.iter().map(Block::id).collect();
            }
        }
    }
}
