//! The cluster version, and the coordinators that block the upgrade to the next version.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The answer of `/lote/upgrade/hold` and `/lote/upgrade/release`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CurrentVersion {
    pub cluster: u32,
    pub held_since: Option<String>,
    pub rehearsed: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeStatus {
    #[serde(flatten)]
    pub current: CurrentVersion,
    pub next: Option<u32>,
    pub waits_for: Vec<BlockingCoordinator>,
}

/// A coordinator that is not known to support the next version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BlockingCoordinator {
    pub name: Option<String>,
    pub peer: String,
    /// The cluster versions that the coordinator supports; `None` if it does not answer.
    pub supports: Option<SupportedVersionRange>,
}

impl BlockingCoordinator {
    pub fn name_or_peer(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.peer)
    }
}

/// The cluster versions that a build supports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SupportedVersionRange {
    pub oldest: u32,
    pub newest: u32,
}

impl fmt::Display for SupportedVersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.oldest, self.newest)
    }
}
