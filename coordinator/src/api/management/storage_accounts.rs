//! The storage account that is linked to a Batch account. In Lote, the two are one account, with
//! the same name and keys.

use super::{ManagementCall, ManagementResponse, accounts, blob_endpoint, creation, unsupported};
use crate::api::error::{Code, Error};
use lote_types::model::azure_names::REGION;
use serde_json::{Value, json};

const RESOURCE_TYPE: &str = "Microsoft.Storage/storageAccounts";

/// `names` is the rest of the path after `storageAccounts`, in lower case.
pub(super) fn route(
    context: &ManagementCall<'_>,
    method: &str,
    names: &[&str],
) -> Result<ManagementResponse, Error> {
    let body = match (method, names) {
        ("GET", []) => json!({ "value": [render(context)] }),
        ("GET", [_]) => render(context),
        ("PUT", [_]) => {
            creation::check_storage_account(&context.body, is_http_reachable(context))?;
            render(context)
        }
        ("POST", [_, "listkeys"]) => keys(context)?,
        _ => return Err(unsupported(Code::NotImplemented, context.request)),
    };
    Ok(ManagementResponse::ok(body))
}

/// Whether other machines can reach the blobs without TLS.
fn is_http_reachable(context: &ManagementCall<'_>) -> bool {
    let endpoint = blob_endpoint(context.request, context.api);
    !context.api.is_alone && !endpoint.is_some_and(|url| url.starts_with("https://"))
}

/// The `autoStorage` of the Batch account.
pub(super) fn link(context: &ManagementCall<'_>) -> Value {
    json!({
        "storageAccountId": context.account_resource_id(RESOURCE_TYPE),
        "authenticationMode": "StorageKeys",
        // Clients require this time, but Lote has no second copy of the keys to synchronise.
        "lastKeySync": "1970-01-01T00:00:00Z",
    })
}

fn render(context: &ManagementCall<'_>) -> Value {
    json!({
        "id": context.account_resource_id(RESOURCE_TYPE),
        "name": context.caller.name,
        "type": RESOURCE_TYPE,
        "location": REGION,
        "kind": "StorageV2",
        "sku": { "name": "Standard_LRS", "tier": "Standard" },
        "tags": {},
        "properties": {
            "provisioningState": "Succeeded",
            "primaryEndpoints": { "blob": context.blob_account_url().map(|url| url + "/") },
        },
    })
}

fn keys(context: &ManagementCall<'_>) -> Result<Value, Error> {
    let [first, second] = accounts::encoded_keys(context)?;
    Ok(json!({
        "keys": [
            { "keyName": "key1", "value": first, "permissions": "FULL" },
            { "keyName": "key2", "value": second, "permissions": "FULL" },
        ],
    }))
}
