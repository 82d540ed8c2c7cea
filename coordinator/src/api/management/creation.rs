//! Requests to create an account that exists already. They succeed and change nothing, so that a
//! script for Azure can keep its first steps. But they must not promise a protection that the
//! account lacks. Pure.

use crate::api::error::{Code, Error};
use serde_json::{Value, json};

/// A property below `properties` that restricts access or asks for encryption, and the values with
/// which it does neither. Both are compared without regard to case.
type Protection = (&'static str, &'static [&'static str]);

const BATCH_PROTECTIONS: [Protection; 4] = [
    ("publicNetworkAccess", &["Enabled"]),
    ("networkProfile.accountAccess.defaultAction", &["Allow"]),
    ("networkProfile.nodeManagementAccess.defaultAction", &["Allow"]),
    ("encryption.keySource", &["Microsoft.Batch"]),
];

const STORAGE_PROTECTIONS: [Protection; 11] = [
    ("publicNetworkAccess", &["Enabled"]),
    ("networkAcls.defaultAction", &["Allow"]),
    ("allowSharedKeyAccess", &["true"]),
    ("allowSharedKeyAccessForServices.blob.enabled", &["true"]),
    ("allowedCopyScope", &["All"]),
    ("sasPolicy.expirationAction", &["Log"]),
    ("immutableStorageWithVersioning.enabled", &["false"]),
    ("minimumTlsVersion", &["TLS1_0", "TLS1_1", "TLS1_2"]),
    // `az` sends this source even if its user has not asked for encryption.
    ("encryption.keySource", &["Microsoft.Storage"]),
    ("encryption.services.blob.enabled", &["false"]),
    ("encryption.requireInfrastructureEncryption", &["false"]),
];
const HTTPS_ONLY: Protection = ("supportsHttpsTrafficOnly", &["false"]);

/// A Batch account accepts all of these.
pub(super) const AUTHENTICATION_MODES: [&str; 3] = ["SharedKey", "AAD", "TaskAuthenticationToken"];
const MODES_PROPERTY: &str = "allowedAuthenticationModes";

pub(super) fn check_batch_account(body: &Value, own_name: &str) -> Result<(), Error> {
    check_protections(body, &BATCH_PROTECTIONS)?;

    if let Some(Value::Array(modes)) = find_property(body, MODES_PROPERTY) {
        let is_allowed = |mode: &&str| modes.iter().any(|allowed| is_one_of(allowed, &[mode]));
        if !AUTHENTICATION_MODES.iter().all(is_allowed) {
            return Err(missing_protection(MODES_PROPERTY));
        }
    }

    let linked = find_property(body, "autoStorage.storageAccountId").and_then(Value::as_str);
    match linked.and_then(|id| id.rsplit('/').next()) {
        Some(name) if !name.eq_ignore_ascii_case(own_name) => Err(other_account(name, own_name)),
        _ => Ok(()),
    }
}

/// `is_http_reachable`: other machines can reach the account's blobs without TLS.
pub(super) fn check_storage_account(body: &Value, is_http_reachable: bool) -> Result<(), Error> {
    check_protections(body, &STORAGE_PROTECTIONS)?;
    if is_http_reachable { check_protections(body, &[HTTPS_ONLY]) } else { Ok(()) }
}

/// Answers `checkNameAvailability`. Only the caller's own name is available, because only its
/// creation succeeds.
pub(super) fn name_availability(body: &Value, own_name: &str) -> Result<Value, Error> {
    let name = body["name"].as_str().ok_or_else(|| Error::missing("name"))?;
    if name.eq_ignore_ascii_case(own_name) {
        return Ok(json!({ "nameAvailable": true }));
    }
    let message = describe_other_account(name, own_name);
    Ok(json!({ "nameAvailable": false, "reason": "Invalid", "message": message }))
}

/// The error for a request that names an account other than the caller's.
pub(super) fn other_account(name: &str, own_name: &str) -> Error {
    Error::new(Code::ResourceNotFound).because(describe_other_account(name, own_name))
}

fn describe_other_account(name: &str, own_name: &str) -> String {
    format!(
        "There is no account `{name:.64}`, or the token belongs to another account. Use the name \
         `{own_name}` for both the Batch account and the storage account; only `lote account add` \
         creates accounts."
    )
}

fn check_protections(body: &Value, protections: &[Protection]) -> Result<(), Error> {
    for (path, harmless) in protections {
        if find_property(body, path).is_some_and(|value| !is_one_of(value, harmless)) {
            return Err(missing_protection(path));
        }
    }
    Ok(())
}

fn missing_protection(path: &str) -> Error {
    Error::new(Code::NotImplemented).because(format!(
        "The property `{path}` restricts access or asks for encryption in a way that Lote lacks. \
         Remove it if the account can do without that protection."
    ))
}

/// Finds a property at a dotted path. Azure ignores the case of names, and takes null for absent.
fn find_property<'a>(body: &'a Value, path: &str) -> Option<&'a Value> {
    let mut found = body;
    for name in std::iter::once("properties").chain(path.split('.')) {
        (_, found) = found.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    }
    (!found.is_null()).then_some(found)
}

fn is_one_of(value: &Value, texts: &[&str]) -> bool {
    let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    texts.iter().any(|text| text.eq_ignore_ascii_case(&value))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first name that the refusal quotes.
    fn refused_name(outcome: Result<(), Error>) -> Option<String> {
        Some(outcome.err()?.text().split('`').nth(1)?.to_owned())
    }

    #[test]
    fn a_storage_account_is_refused_only_for_a_protection() {
        for (properties, expected) in [
            (json!({ "accessTier": "Hot", "allowBlobPublicAccess": false }), None),
            (json!({ "networkAcls": { "defaultAction": "allow" }, "sasPolicy": null }), None),
            (json!({ "encryption": { "services": { "blob": {} } } }), None),
            (json!({ "minimumTlsVersion": "TLS1_2", "allowSharedKeyAccess": true }), None),
            (json!({ "allowSharedKeyAccess": false }), Some("allowSharedKeyAccess")),
            (json!({ "PublicNetworkAccess": "Disabled" }), Some("publicNetworkAccess")),
            (json!({ "encryption": { "keySource": "Vault" } }), Some("encryption.keySource")),
        ] {
            let outcome = check_storage_account(&json!({ "properties": properties }), true);
            assert_eq!(refused_name(outcome).as_deref(), expected, "{properties}");
        }
    }

    #[test]
    fn https_only_is_refused_if_other_machines_can_use_http() {
        let body = json!({ "properties": { "supportsHttpsTrafficOnly": true } });
        assert!(check_storage_account(&body, false).is_ok());
        assert!(check_storage_account(&body, true).is_err());
    }

    #[test]
    fn a_batch_account_keeps_its_storage_and_all_ways_to_sign_in() {
        let link = |name: &str| json!({ "storageAccountId": format!("/storageAccounts/{name}") });
        for (properties, expected) in [
            (json!(null), None),
            (json!({ "autoStorage": link("Lote"), MODES_PROPERTY: AUTHENTICATION_MODES }), None),
            (json!({ "autoStorage": link("other") }), Some("other")),
            (json!({ MODES_PROPERTY: ["AAD"] }), Some(MODES_PROPERTY)),
        ] {
            let outcome = check_batch_account(&json!({ "properties": properties }), "lote");
            assert_eq!(refused_name(outcome).as_deref(), expected, "{properties}");
        }
    }
}
