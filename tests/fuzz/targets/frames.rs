//! The units on a swarm stream: a unit that is read has exactly the expected length, however much
//! its frame claims to hold, and is forwarded as it came.
#![no_main]

use bytes::Bytes;
use futures::executor::block_on;
use libfuzzer_sys::fuzz_target;
use lote_fuzz::bounded;
use lote_shared::chunks::UNIT;
use lote_shared::chunks::wire_unit::{UnitEncoding, UnitReader, WireUnit, compress};

fn encode(unit: &WireUnit) -> Vec<u8> {
    let mut wire = Vec::new();
    unit.encode(UnitEncoding::Compressed, &mut wire);
    wire
}

/// Reads units of this length until the stream ends or is refused.
fn read_all(mut wire: &[u8], length: usize) -> Vec<WireUnit> {
    let mut reader = UnitReader::default();
    let mut units = Vec::new();
    while units.len() < 16 {
        let before = wire;
        let Ok(read) = block_on(reader.read(&mut wire, length)) else { break };
        let Some(unit) = read else { continue };

        assert_eq!(unit.bytes.len(), length);
        assert_eq!(encode(&unit), before[..before.len() - wire.len()]);
        units.push(unit);
    }
    units
}

fuzz_target!(|input: &[u8]| {
    let Some((header, rest)) = input.split_first_chunk::<2>() else { return };
    let header = usize::from(u16::from_le_bytes(*header));
    bounded(input.len(), || read_all(rest, header + 1));

    // Few random inputs are frames, so also make one of the input, and damage it.
    let bytes = Bytes::copy_from_slice(&rest[..rest.len().min(UNIT)]);
    let mut units = [WireUnit::plain(bytes.clone())];
    compress(&mut units);

    let mut wire = encode(&units[0]);
    assert_eq!(read_all(&wire, bytes.len()), units);

    let position = header % wire.len();
    wire[position] ^= rest.first().copied().unwrap_or(1);
    bounded(input.len(), || read_all(&wire, bytes.len()));
});
