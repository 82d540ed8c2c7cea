//! The records of members, join tokens and cluster settings.

use lote_types::model::{MemberRole, Timestamp, TokenId};
use serde::{Deserialize, Serialize};

/// The addresses at which a coordinator serves clients and joining machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorEndpoints {
    /// The URL of the Batch API, without a final slash.
    pub batch: String,
    /// The URL of the Blob API, without a final slash.
    pub blob: String,
    /// `host:port` of the join port; `None` if this coordinator accepts no joins.
    pub join: Option<String>,
}

/// A coordinator or worker of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// libp2p peer id, as text.
    pub peer: String,
    pub role: MemberRole,
    /// A name for display; need not be unique.
    pub name: String,
    /// The multiaddresses on which the member listens; empty if it only dials out.
    pub addresses: Vec<String>,
    /// A coordinator's service endpoints; `None` for a worker, and until the coordinator has
    /// reported them.
    pub endpoints: Option<CoordinatorEndpoints>,
    /// A coordinator's Raft id. Never reused.
    pub member: Option<u64>,
    /// A hash that identifies the machine on which the member was admitted; empty matches any
    /// machine.
    pub machine: String,
    pub admitted: Timestamp,
    /// The join token that admitted the member; `None` if the operator admitted it directly.
    pub token: Option<TokenId>,
}

/// A join token, which lets machines become members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub id: TokenId,
    /// The BLAKE3 hash of the token's secret; the secret itself is kept nowhere.
    pub secret_hash: [u8; 32],
    pub role: MemberRole,
    pub made: Timestamp,
    pub expires: Timestamp,
    pub uses_left: u32,
    pub revoked: bool,
    /// A free-text note for display.
    pub note: String,
}

impl TokenRecord {
    /// Whether the token can still admit a new member.
    pub fn is_usable(&self, now: Timestamp) -> bool {
        !self.revoked && now < self.expires && self.uses_left > 0
    }
}

/// The settings that all members share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// A UUID, as text.
    pub cluster_id: String,
    /// Length of a host's lease in milliseconds.
    pub lease_ms: u64,
    /// Certificate of the cluster's authority, PEM.
    pub ca_certificate: String,
}
