//! Management routes for accounts, their keys, and the capabilities of a location.

use super::{Ask, Said};
use crate::api::batch;
use crate::api::batch::errors::{Code, Error};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::scheduling::Catalogue;
use lote_core::state::{Cluster, POOLS_MAX};
use serde_json::{Value, json};

/// A placeholder, because clients require a location.
pub const LOCATION: &str = "local";
/// A placeholder id, because Lote treats all subscriptions as the same.
const NONE: &str = "00000000-0000-0000-0000-000000000000";

/// Lists the single placeholder subscription, or returns the subscription that the path names.
pub fn subscriptions(ask: &Ask<'_>, path: &[String]) -> Result<Said, Error> {
    let shown = |id: &str| json!({ "id": format!("/subscriptions/{id}"), "subscriptionId": id, "tenantId": NONE, "displayName": ask.caller.name, "state": "Enabled" });

    match path {
        [_] => Ok(Said::ok(json!({ "value": [shown(NONE)] }))),
        [_, id] => Ok(Said::ok(shown(id))),
        [_, subscription, groups, group] if groups.eq_ignore_ascii_case("resourcegroups") => {
            Ok(Said::ok(json!({
                "id": format!("/subscriptions/{subscription}/resourceGroups/{group}"), "name": group, "location": LOCATION,
                "type": "Microsoft.Resources/resourceGroups", "properties": { "provisioningState": "Succeeded" },
            })))
        }
        [_, subscription, providers, rest @ ..] if providers.eq_ignore_ascii_case("providers") => {
            let found =
                provider(&format!("/subscriptions/{subscription}/providers/Microsoft.Batch"));
            match rest {
                [] => Ok(Said::ok(json!({ "value": [found] }))),
                [name] if name.eq_ignore_ascii_case("microsoft.batch") => Ok(Said::ok(found)),
                _ => Err(Code::ResourceNotFound.into()),
            }
        }
        _ => Err(Code::InvalidUri.into()),
    }
}

/// Describes the Batch resource provider, Lote's only provider. Terraform and `az` check that a
/// subscription may use it.
pub fn provider(id: &str) -> Value {
    let kinds = ["batchAccounts", "batchAccounts/pools", "batchAccounts/applications"];
    let kinds = kinds
        .map(|kind| json!({ "resourceType": kind, "locations": [LOCATION], "apiVersions": ["2024-07-01"] }));
    json!({ "id": id, "namespace": "Microsoft.Batch", "registrationState": "Registered", "resourceTypes": kinds })
}

pub fn shown(ask: &Ask<'_>) -> Value {
    let name = &ask.caller.name;
    let base = batch::base(ask.request);
    // Strip the scheme, because clients prepend `https://`.
    let endpoint = base.split_once("://").map_or(base.as_str(), |(_, host)| host);

    let scope = if ask.scope.to_ascii_lowercase().contains("/resourcegroups/") {
        ask.scope.clone()
    } else {
        ask.scope.replacen("/providers/", "/resourceGroups/lote/providers/", 1)
    };

    json!({
        "id": format!("{scope}/batchAccounts/{name}"), "name": name, "type": "Microsoft.Batch/batchAccounts",
        "location": LOCATION, "identity": { "type": "None" }, "tags": {},
        "properties": {
            "accountEndpoint": endpoint, "nodeManagementEndpoint": endpoint, "provisioningState": "Succeeded",
            "poolAllocationMode": "BatchService", "publicNetworkAccess": "Enabled",
            "allowedAuthenticationModes": ["SharedKey", "AAD", "TaskAuthenticationToken"],
            "poolQuota": POOLS_MAX, "activeJobAndJobScheduleQuota": ask.api.engine.read(Cluster::jobs_active_max),
            "dedicatedCoreQuotaPerVMFamilyEnforced": false,
        },
    })
}

/// Returns the keys only to a key holder, so that a token cannot be exchanged for a key.
pub fn keys(ask: &Ask<'_>) -> Result<Said, Error> {
    if !ask.caller.holds_key {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    let keys = ask.api.engine.read(|cluster| {
        cluster.account(ask.caller.account).map(|account| account.keys.clone()).unwrap_or_default()
    });

    let shown = |at: usize| keys.get(at).or(keys.first()).map(|key| STANDARD.encode(key));
    Ok(Said::ok(
        json!({ "accountName": ask.caller.name, "primary": shown(0), "secondary": shown(1) }),
    ))
}

/// Lists the VM sizes that have the same cores and memory as on Azure. Any other size name is
/// accepted too.
pub fn sizes() -> Value {
    let catalogue = Catalogue::default();
    let size = |name: &str| {
        let size = catalogue.size(name);
        let gib = size.memory_mib as f64 / 1024.0;
        json!({ "name": name, "familyName": "", "capabilities": [
            { "name": "vCPUs", "value": size.cores.to_string() }, { "name": "MemoryGB", "value": gib.to_string() },
        ] })
    };

    let sizes: Vec<Value> = catalogue.names().map(size).collect();
    json!({ "value": sizes })
}
