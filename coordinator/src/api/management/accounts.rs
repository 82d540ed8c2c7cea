//! Management routes for accounts and their keys.

use super::{
    ManagementCall, ManagementResponse, creation, is_behind_azure_proxy, providers,
    storage_accounts, unsupported,
};
use crate::api::batch;
use crate::api::batch::request_context::Query;
use crate::api::error::{Code, Error};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::state::{Cluster, POOLS_MAX};
use lote_types::model::azure_names::{REGION, SUBSCRIPTION_HEADER, batch_host};
use serde_json::{Value, json};

/// A placeholder id, because Lote treats all subscriptions as the same.
const PLACEHOLDER_ID: &str = "00000000-0000-0000-0000-000000000000";
const ACCOUNT_TYPE: &str = "Microsoft.Batch/batchAccounts";

/// Lists the subscriptions, or returns the one that the path names.
pub fn subscriptions(
    context: &ManagementCall<'_>,
    path: &[String],
) -> Result<ManagementResponse, Error> {
    let render_subscription = |id: &str| {
        json!({
            "id": format!("/subscriptions/{id}"),
            "subscriptionId": id,
            "tenantId": PLACEHOLDER_ID,
            "displayName": context.caller.name,
            "state": "Enabled",
        })
    };

    match path {
        [_] => {
            let listed: Vec<Value> =
                listed_subscriptions(context).into_iter().map(render_subscription).collect();
            Ok(ManagementResponse::ok(json!({ "value": listed })))
        }
        [_, id] => Ok(ManagementResponse::ok(render_subscription(id))),
        [_, subscription, resources] if resources.eq_ignore_ascii_case("resources") => {
            list_resources(context, subscription)
        }
        // `az` looks up a location whose name has a space, and passes on one that is not listed.
        [_, _, locations] if locations.eq_ignore_ascii_case("locations") => {
            let location = json!({ "name": REGION, "displayName": REGION });
            Ok(ManagementResponse::ok(json!({ "value": [location] })))
        }
        [_, subscription, _, group] if is_resource_group(path) => {
            Ok(ManagementResponse::ok(json!({
                "id": format!("/subscriptions/{subscription}/resourceGroups/{group}"),
                "name": group,
                "location": REGION,
                "type": "Microsoft.Resources/resourceGroups",
                "properties": { "provisioningState": "Succeeded" },
            })))
        }
        [_, subscription, kind, rest @ ..] if kind.eq_ignore_ascii_case("providers") => {
            let found = match rest {
                [] => Some(providers::list(subscription)),
                [name] => providers::find(subscription, name),
                _ => None,
            };
            found.ok_or_else(|| unsupported(Code::ResourceNotFound, context.request))
        }
        _ => Err(unsupported(Code::InvalidUri, context.request)),
    }
}

pub(super) fn is_resource_group(path: &[String]) -> bool {
    matches!(path, [_, _, groups, _] if groups.eq_ignore_ascii_case("resourcegroups"))
}

/// The subscriptions in the program's settings, and then the placeholder. `az` accepts only listed
/// ones, and makes the first its default.
fn listed_subscriptions<'a>(context: &ManagementCall<'a>) -> Vec<&'a str> {
    let headers = context.request.headers().get_all(SUBSCRIPTION_HEADER);
    let named = headers.filter_map(|value| value.to_str().ok());

    let mut ids: Vec<&str> = Vec::new();
    for id in named.chain([PLACEHOLDER_ID]) {
        if !ids.iter().any(|listed| listed.eq_ignore_ascii_case(id)) {
            ids.push(id);
        }
    }
    ids
}

/// Lists the caller's Batch account. PowerShell finds an account's resource group in this way.
fn list_resources(
    context: &ManagementCall<'_>,
    subscription: &str,
) -> Result<ManagementResponse, Error> {
    let name = &context.caller.name;
    let is_selected = matches_filter(context, &[("resourceType", ACCOUNT_TYPE), ("name", name)])?;

    let group = format!("/subscriptions/{subscription}/resourceGroups/lote");
    let account = json!({
        "id": format!("{group}/providers/{ACCOUNT_TYPE}/{name}"),
        "name": name,
        "type": ACCOUNT_TYPE,
        "location": REGION,
    });
    Ok(ManagementResponse::ok(json!({ "value": is_selected.then_some(account).as_slice() })))
}

/// Whether an item with these properties and values passes the request's `$filter`.
pub(super) fn matches_filter(
    context: &ManagementCall<'_>,
    properties: &[(&str, &str)],
) -> Result<bool, Error> {
    let query = Query::parse(context.request.query_string());
    let filter = query.get("$filter").unwrap_or_default().to_ascii_lowercase();
    let compare = |condition: &str| {
        let (name, wanted) = condition.trim_matches(['(', ')', ' ']).split_once(" eq ")?;
        let (_, actual) = properties.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        Some(wanted.trim_matches('\'').eq_ignore_ascii_case(actual))
    };

    let mut is_selected = true;
    for condition in filter.split_terminator(" and ") {
        let Some(is_equal) = compare(condition) else {
            let names = Vec::from_iter(properties.iter().map(|(name, _)| format!("`{name}`")));
            let reason = format!("$filter can only compare {}, with `eq`.", names.join(" and "));
            return Err(Error::new(Code::InvalidQueryParameterValue).because(reason));
        };
        is_selected &= is_equal;
    }
    Ok(is_selected)
}

pub fn render(context: &ManagementCall<'_>) -> Value {
    let name = &context.caller.name;
    let base = if is_behind_azure_proxy(context.request) {
        batch_host(name)
    } else {
        batch::base_url(context.request)
    };
    // Strip the scheme, because clients prepend `https://`.
    let endpoint = base.split_once("://").map_or(base.as_str(), |(_, host)| host);

    let core_quota = context.api.engine.read(|cluster| cluster.core_quota(context.caller.account));
    json!({
        "id": context.account_resource_id(ACCOUNT_TYPE),
        "name": name,
        "type": ACCOUNT_TYPE,
        "location": REGION,
        "identity": { "type": "None" },
        "tags": {},
        "properties": {
            "accountEndpoint": endpoint,
            "nodeManagementEndpoint": endpoint,
            "autoStorage": storage_accounts::link(context),
            "provisioningState": "Succeeded",
            "poolAllocationMode": "BatchService",
            "publicNetworkAccess": "Enabled",
            "allowedAuthenticationModes": creation::AUTHENTICATION_MODES,
            "dedicatedCoreQuota": core_quota,
            "poolQuota": POOLS_MAX,
            "activeJobAndJobScheduleQuota": context.api.engine.read(Cluster::jobs_active_max),
            "dedicatedCoreQuotaPerVMFamilyEnforced": false,
        },
    })
}

pub fn keys(context: &ManagementCall<'_>) -> Result<ManagementResponse, Error> {
    let [primary, secondary] = encoded_keys(context)?;
    Ok(ManagementResponse::ok(json!({
        "accountName": context.caller.name,
        "primary": primary,
        "secondary": secondary,
    })))
}

/// Returns the keys only to a key holder, so that a token cannot be exchanged for a key.
pub(super) fn encoded_keys(context: &ManagementCall<'_>) -> Result<[Option<String>; 2], Error> {
    if !context.caller.holds_key {
        return Err(Code::InsufficientAccountPermissions.into());
    }

    let keys = context.api.engine.read(|cluster| {
        cluster
            .account(context.caller.account)
            .map(|account| account.keys.clone())
            .unwrap_or_default()
    });

    Ok([0, 1].map(|index: usize| keys.get(index).or(keys.first()).map(|key| STANDARD.encode(key))))
}
