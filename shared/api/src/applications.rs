//! The answer of `GET /lote/applications`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ApplicationList {
    pub applications: Vec<ApplicationSummary>,
    /// Where the caller uploads packages. Early releases have only the account's container.
    pub container: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ApplicationSummary {
    pub id: String,
    pub display_name: Option<String>,
    pub owner: Option<String>,
    pub allow_updates: bool,
    pub default_version: Option<String>,
    pub packages: Vec<PackageSummary>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PackageSummary {
    pub version: String,
    pub last_activation_time: String,
    pub container: Option<String>,
}
