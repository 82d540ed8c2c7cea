//! The types that configure openraft, and their encoding.
//!
//! Lote defines its own encoding, because logs and snapshots must stay readable across openraft
//! upgrades.

use super::apply::snapshot::SnapshotFile;
use super::data_dir::log::{self, EntryId};
use super::entry_payload::Payload;
use bytes::{BufMut, BytesMut};
use lote_core::state::{Reply, command};
use lote_types::protocol::codec;
use openraft::impls::OneshotResponder;
use openraft::{EntryPayload, LogId, Membership, RaftTypeConfig, StoredMembership};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A coordinator's Raft id. A member that lost its log rejoins with a new id.
pub type MemberId = u64;

/// A Raft member's network identity and addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    /// The libp2p peer id; empty while there is one coordinator without a network.
    pub peer: String,
    /// The multiaddresses at which the member can be dialled.
    pub addresses: Vec<String>,
}

openraft::declare_raft_types!(
    /// The production configuration of openraft: Lote's types and the tokio runtime.
    pub TypeConfig:
        D = Payload,
        R = Replies,
        NodeId = MemberId,
        Node = RaftMember,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = SnapshotFile,
        Responder = OneshotResponder<TypeConfig>,
        AsyncRuntime = openraft::TokioRuntime,
);

/// An openraft configuration with Lote's types and any runtime, so that the simulator can use its
/// own runtime.
pub trait RaftTypes:
    RaftTypeConfig<
        D = Payload,
        R = Replies,
        NodeId = MemberId,
        Node = RaftMember,
        Entry = openraft::Entry<Self>,
        SnapshotData = SnapshotFile,
        Responder = OneshotResponder<Self>,
    >
{
}

impl<C> RaftTypes for C where
    C: RaftTypeConfig<
            D = Payload,
            R = Replies,
            NodeId = MemberId,
            Node = RaftMember,
            Entry = openraft::Entry<C>,
            SnapshotData = SnapshotFile,
            Responder = OneshotResponder<C>,
        >
{
}

/// The replies to an entry's commands, in their order; empty for entries without commands.
pub type Replies = Vec<Reply>;

/// Why an entry's bytes cannot be understood.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the entry is empty")]
    Empty,
    #[error("the entry's list of coordinators cannot be decoded: {0}")]
    Membership(codec::Error),
    #[error("the entry has the unknown type {0}")]
    Kind(u8),
}

/// Maximum number of commands in one log entry.
pub const COMMANDS_MAX: usize = 2_000;
/// Maximum total size of the commands in one log entry.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;
const _: () = assert!(COMMAND_BYTES_MAX >= 4 * command::SIZE_MAX as usize);

const KIND_BLANK: u8 = 0;
const KIND_NORMAL: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// A membership as it is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipRow {
    configs: Vec<BTreeSet<MemberId>>,
    nodes: BTreeMap<MemberId, RaftMember>,
}

impl MembershipRow {
    /// Returns the voters: one set, or two during a change.
    pub fn voters(&self) -> &[BTreeSet<MemberId>] {
        &self.configs
    }
}

const MEMBERSHIP_VERSION: u8 = 1;
const MEMBERSHIP_BYTES_MAX: u64 = 1024 * 1024;

impl From<&Membership<MemberId, RaftMember>> for MembershipRow {
    fn from(membership: &Membership<MemberId, RaftMember>) -> MembershipRow {
        MembershipRow {
            configs: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }
}

impl From<MembershipRow> for Membership<MemberId, RaftMember> {
    fn from(row: MembershipRow) -> Membership<MemberId, RaftMember> {
        Membership::new(row.configs, row.nodes)
    }
}

/// Converts an openraft entry to the log's format.
pub fn to_log_entry<C: RaftTypes>(
    entry: &openraft::Entry<C>,
) -> Result<log::LogEntry, codec::Error> {
    let mut body = BytesMut::new();
    match &entry.payload {
        EntryPayload::Blank => body.put_u8(KIND_BLANK),
        EntryPayload::Normal(payload) => {
            body.reserve(1 + payload.bytes().len());
            body.put_u8(KIND_NORMAL);
            body.put_slice(payload.bytes());
        }
        EntryPayload::Membership(membership) => {
            body.put_u8(KIND_MEMBERSHIP);
            body.put_slice(&codec::encode(MEMBERSHIP_VERSION, &MembershipRow::from(membership))?);
        }
    }

    Ok(log::LogEntry { id: to_entry_id(&entry.log_id), body: body.freeze() })
}

/// Converts a stored entry to an openraft entry, whose payload shares the log's bytes.
pub fn from_log_entry<C: RaftTypes>(entry: &log::LogEntry) -> Result<openraft::Entry<C>, Error> {
    let payload = match entry.body.first() {
        None => return Err(Error::Empty),
        Some(&KIND_BLANK) if entry.body.len() == 1 => EntryPayload::Blank,
        Some(&KIND_NORMAL) => EntryPayload::Normal(Payload::from_bytes(entry.body.slice(1..))),
        Some(&KIND_MEMBERSHIP) => {
            let row: MembershipRow =
                codec::decode(MEMBERSHIP_VERSION, &entry.body[1..], MEMBERSHIP_BYTES_MAX)
                    .map_err(Error::Membership)?;
            EntryPayload::Membership(row.into())
        }
        Some(&kind) => return Err(Error::Kind(kind)),
    };

    Ok(openraft::Entry { log_id: from_entry_id(entry.id), payload })
}

pub fn to_entry_id(id: &LogId<MemberId>) -> EntryId {
    EntryId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
}

pub fn from_entry_id(id: EntryId) -> LogId<MemberId> {
    LogId::new(openraft::CommittedLeaderId::new(id.term, id.node), id.index)
}

/// Combines a membership with the id of the entry that made it.
pub fn stored_membership(
    id: Option<EntryId>,
    row: &MembershipRow,
) -> StoredMembership<MemberId, RaftMember> {
    StoredMembership::new(id.map(from_entry_id), row.clone().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use lote_types::model::Timestamp;

    #[test]
    fn entries_of_every_kind_pass_through_the_log() {
        let member =
            RaftMember { peer: "p".to_owned(), addresses: vec!["/ip4/127.0.0.1".to_owned()] };
        let nodes = BTreeMap::from([(1, member.clone()), (2, RaftMember::default()), (3, member)]);
        let membership = Membership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([1])], nodes);
        let payloads: Vec<EntryPayload<TypeConfig>> = vec![
            EntryPayload::Blank,
            EntryPayload::Normal(Payload::new(Timestamp(5), std::iter::empty())),
            EntryPayload::Membership(membership),
        ];
        for (index, payload) in payloads.into_iter().enumerate() {
            let id = EntryId { term: 3, node: 2, index: index as u64 };
            let entry = openraft::Entry::<TypeConfig> { log_id: from_entry_id(id), payload };
            let kept = to_log_entry(&entry).unwrap();
            assert_eq!(from_log_entry::<TypeConfig>(&kept).unwrap(), entry);
        }
        for body in [&b""[..], b"\x00x", b"\x09", b"\x02\x01\x01"] {
            let entry = log::LogEntry { id: EntryId::default(), body: Bytes::from_static(body) };
            assert!(from_log_entry::<TypeConfig>(&entry).is_err(), "{body:?}");
        }
    }
}
