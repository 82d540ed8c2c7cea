//! Structured bodies: content in segments, each with its CRC-64, followed by a CRC-64 of the whole
//! content. Pure.
//!
//! ```text
//!   1 version · 8 length of the message · 2 properties · 2 number of segments
//!   for each: 2 number, from 1 · 8 length · content · 8 CRC-64
//!   8 CRC-64 of the content
//! ```
//! All numbers have their lowest byte first.

use super::error::{Code, Error};
use bytes::{Buf, Bytes};
use crc64fast_nvme::Digest;

/// The header with which a client sends or requests a structured body.
pub const HEADER: &str = "x-ms-structured-body";
/// The only valid value of `HEADER`.
pub const VALUE: &str = "XSM/1.0; properties=crc64";
/// The header that gives the length of the content in a structured body.
pub const LENGTH_HEADER: &str = "x-ms-structured-content-length";

const VERSION: u8 = 1;
const CRC64_PROPERTY: u16 = 1;
const MESSAGE_HEADER_BYTES: usize = 13;
const SEGMENT_HEADER_BYTES: usize = 10;
const CHECKSUM_BYTES: usize = 8;
/// Content bytes per segment when encoding.
const SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// The element that the decoder expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedElement {
    MessageHeader,
    SegmentHeader,
    /// Segment content, with the number of remaining bytes.
    Content(u64),
    SegmentChecksum,
    MessageChecksum,
    Nothing,
}

/// Decodes a structured body and verifies its checksums.
pub struct Decoder {
    expected: ExpectedElement,
    /// The bytes of a header or checksum that has arrived only in part.
    partial: Vec<u8>,
    /// The message's length according to its header.
    length: u64,
    /// The number of bytes received.
    received: u64,
    segment_count: u16,
    segment_number: u16,
    segment_crc: Digest,
    message_crc: Digest,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder {
            expected: ExpectedElement::MessageHeader,
            partial: Vec::new(),
            length: 0,
            received: 0,
            segment_count: 0,
            segment_number: 0,
            segment_crc: Digest::new(),
            message_crc: Digest::new(),
        }
    }
}

impl Decoder {
    /// Decodes the next bytes of the body. A segment's content is returned before its checksum is
    /// verified.
    pub fn push(&mut self, mut bytes: Bytes) -> Result<Vec<Bytes>, Error> {
        self.received = self.received.saturating_add(bytes.len() as u64);

        let mut content = Vec::new();
        while !bytes.is_empty() {
            let element_length = match self.expected {
                ExpectedElement::Content(remaining) => {
                    let length = usize::try_from(remaining)
                        .map_or(bytes.len(), |remaining| remaining.min(bytes.len()));
                    let piece = bytes.split_to(length);
                    self.segment_crc.write(&piece);
                    self.message_crc.write(&piece);
                    self.expect_content(remaining - length as u64);
                    content.push(piece);
                    continue;
                }
                ExpectedElement::MessageHeader => MESSAGE_HEADER_BYTES,
                ExpectedElement::SegmentHeader => SEGMENT_HEADER_BYTES,
                ExpectedElement::SegmentChecksum | ExpectedElement::MessageChecksum => {
                    CHECKSUM_BYTES
                }
                ExpectedElement::Nothing => {
                    return Err(malformed("extra data follows the end of the message"));
                }
            };

            let missing = element_length - self.partial.len();
            self.partial.extend_from_slice(&bytes.split_to(missing.min(bytes.len())));
            if self.partial.len() == element_length {
                let element = std::mem::take(&mut self.partial);
                self.read_element(&element)?;
            }
        }

        Ok(content)
    }

    fn read_element(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        match self.expected {
            ExpectedElement::MessageHeader => {
                let version = bytes.get_u8();
                self.length = bytes.get_u64_le();
                let properties = bytes.get_u16_le();
                self.segment_count = bytes.get_u16_le();
                if version != VERSION || properties != CRC64_PROPERTY {
                    return Err(malformed("its version or properties are not supported"));
                }

                self.expected = if self.segment_count == 0 {
                    ExpectedElement::MessageChecksum
                } else {
                    ExpectedElement::SegmentHeader
                };
            }
            ExpectedElement::SegmentHeader => {
                self.segment_number = self.segment_number.wrapping_add(1);
                if bytes.get_u16_le() != self.segment_number {
                    return Err(malformed("its segments are not in order"));
                }
                self.segment_crc = Digest::new();
                self.expect_content(bytes.get_u64_le());
            }
            ExpectedElement::SegmentChecksum => {
                check_crc(&self.segment_crc, bytes.get_u64_le())?;
                self.expected = if self.segment_number == self.segment_count {
                    ExpectedElement::MessageChecksum
                } else {
                    ExpectedElement::SegmentHeader
                };
            }
            ExpectedElement::MessageChecksum => {
                check_crc(&self.message_crc, bytes.get_u64_le())?;
                self.expected = ExpectedElement::Nothing;
            }
            ExpectedElement::Content(_) | ExpectedElement::Nothing => {}
        }

        Ok(())
    }

    fn expect_content(&mut self, remaining: u64) {
        self.expected = if remaining == 0 {
            ExpectedElement::SegmentChecksum
        } else {
            ExpectedElement::Content(remaining)
        };
    }

    /// Fails unless the whole body has arrived.
    pub fn end(&self) -> Result<(), Error> {
        if self.expected == ExpectedElement::Nothing && self.length == self.received {
            Ok(())
        } else {
            Err(malformed("its length differs from the declared length"))
        }
    }
}

fn check_crc(digest: &Digest, expected: u64) -> Result<(), Error> {
    if digest.sum64() == expected { Ok(()) } else { Err(Code::Crc64Mismatch.into()) }
}

fn malformed(reason: &str) -> Error {
    Error::new(Code::InvalidInput).because(format!("The structured body is not valid: {reason}."))
}

/// Puts content of a known length into a structured body.
pub struct Encoder {
    length: u64,
    segment_length: u64,
    segment_count: u16,
    segment_number: u16,
    /// The remaining content bytes in this segment.
    remaining_in_segment: u64,
    /// The remaining content bytes in all segments.
    remaining: u64,
    segment_crc: Digest,
    message_crc: Digest,
}

impl Encoder {
    pub fn new(length: u64) -> Encoder {
        // Very long content gets longer segments, because the segment count must fit into 16 bits.
        let segment_length = SEGMENT_BYTES.max(length.div_ceil(u64::from(u16::MAX)));
        let segment_count = length.div_ceil(segment_length).max(1) as u16;
        Encoder {
            length,
            segment_length,
            segment_count,
            segment_number: 0,
            remaining_in_segment: 0,
            remaining: length,
            segment_crc: Digest::new(),
            message_crc: Digest::new(),
        }
    }

    /// Length of the body.
    pub(crate) fn encoded_length(&self) -> u64 {
        (MESSAGE_HEADER_BYTES + CHECKSUM_BYTES) as u64
            + u64::from(self.segment_count) * (SEGMENT_HEADER_BYTES + CHECKSUM_BYTES) as u64
            + self.length
    }

    /// Returns the bytes that precede the content, or the whole body if the content is empty.
    pub fn begin(&mut self) -> Vec<Bytes> {
        let mut header = vec![VERSION];
        header.extend(self.encoded_length().to_le_bytes());
        header.extend(CRC64_PROPERTY.to_le_bytes());
        header.extend(self.segment_count.to_le_bytes());

        self.begin_segment(&mut header);
        if self.remaining == 0 {
            self.end_segment(&mut header);
        }
        vec![header.into()]
    }

    /// Encodes the next bytes of the content.
    pub fn push(&mut self, mut bytes: Bytes) -> Vec<Bytes> {
        let mut body = Vec::new();
        while !bytes.is_empty() && self.remaining_in_segment > 0 {
            let length = usize::try_from(self.remaining_in_segment)
                .map_or(bytes.len(), |n| n.min(bytes.len()));
            let piece = bytes.split_to(length);
            self.segment_crc.write(&piece);
            self.message_crc.write(&piece);
            self.remaining_in_segment -= length as u64;
            self.remaining -= length as u64;
            body.push(piece);

            if self.remaining_in_segment == 0 {
                let mut framing = Vec::new();
                self.end_segment(&mut framing);
                body.push(framing.into());
            }
        }

        body
    }

    fn begin_segment(&mut self, output: &mut Vec<u8>) {
        self.segment_number += 1;
        self.segment_crc = Digest::new();
        self.remaining_in_segment = self.remaining.min(self.segment_length);
        output.extend(self.segment_number.to_le_bytes());
        output.extend(self.remaining_in_segment.to_le_bytes());
    }

    fn end_segment(&mut self, output: &mut Vec<u8>) {
        output.extend(self.segment_crc.sum64().to_le_bytes());
        if self.remaining == 0 {
            output.extend(self.message_crc.sum64().to_le_bytes());
        } else {
            self.begin_segment(output);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode(content: &[u8], cut: usize) -> Vec<u8> {
        let mut encoder = Encoder::new(content.len() as u64);
        let length = encoder.encoded_length();
        let mut body: Vec<u8> = encoder.begin().concat();
        for piece in content.chunks(cut.max(1)) {
            body.extend(encoder.push(Bytes::copy_from_slice(piece)).concat());
        }
        assert_eq!(body.len() as u64, length);
        body
    }

    fn decode(body: &[u8], cut: usize) -> Result<Vec<u8>, Error> {
        let mut decoder = Decoder::default();
        let mut content = Vec::new();
        for piece in body.chunks(cut.max(1)) {
            content.extend(decoder.push(Bytes::copy_from_slice(piece))?.concat());
        }
        decoder.end().map(|()| content)
    }

    #[test]
    fn bytes_of_a_short_message() {
        let sum = "8898790a86148bae";
        let hex = hex::encode(encode(b"123456789", 4));
        let content = "313233343536373839";
        let head = format!("01{}01000100", "3000000000000000");
        assert_eq!(hex, format!("{head}01000900000000000000{content}{sum}{sum}"));
        assert_eq!(decode(&encode(b"", 1), 3).unwrap(), b"");
    }

    #[test]
    fn long_content_has_several_segments() {
        let content: Vec<u8> = (0..9_000_000_u32).map(|n| (n % 253) as u8).collect();
        let body = encode(&content, 1_000_003);
        assert_eq!(
            body.len(),
            content.len()
                + MESSAGE_HEADER_BYTES
                + 3 * (SEGMENT_HEADER_BYTES + CHECKSUM_BYTES)
                + CHECKSUM_BYTES
        );
        assert!(decode(&body, 65_537).unwrap() == content);
        assert_eq!(Encoder::new(1 << 50).segment_count, u16::MAX);
    }

    #[test]
    fn damage_is_found() {
        let body = encode(b"123456789", 9);
        for at in 0..body.len() {
            let mut damaged = body.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged, 7).is_err(), "at {at}");
            assert!(decode(&body[..at], 7).is_err(), "cut at {at}");
        }
        assert_eq!(
            decode(&[body.as_slice(), b"x"].concat(), 5).unwrap_err().code,
            Code::InvalidInput
        );
        let mut damaged = body;
        damaged[25] ^= 1;
        assert_eq!(decode(&damaged, 100).unwrap_err().code, Code::Crc64Mismatch);
    }

    proptest! {
        #[test]
        fn nonsense_is_refused_or_read(
            body in proptest::collection::vec(any::<u8>(), 0..200),
            cut in 1..50_usize,
        ) {
            let _ = decode(&body, cut);
        }
    }
}
