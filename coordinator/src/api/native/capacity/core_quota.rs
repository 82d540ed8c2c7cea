//! The core quota, which is the only limit below `/lote/limits` once an account is selected.

use crate::api::batch::BatchApi;
use crate::api::batch::errors::{Code, Error};
use crate::api::native::refuse;
use crate::api::native::task_resources::propose;
use actix_web::HttpResponse;
use lote_api::usage::{LimitChange, LimitUse};
use lote_core::scheduling::NodeTotals;
use lote_core::state::people::user_limits::CORES;
use lote_core::state::{Action, Cluster};
use lote_types::model::AccountId;
use serde_json::json;

/// The account's quota as a row of the list of limits; `None` if it has no quota.
pub(in crate::api::native) fn as_limit(cluster: &Cluster, account: AccountId) -> Option<LimitUse> {
    cluster.core_quota(account).map(|quota| LimitUse {
        name: CORES.to_owned(),
        most: Some(quota),
        in_use: Some(NodeTotals::of_account(cluster, account).cores),
        each: None,
    })
}

pub(in crate::api::native) async fn set(
    api: &BatchApi,
    account: AccountId,
    name: &str,
    change: &LimitChange,
) -> HttpResponse {
    if name != CORES {
        return refuse_other_limit(name);
    }
    let LimitChange { most: Some(cores), each: None } = *change else {
        return refuse(&Error::new(Code::InvalidPropertyValue).because(
            "A core quota is one number for the whole account. A limit for each user applies in \
             all accounts, so use --each without --account.",
        ));
    };

    let action = Action::CoreQuotaSet { cores: Some(cores) };
    propose(api, account, action, json!({ "name": name, "most": cores })).await
}

pub(in crate::api::native) async fn remove(
    api: &BatchApi,
    account: AccountId,
    name: &str,
) -> HttpResponse {
    if name != CORES {
        return refuse_other_limit(name);
    }
    propose(api, account, Action::CoreQuotaSet { cores: None }, json!({ "removed": name })).await
}

fn refuse_other_limit(name: &str) -> HttpResponse {
    refuse(&Error::new(Code::InvalidPropertyValue).because(format!(
        "An account has a quota only for `{CORES}`. The limit `{name:.64}` applies in all \
         accounts, so change it without --account."
    )))
}
