//! Accounts, their keys and their access tokens. Times are in RFC 3339.

use crate::states::{Reported, RightsKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The header with which an operator makes a request in another account. Its prefix makes it a part
/// of the request's signature.
pub const ACCOUNT_HEADER: &str = "ocp-lote-account";

/// The answer of `/lote/accounts`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountList {
    pub accounts: Vec<AccountSummary>,
    /// What each account holds, by its name.
    pub resources: BTreeMap<String, AccountResources>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountSummary {
    pub name: String,
    pub is_operator: bool,
    /// See [`AccountSettings::is_own`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
    pub pools: usize,
    pub jobs: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
}

/// The body of `PUT /lote/accounts/{name}`, and the query of `POST`.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountSettings {
    /// Whether the account's key holders count as the operator on workers that serve one owner.
    pub is_own: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountResources {
    /// The nodes that have a host.
    pub nodes: usize,
    /// The cores of those nodes.
    pub cores: u32,
    pub core_quota: Option<u32>,
    /// The cores that running tasks reserve.
    pub reserved_cores: Option<u64>,
    /// The total size of the account's blobs.
    pub bytes: u64,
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
    /// The jobs whose running tasks would fail without this key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub needed_by: Vec<String>,
}

/// The answer of `GET /lote/access`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessTokens {
    pub tokens: Vec<AccessTokenSummary>,
    /// The names of the tokens that are from a backup, and are refused until they are enabled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub suspended: Vec<String>,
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
    /// Whether the coordinator has honoured [`ACCOUNT_HEADER`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_selected_account: bool,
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
    /// The jobs whose running tasks needed the key ([`KeySummary::needed_by`]).
    #[serde(default)]
    pub storing_jobs: Vec<String>,
    /// The unfinished jobs of Azure programs, newest first. The key may have signed their URLs.
    #[serde(default)]
    pub unfinished_jobs: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LoginRequest {
    /// The user's name and id on the cluster's machines.
    pub person: String,
    pub user: u32,
    pub account: Option<String>,
    pub seconds: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SignInRequest {
    /// Whether the client requests a read-only session.
    #[serde(default)]
    pub read_only: bool,
}
