//! Finds the machines to check, and the pool through which tasks reach each machine.

use crate::Arguments;
use anyhow::ensure;
use lote_api::members::{self, Members};
use lote_api::partitions::{self, Partitions};
use lote_api::states::MemberState;
use lote_api::status::{self, Status};
use lote_client::Client;
use lote_jobs::submit::pools;
use lote_types::model::PoolState;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// How often, and at which interval, the command looks for the nodes of a new pool.
const NEW_POOL_LOOKS: u32 = 50;
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub struct Cluster {
    pub software: String,
    pub machines: Vec<Machine>,
}

/// A worker as the cluster knows it.
pub struct Machine {
    pub name: String,
    pub software: String,
    /// Whether the worker runs tasks as their submitters.
    pub serves_people: bool,
    /// Whether the worker runs all tasks as its own user.
    pub has_one_user: bool,
    /// Whether the machine does not answer, although no operator has drained it.
    pub is_down: bool,
    pub member: members::Machine,
    /// The error says why the machine takes no tasks.
    pub place: Result<Place, String>,
}

/// A machine as a part of one pool.
pub struct Place {
    pub pool: String,
    pub max_time_s: Option<u64>,
    /// The free GPUs that the caller may have at once.
    pub available_gpus: u32,
    pub host: partitions::Host,
}

pub async fn find(client: &Client, arguments: &Arguments) -> anyhow::Result<Cluster> {
    let mut pools = fetch_pools(client, &arguments.common.data_dir).await?;
    pools.partitions.retain(|pool| pool.state != PoolState::Deleting);
    pools.partitions.sort_by_key(|pool| (!pool.is_default, !pool.of_machines));
    if let Some(name) = &arguments.pool {
        pools.partitions.retain(|pool| pool.pool.eq_ignore_ascii_case(name));
        ensure!(
            !pools.partitions.is_empty(),
            "there is no pool `{name}`; `lote pool list` shows them"
        );
    }

    let Status { software, health, mut hosts, .. } = client.fetch(status::PATH).await?;
    for name in &arguments.host {
        ensure!(
            hosts.iter().any(|host| host.name == *name),
            "no worker is called `{name}`; `lote host list` shows them"
        );
    }

    // A lost worker may have the name of its replacement.
    hosts.sort_by_key(|host| host.state == MemberState::Lost);
    let mut names = BTreeSet::new();
    hosts.retain(|host| names.insert(host.name.clone()) && is_wanted(host, &pools, arguments));

    // The cluster's health leaves out drained machines, which may be switched off on purpose.
    let misses_workers = health.kinds.iter().any(|kind| kind == "lost_worker");
    let listed: Members<members::Machine> = client.fetch("/lote/machines").await?;

    let describe = |host: status::Host| {
        let named =
            listed.members.iter().filter(|member| member.is_worker() && member.name == host.name);
        Machine {
            member: named
                .min_by_key(|member| member.is_in(MemberState::Lost))
                .cloned()
                .unwrap_or_default(),
            place: place(&host, &pools),
            serves_people: host.task_users.as_deref() == Some("people"),
            has_one_user: host.user().is_some(),
            is_down: is_silent(&host) && misses_workers,
            name: host.name,
            software: host.software,
        }
    };
    Ok(Cluster { software, machines: hosts.into_iter().map(describe).collect() })
}

/// A new `lote up` gets its pool here, as it would with its first job.
async fn fetch_pools(client: &Client, data_dir: &Path) -> anyhow::Result<Partitions> {
    let mut found: Partitions = client.fetch(partitions::PATH).await?;
    if !found.partitions.is_empty() {
        return Ok(found);
    }

    pools::only(client, data_dir).await?;
    for _ in 0..NEW_POOL_LOOKS {
        tokio::time::sleep(LOOK_EVERY).await;
        found = client.fetch(partitions::PATH).await?;
        if found.hosts().iter().any(|(host, _)| host.usable > 0) {
            break;
        }
    }
    Ok(found)
}

fn is_wanted(host: &status::Host, pools: &Partitions, arguments: &Arguments) -> bool {
    if !arguments.host.is_empty() {
        return arguments.host.contains(&host.name);
    }

    let is_in_pool =
        pools.partitions.iter().flat_map(|pool| &pool.hosts).any(|part| part.host == host.name);
    is_in_pool || (arguments.pool.is_none() && !host.shares_machine)
}

fn is_silent(host: &status::Host) -> bool {
    host.state == MemberState::Unknown || host.state == MemberState::Lost
}

fn place(host: &status::Host, pools: &Partitions) -> Result<Place, String> {
    if is_silent(host) {
        return Err("the machine does not answer".to_owned());
    }
    if host.state != MemberState::Joined {
        return Err(format!("the machine is {}", host.state));
    }

    let parts =
        pools.partitions.iter().flat_map(|pool| pool.hosts.iter().map(move |part| (pool, part)));
    let best =
        parts.filter(|(_, part)| part.host == host.name).min_by_key(|(_, part)| part.usable == 0);
    let (pool, part) = best.ok_or("the worker has no node in the pool")?;
    if let Some(outage) = &part.outage {
        return Err(format!("the machine takes no tasks: {}", outage.reason));
    }

    let gpus_max = pools.each.gpus.and_then(|each| u32::try_from(each).ok()).unwrap_or(u32::MAX);
    Ok(Place {
        pool: pool.pool.clone(),
        max_time_s: pool.max_time_s,
        available_gpus: part.free_gpus.min(gpus_max),
        host: part.clone(),
    })
}
