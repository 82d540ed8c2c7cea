//! The people of a cluster, for `lote person`.

use crate::routes;
use serde::{Deserialize, Serialize};

pub const PATH: &str = routes::LIST_PEOPLE.declaration.path;

/// A person with the usage that counts against that person's limits, summed over all accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PersonView {
    pub name: String,
    /// The user id that first signed in under this name.
    pub first_id: Option<u32>,
    pub is_removed: bool,
    pub open_jobs: u32,
    pub waiting_tasks: u64,
    pub stored_bytes: u64,
}

/// A summary of the work and the access that a person's removal has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PersonRemoval {
    /// Whether anybody has ever signed in under this name. If not, the name may be mistyped.
    pub has_signed_in: bool,
    /// The number of revoked logins and browser sessions.
    pub logins: usize,
    pub schedules: usize,
    pub jobs: usize,
    /// The number of storage containers whose links were revoked.
    pub containers: usize,
}

/// The answer to a logout on all machines.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndedLogins {
    pub ended: u64,
}
