//! The requests of the releases up to 7732dae. **Frozen**, in the order and the names of all fields
//! and variants.

use crate::isolation::mounts::NamespacePlan;
use crate::launch::users::UnixCredentials;
use crate::process::UserSetup;
use lote_types::model::TerminalSize;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleasedRequest {
    Hello,
    Spawn(BaseSpawn),
    Signal { key: String, signal: i32 },
    End { key: String, grace_ms: u64 },
    List,
    Deadline { at_ms: u64, lease_ms: u64 },
    Acknowledge { key: String },
    Shutdown { grace_ms: u64 },
    SpawnWith(BaseSpawn, UserAndCleanUp),
    SpawnOn(BaseSpawn, UserAndCleanUp, SpawnLimits),
    SpawnBound(BaseSpawn, UserAndCleanUp, SpawnLimits),
    SpawnInTerminal(BaseSpawn, UserAndCleanUp, SpawnLimits, SpawnTerminal),
    Start(BaseSpawn, String),
    ShareCores(Vec<u32>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseSpawn {
    pub key: String,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    pub directory: String,
    pub stdout: String,
    pub stderr: String,
    pub context: Vec<u8>,
    pub leave_children: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserAndCleanUp {
    pub credentials: Option<UnixCredentials>,
    pub after: Vec<String>,
    pub after_environment: Vec<(String, String)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpawnLimits {
    pub memory_mib: Option<u64>,
    pub cores: Vec<u32>,
    pub groups: Vec<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpawnTerminal {
    pub rows: u16,
    pub columns: u16,
    pub is_bound: bool,
}

/// The JSON text in [`ReleasedRequest::Start`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StartOptions {
    pub more: UserAndCleanUp,
    pub terms: SpawnLimits,
    /// Asks for `no_new_privs`.
    pub is_bound: bool,
    /// Without this, a user whose id is in the range of pools gets `no_new_privs` unasked.
    pub is_person: bool,
    pub terminal: Option<TerminalSize>,
    pub setup: Option<Box<UserSetup>>,
    pub wrapped: Option<String>,
    pub spared_until_ms: Option<u64>,
    pub confinement: Confinement,
    pub memory_grace_ms: u64,
    pub memory_mark: Option<PathBuf>,
    pub guest_command: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Confinement {
    pub shares_cores: bool,
    pub denied_devices: Vec<(u32, u32)>,
    pub private_tmp: Option<Vec<PathBuf>>,
    pub snapshot: Option<Box<NamespacePlan>>,
}
