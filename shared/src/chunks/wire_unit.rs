//! One unit of a chunk on a swarm stream, plain or compressed (`protocol::swarm`).
//!
//! Each unit is compressed alone, so that a host can verify it and forward it at once. A frame is
//! decoded before its hash can be checked, so the reader trusts nothing in it: the frame must be
//! shorter than its unit, and is decoded into a buffer of the unit's length.

use bytes::Bytes;
use lote_types::protocol::swarm::{COMPRESSED_UNIT_FOLLOWS, KEEP_ALIVE, UNIT_FOLLOWS};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt};
use zstd::bulk::{Compressor, Decompressor};

/// The fastest of zstd's regular levels. It takes less CPU time than it saves in encryption.
const COMPRESSION_LEVEL: i32 = 1;
/// The size of the length that precedes a frame, in bytes.
const FRAME_LENGTH_BYTES: usize = size_of::<u16>();

/// How the units on a stream may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnitEncoding {
    Plain,
    /// Compressed if that is shorter.
    Compressed,
}

/// The bytes of a unit, and their compressed form if there is one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WireUnit {
    pub bytes: Bytes,
    /// A zstd frame that is shorter than `bytes`.
    frame: Option<Bytes>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// No correct peer sends such bytes.
    #[error("{0}")]
    Malformed(&'static str),
}

impl WireUnit {
    pub fn plain(bytes: Bytes) -> WireUnit {
        WireUnit { bytes, frame: None }
    }

    /// The number of bytes that the unit's shorter form takes on a stream, without its header.
    pub(crate) fn wire_length(&self) -> usize {
        self.frame.as_ref().map_or(self.bytes.len(), Bytes::len)
    }

    /// Appends the unit with its header to `out`.
    pub fn encode(&self, encoding: UnitEncoding, out: &mut Vec<u8>) {
        if encoding == UnitEncoding::Compressed
            && let Some(frame) = &self.frame
            && let Ok(length) = u16::try_from(frame.len())
        {
            out.push(COMPRESSED_UNIT_FOLLOWS);
            out.extend_from_slice(&length.to_be_bytes());
            out.extend_from_slice(frame);
        } else {
            out.push(UNIT_FOLLOWS);
            out.extend_from_slice(&self.bytes);
        }
    }
}

/// Compresses each unit that gets shorter by it. This takes milliseconds for a chunk, so it does
/// not belong on a thread of the runtime.
pub fn compress(units: &mut [WireUnit]) {
    // Without a compressor the units are sent plain.
    let Ok(mut compressor) = Compressor::new(COMPRESSION_LEVEL) else { return };

    let mut buffer = Vec::new();
    for unit in units {
        // Compression fails if the frame does not fit, which is the case if it saves nothing.
        buffer.resize(unit.bytes.len().saturating_sub(FRAME_LENGTH_BYTES + 1), 0);
        let compressed = compressor.compress_to_buffer(&unit.bytes, buffer.as_mut_slice());
        unit.frame = compressed.ok().map(|length| Bytes::copy_from_slice(&buffer[..length]));
    }
}

/// Reads the units of one stream.
#[derive(Default)]
pub struct UnitReader {
    decompressor: Decompressor<'static>,
}

impl fmt::Debug for UnitReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnitReader").finish_non_exhaustive()
    }
}

impl UnitReader {
    /// Reads a unit of exactly `length` bytes; `None` for a keep-alive. The caller must still check
    /// the unit's hash.
    pub async fn read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> Result<Option<WireUnit>, Error> {
        match stream.read_u8().await? {
            KEEP_ALIVE => Ok(None),
            UNIT_FOLLOWS => Ok(Some(WireUnit::plain(read_bytes(stream, length).await?))),
            COMPRESSED_UNIT_FOLLOWS => {
                let frame_length = usize::from(stream.read_u16().await?);
                if frame_length >= length {
                    return Err(Error::Malformed(
                        "a compressed block is not smaller than its uncompressed data",
                    ));
                }

                let frame = read_bytes(stream, frame_length).await?;
                let bytes = self.decompress(&frame, length)?;
                Ok(Some(WireUnit { bytes, frame: Some(frame) }))
            }
            _ => Err(Error::Malformed("a block has an invalid header")),
        }
    }

    fn decompress(&mut self, frame: &[u8], length: usize) -> Result<Bytes, Error> {
        // zstd fills the vector's capacity at most, and needs no window of its own for that.
        let mut bytes = Vec::with_capacity(length);
        match self.decompressor.decompress_to_buffer(frame, &mut bytes) {
            Ok(decoded) if decoded == length => Ok(Bytes::from(bytes)),
            Ok(_) => Err(Error::Malformed("a compressed block has the wrong length")),
            Err(_) => Err(Error::Malformed("a compressed block cannot be decoded")),
        }
    }
}

async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(length);
    let mut stream = stream.take(length as u64);
    while bytes.len() < length {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    Ok(Bytes::from(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunks::UNIT;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};

    fn text(length: usize) -> Vec<u8> {
        (0_u32..).flat_map(|line| format!("line {line}\n").into_bytes()).take(length).collect()
    }

    fn encoded(bytes: &[u8], encoding: UnitEncoding) -> Vec<u8> {
        let mut units = [WireUnit::plain(Bytes::copy_from_slice(bytes))];
        compress(&mut units);

        let mut wire = Vec::new();
        units[0].encode(encoding, &mut wire);
        wire
    }

    fn read(mut wire: &[u8], length: usize) -> Result<Option<WireUnit>, Error> {
        futures::executor::block_on(UnitReader::default().read(&mut wire, length))
    }

    /// The frame of these bytes with its header, whatever their length.
    fn framed(bytes: &[u8]) -> Vec<u8> {
        let frame = zstd::bulk::compress(bytes, COMPRESSION_LEVEL).unwrap();
        let length = u16::try_from(frame.len()).unwrap().to_be_bytes();
        [&[COMPRESSED_UNIT_FOLLOWS], &length[..], &frame].concat()
    }

    #[test]
    fn a_unit_travels_in_its_shorter_form_and_is_forwarded_as_it_came() {
        let mut random = vec![0; UNIT];
        StdRng::seed_from_u64(1).fill(&mut random[..]);
        let cases = [
            (text(UNIT), UnitEncoding::Compressed, COMPRESSED_UNIT_FOLLOWS),
            (vec![0; UNIT], UnitEncoding::Compressed, COMPRESSED_UNIT_FOLLOWS),
            (text(UNIT), UnitEncoding::Plain, UNIT_FOLLOWS),
            (random, UnitEncoding::Compressed, UNIT_FOLLOWS),
            (text(1), UnitEncoding::Compressed, UNIT_FOLLOWS),
            (Vec::new(), UnitEncoding::Compressed, UNIT_FOLLOWS),
        ];

        for (bytes, encoding, marker) in cases {
            let wire = encoded(&bytes, encoding);
            assert_eq!(wire[0], marker);
            assert!(wire.len() <= 1 + bytes.len());

            let unit = read(&wire, bytes.len()).unwrap().unwrap();
            assert_eq!(unit.bytes, bytes);

            let mut forwarded = Vec::new();
            unit.encode(UnitEncoding::Compressed, &mut forwarded);
            assert_eq!(forwarded, wire);

            let mut for_older_host = Vec::new();
            unit.encode(UnitEncoding::Plain, &mut for_older_host);
            assert_eq!(for_older_host, [&[UNIT_FOLLOWS], &bytes[..]].concat());
        }
    }

    #[test]
    fn a_frame_that_is_not_exactly_its_unit_is_refused() {
        let cases = [
            (framed(&vec![0; 64 << 20]), UNIT, "a compressed block cannot be decoded"),
            (framed(&text(UNIT)), UNIT - 1, "a compressed block cannot be decoded"),
            (framed(&text(UNIT - 1)), UNIT, "a compressed block has the wrong length"),
            (framed(b"short"), 5, "a compressed block is not smaller than its uncompressed data"),
            (vec![3], UNIT, "a block has an invalid header"),
        ];
        for (wire, length, reason) in cases {
            assert_eq!(read(&wire, length).unwrap_err().to_string(), reason);
        }

        assert!(matches!(read(&[KEEP_ALIVE], UNIT), Ok(None)));
        assert!(matches!(read(&framed(&text(UNIT))[..100], UNIT), Err(Error::Io(_))));
    }

    /// A short, seeded relative of the fuzz target `frames`.
    #[test]
    fn a_damaged_frame_yields_no_other_length_and_does_not_harm_the_next_one() {
        let mut random = StdRng::seed_from_u64(2);
        let mut reader = UnitReader::default();
        let mut read =
            |mut wire: &[u8], length| futures::executor::block_on(reader.read(&mut wire, length));

        let mut refused = 0;
        for length in [100, 3_000, UNIT] {
            let bytes = text(length);
            let intact = framed(&bytes);
            for _ in 0..1_000 {
                let mut damaged = intact.clone();
                for _ in 0..random.random_range(1..=4) {
                    // The headers of the frame and of its first block decide the most.
                    let end = if random.random() { intact.len().min(32) } else { intact.len() };
                    damaged[random.random_range(1..end)] = random.random();
                }

                match read(&damaged, length) {
                    Ok(unit) => assert_eq!(unit.unwrap().bytes.len(), length),
                    Err(_) => refused += 1,
                }
            }
            assert_eq!(read(&intact, length).unwrap().unwrap().bytes, bytes);
        }
        assert!(refused > 1_000, "only {refused} damaged frames were refused");
    }
}
