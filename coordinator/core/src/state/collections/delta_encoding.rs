//! Delta encoding: stores each value as its difference from the previous value.

use smallvec::SmallVec;

/// The bytes of a name or a row.
pub type TextBuffer = SmallVec<[u8; 128]>;

/// The longest run of equal or differing bytes that one header byte can describe.
const RUN_MAX: usize = 15;

/// Writes a variable-length integer; small numbers take one byte.
pub(in crate::state) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a number that [`put_number`] wrote.
pub(in crate::state) fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// Writes `number` as its signed difference from `previous`.
pub(in crate::state) fn put_difference(out: &mut Vec<u8>, previous: u64, number: u64) {
    let difference = number.wrapping_sub(previous).cast_signed();
    put_number(out, ((difference << 1) ^ (difference >> 63)).cast_unsigned());
}

/// The number that [`put_difference`] wrote.
pub(in crate::state) fn take_difference(bytes: &mut &[u8], previous: u64) -> Option<u64> {
    let difference = take_number(bytes)?;
    Some(previous.wrapping_add((difference >> 1) ^ (difference & 1).wrapping_neg()))
}

/// Writes the length of `text`, then alternating runs: a count of bytes that match `previous`, and
/// the differing bytes that follow.
pub fn put_text(out: &mut Vec<u8>, previous: &[u8], text: &[u8]) {
    put_number(out, text.len() as u64);

    let difference =
        |position: usize| text[position] ^ previous.get(position).copied().unwrap_or(0);
    let run_end = |from: usize, are_equal: bool| {
        let limit = text.len().min(from + RUN_MAX);
        (from..limit).find(|position| (difference(*position) == 0) != are_equal).unwrap_or(limit)
    };

    let mut position = 0;
    while position < text.len() {
        let differing_start = run_end(position, true);
        let end = run_end(differing_start, false);
        out.push(((differing_start - position) << 4 | (end - differing_start)) as u8);
        out.extend((differing_start..end).map(difference));
        position = end;
    }
}

/// Reads a text that [`put_text`] wrote. `text` must hold the previous text, and is updated in
/// place.
pub fn take_text(bytes: &mut &[u8], text: &mut TextBuffer) -> Option<()> {
    let length = usize::try_from(take_number(bytes)?).ok();
    let length = length.filter(|length| *length <= bytes.len().saturating_mul(RUN_MAX))?;
    if length != text.len() {
        text.resize(length, 0);
    }

    let text = text.as_mut_slice();
    let mut position = 0;
    while position < length {
        let (header, rest) = bytes.split_first()?;
        let (differences, rest) = rest.split_at_checked(usize::from(header & 15))?;
        position += usize::from(header >> 4);

        let target = text.get_mut(position..position + differences.len())?;
        for position in 0..differences.len() {
            target[position] ^= differences[position];
        }

        position += differences.len();
        *bytes = rest;
    }

    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn texts_and_numbers_come_back(
            texts in proptest::collection::vec("[ab]{0,40}", 0..6),
            number in any::<u64>(),
        ) {
            let mut out = Vec::new();
            let mut previous = "";
            for text in &texts {
                put_text(&mut out, previous.as_bytes(), text.as_bytes());
                put_difference(&mut out, 1 << text.len(), number);
                previous = text;
            }
            let mut bytes = out.as_slice();
            let mut found = TextBuffer::new();
            for text in &texts {
                prop_assert_eq!(take_text(&mut bytes, &mut found), Some(()));
                prop_assert_eq!(found.as_slice(), text.as_bytes());
                prop_assert_eq!(take_difference(&mut bytes, 1 << text.len()), Some(number));
            }
            prop_assert!(bytes.is_empty() && take_text(&mut bytes, &mut found).is_none());
        }
    }
}
