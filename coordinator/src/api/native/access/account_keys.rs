//! `/lote/account/keys`: the keys of the caller's account. `/lote/accounts`: all accounts, for
//! operators. Signed like a Batch request.

use super::key_use;
use crate::api::batch::{BatchApi, BatchCaller, RouteAccess, SignedJson};
use crate::api::error::{Code, Error};
use crate::api::native::TableRoutes;
use actix_web::web;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_api::access::accounts::{
    AccountKeys, AccountList, AccountResources, AccountSettings, AccountSummary, KeySummary,
    NewAccount, NewKey, RemovedKey,
};
use lote_api::routes;
use lote_core::scheduling::NodeTotals;
use lote_core::state::accounts::access_tokens::AccessChange;
use lote_core::state::command::KeyChange;
use lote_core::state::persistence::keys;
use lote_core::state::{AccountRecord, Action, Cluster};
use lote_types::model::AccountId;
use rand::RngCore;
use serde_json::{Value, json};

/// Length of an account key in bytes, as in Azure.
const KEY_BYTES: usize = 64;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .serve(routes::LIST_KEYS, RouteAccess::KeyHolders, list_keys)
        .serve(routes::ADD_KEY, RouteAccess::KeyHolders, add_key)
        .serve(routes::REMOVE_KEY, RouteAccess::KeyHolders, remove_key)
        .serve(routes::LIST_ACCOUNTS, RouteAccess::Operator, list_accounts)
        .serve(routes::ADD_ACCOUNT, RouteAccess::Operator, add_account)
        .serve(routes::SET_ACCOUNT, RouteAccess::Operator, set_account)
        .serve(routes::REMOVE_ACCOUNT, RouteAccess::Operator, remove_account)
        .serve(routes::ADD_ACCOUNT_USER, RouteAccess::Operator, allow_user)
        .serve(routes::REMOVE_ACCOUNT_USER, RouteAccess::Operator, disallow_user);
}

/// An id by which users tell keys apart without revealing them.
fn key_id(key: &[u8]) -> String {
    blake3::hash(key).to_hex()[..8].to_owned()
}

fn account_keys(api: &BatchApi, account: AccountId) -> Vec<Vec<u8>> {
    api.engine
        .read(|cluster| cluster.account(account).map(|account| account.keys.clone()))
        .unwrap_or_default()
}

async fn jobs_that_need(
    api: &BatchApi,
    account: AccountId,
    key: Vec<u8>,
) -> Result<Vec<String>, Error> {
    let engine = api.engine.clone();
    let jobs = web::block(move || key_use::jobs_that_need(&engine, account, &key)).await;
    jobs.map_err(|_| Code::InternalError.into())
}

async fn list_keys(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<AccountKeys, Error> {
    let mut keys = Vec::new();
    for (index, key) in account_keys(&api, account).into_iter().enumerate() {
        let id = key_id(&key);
        let needed_by = jobs_that_need(&api, account, key).await?;
        keys.push(KeySummary { id, is_newest: index == 0, needed_by });
    }
    Ok(AccountKeys { keys })
}

/// Creates a further key; the existing key stays valid.
async fn add_key(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<NewKey, Error> {
    let key = new_key();
    let created = NewKey { id: key_id(&key), key: STANDARD.encode(&key) };
    api.engine.propose(account, Action::AccountKeys { change: KeyChange::Add(key) }).await??;
    Ok(created)
}

async fn remove_key(
    BatchCaller { account, .. }: BatchCaller,
    id: web::Path<String>,
    api: web::Data<BatchApi>,
) -> Result<RemovedKey, Error> {
    let Some(key) = account_keys(&api, account).into_iter().find(|key| key_id(key) == *id) else {
        let reason = "The account has no such key; `lote account key list` shows its keys.";
        return Err(Error::property("id", &id, reason));
    };

    let storing_jobs = jobs_that_need(&api, account, key.clone()).await?;
    let unfinished_jobs = api.engine.read(|cluster| unfinished_jobs(cluster, account));
    api.engine.propose(account, Action::AccountKeys { change: KeyChange::Remove(key) }).await??;
    Ok(RemovedKey { removed: id.into_inner(), storing_jobs, unfinished_jobs })
}

/// See [`RemovedKey::unfinished_jobs`]. The URLs of Lote's own jobs are signed at each launch.
fn unfinished_jobs(cluster: &Cluster, account: AccountId) -> Vec<String> {
    let jobs = cluster.newest_jobs(account, false, None);
    jobs.filter(|job| !job.spec.faults.is_native()).map(|job| job.id.to_string()).collect()
}

fn new_key() -> Vec<u8> {
    let mut key = vec![0; KEY_BYTES];
    rand::rng().fill_bytes(&mut key);
    key
}

async fn list_accounts(api: web::Data<BatchApi>) -> Result<AccountList, Error> {
    let list = api.engine.read(|cluster| {
        let summarize = |(id, account): (AccountId, &AccountRecord)| AccountSummary {
            name: account.name.clone(),
            is_operator: cluster.operator() == Some(id),
            is_own: cluster.operator() != Some(id) && cluster.is_own_account(id),
            pools: cluster.pools(id, None).count(),
            jobs: cluster.job_count(id),
            users: cluster.account_users(id).map(str::to_owned).collect(),
        };
        let measure = |(id, account): (AccountId, &AccountRecord)| {
            let NodeTotals { nodes, cores } = NodeTotals::of_account(cluster, id);
            let core_quota = cluster.core_quota(id);
            let reserved_cores = Some(cluster.reserved_cores(id));
            let bytes = cluster.blobs().account_bytes(id);
            (
                account.name.clone(),
                AccountResources { nodes, cores, core_quota, reserved_cores, bytes },
            )
        };

        AccountList {
            accounts: cluster.accounts().map(summarize).collect(),
            resources: cluster.accounts().map(measure).collect(),
        }
    });
    Ok(list)
}

/// Applies Azure's rules for account names, which become parts of host names.
fn check_account_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if (3..=24).contains(&name.len()) && name.bytes().all(is_allowed) {
        Ok(())
    } else {
        Err(Error::property(
            "name",
            name,
            "An account name must consist of 3 to 24 lowercase letters and digits.",
        ))
    }
}

async fn add_account(
    name: web::Path<String>,
    settings: web::Query<AccountSettings>,
    api: web::Data<BatchApi>,
) -> Result<NewAccount, Error> {
    check_account_name(&name)?;
    let exists = || Error::property("name", &name, "An account with this name already exists.");

    api.engine.linearize().await?;
    if find_account(&api, &name).is_ok() {
        return Err(exists());
    }
    if !settings.is_own && api.engine.read(Cluster::has_only_owned_workers) {
        return Err(no_worker_for(&name));
    }

    let key = new_key();
    let add = Action::AccountAdd { name: name.clone(), keys: vec![key.clone()] };
    api.engine.propose(keys::CLUSTER, add).await??;

    // An existing account keeps its key, so the key shows whether the account is new.
    let account = find_account(&api, &name)?;
    if account_keys(&api, account).first() != Some(&key) {
        return Err(exists());
    }

    if settings.is_own
        && let Err(refusal) =
            api.engine.propose(account, Action::OwnAccountSet { is_own: true }).await?
    {
        // The key of this account will never be shown.
        api.engine.propose(keys::CLUSTER, Action::AccountRemove { name: name.clone() }).await??;
        return Err(refusal.into());
    }
    Ok(NewAccount { name: name.clone(), key: STANDARD.encode(&key) })
}

fn no_worker_for(name: &str) -> Error {
    Error::new(Code::OperationInvalidForCurrentState).because(format!(
        "No worker could serve the account `{name}`, because only a worker that runs as root can \
         keep the tasks of several owners apart. If the account is for yourself, run `lote account \
         add {name} --own`; its tasks can then read your files and keys."
    ))
}

fn find_account(api: &BatchApi, name: &str) -> Result<AccountId, Error> {
    let account = api.engine.read(|cluster| cluster.account_by_name(name).map(|(id, _)| id));
    account.ok_or_else(|| Error::property("name", name, "There is no such account."))
}

async fn set_account(
    name: web::Path<String>,
    api: web::Data<BatchApi>,
    SignedJson(AccountSettings { is_own }): SignedJson<AccountSettings>,
) -> Result<Value, Error> {
    let account = find_account(&api, &name)?;
    if api.engine.read(Cluster::operator) == Some(account) {
        return Err(Error::property("name", &name, "The first account is always the operator's."));
    }

    api.engine.propose(account, Action::OwnAccountSet { is_own }).await??;
    Ok(json!({ "name": *name, "isOwn": is_own }))
}

async fn remove_account(name: web::Path<String>, api: web::Data<BatchApi>) -> Result<Value, Error> {
    let account = find_account(&api, &name)?;
    // The stored output of jobs that were just deleted would keep the account.
    crate::folder_snapshots::expiry::sweep_now(&api.engine, account).await?;
    api.engine.propose(keys::CLUSTER, Action::AccountRemove { name: name.clone() }).await??;
    Ok(json!({ "removed": *name }))
}

async fn allow_user(
    names: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    change_users(&names.0, &api, AccessChange::Allow(names.1.clone())).await
}

async fn disallow_user(
    names: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
) -> Result<Value, Error> {
    change_users(&names.0, &api, AccessChange::Disallow(names.1.clone())).await
}

/// Changes an account's list of operating-system users.
async fn change_users(name: &str, api: &BatchApi, change: AccessChange) -> Result<Value, Error> {
    let account = find_account(api, name)?;
    api.engine.propose(account, Action::AccessChange { change }).await??;
    let users = api
        .engine
        .read(|cluster| cluster.account_users(account).map(str::to_owned).collect::<Vec<_>>());
    Ok(json!({ "name": name, "users": users }))
}
