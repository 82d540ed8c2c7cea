//! The wire format of messages between coordinators.
//!
//! The messages use Lote's own types, because two builds of Lote may use different versions of
//! openraft. The network's codec prefixes each message with its format and schema version, and
//! checks every length.

use crate::replication::data_dir::log::{self, EntryId};
use crate::replication::openraft_types::{self, MemberId, RaftTypes};
use bytes::Bytes;
use lote_types::protocol::codec;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::{LogId, Vote};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Approximate limit on the bytes of entries in one request, on the fastest link. One entry may be
/// larger, and is far below the limit of a frame.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of entries in one request.
const APPEND_ENTRIES_MAX: usize = 4_096;

/// Bytes that are serialized as one block, not one by one.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct WireBytes(pub Bytes);

impl fmt::Debug for WireBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WireBytes({} bytes)", self.0.len())
    }
}

impl Serialize for WireBytes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for WireBytes {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<WireBytes, D::Error> {
        struct Visitor;
        impl serde::de::Visitor<'_> for Visitor {
            type Value = WireBytes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<WireBytes, E> {
                Ok(WireBytes(Bytes::copy_from_slice(bytes)))
            }
            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<WireBytes, E> {
                Ok(WireBytes(Bytes::from(bytes)))
            }
        }
        deserializer.deserialize_byte_buf(Visitor)
    }
}

/// A vote: term, member, whether a quorum granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireVote {
    pub term: u64,
    pub member: MemberId,
    pub committed: bool,
}

impl From<Vote<MemberId>> for WireVote {
    fn from(vote: Vote<MemberId>) -> WireVote {
        WireVote {
            term: vote.leader_id.term,
            member: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<WireVote> for Vote<MemberId> {
    fn from(vote: WireVote) -> Vote<MemberId> {
        if vote.committed {
            Vote::new_committed(vote.term, vote.member)
        } else {
            Vote::new(vote.term, vote.member)
        }
    }
}

/// An entry's id: the term and number of its leader, and its index. The log with the greater last
/// id is more up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WireId(u64, MemberId, u64);

impl From<LogId<MemberId>> for WireId {
    fn from(id: LogId<MemberId>) -> WireId {
        WireId(id.leader_id.term, id.leader_id.node_id, id.index)
    }
}

impl From<EntryId> for WireId {
    fn from(id: EntryId) -> WireId {
        WireId(id.term, id.node, id.index)
    }
}

impl From<WireId> for EntryId {
    fn from(id: WireId) -> EntryId {
        EntryId { term: id.0, node: id.1, index: id.2 }
    }
}

impl From<WireId> for LogId<MemberId> {
    fn from(id: WireId) -> LogId<MemberId> {
        openraft_types::from_entry_id(EntryId { term: id.0, node: id.1, index: id.2 })
    }
}

/// An entry: its id, and its body as the log keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireEntry {
    id: WireId,
    body: WireBytes,
}

/// A request on a Raft stream. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftRequest {
    Append {
        vote: WireVote,
        prev: Option<WireId>,
        committed: Option<WireId>,
        entries: Vec<WireEntry>,
    },
    Vote {
        vote: WireVote,
        last: Option<WireId>,
    },
    /// Asks how much of the log `member` acknowledged as durable while the receiver was the leader.
    Remembered {
        member: MemberId,
    },
    /// The leader with this vote reports how much of the log the receiver has confirmed as durable.
    Confirmed {
        vote: WireVote,
        last: Option<WireId>,
    },
    /// The named member asks for the receiver's time.
    Clock {
        member: MemberId,
    },
}

/// The answer to a [`RaftRequest`]. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftResponse {
    Appended,
    AppendedUpTo(Option<WireId>),
    Conflict,
    HigherVote(WireVote),
    Voted {
        vote: WireVote,
        granted: bool,
        last: Option<WireId>,
    },
    /// The request was refused; the text gives the reason.
    Refused(String),
    /// The answering member's vote when it was the leader, and the last entry that the asking
    /// member acknowledged then.
    Remembered(Option<(WireVote, Option<WireId>)>),
    /// The wall clock, in milliseconds since 1970.
    Clock {
        wall_ms: u64,
    },
}

/// The part of openraft's request that fits in one message.
#[derive(Debug)]
pub struct EncodedAppend {
    pub message: RaftRequest,
    /// The last entry that a follower is known to have once it has accepted the message.
    pub last: Option<LogId<MemberId>>,
    /// The size of the entries.
    pub bytes: usize,
}

/// Why a message cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("log entry {index} is invalid: {why}")]
    Entry { index: u64, why: openraft_types::Error },
    #[error("the request has too many log entries ({0})")]
    TooMany(usize),
    #[error("the log entries are out of sequence at index {0}")]
    Order(u64),
}

impl RaftRequest {
    /// The member that sent the request.
    pub fn sender(&self) -> MemberId {
        match self {
            RaftRequest::Append { vote, .. }
            | RaftRequest::Vote { vote, .. }
            | RaftRequest::Confirmed { vote, .. } => vote.member,
            RaftRequest::Remembered { member } => *member,
            RaftRequest::Clock { member } => *member,
        }
    }

    /// Encodes as many of the request's entries as fit in `bytes_max`, and at least the first.
    pub fn append<C: RaftTypes>(
        request: AppendEntriesRequest<C>,
        bytes_max: usize,
    ) -> Result<EncodedAppend, codec::Error> {
        let mut entries = Vec::with_capacity(request.entries.len());
        let mut bytes = 0;
        let mut last = request.prev_log_id;
        for entry in &request.entries {
            let log::LogEntry { body, .. } = openraft_types::to_log_entry::<C>(entry)?;
            let fits = bytes + body.len() <= bytes_max && entries.len() < APPEND_ENTRIES_MAX;
            if !fits && !entries.is_empty() {
                break;
            }

            bytes += body.len();
            last = Some(entry.log_id);
            entries.push(WireEntry { id: entry.log_id.into(), body: WireBytes(body) });
        }

        let message = RaftRequest::Append {
            vote: request.vote.into(),
            prev: request.prev_log_id.map(WireId::from),
            committed: request.leader_commit.map(WireId::from),
            entries,
        };
        Ok(EncodedAppend { message, last, bytes })
    }

    /// An append that only tells a follower that its leader is alive. It matches every log.
    pub fn heartbeat(vote: Vote<MemberId>) -> RaftRequest {
        RaftRequest::Append { vote: vote.into(), prev: None, committed: None, entries: Vec::new() }
    }

    pub fn vote(request: &VoteRequest<MemberId>) -> RaftRequest {
        RaftRequest::Vote { vote: request.vote.into(), last: request.last_log_id.map(WireId::from) }
    }
}

/// Builds the request for openraft, and checks the conditions that openraft would assert.
pub fn append_request<C: RaftTypes>(
    vote: WireVote,
    prev: Option<WireId>,
    committed: Option<WireId>,
    entries: Vec<WireEntry>,
) -> Result<AppendEntriesRequest<C>, Error> {
    if entries.len() > APPEND_ENTRIES_MAX {
        return Err(Error::TooMany(entries.len()));
    }

    let mut next = prev.map_or(0, |prev| prev.2.saturating_add(1));
    let mut decoded = Vec::with_capacity(entries.len());
    for WireEntry { id, body } in entries {
        if id.2 != next {
            return Err(Error::Order(id.2));
        }
        next = next.saturating_add(1);

        let entry =
            log::LogEntry { id: EntryId { term: id.0, node: id.1, index: id.2 }, body: body.0 };
        decoded.push(
            openraft_types::from_log_entry::<C>(&entry)
                .map_err(|error| Error::Entry { index: id.2, why: error })?,
        );
    }

    Ok(AppendEntriesRequest {
        vote: vote.into(),
        prev_log_id: prev.map(LogId::from),
        entries: decoded,
        leader_commit: committed.map(LogId::from),
    })
}

impl From<AppendEntriesResponse<MemberId>> for RaftResponse {
    fn from(response: AppendEntriesResponse<MemberId>) -> RaftResponse {
        match response {
            AppendEntriesResponse::Success => RaftResponse::Appended,
            AppendEntriesResponse::PartialSuccess(upto) => {
                RaftResponse::AppendedUpTo(upto.map(WireId::from))
            }
            AppendEntriesResponse::Conflict => RaftResponse::Conflict,
            AppendEntriesResponse::HigherVote(vote) => RaftResponse::HigherVote(vote.into()),
        }
    }
}

impl From<VoteResponse<MemberId>> for RaftResponse {
    fn from(response: VoteResponse<MemberId>) -> RaftResponse {
        RaftResponse::Voted {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(WireId::from),
        }
    }
}

/// The first frame on a snapshot stream. The unchanged snapshot file follows as `size_bytes` raw
/// bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTransferHeader {
    pub vote: WireVote,
    /// Names the snapshot's position, which must match the position in the file.
    pub name: String,
    pub size_bytes: u64,
}

/// The receiver's answer after it has installed or refused a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotTransferResponse {
    /// The snapshot is installed, and this is the receiver's vote.
    Done(WireVote),
    Refused(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::Payload;
    use crate::replication::openraft_types::TypeConfig;
    use lote_types::model::Timestamp;
    use openraft::EntryPayload;

    fn entry(index: u64, size: usize) -> openraft::Entry<TypeConfig> {
        let command = vec![7; size];
        let payload = Payload::new(Timestamp(1), std::iter::once(command.as_slice()));
        let log_id = openraft_types::from_entry_id(EntryId { term: 2, node: 1, index });
        openraft::Entry { log_id, payload: EntryPayload::Normal(payload) }
    }

    fn request(entries: Vec<openraft::Entry<TypeConfig>>) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(openraft_types::from_entry_id(EntryId {
                term: 1,
                node: 3,
                index: 9,
            })),
            entries,
            leader_commit: None,
        }
    }

    fn taken(question: RaftRequest) -> Result<AppendEntriesRequest<TypeConfig>, Error> {
        match question {
            RaftRequest::Append { vote, prev, committed, entries } => {
                append_request(vote, prev, committed, entries)
            }
            _ => panic!("an append was made"),
        }
    }

    #[test]
    fn requests_arrive_as_they_were_and_are_cut_by_bytes() {
        let cases = [
            // Columns: the sizes of the entries, and how many entries are sent.
            (vec![], 0),
            (vec![10, 20, 30], 3),
            (vec![APPEND_BYTES_MAX / 2; 5], 1),
            (vec![APPEND_BYTES_MAX / 3; 5], 2),
            (vec![3 * APPEND_BYTES_MAX, 1], 1),
        ];
        for (sizes, sent) in cases {
            let entries: Vec<_> =
                (10..).zip(&sizes).map(|(index, size)| entry(index, *size)).collect();
            let append = RaftRequest::append(request(entries.clone()), APPEND_BYTES_MAX).unwrap();
            assert_eq!(append.message.sender(), 1);
            assert_eq!(append.last.unwrap().index, 9 + sent as u64, "{sizes:?}");
            let bytes = codec::encode(1, &append.message).unwrap();
            let question = codec::decode(1, &bytes, 16 * 1024 * 1024).unwrap();
            let arrived = taken(question).unwrap();
            assert_eq!(arrived.entries, entries[..sent]);
            assert_eq!((arrived.vote, arrived.leader_commit), (Vote::new_committed(2, 1), None));
        }
    }

    /// Different builds must agree on these bytes. A change needs a new version of the protocol's
    /// frames.
    #[test]
    fn the_bytes_on_the_wire_stay() {
        use crate::replication::{EngineRequest, EngineResponse};
        let vote = WireVote { term: 2, member: 1, committed: true };
        let last = Some(WireId(1, 3, 9));
        let entries =
            vec![WireEntry { id: WireId(2, 1, 10), body: WireBytes(Bytes::from_static(b"\0")) }];
        let propose = EngineRequest::Propose(vec![WireBytes(Bytes::from_static(b"ab"))]);
        let encoded = [
            codec::encode(1, &RaftRequest::Vote { vote, last }),
            codec::encode(1, &RaftRequest::Append { vote, prev: last, committed: None, entries }),
            codec::encode(1, &RaftResponse::Voted { vote, granted: false, last: None }),
            codec::encode(1, &RaftResponse::AppendedUpTo(last)),
            codec::encode(1, &RaftResponse::Refused("no".to_owned())),
            codec::encode(1, &propose),
            codec::encode(1, &EngineRequest::HasLost(3)),
            codec::encode(
                1,
                &EngineResponse::Replies {
                    index: 7,
                    replies: vec![Ok(lote_core::state::CommandOutcome::Done)],
                },
            ),
            codec::encode(1, &EngineResponse::Lost { is_lost: true, last }),
            codec::encode(1, &SnapshotTransferHeader { vote, name: "n".to_owned(), size_bytes: 5 }),
            codec::encode(1, &SnapshotTransferResponse::Done(vote)),
            codec::encode(1, &RaftRequest::Remembered { member: 2 }),
            codec::encode(1, &RaftRequest::Confirmed { vote, last }),
            codec::encode(1, &RaftResponse::Remembered(Some((vote, last)))),
            codec::encode(1, &RaftRequest::Clock { member: 3 }),
            codec::encode(1, &RaftResponse::Clock { wall_ms: 5 }),
        ];
        let expected: [&[u8]; 16] = [
            &[1, 1, 1, 2, 1, 1, 1, 1, 3, 9],
            &[1, 1, 0, 2, 1, 1, 1, 1, 3, 9, 0, 1, 2, 1, 10, 1, 0],
            &[1, 1, 4, 2, 1, 1, 0, 0],
            &[1, 1, 1, 1, 1, 3, 9],
            &[1, 1, 5, 2, b'n', b'o'],
            &[1, 1, 0, 1, 2, b'a', b'b'],
            &[1, 1, 2, 3],
            &[1, 1, 0, 7, 1, 0, 0],
            &[1, 1, 3, 1, 1, 1, 3, 9],
            &[1, 1, 2, 1, 1, 1, b'n', 5],
            &[1, 1, 0, 2, 1, 1],
            &[1, 1, 2, 2],
            &[1, 1, 3, 2, 1, 1, 1, 1, 3, 9],
            &[1, 1, 6, 1, 2, 1, 1, 1, 1, 3, 9],
            &[1, 1, 4, 3],
            &[1, 1, 7, 5],
        ];
        for (number, (encoded, expected)) in encoded.into_iter().zip(expected).enumerate() {
            assert_eq!(encoded.unwrap(), expected, "message {number}");
        }
    }

    #[test]
    fn entries_that_do_not_follow_each_other_or_are_malformed_are_refused() {
        for entries in
            [vec![entry(11, 1)], vec![entry(10, 1), entry(12, 1)], vec![entry(10, 1), entry(10, 1)]]
        {
            let append = RaftRequest::append(request(entries), APPEND_BYTES_MAX).unwrap();
            assert!(matches!(taken(append.message), Err(Error::Order(_))));
        }
        let vote = WireVote { term: 1, member: 1, committed: true };
        let malformed =
            WireEntry { id: WireId(1, 1, 0), body: WireBytes(Bytes::from_static(b"\x09")) };
        let refused = append_request::<TypeConfig>(vote, None, None, vec![malformed]);
        assert!(matches!(refused, Err(Error::Entry { index: 0, .. })));
    }
}
