//! The list of members and their addresses that members exchange.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of members to read from one list; no cluster has more.
pub const MEMBERS_MAX: usize = 10_000;
/// The maximum number of addresses to read per member.
pub const ADDRESSES_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PeerRole {
    Coordinator,
    Worker,
}

impl fmt::Display for PeerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerRole::Coordinator => "coordinator",
            PeerRole::Worker => "worker",
        })
    }
}

/// One entry of the member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// libp2p peer id, as text.
    pub peer: String,
    pub role: PeerRole,
    /// Multiaddresses; empty for a machine that only dials.
    pub addresses: Vec<String>,
    /// URL of a coordinator's Blob interface, without a final slash and without an account.
    pub storage: Option<String>,
}
