//! `/lote/account/keys`: the keys of the caller's account. `/lote/accounts`: all accounts, for
//! operators. Signed like a Batch request.

use crate::api::batch::errors::Error;
use crate::api::batch::{BatchApi, BatchCaller, GuardedRoutes, RouteAccess};
use crate::api::native::refuse;
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_api::accounts::{
    AccountKeys, AccountList, AccountResources, AccountSummary, KeySummary, NewAccount, NewKey,
    RemovedKey,
};
use lote_core::scheduling::NodeTotals;
use lote_core::state::access_tokens::AccessChange;
use lote_core::state::command::KeyChange;
use lote_core::state::{AccountRecord, Action, Cluster, keys};
use lote_types::model::AccountId;
use rand::RngCore;
use serde_json::{Value, json};

/// Length of an account key in bytes, as in Azure.
const KEY_BYTES: usize = 64;

/// Registers the routes; call this before registering any catch-all route.
pub fn service(config: &mut web::ServiceConfig) {
    config
        .page(RouteAccess::KeyHolders, Method::GET, "/lote/account/keys", list_keys)
        .page(RouteAccess::KeyHolders, Method::POST, "/lote/account/keys", add_key)
        .page(RouteAccess::KeyHolders, Method::DELETE, "/lote/account/keys/{id}", remove_key)
        .page(RouteAccess::Operator, Method::GET, "/lote/accounts", list_accounts)
        .page(RouteAccess::Operator, Method::POST, "/lote/accounts/{name}", add_account)
        .page(RouteAccess::Operator, Method::DELETE, "/lote/accounts/{name}", remove_account)
        .page(RouteAccess::Operator, Method::POST, "/lote/accounts/{name}/users/{user}", allow_user)
        .page(
            RouteAccess::Operator,
            Method::DELETE,
            "/lote/accounts/{name}/users/{user}",
            disallow_user,
        );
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

fn key_summaries(api: &BatchApi, account: AccountId) -> AccountKeys {
    let keys = account_keys(api, account);
    let keys = keys
        .iter()
        .enumerate()
        .map(|(index, key)| KeySummary { id: key_id(key), is_newest: index == 0 });
    AccountKeys { keys: keys.collect() }
}

async fn change_keys(
    api: &BatchApi,
    account: AccountId,
    change: KeyChange,
    success_body: Value,
) -> HttpResponse {
    match api.engine.propose(account, Action::AccountKeys { change }).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(success_body),
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}

async fn list_keys(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    HttpResponse::Ok().json(key_summaries(&api, account))
}

/// Creates a further key; the existing key stays valid.
async fn add_key(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    let key = new_key();
    let created = NewKey { id: key_id(&key), key: STANDARD.encode(&key) };
    change_keys(&api, account, KeyChange::Add(key), json!(created)).await
}

async fn remove_key(
    BatchCaller { account, .. }: BatchCaller,
    id: web::Path<String>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    match account_keys(&api, account).into_iter().find(|key| key_id(key) == *id) {
        Some(key) => {
            let storing_jobs = api.engine.read(|cluster| storing_jobs(cluster, account));
            let unfinished_jobs = api.engine.read(|cluster| unfinished_jobs(cluster, account));
            let answer = RemovedKey { removed: id.into_inner(), storing_jobs, unfinished_jobs };
            change_keys(&api, account, KeyChange::Remove(key), json!(answer)).await
        }
        None => refuse(&Error::property(
            "id",
            &id,
            "The account has no such key; `lote account key list` shows its keys.",
        )),
    }
}

/// See [`RemovedKey::storing_jobs`]. A retry goes by the id of its first run.
fn storing_jobs(cluster: &Cluster, account: AccountId) -> Vec<String> {
    cluster
        .all_jobs()
        .filter(|job| job.account == account && job.spec.store.is_some())
        .filter(|job| cluster.task_counts(job).running > 0)
        .map(|job| cluster.job(job.first_run()).unwrap_or(job).id.to_string())
        .collect()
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

async fn list_accounts(api: web::Data<BatchApi>) -> HttpResponse {
    let list = api.engine.read(|cluster| {
        let summarize = |(id, account): (AccountId, &AccountRecord)| AccountSummary {
            name: account.name.clone(),
            is_operator: cluster.operator() == Some(id),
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
    HttpResponse::Ok().json(list)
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

async fn add_account(name: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    if let Err(error) = check_account_name(&name) {
        return refuse(&error);
    }

    let key = new_key();
    let add = Action::AccountAdd { name: name.clone(), keys: vec![key.clone()] };
    match api.engine.propose(keys::CLUSTER, add).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => return refuse(&refusal.into()),
        Err(error) => return refuse(&error.into()),
    }

    // An existing account keeps its key, so the key shows whether the account is new.
    let is_new = api.engine.read(|cluster| {
        cluster
            .account_by_name(&name)
            .is_some_and(|(_, account)| account.keys.first() == Some(&key))
    });
    if is_new {
        HttpResponse::Ok().json(NewAccount { name: name.clone(), key: STANDARD.encode(&key) })
    } else {
        refuse(&Error::property("name", &name, "An account with this name already exists."))
    }
}

async fn remove_account(name: web::Path<String>, api: web::Data<BatchApi>) -> HttpResponse {
    if api.engine.read(|cluster| cluster.account_by_name(&name).is_none()) {
        return refuse(&Error::property("name", &name, "There is no such account."));
    }

    match api.engine.propose(keys::CLUSTER, Action::AccountRemove { name: name.clone() }).await {
        Ok(Ok(_)) => HttpResponse::Ok().json(json!({ "removed": *name })),
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}

async fn allow_user(names: web::Path<(String, String)>, api: web::Data<BatchApi>) -> HttpResponse {
    change_users(&names, &api, AccessChange::Allow(names.1.clone())).await
}

async fn disallow_user(
    names: web::Path<(String, String)>,
    api: web::Data<BatchApi>,
) -> HttpResponse {
    change_users(&names, &api, AccessChange::Disallow(names.1.clone())).await
}

/// Changes an account's list of operating-system users.
async fn change_users(
    (name, _): &(String, String),
    api: &BatchApi,
    change: AccessChange,
) -> HttpResponse {
    let Some(account) = api.engine.read(|cluster| cluster.account_by_name(name).map(|(id, _)| id))
    else {
        return refuse(&Error::property("name", name, "There is no such account."));
    };

    match api.engine.propose(account, Action::AccessChange { change }).await {
        Ok(Ok(_)) => {
            let users = api.engine.read(|cluster| {
                cluster.account_users(account).map(str::to_owned).collect::<Vec<_>>()
            });
            HttpResponse::Ok().json(json!({ "name": name, "users": users }))
        }
        Ok(Err(refusal)) => refuse(&refusal.into()),
        Err(error) => refuse(&error.into()),
    }
}
