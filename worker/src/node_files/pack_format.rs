//! A pack: an archive file that holds the small directories of a few hundred tasks, in one slot per
//! task.
//!
//! ```text
//! slot   size u32 │ length of the task's id u8 │ id │
//!        length of the body u32 │ check │ body │ zeros
//! ```
//! A slot is changed and erased in place, which works on a full disk as well. An erased one keeps
//! only its size.

use lote_keeper::journal::checksum;
use lote_types::protocol::codec;
use lote_types::protocol::files::NodeFileProperties;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const VERSION: u8 = 1;
const SIZE_BYTES: usize = 4;
/// The maximum size of one task's entry (slot) in a pack; a larger entry is corrupt. Several times
/// the size limit for packing.
const SLOT_BYTES_MAX: u32 = 256 * 1024;

/// A task's directory, or a file or directory in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedItem {
    /// The item's path relative to the task's directory; empty for that directory itself.
    pub name: String,
    pub properties: NodeFileProperties,
    pub content: Vec<u8>,
}

/// The position of a task in its pack, after the size field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackSlot {
    offset: u32,
    size: u32,
}

fn encode(task: &str, items: &[PackedItem]) -> io::Result<Vec<u8>> {
    let body = codec::encode(VERSION, &items).map_err(io::Error::other)?;
    let id_length = u8::try_from(task.len()).map_err(io::Error::other)?;
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    Ok([&[id_length], task.as_bytes(), &length.to_le_bytes(), &checksum(&body), &body].concat())
}

/// Splits a slot into its task id and the remaining bytes.
fn split_id(slot: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = slot.split_first()?;
    let (id, rest) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(id).ok()?, rest))
}

fn decode(rest: &[u8]) -> Option<Vec<PackedItem>> {
    let (length, rest) = rest.split_first_chunk()?;
    let (expected, rest) = rest.split_first_chunk()?;
    let body = rest
        .get(..u32::from_le_bytes(*length) as usize)
        .filter(|body| checksum(body) == *expected)?;
    codec::decode(VERSION, body, u64::from(SLOT_BYTES_MAX)).ok()
}

/// Adds a task to the bytes of a new pack.
pub fn append(pack: &mut Vec<u8>, task: &str, items: &[PackedItem]) -> io::Result<PackSlot> {
    let bytes = encode(task, items)?;
    let size = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    pack.extend_from_slice(&size.to_le_bytes());
    let offset = u32::try_from(pack.len()).map_err(io::Error::other)?;
    pack.extend_from_slice(&bytes);
    Ok(PackSlot { offset, size })
}

/// Lists the tasks in a pack. If a crash truncated the pack, the list ends there.
pub fn tasks(pack: &File) -> io::Result<Vec<(SmolStr, PackSlot)>> {
    let length = u32::try_from(pack.metadata()?.len()).map_err(io::Error::other)?;
    let mut slots = Vec::new();
    let mut offset = 0;
    let mut head = [0; SIZE_BYTES + 1 + u8::MAX as usize];

    loop {
        let read = pack.read_at(&mut head, u64::from(offset))?;
        let Some((size, rest)) = head[..read].split_first_chunk::<SIZE_BYTES>() else {
            return Ok(slots);
        };

        let slot = PackSlot { offset: offset + SIZE_BYTES as u32, size: u32::from_le_bytes(*size) };
        if !(1..=SLOT_BYTES_MAX.min(length.saturating_sub(slot.offset))).contains(&slot.size) {
            return Ok(slots);
        }

        slots.extend(
            split_id(rest).filter(|(id, _)| !id.is_empty()).map(|(id, _)| (id.into(), slot)),
        );
        offset = slot.offset + slot.size;
    }
}

impl PackSlot {
    pub fn read(self, pack: &File, task: &str) -> io::Result<Vec<PackedItem>> {
        let mut bytes = vec![0; self.size as usize];
        pack.read_exact_at(&mut bytes, u64::from(self.offset))?;
        let items =
            split_id(&bytes).filter(|(id, _)| *id == task).and_then(|(_, rest)| decode(rest));
        items.ok_or_else(|| {
            io::Error::other(format!("the archive with the files of task `{task}` is damaged"))
        })
    }

    /// Rewrites the slot with only these items. An empty list erases the task.
    pub fn rewrite(self, pack: &File, task: &str, items: &[PackedItem]) -> io::Result<()> {
        let mut bytes = if items.is_empty() { Vec::new() } else { encode(task, items)? };
        bytes.resize(self.size as usize, 0);
        pack.write_all_at(&bytes, u64::from(self.offset))
    }
}
