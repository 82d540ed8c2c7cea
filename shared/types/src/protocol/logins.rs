//! The users who may log in to a node over SSH.

use crate::model::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Name of the host label that is set if users may log in to the host. Its
/// value is the SSH server's port.
pub const LOGINS_LABEL: &str = "lote.logins";

/// A change to the users who may log in to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginChange {
    Add {
        name: String,
        is_admin: bool,
        terms: LoginCredentials,
    },
    /// Replaces the expiry and credentials of an existing login.
    Change {
        name: String,
        terms: LoginCredentials,
    },
    Remove {
        name: String,
    },
}

/// The expiry and credentials of a login.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginCredentials {
    pub expires: Timestamp,
    pub password: Option<String>,
    /// The SSH public key, in the format of `authorized_keys`.
    pub ssh_key: Option<String>,
}

impl fmt::Debug for LoginCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LoginTerms {{ expires: {}, .. }}", self.expires)
    }
}
