//! The payload of one log entry: the leader's time and a batch of commands. Byte layout,
//! little-endian:
//!
//! ```text
//! 1 u8 │ now u64 │            count u32 │ count × (length u32 │ command)
//! 2 u8 │ now u64 │ term u64 │ count u32 │ count × (length u32 │ command)
//! ```
//! The second form is written if some commands are *fenced*: proposed by the leader of one term and
//! valid in no other term ([`Engine::in_term`]). The top bit of a command's length marks it as
//! fenced. The code that hands an entry to Raft cannot know which term the entry will get, since
//! the same member may be re-elected at that moment. So the payload carries the term, and every
//! member compares it with the entry's term when it applies the entry.
//!
//! [`Engine::in_term`]: crate::engine::Engine::in_term

use bytes::{BufMut, Bytes, BytesMut};
use lote_core::state::{Command, Refusal, RefusalCode, Reply};
use lote_types::model::Timestamp;
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};
use std::fmt;

const VERSION_PLAIN: u8 = 1;
const VERSION_FENCED: u8 = 2;
/// Set in a command's length field if the command is valid in only one term (fenced). No command is
/// long enough to need this bit.
const FENCED_BIT: u32 = 1 << 31;

/// Why an entry's payload cannot be understood.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the entry's payload has the unsupported format version {0}")]
    Version(u8),
    #[error("the entry's payload is truncated")]
    Short,
    #[error("the entry's payload has {0} extra bytes at the end")]
    Trailing(usize),
    #[error("command {number} in the entry cannot be decoded: {why}")]
    Command { number: usize, why: codec::Error },
    #[error("command {0} in the entry requires a leader's term number, but the entry has none")]
    NoTerm(usize),
}

/// The encoded payload of one entry.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(Bytes);

/// A payload, decoded for the term of the log entry that holds it.
#[derive(Debug, PartialEq, Eq)]
pub struct DecodedPayload {
    pub now: Timestamp,
    /// The commands to apply, in order.
    pub commands: Vec<Command>,
    /// For each command of the payload, in order: whether it is included in `commands`.
    is_included: Vec<bool>,
}

impl DecodedPayload {
    /// Returns a reply for every command: from `applied`, or a refusal for a skipped command.
    /// `None` if `applied` has the wrong length.
    pub fn merge_replies(&self, applied: Vec<Reply>) -> Option<Vec<Reply>> {
        if applied.len() != self.commands.len() {
            return None;
        }

        let mut applied = applied.into_iter();
        let refusal = || Refusal::new(RefusalCode::OtherTerm);
        let answer =
            |is_included: &bool| if *is_included { applied.next() } else { Some(Err(refusal())) };
        self.is_included.iter().map(answer).collect()
    }
}

impl Payload {
    /// Builds a payload from encoded `commands` that are valid in any term.
    pub fn new<'a>(now: Timestamp, commands: impl ExactSizeIterator<Item = &'a [u8]>) -> Payload {
        Payload::fenced(now, None, commands.map(|command| (command, false)))
    }

    /// Builds a payload from encoded commands, each with a flag for "valid in `term` only". Without
    /// a term no flag may be set.
    pub fn fenced<'a>(
        now: Timestamp,
        term: Option<u64>,
        commands: impl ExactSizeIterator<Item = (&'a [u8], bool)>,
    ) -> Payload {
        let mut out = BytesMut::new();
        out.put_u8(if term.is_some() { VERSION_FENCED } else { VERSION_PLAIN });
        out.put_u64_le(now.0);
        if let Some(term) = term {
            out.put_u64_le(term);
        }

        out.put_u32_le(commands.len() as u32);
        for (command, is_fenced) in commands {
            debug_assert!(!is_fenced || term.is_some(), "a fenced command names its term");
            out.put_u32_le(command.len() as u32 | if is_fenced { FENCED_BIT } else { 0 });
            out.put_slice(command);
        }
        Payload(out.freeze())
    }

    /// Wraps bytes read from the log, without validating them.
    pub fn from_bytes(bytes: Bytes) -> Payload {
        Payload(bytes)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes only the leader's time.
    pub fn now(&self) -> Result<Timestamp, Error> {
        Ok(self.header()?.now)
    }

    /// Decodes the payload of a log entry with the term `entry_term`. Commands that are valid only
    /// in another term are skipped, but decoded first: if one member could read their bytes and
    /// another could not, the members would diverge.
    pub fn decode(&self, entry_term: u64) -> Result<DecodedPayload, Error> {
        let PayloadHeader { now, term, count, mut rest } = self.header()?;

        // Every command takes at least four bytes. Cap the allocation by that, in case `count` is
        // corrupt.
        let capacity = (count as usize).min(rest.len() / 4);
        let mut decoded = DecodedPayload {
            now,
            commands: Vec::with_capacity(capacity),
            is_included: Vec::with_capacity(capacity),
        };

        for number in 0..count as usize {
            let (length, after) = rest.split_first_chunk::<4>().ok_or(Error::Short)?;
            let length = u32::from_le_bytes(*length);
            let is_fenced = term.is_some() && length & FENCED_BIT != 0;
            let length = if term.is_some() { length & !FENCED_BIT } else { length } as usize;
            let command = after.get(..length).ok_or(Error::Short)?;
            rest = &after[length..];
            let command =
                Command::decode(command).map_err(|error| Error::Command { number, why: error })?;

            let is_included = !is_fenced || term == Some(entry_term);
            decoded.is_included.push(is_included);
            if is_included {
                decoded.commands.push(command);
            }
        }

        if rest.is_empty() { Ok(decoded) } else { Err(Error::Trailing(rest.len())) }
    }

    fn header(&self) -> Result<PayloadHeader<'_>, Error> {
        let (version, rest) = self.0.split_first().ok_or(Error::Short)?;
        let (now, rest) = rest.split_first_chunk::<8>().ok_or(Error::Short)?;
        let (term, rest) = match *version {
            VERSION_PLAIN => (None, rest),
            VERSION_FENCED => {
                let (term, rest) = rest.split_first_chunk::<8>().ok_or(Error::Short)?;
                (Some(u64::from_le_bytes(*term)), rest)
            }
            version => return Err(Error::Version(version)),
        };

        let (count, rest) = rest.split_first_chunk::<4>().ok_or(Error::Short)?;
        let now = Timestamp(u64::from_le_bytes(*now));
        Ok(PayloadHeader { now, term, count: u32::from_le_bytes(*count), rest })
    }
}

struct PayloadHeader<'a> {
    now: Timestamp,
    /// The only term in which the payload's term-bound (fenced) commands are valid.
    term: Option<u64>,
    count: u32,
    rest: &'a [u8],
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl Serialize for Payload {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Payload, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = Payload;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Payload, E> {
                Ok(Payload(Bytes::copy_from_slice(bytes)))
            }
            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Payload, E> {
                Ok(Payload(Bytes::from(bytes)))
            }
        }
        deserializer.deserialize_byte_buf(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::cluster_version::OLDEST;
    use lote_core::state::{Action, CommandOutcome, IdempotencyKey};
    use lote_types::model::AccountId;

    fn command(name: &str) -> Command {
        let action = Action::AccountAdd { name: name.to_owned(), keys: vec![] };
        Command { account: AccountId(1), key: IdempotencyKey(7), action }
    }

    /// Builds a payload of three commands: `a` and `c` are valid in any term, `b` only in term 5.
    fn mixed() -> (Payload, [Command; 3]) {
        let commands = [command("a"), command("b"), command("c")];
        let bytes: Vec<Vec<u8>> =
            commands.iter().map(|command| command.encode(OLDEST).unwrap()).collect();
        let fenced = bytes.iter().map(Vec::as_slice).zip([false, true, false]);
        (Payload::fenced(Timestamp(77), Some(5), fenced), commands)
    }

    #[test]
    fn payloads_come_back_and_malformed_ones_are_refused() {
        let commands = [command("a"), command("b")];
        let bytes: Vec<Vec<u8>> =
            commands.iter().map(|command| command.encode(OLDEST).unwrap()).collect();
        let plain = Payload::new(Timestamp(77), bytes.iter().map(Vec::as_slice));
        for term in [0, 1, u64::MAX] {
            let content = plain.decode(term).unwrap();
            assert_eq!((content.now, &content.commands[..]), (Timestamp(77), &commands[..]));
        }
        for (payload, count_at) in [(plain, 9), (mixed().0, 17)] {
            for size in 0..payload.0.len() {
                assert!(Payload(payload.0.slice(..size)).decode(5).is_err(), "cut at {size}");
            }
            let mut longer = payload.0.to_vec();
            longer.push(0);
            assert!(matches!(Payload(longer.into()).decode(5), Err(Error::Trailing(1))));
            let mut many = payload.0.to_vec();
            many[count_at..count_at + 4].copy_from_slice(&u32::MAX.to_le_bytes());
            assert!(matches!(Payload(many.into()).decode(5), Err(Error::Short)));
            let mut newer = payload.0.to_vec();
            newer[0] = 3;
            assert!(matches!(Payload(newer.into()).decode(5), Err(Error::Version(3))));
            let serde = codec::encode(1, &payload).unwrap();
            assert_eq!(codec::decode::<Payload>(1, &serde, 10_000).unwrap(), payload);
        }
    }

    #[test]
    fn what_was_meant_for_another_term_is_left_out_and_answered_so() {
        let (payload, [a, b, c]) = mixed();
        let there = payload.decode(5).unwrap();
        assert_eq!(there.commands, [a.clone(), b, c.clone()]);
        assert_eq!(
            there.merge_replies(vec![Ok(CommandOutcome::Done); 3]),
            Some(vec![Ok(CommandOutcome::Done); 3])
        );
        for term in [4, 6] {
            let elsewhere = payload.decode(term).unwrap();
            assert_eq!(
                (elsewhere.now, &elsewhere.commands[..]),
                (Timestamp(77), &[a.clone(), c.clone()][..])
            );
            let refused = Err(Refusal::new(RefusalCode::OtherTerm));
            let answers = vec![Ok(CommandOutcome::Done), refused, Ok(CommandOutcome::Done)];
            assert_eq!(elsewhere.merge_replies(vec![Ok(CommandOutcome::Done); 2]), Some(answers));
            assert_eq!(
                elsewhere.merge_replies(vec![Ok(CommandOutcome::Done); 3]),
                None,
                "an answer too many"
            );
        }
    }

    /// Entries that older builds wrote stay readable, and entries without term-bound commands are
    /// still written in the old form.
    #[test]
    fn the_old_form_is_read_and_written() {
        let old = "014d0000000000000002000000080000000101010700016100080000000101010700016200";
        let byte = |at: usize| u8::from_str_radix(&old[2 * at..2 * at + 2], 16).unwrap();
        let old = Payload::from_bytes((0..old.len() / 2).map(byte).collect());
        let commands = [command("a"), command("b")];
        assert_eq!(
            (old.now().unwrap(), old.decode(9).unwrap().commands),
            (Timestamp(77), commands.to_vec())
        );
        let bytes = commands.map(|command| command.encode(OLDEST).unwrap());
        assert_eq!(
            Payload::new(Timestamp(77), bytes.iter().map(Vec::as_slice)).bytes(),
            old.bytes()
        );
    }

    /// The next version must be able to read these log bytes, so they must not change.
    #[test]
    fn the_form_with_a_fence_stays() {
        let hex = hex::encode(mixed().0.bytes());
        expect_test::expect!["024d00000000000000050000000000000003000000080000000101010700016100080000800101010700016200080000000101010700016300"].assert_eq(&hex);
    }
}
