//! Requests to join the cluster, and the join tokens that they present.

use crate::state::records::CoordinatorEndpoints;
use lote_types::model::{MemberRole, TokenId};
use serde::{Deserialize, Serialize};

/// The join token that a caller presents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenClaim {
    pub token: TokenId,
    /// The BLAKE3 hash of the token's secret.
    pub secret_hash: [u8; 32],
}

/// A peer that asks to become a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmissionRequest {
    /// libp2p peer id, as text.
    pub peer: String,
    pub role: MemberRole,
    /// A name for display.
    pub name: String,
    /// The multiaddresses on which the peer listens; empty if it only dials out.
    pub addresses: Vec<String>,
    /// A coordinator's service endpoints; `None` keeps the stored endpoints.
    pub endpoints: Option<CoordinatorEndpoints>,
    /// A hash that identifies the machine. If it is empty, the machine is unknown and any machine
    /// matches.
    pub machine: String,
    /// The coordinator that this peer replaces: peer id, member number, or name.
    pub replaces: Option<String>,
}
