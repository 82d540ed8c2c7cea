//! Accounts, their keys and their access tokens. Times are in RFC 3339.

use crate::states::{Reported, RightsKind};
use serde::{Deserialize, Serialize};

/// The answer of `/lote/accounts`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountList {
    pub accounts: Vec<AccountSummary>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountSummary {
    pub name: String,
    pub is_operator: bool,
    pub pools: usize,
    pub jobs: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
}

/// The answer of `GET /lote/account/keys`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountKeys {
    pub keys: Vec<KeySummary>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeySummary {
    pub id: String,
    pub is_newest: bool,
}

/// The answer of `GET /lote/access`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessTokens {
    pub tokens: Vec<AccessTokenSummary>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessTokenSummary {
    pub name: String,
    pub rights: Reported<RightsKind>,
    pub job: Option<String>,
    pub expires: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
}

/// The body of `POST /lote/access`. Exactly one of `days` and `seconds` gives the lifetime.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AccessTokenRequest {
    pub name: String,
    pub rights: Reported<RightsKind>,
    /// The id of the job, with [`RightsKind::Job`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub days: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
}

/// The answer of `/lote/whoami`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CallerIdentity {
    pub account: String,
    pub person: Option<String>,
    pub rights: Reported<RightsKind>,
    pub is_operator: bool,
}

// The following answers hold secrets, so they do not implement `Debug`.

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewAccount {
    pub name: String,
    pub key: String,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewKey {
    pub id: String,
    pub key: String,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewAccessToken {
    pub name: String,
    pub token: String,
    pub expires: String,
}

/// The answer of `POST /lote/console`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsoleLink {
    pub link: String,
}

/// The answer of `DELETE /lote/account/keys/{id}`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemovedKey {
    pub removed: String,
    /// The jobs with `--store` that have running tasks. A task whose launch was signed with the
    /// removed key cannot store its results.
    #[serde(default)]
    pub storing_jobs: Vec<String>,
}
