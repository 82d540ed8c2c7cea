//! Stored records: a decoded record survives a round trip, and false length fields in the input do
//! no harm.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use lote_coordinator::replication::Payload;
use lote_coordinator::replication::data_dir::log::record;
use lote_core::state::cluster_version::NEWEST;
use lote_core::state::{Cluster, Command};
use lote_fuzz::bounded;
use lote_shared::chunks::{chunk_lists::ChunkListNode, file_trailer::Seal};
use lote_types::content::{ChunkId, ChunkPosition};

const READERS: [fn(&[u8]); 6] = [command, payload, record_of_log, node, seal, row];

fuzz_target!(|input: &[u8]| {
    if let Some((kind, bytes)) = input.split_first() {
        READERS[usize::from(*kind) % READERS.len()](bytes);
    }
});

fn command(bytes: &[u8]) {
    // 1 is the codec's format byte. The input's first byte chooses the version: that of the
    // releases, or the current one.
    let row = [&[1], bytes].concat();
    let Ok(command) = bounded(bytes.len(), || Command::decode(&row)) else { return };
    let written = command.encode(NEWEST).expect("what was read can be written");
    assert_eq!(Command::decode(&written).expect("what was written can be read"), command);
}

fn payload(bytes: &[u8]) {
    let payload = Payload::from_bytes(Bytes::copy_from_slice(bytes));
    let Ok(content) = bounded(bytes.len(), || payload.decode(5)) else { return };
    assert_eq!(payload.now().expect("its head was read"), content.now);
    let commands: Vec<Vec<u8>> = content
        .commands
        .iter()
        .map(|command| command.encode(NEWEST).expect("what was read can be written"))
        .collect();
    let again = Payload::new(content.now, commands.iter().map(Vec::as_slice)).decode(5);
    assert_eq!(again.expect("what was written can be read").commands, content.commands);
}

/// Wraps the bytes in a frame with a correct length and checksum, then decodes the log record.
fn record_of_log(bytes: &[u8]) {
    let content = [&[0; 16], bytes].concat();
    let mut frame = (content.len() as u32).to_le_bytes().to_vec();
    frame.extend(crc32c::crc32c(&content).to_le_bytes());
    frame.extend(content);
    let frame = Bytes::from(frame);
    let mut chain = record::ChainHash::default();
    let Ok((found, size)) = bounded(bytes.len(), || record::decode(&frame, &mut chain)) else {
        return;
    };
    assert_eq!(size, frame.len());
    let mut written = Vec::new();
    record::encode(&found, &mut record::ChainHash::default(), &mut written);
    let again = record::decode(&written.into(), &mut record::ChainHash::default());
    assert_eq!(again.expect("what was written can be read").0, found);
}

fn node(bytes: &[u8]) {
    let lengths = bytes.get(9..).unwrap_or_default().as_chunks::<40>().0.iter();
    let lengths =
        lengths.map(|entry| u64::from_le_bytes(*entry.last_chunk().expect("it is longer")));
    let length = lengths.fold(0, u64::wrapping_add);
    let depth = bytes.get(4).copied().unwrap_or_default();
    if let Ok(node) = bounded(bytes.len(), || ChunkListNode::decode(bytes, depth, length)) {
        assert_eq!(node.encode(), bytes);
    }
}

fn seal(bytes: &[u8]) {
    let Some((id, tail)) = bytes.split_first_chunk() else { return };
    let _ = bounded(bytes.len(), || Seal::decode(ChunkId(*id), tail, tail.len() as u64));
    for position in [ChunkPosition::Whole, ChunkPosition::Part { offset: 1 << 22 }] {
        let (id, seal) = Seal::of(tail, position);
        let file = [tail, &seal.encode()].concat();
        assert_eq!(Seal::decode(id, &file, file.len() as u64), Ok(seal));
    }
}

/// One row of the state: the first byte is the length of its key. A damaged row is an error, never
/// a panic.
fn row(bytes: &[u8]) {
    let Some((length, rest)) = bytes.split_first() else { return };
    let Some((key, value)) = rest.split_at_checked(usize::from(*length)) else { return };
    let _ = bounded(bytes.len(), || Cluster::load([(key.to_vec(), value.to_vec())].into_iter()));
}
