//! The records of accounts and hosts.

use lote_types::model::{BootId, HostCapacity, HostKey, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRecord {
    pub name: String,
    /// The decoded shared keys; each of them is valid.
    pub keys: Vec<Vec<u8>>,
}

/// The replicated state of a host's connection. Leases exist only in the leader's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostState {
    /// The host has a session with the leader.
    Joined,
    /// The host is silent; its attempts may still run.
    Unknown,
    /// The host's lease has expired, and the host's attempts are recorded as lost.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    pub key: HostKey,
    /// libp2p peer id, as text.
    pub peer: String,
    pub name: String,
    pub address: String,
    pub software: String,
    pub boot: BootId,
    pub capacity: HostCapacity,
    pub state: HostState,
    pub joined: Timestamp,
    pub changed: Timestamp,
}
