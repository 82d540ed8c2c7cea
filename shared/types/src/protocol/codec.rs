//! The only entry point to bincode. It adds a format byte and a schema version, limits the size,
//! and rejects trailing bytes.
//!
//! Everything decoded here came from a network or a disk, so sizes are checked before anything is
//! allocated and every failure is an error value. Persisted enums only grow at the end;
//! golden-bytes tests pin them.

use bincode::Options;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::Cell;
use std::io::{self, Write};

/// Format byte for bincode 1.3 with variable-width integers. A future format would get another
/// byte.
const FORMAT_BINCODE: u8 = 1;

/// Default size limit of a message or record in bytes; a caller may set a lower limit.
pub const LIMIT_DEFAULT: u64 = 16 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the data is {size} bytes long, which exceeds the limit of {limit} bytes")]
    TooLarge { size: u64, limit: u64 },
    #[error("the data is empty")]
    Empty,
    #[error("the data has an unknown format (format byte {0})")]
    UnknownFormat(u8),
    #[error("schema version {found} is not supported; this build reads version {expected}")]
    UnknownVersion { found: u8, expected: u8 },
    #[error("malformed content: {0}")]
    Malformed(#[from] bincode::Error),
}

fn options(limit: u64) -> impl Options {
    bincode::DefaultOptions::new().with_limit(limit)
}

/// Size of the stack buffer in bytes; most encoded values fit into it.
const STACK_BUFFER_BYTES: usize = 512;

/// Encodes with a header of format byte and `version`.
pub fn encode<T: Serialize>(version: u8, value: &T) -> Result<Vec<u8>, Error> {
    // Millions of rows are written, so allocate once per row, with the exact size.
    with_encoded(version, value, <[u8]>::to_vec)
}

/// Calls `consume` with the bytes that [`encode`] would return. Usually allocates nothing.
pub fn with_encoded<T: Serialize, R>(
    version: u8,
    value: &T,
    consume: impl FnOnce(&[u8]) -> R,
) -> Result<R, Error> {
    let mut buffer = StackBuffer { bytes: [0; STACK_BUFFER_BYTES], used: 0 };
    if encode_into(&mut buffer, version, value).is_ok() {
        return Ok(consume(&buffer.bytes[..buffer.used]));
    }

    Ok(consume(&encode_within(version, value, LIMIT_DEFAULT)?))
}

/// Like [`encode`], but with a custom size limit, for large values.
pub fn encode_within<T: Serialize>(version: u8, value: &T, limit: u64) -> Result<Vec<u8>, Error> {
    let mut out = Vec::with_capacity(2 * STACK_BUFFER_BYTES);
    encode_into(&mut out, version, value)?;

    let size = out.len() as u64 - 2;
    if size > limit {
        return Err(Error::TooLarge { size, limit });
    }
    Ok(out)
}

/// A stack buffer for encoding one row. Single-byte writes are common, and it handles them faster
/// than a slice's `Write` does.
struct StackBuffer {
    bytes: [u8; STACK_BUFFER_BYTES],
    used: usize,
}

impl Write for StackBuffer {
    #[inline]
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.write_all(data).map(|()| data.len())
    }

    #[inline]
    fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        let end = self.used + data.len();
        let target = self.bytes.get_mut(self.used..end).ok_or(io::ErrorKind::WriteZero)?;
        match (target, data) {
            ([target], [byte]) => *target = *byte,
            (target, data) => target.copy_from_slice(data),
        }
        self.used = end;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn encode_into<T: Serialize>(
    mut out: impl Write,
    version: u8,
    value: &T,
) -> Result<(), bincode::Error> {
    out.write_all(&[FORMAT_BINCODE, version])?;
    // Set no size limit here: bincode would then traverse the value an extra time to compute its
    // size.
    bincode::DefaultOptions::new().serialize_into(out, value)
}

/// Returns the schema version from the header of bytes that [`encode`] wrote.
pub fn schema_version(bytes: &[u8]) -> Option<u8> {
    bytes.get(1).copied()
}

/// Decodes the output of [`encode`] with the same `version`; refuses anything longer than `limit`.
pub fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8], limit: u64) -> Result<T, Error> {
    let size = bytes.len() as u64;
    if size > limit {
        return Err(Error::TooLarge { size, limit });
    }

    match bytes {
        [] | [_] => Err(Error::Empty),
        [FORMAT_BINCODE, found, body @ ..] => {
            if *found != version {
                return Err(Error::UnknownVersion { found: *found, expected: version });
            }
            Ok(options(limit).deserialize(body)?)
        }
        [other, ..] => Err(Error::UnknownFormat(*other)),
    }
}

/// Decodes a field of a recursive type with a depth limit, for `#[serde(deserialize_with)]`. The
/// size limit does not protect the stack: each level takes only a few bytes.
pub fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    const DEPTH_MAX: u8 = 8;
    thread_local! {
        static DEPTH: Cell<u8> = const { Cell::new(0) };
    }

    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(serde::de::Error::custom(format!(
            "the data is nested more than {DEPTH_MAX} levels deep"
        )));
    }

    DEPTH.set(depth + 1);
    let value = T::deserialize(deserializer);
    DEPTH.set(depth);
    value
}

/// Size in bytes of the big-endian length prefix of each frame.
pub const FRAME_PREFIX_BYTES: usize = 4;

/// A frame of length zero: the sender has ended the stream cleanly.
pub const END_MARK: [u8; FRAME_PREFIX_BYTES] = [0; FRAME_PREFIX_BYTES];

/// Appends a frame: the length, then the output of [`encode`]. On an error `out` is unchanged.
pub fn encode_frame<T: Serialize>(
    out: &mut Vec<u8>,
    version: u8,
    value: &T,
    limit: u32,
) -> Result<(), Error> {
    let start = out.len();
    let body_start = start + FRAME_PREFIX_BYTES;
    out.extend_from_slice(&END_MARK);
    out.extend_from_slice(&[FORMAT_BINCODE, version]);

    // The header takes two bytes of the limit.
    let body_limit = u64::from(limit).saturating_sub(2);
    if let Err(error) = options(body_limit).serialize_into(&mut *out, value) {
        out.truncate(start);
        return Err(match *error {
            bincode::ErrorKind::SizeLimit => {
                let size = options(u64::MAX).serialized_size(value).unwrap_or(u64::MAX);
                Error::TooLarge { size, limit: limit.into() }
            }
            _ => error.into(),
        });
    }

    let length = out.len() - body_start;
    debug_assert!(length <= limit as usize, "bincode kept to its limit");
    out[start..body_start].copy_from_slice(&(length as u32).to_be_bytes());
    Ok(())
}

/// Reads the length of a frame's body from its prefix, and checks it before anything is allocated;
/// `None` is the end mark.
pub fn frame_length(prefix: [u8; FRAME_PREFIX_BYTES], limit: u32) -> Result<Option<usize>, Error> {
    match u32::from_be_bytes(prefix) {
        0 => Ok(None),
        length if length > limit => {
            Err(Error::TooLarge { size: length.into(), limit: limit.into() })
        }
        length => Ok(Some(length as usize)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::host::{HostMessage, LeaderMessage};

    #[test]
    fn round_trip_and_refusals() {
        let bytes = encode(3, &("lote", 7_u64)).unwrap();
        assert_eq!(decode::<(String, u64)>(3, &bytes, 100).unwrap(), ("lote".to_owned(), 7));
        assert!(matches!(
            decode::<(String, u64)>(2, &bytes, 100),
            Err(Error::UnknownVersion { found: 3, expected: 2 })
        ));
        assert!(matches!(decode::<(String, u64)>(3, &bytes, 4), Err(Error::TooLarge { .. })));
        assert!(matches!(decode::<u8>(3, &[9, 3, 0], 100), Err(Error::UnknownFormat(9))));
        assert!(matches!(decode::<u8>(3, &[], 100), Err(Error::Empty)));
        let mut trailing = bytes.clone();
        trailing.push(0);
        assert!(matches!(decode::<(String, u64)>(3, &trailing, 100), Err(Error::Malformed(_))));
        let text = "x".repeat(LIMIT_DEFAULT as usize);
        assert!(matches!(encode(3, &text), Err(Error::TooLarge { limit: LIMIT_DEFAULT, .. })));
    }

    proptest::proptest! {
        /// Prefers small byte values: they are valid variant tags and lengths, so that many of the
        /// random inputs decode.
        #[test]
        fn any_bytes_are_refused_or_read_as_a_message_that_comes_back(
            bytes in proptest::collection::vec(
                proptest::prop_oneof![4 => 0..4_u8, 1 => 0..=u8::MAX],
                0..24,
            ),
        ) {
            for length in 0..=bytes.len() {
                let message = [&[FORMAT_BINCODE, 1], &bytes[..length]].concat();
                comes_back::<HostMessage>(&message);
                comes_back::<LeaderMessage>(&message);
            }
        }
    }

    fn comes_back<T: Serialize + DeserializeOwned>(message: &[u8]) {
        let Ok(read) = decode::<T>(1, message, LIMIT_DEFAULT) else { return };
        let written = encode(1, &read).unwrap();
        assert_eq!(encode(1, &decode::<T>(1, &written, LIMIT_DEFAULT).unwrap()).unwrap(), written);
    }

    #[test]
    fn a_huge_length_prefix_allocates_nothing() {
        // A string that claims 2^60 bytes.
        let mut bytes = vec![FORMAT_BINCODE, 1, 253];
        bytes.extend_from_slice(&(1_u64 << 60).to_le_bytes());
        assert!(matches!(decode::<String>(1, &bytes, 1000), Err(Error::Malformed(_))));
    }

    #[test]
    fn frames_carry_their_length_and_keep_to_the_limit() {
        let mut out = vec![7];
        encode_frame(&mut out, 3, &"abc", 6).unwrap();
        assert_eq!(out, [7, 0, 0, 0, 6, FORMAT_BINCODE, 3, 3, b'a', b'b', b'c']);
        assert_eq!(frame_length([0, 0, 0, 6], 6).unwrap(), Some(6));
        assert_eq!(decode::<String>(3, &out[5..], 6).unwrap(), "abc");

        let error = encode_frame(&mut out, 3, &"abcd", 6).unwrap_err();
        assert!(matches!(error, Error::TooLarge { size: 5, limit: 6 }), "{error}");
        assert_eq!(out.len(), 11, "a refused message leaves nothing behind");
        assert!(matches!(
            frame_length([0, 0, 0, 7], 6),
            Err(Error::TooLarge { size: 7, limit: 6 })
        ));
        assert!(matches!(frame_length([255; 4], 6), Err(Error::TooLarge { .. })));
        assert_eq!(frame_length(END_MARK, 6).unwrap(), None);
    }
}
