//! The messages between a joining machine and a coordinator: JSON of limited size, validated before
//! use.

use super::authority::{Authority, hex};
use libp2p::{Multiaddr, PeerId};
use lote_core::state::AdmissionRequest;
use lote_types::model::{MemberRole, Timestamp, TokenId};
use serde::{Deserialize, Serialize};

/// The URL path of the join request.
pub const PATH: &str = "/lote/join";
/// The header with the newcomer's build and supported versions.
pub(crate) const BUILD_HEADER: &str = "lote-build";
pub(crate) const BODY_MAX: usize = 16 * 1024;
/// Maximum difference between a request's date and this coordinator's clock.
pub(crate) const CLOCK_SKEW_MAX_MS: u64 = crate::auth::CLOCK_SKEW_MAX_MS;
pub const NAME_MAX: usize = 64;
const ADDRESSES_MAX: usize = 8;
const ADDRESS_MAX: usize = 256;

/// A machine's request to join the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinRequest {
    pub token: String,
    /// The join token's secret, in hexadecimal.
    pub secret: String,
    pub peer: String,
    pub role: MemberRole,
    pub name: String,
    pub addresses: Vec<String>,
    pub machine: String,
    pub replaces: Option<String>,
    pub date: Timestamp,
    /// The joining machine's public key, in base64.
    pub public_key: String,
    /// The joining machine's signature of [`JoinRequest::statement`], in base64.
    pub signature: String,
}

/// A cluster member, as listed in the answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedMember {
    pub peer: String,
    pub role: MemberRole,
    pub name: String,
    pub addresses: Vec<String>,
    pub member: Option<u64>,
}

/// An account's key, to be written to the clients' settings file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountCredentials {
    pub name: String,
    /// The account key, in base64.
    pub key: String,
}

impl std::fmt::Debug for AccountCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AccountCredentials").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The answer to an accepted join request.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    pub cluster_id: String,
    pub lease_ms: u64,
    /// Certificate of the authority, PEM.
    pub ca_certificate: String,
    /// The coordinators.
    pub members: Vec<ListedMember>,
    /// For a new coordinator: its Raft member number.
    pub member: Option<u64>,
    /// For a new coordinator: the certificate authority's certificate and key.
    pub authority: Option<Authority>,
    /// For a new coordinator: the account to write to the clients' settings file.
    pub account: Option<AccountCredentials>,
}

/// The answer to a refused join request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinErrorResponse {
    pub code: String,
    pub message: String,
}

impl JoinRequest {
    /// The text that the newcomer signs. It covers the whole request and the cluster, so that the
    /// signature cannot be reused elsewhere.
    pub fn statement(&self, authority: &[u8; 32]) -> String {
        format!(
            "lote join 1\n{}\n{}\n{}\n{}\n{:?}\n{:?}\n{}\n{:?}\n{}",
            hex(authority),
            self.token,
            self.peer,
            self.role,
            self.name,
            self.addresses,
            self.machine,
            self.replaces,
            self.date.0,
        )
    }

    /// Validates the request's format, and returns the requested admission. The error is a sentence
    /// for the user.
    pub fn check(&self) -> Result<(TokenId, [u8; 32], AdmissionRequest), String> {
        let token = self.token.parse::<TokenId>().map_err(|error| error.to_string())?;
        let secret = blake3::Hash::from_hex(&self.secret)
            .map_err(|_| "the join token's secret is malformed".to_owned())?;
        self.peer.parse::<PeerId>().map_err(|_| "the peer id is malformed".to_owned())?;
        check_name(&self.name)?;
        if let Some(replaces) = &self.replaces {
            check_name(replaces)?;
        }

        if self.machine.len() > NAME_MAX
            || !self.machine.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return Err("the hash of the machine id is malformed".to_owned());
        }

        if self.addresses.len() > ADDRESSES_MAX {
            return Err(format!(
                "the request has {} addresses; at most {ADDRESSES_MAX} are allowed",
                self.addresses.len()
            ));
        }
        for address in &self.addresses {
            if address.len() > ADDRESS_MAX || address.parse::<Multiaddr>().is_err() {
                let shown: String = address.chars().take(ADDRESS_MAX).collect();
                return Err(format!("`{shown}` is not a valid libp2p multiaddress"));
            }
        }
        if self.role == MemberRole::Coordinator && self.addresses.is_empty() {
            return Err("a coordinator must give an address at which it can be reached".to_owned());
        }

        let admission = AdmissionRequest {
            peer: self.peer.clone(),
            role: self.role,
            name: self.name.clone(),
            addresses: self.addresses.clone(),
            machine: self.machine.clone(),
            endpoints: None,
            replaces: self.replaces.clone(),
        };
        Ok((token, *secret.as_bytes(), admission))
    }
}

/// Checks that people can read and type a member's name.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if (1..=NAME_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_MAX).collect();
    Err(format!(
        "`{shown}` is not a valid name: use 1 to {NAME_MAX} letters, digits, `-`, `_` and `.`"
    ))
}
