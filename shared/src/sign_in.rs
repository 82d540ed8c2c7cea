//! A pass is a credential with which a person uses a cluster under their own name, without an
//! account key. A pass holds a token and the addresses that accept the token.
//!
//! A program requests a pass from a local worker, over a socket on which the kernel identifies the
//! caller. The worker forwards the request to a coordinator (`protocol::local_sign_in`), which
//! accepts it only from workers that an operator trusts.

use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

/// The name of the worker's socket at which local users request a credential ([`Pass`]). It is in
/// the same folder as the socket of [`crate::voucher`].
pub fn people_socket_name(peer: &str) -> String {
    format!("{peer}{SOCKET_SUFFIX}")
}

pub const SOCKET_SUFFIX: &str = ".people";
/// The maximum size of a request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024;
/// The maximum size of an answer, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A program's request, sent as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PassRequest {
    /// Requests a credential ([`Pass`]) for programs on this machine, valid for some hours.
    /// `account` selects an account other than the cluster's first; that account must list the
    /// user.
    Pass { account: Option<String> },
    /// Requests a credential ([`Pass`]) that is valid for `seconds`, and also works on other
    /// machines.
    Login { account: Option<String>, seconds: u64 },
    /// Revokes all of the user's logins.
    Logout,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pass {
    pub person: String,
    pub account: String,
    /// The cluster's id.
    pub cluster: String,
    pub token: String,
    pub expires: Timestamp,
    /// The coordinators' URLs, starting with the coordinator that issued this credential.
    pub coordinators: Vec<CoordinatorUrls>,
    /// The SHA-256 hash of the cluster's CA certificate, in hexadecimal. Below version 19, a
    /// coordinator with plain HTTP gives none.
    pub authority: Option<String>,
}

/// Where a coordinator answers: URLs without a final slash, and without an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorUrls {
    pub batch: String,
    pub blob: String,
}
