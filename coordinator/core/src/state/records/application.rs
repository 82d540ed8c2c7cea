//! The records of an application and its packages.

use super::super::reply::RecordVersion;
use lote_types::model::{AccountId, ApplicationId, PackageVersion, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageRecord {
    pub version: PackageVersion,
    /// The container that holds the package's zip file, in the account's own storage.
    pub container: String,
    /// The name of the blob with the zip file.
    pub blob: String,
    pub activated: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplicationRecord {
    pub account: AccountId,
    pub id: ApplicationId,
    pub version: RecordVersion,
    pub display_name: Option<String>,
    /// Whether packages can be replaced and deleted.
    pub allow_updates: bool,
    pub default_version: Option<PackageVersion>,
    /// The packages, in the order of their first activation.
    pub packages: Vec<PackageRecord>,
}

impl ApplicationRecord {
    pub fn package(&self, version: &PackageVersion) -> Option<&PackageRecord> {
        self.packages.iter().find(|package| package.version == *version)
    }

    /// Resolves a version to its package; `None` selects the current default version.
    pub fn resolve_version(&self, version: Option<&PackageVersion>) -> Option<&PackageRecord> {
        self.package(version.or(self.default_version.as_ref())?)
    }
}
