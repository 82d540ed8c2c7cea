//! Finds the machines to check, and the pool through which tasks reach each machine.

use crate::DoctorArguments;
use anyhow::ensure;
use lote_api::capacity::partitions;
use lote_api::capacity::partitions::Partitions;
use lote_api::cluster::members;
use lote_api::cluster::status;
use lote_api::cluster::status::{ClusterHealth, ClusterStatus};
use lote_api::routes;
use lote_api::states::MemberState;
use lote_client::Client;
use lote_jobs::submit::placement::default_pool;
use lote_types::model::PoolState;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// How often, and at which interval, the command looks for the nodes of a new pool.
const NEW_POOL_POLLS_MAX: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct ClusterInventory {
    pub software: String,
    pub health: ClusterHealth,
    pub machines: Vec<CheckedMachine>,
}

/// A worker as the cluster knows it.
pub struct CheckedMachine {
    pub name: String,
    pub software: String,
    /// Whether the worker runs tasks as their submitters.
    pub serves_people: bool,
    /// Whether the worker runs all tasks as its own user.
    pub has_one_user: bool,
    /// Whether the machine does not answer, although no operator has drained it.
    pub is_down: bool,
    /// What `lote status` reports about the scheduled backups of the cluster.
    pub backup_problem: Option<String>,
    pub member: members::MachineSummary,
    /// The error says why the machine takes no tasks.
    pub placement: Result<PoolPlacement, String>,
}

/// A machine as a part of one pool.
pub struct PoolPlacement {
    pub pool: String,
    pub max_time_s: Option<u64>,
    /// The free GPUs that the caller may have at once.
    pub available_gpus: u32,
    pub host: partitions::PartitionHost,
}

pub async fn find(
    client: &Client,
    arguments: &DoctorArguments,
) -> anyhow::Result<ClusterInventory> {
    let mut pools = fetch_pools(client, &arguments.common.data_dir).await?;
    pools.partitions.retain(|pool| pool.state != PoolState::Deleting);
    pools.partitions.sort_by_key(|pool| (!pool.is_default, !pool.of_machines));
    if let Some(name) = &arguments.pool {
        pools.partitions.retain(|pool| pool.pool.eq_ignore_ascii_case(name));
        ensure!(
            !pools.partitions.is_empty(),
            "there is no pool `{name}`; `lote pool list` shows the pools"
        );
    }

    let ClusterStatus { software, health, mut hosts, .. } = client.ask(routes::STATUS).await?;
    for name in &arguments.host {
        ensure!(
            hosts.iter().any(|host| host.name == *name),
            "no worker is called `{name}`; `lote host list` shows the workers"
        );
        ensure!(
            hosts.iter().any(|host| host.name == *name && host.remote.is_none()),
            "`{name}` is a remote's worker, which `lote doctor` does not check; `lote remote list` \
             shows the remote's state"
        );
    }

    // The checks are jobs that name no remote, so a remote's worker would never run them.
    hosts.retain(|host| host.remote.is_none());

    // A lost worker may have the name of its replacement.
    hosts.sort_by_key(|host| host.state == MemberState::Lost);
    let mut names = BTreeSet::new();
    hosts.retain(|host| names.insert(host.name.clone()) && is_selected(host, &pools, arguments));

    // The cluster's health leaves out drained machines, which may be switched off on purpose.
    let misses_workers = health.kinds.iter().any(|kind| kind == "lost_worker");
    let mut problems = health.kinds.iter().zip(&health.problems);
    let backup_problem = problems.find(|(kind, _)| *kind == "backup").map(|(_, text)| text);
    let listed = client.ask(routes::LIST_MACHINES).await?;

    let describe = |host: status::HostStatusReport| {
        let matching =
            listed.members.iter().filter(|member| member.is_worker() && member.name == host.name);
        CheckedMachine {
            member: matching
                .min_by_key(|member| member.is_in(MemberState::Lost))
                .cloned()
                .unwrap_or_default(),
            placement: find_placement(&host, &pools),
            serves_people: host.task_users.as_deref() == Some("people"),
            has_one_user: host.user().is_some(),
            is_down: is_silent(&host) && misses_workers,
            backup_problem: backup_problem.cloned(),
            name: host.name,
            software: host.software,
        }
    };
    let machines = hosts.into_iter().map(describe).collect();
    Ok(ClusterInventory { software, health, machines })
}

/// A new `lote up` gets its pool here, as it would with its first job.
async fn fetch_pools(client: &Client, data_dir: &Path) -> anyhow::Result<Partitions> {
    let mut partitions = client.ask(routes::PARTITIONS).await?;
    if !partitions.partitions.is_empty() {
        return Ok(partitions);
    }

    default_pool::find_or_create(client, data_dir).await?;
    for _ in 0..NEW_POOL_POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        partitions = client.ask(routes::PARTITIONS).await?;
        if partitions.hosts().iter().any(|(host, _)| host.usable > 0) {
            break;
        }
    }
    Ok(partitions)
}

fn is_selected(
    host: &status::HostStatusReport,
    pools: &Partitions,
    arguments: &DoctorArguments,
) -> bool {
    if !arguments.host.is_empty() {
        return arguments.host.contains(&host.name);
    }

    let is_in_pool = pools
        .partitions
        .iter()
        .flat_map(|pool| &pool.hosts)
        .any(|pool_host| pool_host.host == host.name);
    is_in_pool || (arguments.pool.is_none() && !host.shares_machine)
}

fn is_silent(host: &status::HostStatusReport) -> bool {
    host.state == MemberState::Unknown || host.state == MemberState::Lost
}

fn find_placement(
    host: &status::HostStatusReport,
    pools: &Partitions,
) -> Result<PoolPlacement, String> {
    if is_silent(host) {
        return Err("the machine does not answer".to_owned());
    }
    if host.state != MemberState::Joined {
        let reason = host.drain.as_ref().map(|drain| drain.reason.as_str());
        return Err(match reason.filter(|reason| !reason.is_empty()) {
            Some(reason) => format!("the machine is {}: {reason}", host.state),
            None => format!("the machine is {}", host.state),
        });
    }

    let pool_hosts = pools
        .partitions
        .iter()
        .flat_map(|pool| pool.hosts.iter().map(move |pool_host| (pool, pool_host)));
    let best = pool_hosts
        .filter(|(_, pool_host)| pool_host.host == host.name)
        .min_by_key(|(pool, pool_host)| (pool.has_own_system, pool_host.usable == 0));
    let (pool, pool_host) = best.ok_or("the machine is not part of the pool")?;
    if pool.has_own_system {
        return Err(format!(
            "the nodes of the pool `{}` have their own operating system, so they cannot check the \
             machine; use a pool of --machines",
            pool.pool
        ));
    }
    if let Some(outage) = &pool_host.outage {
        return Err(format!("the machine does not accept tasks: {}", outage.reason));
    }

    let gpus_max = pools.each.gpus.and_then(|each| u32::try_from(each).ok()).unwrap_or(u32::MAX);
    Ok(PoolPlacement {
        pool: pool.pool.clone(),
        max_time_s: pool.max_time_s,
        available_gpus: pool_host.free_gpus.min(gpus_max),
        host: pool_host.clone(),
    })
}
