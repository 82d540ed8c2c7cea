//! Pools in the management interface, where one request does the work of several Batch operations.

use super::{ManagementCall, ManagementResponse, pool_json_mapping};
use crate::api::batch;
use crate::api::batch::operations::Operation;
use crate::api::batch::record_copies::BatchPoolView;
use crate::api::batch::request_context::Query;
use crate::api::batch::{lookup, requests};
use crate::api::error::{Code, Error};
use lote_types::model::azure_names::REGION;
use serde_json::{Value, json};

/// Maximum number of Batch pages that are combined into one list.
const PAGES_MAX: usize = 100;
/// The property that says what happens to tasks on removed nodes. Its value is not stored with the
/// pool.
const DEALLOCATION_PROPERTY: &str = "nodeDeallocationOption";
/// Properties that the Azure Batch API changes through separate resize and autoscale operations.
const SCALE_PROPERTIES: [&str; 7] = [
    "targetDedicatedNodes",
    "targetLowPriorityNodes",
    "resizeTimeout",
    DEALLOCATION_PROPERTY,
    "enableAutoScale",
    "autoScaleFormula",
    "autoScaleEvaluationInterval",
];

/// Routes a request for pools.
pub async fn route(
    context: &ManagementCall<'_>,
    method: &str,
    lowercase_segments: &[&str],
    segments: &[&str],
) -> Result<ManagementResponse, Error> {
    let name = segments.first().copied().unwrap_or_default();
    match (method, lowercase_segments) {
        ("GET", []) => list(context).await,
        ("GET", [_]) => get(context, name).await,
        ("PUT", [_]) => put(context, name).await,
        ("PATCH", [_]) => {
            let current = context.perform(Operation::PoolGet, &[name], &Value::Null).await?;
            update(context, name, &current).await
        }
        ("DELETE", [_]) => delete(context, name).await,
        ("POST", [_, "disableautoscale"]) => {
            context.perform(Operation::PoolDisableAutoScale, &[name], &Value::Null).await?;
            get(context, name).await
        }
        ("POST", [_, "stopresize"]) => {
            context.perform(Operation::PoolStopResize, &[name], &Value::Null).await?;
            get(context, name).await
        }
        _ => Err(Code::UnsupportedHttpVerb.into()),
    }
}

async fn list(context: &ManagementCall<'_>) -> Result<ManagementResponse, Error> {
    let mut pools = Vec::new();
    let mut query = Query::default();
    for _ in 0..PAGES_MAX {
        let page = context.perform_with(Operation::PoolList, &[], &Value::Null, query).await?;
        let items = page["value"].as_array().into_iter().flatten();
        pools.extend(
            items.map(|pool| pool_json_mapping::from_batch(&account_resource_id(context), pool)),
        );

        match page["odata.nextLink"].as_str().and_then(|link| link.split_once('?')) {
            Some((_, next_query)) => query = Query::parse(next_query),
            None => break,
        }
    }

    Ok(ManagementResponse::ok(json!({ "value": pools })))
}

fn account_resource_id(context: &ManagementCall<'_>) -> String {
    format!("{}/batchAccounts/{}", context.scope, context.caller.name)
}

async fn get(context: &ManagementCall<'_>, name: &str) -> Result<ManagementResponse, Error> {
    let pool = context.perform(Operation::PoolGet, &[name], &Value::Null).await?;
    let body = pool_json_mapping::from_batch(&account_resource_id(context), &pool);
    let etag = body["etag"].as_str().unwrap_or_default().to_owned();
    Ok(ManagementResponse { headers: vec![("etag", etag)], ..ManagementResponse::ok(body) })
}

async fn put(context: &ManagementCall<'_>, name: &str) -> Result<ManagementResponse, Error> {
    match context.perform(Operation::PoolGet, &[name], &Value::Null).await {
        Ok(current) => update(context, name, &current).await,
        Err(error) if error.code == Code::PoolNotFound => {
            let mut body = pool_json_mapping::to_batch(&context.body)?;
            if let Some(properties) = body.as_object_mut() {
                properties.remove(DEALLOCATION_PROPERTY);
                properties.insert("id".to_owned(), name.into());
            }

            context.perform(Operation::PoolAdd, &[], &body).await?;
            get(context, name).await
        }
        Err(error) => Err(error),
    }
}

/// Updates only the properties that differ from the current pool, because some cannot change while
/// the pool has nodes.
async fn update(
    context: &ManagementCall<'_>,
    name: &str,
    current: &Value,
) -> Result<ManagementResponse, Error> {
    let requested = pool_json_mapping::to_batch(&context.body)?;
    let stored =
        context.api.engine.read(|cluster| lookup::pool(cluster, context.caller.account, name))?;
    let current = &with_passwords(current, &stored);

    let properties = requested.as_object().cloned().unwrap_or_default();
    let (scale, rest): (serde_json::Map<_, _>, serde_json::Map<_, _>) = properties
        .into_iter()
        .partition(|(property, _)| SCALE_PROPERTIES.contains(&property.as_str()));

    let mut changed = serde_json::Map::new();
    for (property, value) in rest {
        let differs = match property.as_str() {
            "startTask" => is_new_start_task(&value, &stored)?,
            _ => pool_json_mapping::differs(&property, &value, &current[&property]),
        };
        if differs {
            changed.insert(property, value);
        }
    }
    if !changed.is_empty() {
        context.perform(Operation::PoolPatch, &[name], &changed.into()).await?;
    }

    let differs =
        |property: &str| scale.get(property).is_some_and(|value| *value != current[property]);
    let has_formula = current["enableAutoScale"] == true;
    if scale.get("enableAutoScale") == Some(&true.into()) {
        if !has_formula || differs("autoScaleFormula") || differs("autoScaleEvaluationInterval") {
            let mut formula = scale.clone();
            formula.retain(|property, _| property.starts_with("autoScale"));
            context.perform(Operation::PoolEnableAutoScale, &[name], &formula.into()).await?;
        }
    } else if !scale.is_empty() {
        if has_formula {
            context.perform(Operation::PoolDisableAutoScale, &[name], &Value::Null).await?;
        }

        if has_formula || differs("targetDedicatedNodes") || differs("targetLowPriorityNodes") {
            let mut size = scale.clone();
            size.remove("enableAutoScale");
            context.perform(Operation::PoolResize, &[name], &size.into()).await?;
        }
    }

    get(context, name).await
}

/// Whether `requested` differs from the pool's start task. A start task is replaced as a whole, so
/// an omitted property counts as removed.
fn is_new_start_task(requested: &Value, stored: &BatchPoolView) -> Result<bool, Error> {
    let body = json!({ "startTask": requested }).to_string();
    let patch = requests::pool::patch(body.as_bytes())?;
    Ok(patch.start_task.is_some_and(|requested| requested != stored.record.spec.start_task))
}

/// Adds the stored registry passwords to a pool's JSON, so that a comparison detects a changed
/// password.
fn with_passwords(pool: &Value, stored: &BatchPoolView) -> Value {
    let mut pool = pool.clone();
    let registry_json =
        pool.pointer_mut("/virtualMachineConfiguration/containerConfiguration/containerRegistries");
    let registry_json = registry_json.and_then(Value::as_array_mut).into_iter().flatten();

    for (registry_json, registry) in registry_json.zip(&stored.record.spec.registries) {
        if let Some(registry_json) =
            registry_json.as_object_mut().filter(|_| !registry.password.is_empty())
        {
            registry_json.insert("password".to_owned(), registry.password.as_str().into());
        }
    }

    pool
}

async fn delete(context: &ManagementCall<'_>, name: &str) -> Result<ManagementResponse, Error> {
    match context.perform(Operation::PoolDelete, &[name], &Value::Null).await {
        Err(error) if error.code == Code::PoolNotFound => {
            return Ok(ManagementResponse::empty(204));
        }
        Err(error) if error.code == Code::PoolBeingDeleted => {}
        result => drop(result?),
    }

    Ok(deletion_accepted(context, name))
}

/// Builds the 202 response for a deletion in progress. Clients poll its `location` until the pool
/// is gone.
fn deletion_accepted(context: &ManagementCall<'_>, name: &str) -> ManagementResponse {
    let subscription = context.scope.split('/').nth(2).unwrap_or_default();
    let status_url = format!(
        "{}/subscriptions/{subscription}/providers/Microsoft.Batch/locations/{}/\
         poolOperationResults/{name}?api-version=2024-07-01",
        batch::base_url(context.request),
        REGION,
    );

    ManagementResponse {
        headers: vec![("location", status_url), ("retry-after", "1".to_owned())],
        ..ManagementResponse::empty(202)
    }
}

/// Reports the progress of a pool's deletion.
pub async fn deletion_status(
    context: &ManagementCall<'_>,
    name: &str,
) -> Result<ManagementResponse, Error> {
    match context.perform(Operation::PoolGet, &[name], &Value::Null).await {
        Ok(_) => Ok(deletion_accepted(context, name)),
        Err(error) if error.code == Code::PoolNotFound => {
            Ok(ManagementResponse::ok(json!({ "status": "Succeeded" })))
        }
        Err(error) => Err(error),
    }
}
