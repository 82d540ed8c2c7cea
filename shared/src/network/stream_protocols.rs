//! The stream protocols, and the roles that may use each.

pub use lote_types::protocol::members::PeerRole;
use std::fmt;

/// One kind of stream. Each has its own name on the wire, roles, and limits, so that none can
/// starve another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// A host's long-lived conversation with the leader (`protocol::host`).
    Session,
    /// Reading a node's files (`protocol::files`).
    Files,
    /// Chunks of content between any two members.
    Data,
    /// Replication between coordinators: entries, heartbeats, votes.
    Raft,
    /// Snapshots of the replicated state between coordinators, on separate streams so that they do
    /// not delay replication.
    Snapshot,
    /// Requests from a follower to the leader.
    Engine,
    /// A coordinator's software version (`protocol::build`).
    Build,
    /// Content transfers between hosts, and the plan that assigns their sources
    /// (`protocol::swarm`).
    Swarm,
    /// Requests between coordinators about the chunks they keep (`protocol::storage`).
    Storage,
    /// A coordinator's health problems (`protocol::coordinator_health`).
    Condition,
    /// Bytes to and from a running task (`protocol::tunnel`).
    Tunnel,
    /// A worker's requests on behalf of the users of its machine (`protocol::local_sign_in`).
    People,
    /// The ends of attempts that a worker saved before its machine restarted
    /// (`protocol::host::SavedEnds`).
    Ends,
    /// Like `Swarm`, with compressed units.
    CompressedSwarm,
    /// Short exchanges about content with a coordinator. A stream is kept for the next one.
    ReusableData,
    /// A worker's report about a fault of its disk (`protocol::disk_health`).
    WorkerDisk,
    /// Uploads to a coordinator, and their commits.
    Commit,
}

/// What a stream carries, which decides the connection that it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Messages and small files, on the first connection.
    Control,
    /// Large files, on a bulk connection if there is one.
    Bulk,
}

impl Protocol {
    /// Every protocol, in the order of [`Protocol::index`].
    pub const ALL: [Protocol; 17] = [
        Protocol::Session,
        Protocol::Files,
        Protocol::Data,
        Protocol::Raft,
        Protocol::Snapshot,
        Protocol::Engine,
        Protocol::Build,
        Protocol::Swarm,
        Protocol::Storage,
        Protocol::Condition,
        Protocol::Tunnel,
        Protocol::People,
        Protocol::Ends,
        Protocol::CompressedSwarm,
        Protocol::ReusableData,
        Protocol::WorkerDisk,
        Protocol::Commit,
    ];

    /// The name negotiated on the wire; the last part is the version of the protocol's framing.
    pub const fn name(self) -> &'static str {
        match self {
            Protocol::Session => "/lote/session/1",
            Protocol::Files => "/lote/files/1",
            Protocol::Data => "/lote/data/1",
            Protocol::Raft => "/lote/raft/1",
            Protocol::Snapshot => "/lote/snapshot/1",
            Protocol::Engine => "/lote/engine/1",
            Protocol::Build => "/lote/build/1",
            Protocol::Swarm => "/lote/swarm/1",
            Protocol::Storage => "/lote/storage/1",
            Protocol::Condition => "/lote/condition/1",
            Protocol::Tunnel => "/lote/tunnel/1",
            Protocol::People => "/lote/people/1",
            Protocol::Ends => "/lote/ends/1",
            Protocol::CompressedSwarm => "/lote/swarm/2",
            Protocol::ReusableData => "/lote/data/2",
            Protocol::WorkerDisk => "/lote/worker-disk/1",
            Protocol::Commit => "/lote/commit/1",
        }
    }

    /// Whether a member of this role may open such a stream to another.
    pub const fn may_open(self, role: PeerRole) -> bool {
        match self {
            Protocol::Session
            | Protocol::Swarm
            | Protocol::CompressedSwarm
            | Protocol::People
            | Protocol::WorkerDisk
            | Protocol::Ends => {
                matches!(role, PeerRole::Worker)
            }
            Protocol::Files
            | Protocol::Raft
            | Protocol::Snapshot
            | Protocol::Engine
            | Protocol::Build
            | Protocol::Storage
            | Protocol::Condition
            | Protocol::Tunnel => matches!(role, PeerRole::Coordinator),
            Protocol::Data | Protocol::ReusableData | Protocol::Commit => true,
        }
    }

    /// Whether a member of this role serves such streams. Coordinators serve `Files` and `Tunnel`
    /// too: a follower relays through the coordinator that holds the host's session.
    pub const fn may_serve(self, role: PeerRole) -> bool {
        match self {
            Protocol::Session
            | Protocol::Raft
            | Protocol::Snapshot
            | Protocol::Engine
            | Protocol::Build
            | Protocol::ReusableData
            | Protocol::Storage
            | Protocol::Condition
            | Protocol::People
            | Protocol::WorkerDisk
            | Protocol::Commit
            | Protocol::Ends => matches!(role, PeerRole::Coordinator),
            Protocol::Files
            | Protocol::Data
            | Protocol::Swarm
            | Protocol::CompressedSwarm
            | Protocol::Tunnel => true,
        }
    }

    /// What such a stream usually carries.
    pub(super) const fn traffic(self) -> Traffic {
        match self {
            Protocol::Data | Protocol::Commit | Protocol::CompressedSwarm | Protocol::Snapshot => {
                Traffic::Bulk
            }
            Protocol::Session
            | Protocol::Files
            | Protocol::Raft
            | Protocol::Engine
            | Protocol::Build
            | Protocol::Swarm
            | Protocol::Storage
            | Protocol::Condition
            | Protocol::Tunnel
            | Protocol::People
            | Protocol::Ends
            | Protocol::ReusableData
            | Protocol::WorkerDisk => Traffic::Control,
        }
    }

    /// The maximum number of concurrent inbound streams per peer.
    ///
    /// A session needs only one stream. The spare streams let a host reconnect before its broken
    /// connection is detected here.
    pub const fn streams_per_peer_max(self) -> usize {
        match self {
            Protocol::Session
            | Protocol::Snapshot
            | Protocol::Build
            | Protocol::Storage
            | Protocol::Condition
            | Protocol::WorkerDisk
            | Protocol::Ends => 4,
            // Allow several times one person's limit of tunnels, so that one person cannot block
            // other people.
            Protocol::Tunnel => 2_048,
            // A peer keeps idle streams for small files beside those of its large uploads.
            Protocol::Commit => 32,
            Protocol::Files
            | Protocol::Data
            | Protocol::ReusableData
            | Protocol::Swarm
            | Protocol::CompressedSwarm
            | Protocol::Raft
            | Protocol::Engine
            | Protocol::People => 16,
        }
    }

    /// The capacity of the queue behind [`super::IncomingStreams::next`]. While it is full, new
    /// streams are refused as busy.
    pub(super) const fn accept_queue_max(self) -> usize {
        match self {
            Protocol::Session | Protocol::Tunnel | Protocol::WorkerDisk | Protocol::Ends => 256,
            Protocol::Snapshot | Protocol::Build | Protocol::Storage | Protocol::Condition => 4,
            Protocol::Files
            | Protocol::Data
            | Protocol::ReusableData
            | Protocol::Swarm
            | Protocol::CompressedSwarm
            | Protocol::Raft
            | Protocol::Engine
            | Protocol::Commit
            | Protocol::People => 64,
        }
    }

    /// Largest frame in bytes, header included. Bulk content travels as raw bytes after a small
    /// header frame.
    pub const fn frame_bytes_max(self) -> u32 {
        match self {
            Protocol::Session | Protocol::Raft | Protocol::Engine | Protocol::Ends => {
                16 * 1024 * 1024
            }
            Protocol::Snapshot
            | Protocol::Condition
            | Protocol::WorkerDisk
            | Protocol::Tunnel
            | Protocol::People => 64 * 1024,
            Protocol::Build => 1024,
            Protocol::Files
            | Protocol::Data
            | Protocol::ReusableData
            | Protocol::Swarm
            | Protocol::CompressedSwarm
            | Protocol::Commit
            | Protocol::Storage => 1024 * 1024,
        }
    }

    /// Schema version of the frames, checked by the codec.
    pub const fn frame_version(self) -> u8 {
        1
    }

    pub(super) const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_protocol_has_a_place_of_its_own() {
        for (position, protocol) in Protocol::ALL.into_iter().enumerate() {
            assert_eq!(protocol.index(), position);
            assert!(
                Protocol::ALL.iter().filter(|other| other.name() == protocol.name()).count() == 1
            );
        }
    }

    #[test]
    fn roles_per_protocol() {
        use PeerRole::{Coordinator, Worker};
        let cases = [
            // Columns: protocol, coordinator opens, worker opens, coordinator serves, worker serves
            (Protocol::Session, false, true, true, false),
            (Protocol::Files, true, false, true, true),
            (Protocol::Data, true, true, true, true),
            (Protocol::Raft, true, false, true, false),
            (Protocol::Snapshot, true, false, true, false),
            (Protocol::Engine, true, false, true, false),
            (Protocol::Build, true, false, true, false),
            (Protocol::Swarm, false, true, true, true),
            (Protocol::Storage, true, false, true, false),
            (Protocol::Condition, true, false, true, false),
            (Protocol::Tunnel, true, false, true, true),
            (Protocol::People, false, true, true, false),
            (Protocol::Ends, false, true, true, false),
            (Protocol::WorkerDisk, false, true, true, false),
            (Protocol::CompressedSwarm, false, true, true, true),
            (Protocol::ReusableData, true, true, true, false),
            (Protocol::Commit, true, true, true, false),
        ];
        for (protocol, coordinator_opens, worker_opens, coordinator_serves, worker_serves) in cases
        {
            assert_eq!(protocol.may_open(Coordinator), coordinator_opens, "{protocol}");
            assert_eq!(protocol.may_open(Worker), worker_opens, "{protocol}");
            assert_eq!(protocol.may_serve(Coordinator), coordinator_serves, "{protocol}");
            assert_eq!(protocol.may_serve(Worker), worker_serves, "{protocol}");
        }
    }
}
