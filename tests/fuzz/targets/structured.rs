//! Structured bodies: the content decodes correctly however the body is split, and an incomplete or
//! damaged body is rejected.
#![no_main]

use bytes::Bytes;
use crc64fast_nvme::Digest;
use libfuzzer_sys::fuzz_target;
use lote_coordinator::api::blob::structured_body::{Decoder, Encoder};
use lote_fuzz::bounded;

fn decoded(body: &[u8], cut: usize) -> Option<Vec<u8>> {
    let mut decoder = Decoder::default();
    let mut content = Vec::new();
    for piece in body.chunks(cut) {
        decoder
            .push(Bytes::copy_from_slice(piece))
            .ok()?
            .iter()
            .for_each(|part| content.extend_from_slice(part));
    }
    decoder.end().ok().map(|()| content)
}

fuzz_target!(|data: &[u8]| {
    let [cut, size, place, change, content @ ..] = data else { return };
    let (cut, size) = (1 + usize::from(*cut), 1 + usize::from(*size));
    let whole = bounded(content.len(), || decoded(content, usize::MAX));
    assert_eq!(whole, decoded(content, cut));

    let mut encoder = Encoder::new(content.len() as u64);
    let parts = encoder
        .begin()
        .into_iter()
        .chain(content.chunks(size).flat_map(|piece| encoder.push(Bytes::copy_from_slice(piece))));
    let written: Vec<u8> = parts.collect::<Vec<Bytes>>().concat();
    let mut body = in_segments(content, size);
    for body in [&written, &body] {
        assert_eq!(bounded(content.len(), || decoded(body, cut)).as_deref(), Some(content));
    }
    let at = (usize::from(*place) * 256 + usize::from(*change)) % body.len();
    body[at] ^= change | 1;
    assert_eq!(decoded(&body, cut), None, "byte {at} was changed");
});

/// Encodes `content` in segments of `size` bytes, since other clients may choose any segment
/// length.
fn in_segments(content: &[u8], size: usize) -> Vec<u8> {
    let sum = |part: &[u8]| {
        let mut digest = Digest::new();
        digest.write(part);
        digest.sum64().to_le_bytes()
    };
    let mut body = Vec::new();
    let mut count = 0_u16;
    for segment in content.chunks(size.max(content.len() / 1_000)) {
        count += 1;
        body.extend(count.to_le_bytes());
        body.extend((segment.len() as u64).to_le_bytes());
        body.extend_from_slice(segment);
        body.extend(sum(segment));
    }
    body.extend(sum(content));
    let mut head = vec![1];
    head.extend((13 + body.len() as u64).to_le_bytes());
    head.extend(1_u16.to_le_bytes());
    head.extend(count.to_le_bytes());
    head.append(&mut body);
    head
}
