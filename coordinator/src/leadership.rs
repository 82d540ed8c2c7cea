//! The current leader, as published by [`crate::replication`]. Leader-only work (actor tree,
//! sessions, sweepers) watches it, and so does code that redirects callers to the leader.

use crate::replication::MemberId;

/// The member that leads, and its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderInfo {
    pub member: MemberId,
    /// The leader's libp2p peer id; empty in a cluster that has no network.
    pub peer: String,
    /// The multiaddresses at which the leader can be dialled.
    pub addresses: Vec<String>,
}

/// The cluster's leadership at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader, as far as this member knows.
    pub leader: Option<LeaderInfo>,
    /// Whether this member leads and has applied everything that was committed before its term.
    pub is_ours: bool,
}
