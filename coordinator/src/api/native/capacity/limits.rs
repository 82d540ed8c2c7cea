//! `/lote/limits`: the limits that all jobs share. Signed like a Batch request.

use crate::api::batch::{self, BatchApi, BatchCaller, RouteAccess};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use crate::api::native::capacity::core_quota;
use crate::auth::rights::Right;
use actix_web::web;
use lote_api::capacity::usage::{LimitChange, LimitList, LimitUse, PersonalLimit};
use lote_api::routes;
use lote_core::state::Action;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .serve(routes::LIST_LIMITS, RouteAccess::May(Right::See), list_limits)
        .serve(routes::SET_LIMIT, RouteAccess::Operator, set_limit)
        .serve(routes::REMOVE_LIMIT, RouteAccess::Operator, remove_limit);
}

async fn list_limits(caller: BatchCaller, api: web::Data<BatchApi>) -> Result<LimitList, Error> {
    let limits = api.engine.read(|cluster| {
        let quota = core_quota::as_limit(cluster, caller.account);
        if caller.has_selected_account() {
            return Vec::from_iter(quota);
        }

        let per_user: BTreeMap<&str, u32> = cluster.shares().collect();
        let limit_use = |name: &str, total, in_use| LimitUse {
            name: name.to_owned(),
            most: total,
            in_use,
            each: per_user.get(name).copied(),
        };

        let shared_limits =
            cluster.limits().map(|(name, total, taken)| limit_use(name, Some(total), Some(taken)));
        // Limits on machine resources have only a per-person value, and no total.
        let has_no_total = |(name, _): &(&&str, &u32)| {
            cluster.limits().all(|(limit_name, ..)| limit_name != **name)
        };
        let resource_limits =
            per_user.iter().filter(has_no_total).map(|(name, _)| limit_use(name, None, None));
        shared_limits.chain(resource_limits).chain(quota).collect()
    });

    Ok(LimitList { limits })
}

async fn set_limit(
    caller: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
    batch::SignedJson(change): batch::SignedJson<LimitChange>,
) -> Result<Value, Error> {
    let account = caller.account;
    if caller.has_selected_account() {
        return core_quota::set(&api, account, &name, &change).await;
    }

    let LimitChange { most: total, each: per_user } = change;
    if total.is_none() && per_user.is_none() {
        return Err(Error::new(Code::MissingRequiredProperty).because(
            "Specify `most` (the total limit), `each` (the limit for each user) or both.",
        ));
    }

    if total.is_some() {
        api.engine.propose(account, Action::LimitSet { name: name.clone(), most: total }).await??;
    }

    let each = match per_user {
        None => return Ok(json!({ "name": *name, "most": total })),
        Some(PersonalLimit::Number(each)) => Some(each),
        Some(PersonalLimit::All) => None,
    };
    api.engine.propose(account, Action::LimitEach { name: name.clone(), each }).await??;
    Ok(json!({ "name": *name, "most": total, "each": each }))
}

async fn remove_limit(
    caller: BatchCaller,
    name: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    let account = caller.account;
    if caller.has_selected_account() {
        return core_quota::remove(&api, account, &name).await;
    }

    let is_resource_limit = api.engine.read(|cluster| {
        cluster.limits().all(|(limit_name, ..)| limit_name != *name)
            && cluster.shares().any(|(limit_name, _)| limit_name == *name)
    });
    let action = if is_resource_limit {
        Action::LimitEach { name: name.clone(), each: None }
    } else {
        Action::LimitSet { name: name.clone(), most: None }
    };

    api.engine.propose(account, action).await??;
    Ok(json!({ "removed": *name }))
}
