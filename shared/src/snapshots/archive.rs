//! The archive format of a file tree: the files' contents in index order, then the index, then the
//! index's length in eight bytes.
//!
//! The index comes last, so that a writer reads each file once.

use super::index::{BYTES_MAX, EntryContent, TreeEntry, TreeIndex, as_path, invalid};
use crate::chunks::CHUNK;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;

/// The size of the field at the end of an archive that holds the index's length.
pub const INDEX_LENGTH_BYTES: u64 = 8;

/// Returns the archive's trailer (the index and its length), and the tree's id.
pub fn encode_trailer(index: &TreeIndex) -> io::Result<(Vec<u8>, String)> {
    let mut bytes = index.encode()?;
    let id = blake3::hash(&bytes).to_string();
    bytes.extend((bytes.len() as u64).to_le_bytes());
    Ok((bytes, id))
}

/// Returns the position of a tree's index. Reads only the last [`INDEX_LENGTH_BYTES`].
pub fn locate_index(tree: &mut (impl Read + Seek)) -> io::Result<Range<u64>> {
    let end = tree.seek(SeekFrom::End(-INDEX_LENGTH_BYTES.cast_signed()))?;
    let mut length = [0; INDEX_LENGTH_BYTES as usize];
    tree.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);

    let start = end
        .checked_sub(length)
        .filter(|_| length <= BYTES_MAX)
        .ok_or_else(|| invalid("the blob is not an archive of a job's folder"))?;
    Ok(start..end)
}

/// Returns the index and the id of a tree.
pub fn open(tree: &mut (impl Read + Seek)) -> io::Result<(TreeIndex, String)> {
    let Range { start, end } = locate_index(tree)?;

    tree.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    tree.take(end - start).read_to_end(&mut bytes)?;
    let index = TreeIndex::decode(&bytes)?;

    if index.length() == start {
        Ok((index, blake3::hash(&bytes).to_string()))
    } else {
        Err(invalid(
            "the archive of the job's folder is corrupt: its length does not match its index",
        ))
    }
}

/// Copies one file out of a tree, and fails if the file differs from its hash.
pub fn extract(
    tree: &mut (impl Read + Seek),
    (entry, offset): (&TreeEntry, u64),
    output: &mut impl Write,
) -> io::Result<()> {
    tree.seek(SeekFrom::Start(offset))?;
    if Some(EntryContent::copy(tree.take(entry.length()), output)?) == entry.content {
        Ok(())
    } else {
        Err(invalid(format!(
            "the stored copy of {} is corrupt: its checksum does not match",
            as_path(&entry.path).display()
        )))
    }
}

/// Returns the index of a tree that a user has sent; `None` if the blob is no longer the tree with
/// this id.
pub fn open_sent(tree: &mut (impl Read + Seek), id: &str) -> io::Result<Option<TreeIndex>> {
    match open(tree) {
        Ok((index, actual_id)) => Ok((actual_id == id).then_some(index)),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Reads a tree that another process or machine holds, one block of [`CHUNK`] bytes at a time.
pub struct TreeBlockReader<F> {
    /// Returns the block that begins at an offset.
    fetch: F,
    length: u64,
    position: u64,
    block: Option<(u64, Vec<u8>)>,
}

impl<F: FnMut(u64) -> io::Result<Vec<u8>>> TreeBlockReader<F> {
    pub fn new(length: u64, fetch: F) -> TreeBlockReader<F> {
        TreeBlockReader { fetch, length, position: 0, block: None }
    }
}

impl<F: FnMut(u64) -> io::Result<Vec<u8>>> Read for TreeBlockReader<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.length {
            return Ok(0);
        }

        let within = self.position % CHUNK as u64;
        let start = self.position - within;
        let (_, block) = match &mut self.block {
            Some(block) if block.0 == start => block,
            other => other.insert((start, (self.fetch)(start)?)),
        };

        let rest = block.get(within as usize..).filter(|rest| !rest.is_empty());
        let count = rest.ok_or(io::ErrorKind::UnexpectedEof)?.read(out)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl<F> Seek for TreeBlockReader<F> {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        self.position = crate::chunks::read::position_after(target, self.position, self.length)?;
        Ok(self.position)
    }
}
