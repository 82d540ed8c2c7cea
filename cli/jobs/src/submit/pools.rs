//! Chooses the pool for a job that names no pool.

use crate::local_pool;
use anyhow::{Context, bail};
use lote_api::azure_pool;
use lote_api::pools::{PATH, PoolView};
use lote_api::status::Host;
use lote_client::person::Person;
use lote_client::{Client, code_of, data_dir, members, personal};
use lote_types::model::pool::FIRST_POOL as FIRST;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

const LOOK_AGAIN: Duration = Duration::from_millis(50);
const LOOKS: u32 = 40;

/// Fetches the default pool. If a cluster started by `lote up` has no pools, creates a pool with
/// all cores.
pub async fn only(client: &Client, data_dir: &Path) -> anyhow::Result<Value> {
    let pools = client.list("/pools", usize::MAX).await.context("looking for a pool")?;
    let mut there: Vec<Value> =
        pools.into_iter().filter(|pool| pool["state"] != "deleting").collect();

    match there.len() {
        1 => Ok(there.remove(0)),
        0 if data_dir::is_up(data_dir) => {
            let is_joinable = data_dir.join(data_dir::JOINABLE_FILE).try_exists()?;
            first(client, is_joinable || personal::is_personal(data_dir)).await
        }
        0 => bail!(
            "there is no pool; `lote pool create main --machines --wait` makes one of all machines"
        ),
        _ => {
            let views: Vec<PoolView> = serde_json::from_value(
                client.get(PATH).await.context("looking for the default pool")?,
            )?;
            let default = views.iter().find(|view| view.is_default);
            let found = default
                .and_then(|default| there.into_iter().find(|pool| pool["id"] == *default.pool));
            found.context("the pools have just changed; try again, or name one with --pool")
        }
    }
}

async fn first(client: &Client, may_grow: bool) -> anyhow::Result<Value> {
    let mut body =
        if may_grow { azure_pool::pool_of_machines(FIRST) } else { local_pool::of_machine(FIRST) };
    let size = if may_grow {
        "with the cores of every machine".to_owned()
    } else {
        format!("for {} tasks at the same time", body["taskSlotsPerNode"])
    };

    // Default to the submitter's folder only if tasks run as the submitter: other users could not
    // read or write it.
    let place = if are_us(client).await {
        local_pool::run_here(&mut body);
        "commands run in the folder where they are typed"
    } else {
        "files that a command names go along with it"
    };

    match client.post("/pools", &body).await {
        // A concurrent command has created the pool.
        Err(error) if code_of(&error) == "PoolExists" => {}
        made => {
            made.context("making a pool")?;
            eprintln!("lote: made the pool `{FIRST}` {size}; {place}");
        }
    }
    Ok(body)
}

/// Whether tasks run as the current user. Waits briefly for the workers of a cluster that has just
/// started.
async fn are_us(client: &Client) -> bool {
    let own = rustix::process::geteuid().as_raw();
    for _ in 0..LOOKS {
        let hosts = members::hosts(client).await.unwrap_or_default();
        if !hosts.is_empty() {
            // The same person may have another user id on a machine that has joined.
            return hosts.iter().filter_map(Host::user).any(|(id, _)| id == own)
                || Person::is_among(&hosts);
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    false
}
