//! Pools in the management interface, where one request does the work of several Batch operations.

use super::{Ask, Said, mapping};
use crate::api::batch;
use crate::api::batch::call::Query;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::operations::Operation;
use crate::api::batch::views::PoolView;
use crate::api::batch::{lookup, requests};
use serde_json::{Value, json};

/// Maximum number of Batch pages that are combined into one list.
const PAGES_MAX: usize = 100;
/// The property that says what happens to tasks on removed nodes. Its value is not stored with the
/// pool.
const DEALLOCATION: &str = "nodeDeallocationOption";
/// Properties that the Azure Batch API changes through separate resize and autoscale operations.
const SCALE: [&str; 7] = [
    "targetDedicatedNodes",
    "targetLowPriorityNodes",
    "resizeTimeout",
    DEALLOCATION,
    "enableAutoScale",
    "autoScaleFormula",
    "autoScaleEvaluationInterval",
];

/// Routes a request for pools. `given` holds the path's segments, and `names` the same in lower
/// case.
pub async fn answer(
    ask: &Ask<'_>,
    method: &str,
    names: &[&str],
    given: &[&str],
) -> Result<Said, Error> {
    let name = given.first().copied().unwrap_or_default();
    match (method, names) {
        ("GET", []) => list(ask).await,
        ("GET", [_]) => shown(ask, name).await,
        ("PUT", [_]) => put(ask, name).await,
        ("PATCH", [_]) => {
            let current = ask.perform(Operation::PoolGet, &[name], &Value::Null).await?;
            change(ask, name, &current).await
        }
        ("DELETE", [_]) => delete(ask, name).await,
        ("POST", [_, "disableautoscale"]) => {
            ask.perform(Operation::PoolDisableAutoScale, &[name], &Value::Null).await?;
            shown(ask, name).await
        }
        ("POST", [_, "stopresize"]) => {
            ask.perform(Operation::PoolStopResize, &[name], &Value::Null).await?;
            shown(ask, name).await
        }
        _ => Err(Code::UnsupportedHttpVerb.into()),
    }
}

async fn list(ask: &Ask<'_>) -> Result<Said, Error> {
    let mut pools = Vec::new();
    let mut query = Query::default();
    for _ in 0..PAGES_MAX {
        let page = ask.perform_with(Operation::PoolList, &[], &Value::Null, query).await?;
        let found = page["value"].as_array().into_iter().flatten();
        pools.extend(found.map(|pool| mapping::from_batch(&scope(ask), pool)));

        match page["odata.nextLink"].as_str().and_then(|link| link.split_once('?')) {
            Some((_, rest)) => query = Query::parse(rest),
            None => break,
        }
    }

    Ok(Said::ok(json!({ "value": pools })))
}

fn scope(ask: &Ask<'_>) -> String {
    format!("{}/batchAccounts/{}", ask.scope, ask.caller.name)
}

async fn shown(ask: &Ask<'_>, name: &str) -> Result<Said, Error> {
    let pool = ask.perform(Operation::PoolGet, &[name], &Value::Null).await?;
    let mapped = mapping::from_batch(&scope(ask), &pool);
    let etag = mapped["etag"].as_str().unwrap_or_default().to_owned();
    Ok(Said { headers: vec![("etag", etag)], ..Said::ok(mapped) })
}

async fn put(ask: &Ask<'_>, name: &str) -> Result<Said, Error> {
    match ask.perform(Operation::PoolGet, &[name], &Value::Null).await {
        Ok(current) => change(ask, name, &current).await,
        Err(error) if error.code == Code::PoolNotFound => {
            let mut wanted = mapping::to_batch(&ask.body)?;
            if let Some(members) = wanted.as_object_mut() {
                members.remove(DEALLOCATION);
                members.insert("id".to_owned(), name.into());
            }

            ask.perform(Operation::PoolAdd, &[], &wanted).await?;
            shown(ask, name).await
        }
        Err(error) => Err(error),
    }
}

/// Updates only the properties that differ from the current pool, because some cannot change while
/// the pool has nodes.
async fn change(ask: &Ask<'_>, name: &str, current: &Value) -> Result<Said, Error> {
    let wanted = mapping::to_batch(&ask.body)?;
    let kept = ask.api.engine.read(|cluster| lookup::pool(cluster, ask.caller.account, name))?;
    let current = &with_passwords(current, &kept);

    let members = wanted.as_object().cloned().unwrap_or_default();
    let (scale, rest): (serde_json::Map<_, _>, serde_json::Map<_, _>) =
        members.into_iter().partition(|(member, _)| SCALE.contains(&member.as_str()));

    let mut changed = serde_json::Map::new();
    for (member, value) in rest {
        let differs = match member.as_str() {
            "startTask" => is_new_start_task(&value, &kept)?,
            _ => mapping::differs(&member, &value, &current[&member]),
        };
        if differs {
            changed.insert(member, value);
        }
    }
    if !changed.is_empty() {
        ask.perform(Operation::PoolPatch, &[name], &changed.into()).await?;
    }

    let differs = |member: &str| scale.get(member).is_some_and(|value| *value != current[member]);
    let has_formula = current["enableAutoScale"] == true;
    if scale.get("enableAutoScale") == Some(&true.into()) {
        if !has_formula || differs("autoScaleFormula") || differs("autoScaleEvaluationInterval") {
            let mut formula = scale.clone();
            formula.retain(|member, _| member.starts_with("autoScale"));
            ask.perform(Operation::PoolEnableAutoScale, &[name], &formula.into()).await?;
        }
    } else if !scale.is_empty() {
        if has_formula {
            ask.perform(Operation::PoolDisableAutoScale, &[name], &Value::Null).await?;
        }

        if has_formula || differs("targetDedicatedNodes") || differs("targetLowPriorityNodes") {
            let mut size = scale.clone();
            size.remove("enableAutoScale");
            ask.perform(Operation::PoolResize, &[name], &size.into()).await?;
        }
    }

    shown(ask, name).await
}

/// Whether `wanted` differs from the pool's start task. A start task is replaced as a whole, so an
/// omitted property counts as removed.
fn is_new_start_task(wanted: &Value, kept: &PoolView) -> Result<bool, Error> {
    let body = json!({ "startTask": wanted }).to_string();
    let patch = requests::pool::patch(body.as_bytes())?;
    Ok(patch.start_task.is_some_and(|wanted| wanted != kept.record.spec.start_task))
}

/// Adds the stored registry passwords to a pool's JSON, so that a comparison detects a changed
/// password.
fn with_passwords(pool: &Value, kept: &PoolView) -> Value {
    let mut pool = pool.clone();
    let shown =
        pool.pointer_mut("/virtualMachineConfiguration/containerConfiguration/containerRegistries");
    let shown = shown.and_then(Value::as_array_mut).into_iter().flatten();

    for (shown, registry) in shown.zip(&kept.record.spec.registries) {
        if let Some(shown) = shown.as_object_mut().filter(|_| !registry.password.is_empty()) {
            shown.insert("password".to_owned(), registry.password.as_str().into());
        }
    }

    pool
}

async fn delete(ask: &Ask<'_>, name: &str) -> Result<Said, Error> {
    match ask.perform(Operation::PoolDelete, &[name], &Value::Null).await {
        Err(error) if error.code == Code::PoolNotFound => return Ok(Said::empty(204)),
        Err(error) if error.code == Code::PoolBeingDeleted => {}
        done => drop(done?),
    }

    Ok(under_way(ask, name))
}

/// Builds the 202 response for a deletion in progress. Clients poll its `location` until the pool
/// is gone.
fn under_way(ask: &Ask<'_>, name: &str) -> Said {
    let subscription = ask.scope.split('/').nth(2).unwrap_or_default();
    let address = format!(
        "{}/subscriptions/{subscription}/providers/Microsoft.Batch/locations/{}/\
         poolOperationResults/{name}?api-version=2024-07-01",
        batch::base(ask.request),
        super::accounts::LOCATION,
    );

    Said {
        headers: vec![("location", address), ("retry-after", "1".to_owned())],
        ..Said::empty(202)
    }
}

/// Reports the progress of a pool's deletion.
pub async fn deletion(ask: &Ask<'_>, name: &str) -> Result<Said, Error> {
    match ask.perform(Operation::PoolGet, &[name], &Value::Null).await {
        Ok(_) => Ok(under_way(ask, name)),
        Err(error) if error.code == Code::PoolNotFound => {
            Ok(Said::ok(json!({ "status": "Succeeded" })))
        }
        Err(error) => Err(error),
    }
}
