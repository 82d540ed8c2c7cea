//! The resource providers that Lote imitates. Scripts, Terraform and `az` check that a subscription
//! may use them, also those that Batch needs only indirectly.

use super::{ManagementCall, ManagementResponse, unsupported};
use crate::api::error::{Code, Error};
use lote_types::model::azure_names::REGION;
use serde_json::{Value, json};

/// Each namespace, with the types of resources that Lote serves in it.
const PROVIDERS: [(&str, &[&str]); 4] = [
    ("Microsoft.Batch", &["batchAccounts", "batchAccounts/pools", "batchAccounts/applications"]),
    ("Microsoft.Compute", &[]),
    ("Microsoft.Network", &[]),
    ("Microsoft.Storage", &["storageAccounts"]),
];

pub(super) fn list(subscription: &str) -> ManagementResponse {
    let providers = PROVIDERS.map(|(namespace, kinds)| render(subscription, namespace, kinds));
    ManagementResponse::ok(json!({ "value": providers }))
}

pub(super) fn find(subscription: &str, name: &str) -> Option<ManagementResponse> {
    let mut providers = PROVIDERS.into_iter();
    let (namespace, kinds) =
        providers.find(|(namespace, _)| name.eq_ignore_ascii_case(namespace))?;
    Some(ManagementResponse::ok(render(subscription, namespace, kinds)))
}

/// Changes nothing, because every provider is registered already.
pub(super) fn register(
    call: &ManagementCall<'_>,
    path: &[String],
) -> Result<ManagementResponse, Error> {
    let provider = match path {
        [_, subscription, _, name, action] if action.eq_ignore_ascii_case("register") => {
            find(subscription, name)
        }
        _ => None,
    };
    provider.ok_or_else(|| unsupported(Code::NotImplemented, call.request))
}

fn render(subscription: &str, namespace: &str, kinds: &[&str]) -> Value {
    let resource_type = |kind: &&str| json!({ "resourceType": kind, "locations": [REGION], "apiVersions": ["2024-07-01"] });
    json!({
        "id": format!("/subscriptions/{subscription}/providers/{namespace}"),
        "namespace": namespace,
        "registrationState": "Registered",
        "resourceTypes": Vec::from_iter(kinds.iter().map(resource_type)),
    })
}
