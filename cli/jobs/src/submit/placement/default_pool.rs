//! Chooses the pool for a job that names no pool.

use crate::local_pool;
use anyhow::{Context, bail};
use futures::future::LocalBoxFuture;
use lote_api::capacity::azure_pool;
use lote_api::cluster::status::HostStatusReport;
use lote_api::errors::Code;
use lote_api::routes;
use lote_client::batch_types;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_client::local_cluster::{data_dir, personal_queue};
use lote_client::{Client, azure_routes, find_members, has_code};
use lote_terminal::note;
use lote_types::model::PoolState;
use lote_types::model::pools::pool::FIRST_POOL as FIRST;
use lote_types::spec::PoolRulesPatch;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 40;

/// Fetches the default pool. If a cluster started by `lote up` has no pools, creates a pool with
/// all cores.
pub fn find_or_create<'a>(
    client: &'a Client,
    data_dir: &'a Path,
) -> LocalBoxFuture<'a, anyhow::Result<Value>> {
    Box::pin(async move {
        let listed = client.ask_list_with_json(azure_routes::LIST_POOLS).await;
        let mut existing = listed.context("could not list the pools")?;
        existing.retain(|pool| pool.state != PoolState::Deleting);

        match existing.len() {
            1 => Ok(existing.remove(0).json),
            0 if data_dir::is_embedded_cluster(data_dir) => {
                let is_joinable = data_dir.join(data_dir::JOINABLE_FILE).try_exists()?;
                let is_personal = personal_queue::is_personal(data_dir);
                let pool = create_first_pool(client, is_joinable || is_personal).await?;
                if is_personal {
                    make_first_pool_default(client).await?;
                }
                Ok(pool)
            }
            0 => bail!(
                "there is no pool; `lote pool create main --machines --wait` creates one from all \
                 machines"
            ),
            _ => {
                let views = client
                    .ask(routes::LIST_POOL_RULES)
                    .await
                    .context("could not look up the default pool")?;
                let default = views.iter().find(|view| view.is_default);
                let default_pool = default
                    .and_then(|default| existing.into_iter().find(|pool| pool.id == default.pool));
                default_pool.map(|pool| pool.json).context(
                    "the pools have just changed; try again, or specify a pool with --pool",
                )
            }
        }
    })
}

async fn create_first_pool(client: &Client, may_grow: bool) -> anyhow::Result<Value> {
    let mut body = if may_grow {
        azure_pool::pool_of_machines(FIRST)
    } else {
        local_pool::pool_definition(FIRST)
    };
    let size = if may_grow {
        "with the cores of every machine".to_owned()
    } else {
        let slots = batch_types::read_pool(&body)?.task_slots_per_node;
        format!("for {} tasks at the same time", slots.unwrap_or(1))
    };

    // Default to the submitter's folder only if tasks run as the submitter: other users could not
    // read or write it.
    let folder_note = if tasks_run_as_caller(client).await? {
        local_pool::mark_as_here(&mut body);
        "commands run in the folder from which you submit them, except in jobs with `lote:` paths"
    } else {
        "files that are named on the command line are sent with the job"
    };

    match client.call(azure_routes::create_pool(&body, azure_pool::MACHINE_SYSTEM)?).await {
        // A concurrent command has created the pool.
        Err(error) if has_code(&error, Code::PoolExists) => {}
        result => {
            result.context("could not create a pool")?;
            note!("created the pool `{FIRST}` {size}; {folder_note}");
        }
    }
    Ok(body)
}

/// Keeps a pool that the user creates later from taking the queue's ordinary jobs.
async fn make_first_pool_default(client: &Client) -> anyhow::Result<()> {
    let patch = PoolRulesPatch { is_default: Some(true), ..PoolRulesPatch::default() };
    client.call(routes::SET_POOL_RULES.at([FIRST]).body(&patch)?).await.with_context(|| {
        format!("could not make the new pool the default; run `lote pool set {FIRST} --default`")
    })?;
    Ok(())
}

/// Whether tasks run as the current user. Waits briefly for the workers of a cluster that has just
/// started.
async fn tasks_run_as_caller(client: &Client) -> anyhow::Result<bool> {
    let own_uid = rustix::process::geteuid().as_raw();
    for _ in 0..POLLS_MAX {
        let hosts =
            find_members::local_hosts(client).await.context("could not list the workers")?;
        if !hosts.is_empty() {
            // The same person may have another user id on a machine that has joined.
            let mut task_users = hosts.iter().filter_map(HostStatusReport::user);
            let has_own_user = task_users.any(|(id, _)| id == own_uid);
            return Ok(has_own_user || VouchedSubmitter::is_among(&hosts));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
