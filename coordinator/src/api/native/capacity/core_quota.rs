//! The core quota, which is the only limit below `/lote/limits` once an account is selected.

use crate::api::batch::BatchApi;
use crate::api::error::{Code, Error};
use lote_api::capacity::usage::{LimitChange, LimitUse};
use lote_core::scheduling::NodeTotals;
use lote_core::state::people::user_limits::CORES;
use lote_core::state::{Action, Cluster};
use lote_types::model::AccountId;
use serde_json::{Value, json};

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
) -> Result<Value, Error> {
    if name != CORES {
        return Err(other_limit_error(name));
    }
    let LimitChange { most: Some(cores), each: None } = *change else {
        return Err(Error::new(Code::InvalidPropertyValue).because(
            "A core quota is one number for the whole account. A limit for each user applies in \
             all accounts, so use --each without --account.",
        ));
    };

    let action = Action::CoreQuotaSet { cores: Some(cores) };
    api.engine.propose(account, action).await??;
    Ok(json!({ "name": name, "most": cores }))
}

pub(in crate::api::native) async fn remove(
    api: &BatchApi,
    account: AccountId,
    name: &str,
) -> Result<Value, Error> {
    if name != CORES {
        return Err(other_limit_error(name));
    }
    api.engine.propose(account, Action::CoreQuotaSet { cores: None }).await??;
    Ok(json!({ "removed": name }))
}

fn other_limit_error(name: &str) -> Error {
    Error::new(Code::InvalidPropertyValue).because(format!(
        "An account has a quota only for `{CORES}`. The limit `{name:.64}` applies in all \
         accounts, so change it without --account."
    ))
}
