//! `/lote/partitions`: the pools of an account with their machines and the machines' load, for the
//! Slurm commands. Signed like a Batch request.

use crate::api::batch::{BatchApi, BatchCaller, RouteAccess};
use crate::api::error::Error;
use crate::api::native::TableRoutes;
use crate::api::native::cluster::status::{host_state, machine_cores};
use crate::auth::rights::Right;
use crate::engine::{Engine, ReadBudget};
use actix_web::web;
use lote_api::capacity::partitions::{Outage, Partition, PartitionHost, Partitions, PersonLimits};
use lote_api::routes;
use lote_core::state::people::user_limits::{CORES, GPUS, MEMORY};
use lote_core::state::{Cluster, HostRecord, HostState, NodeRecord};
use lote_types::model::{GpuProblem, HostKey, PoolKey, Timestamp};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.serve(routes::PARTITIONS, RouteAccess::May(Right::See), list);
}

async fn list(
    BatchCaller { account, .. }: BatchCaller,
    api: web::Data<BatchApi>,
) -> Result<Partitions, Error> {
    let pools = api
        .engine
        .read(|cluster| cluster.pools(account, None).map(|pool| pool.key).collect::<Vec<_>>());
    let mut partitions = Vec::new();
    for pool in pools {
        partitions.extend(describe_partition(&api.engine, pool).await);
    }

    let limits = api.engine.read(|cluster| {
        let limits = |name: &str| {
            cluster
                .shares()
                .find(|(limit_name, _)| *limit_name == name)
                .map(|(_, limits)| u64::from(limits))
        };
        PersonLimits {
            cores: limits(CORES),
            gpus: limits(GPUS),
            memory_mib: limits(MEMORY).filter(|_| cluster.is_memory_limit(MEMORY)),
        }
    });

    let remotes =
        api.engine.read(|cluster| cluster.remotes().map(|(name, _)| name.clone()).collect());
    Ok(Partitions { partitions, each: limits, remotes })
}

/// Totals of a pool's nodes on one machine.
#[derive(Debug, Default)]
struct HostTotals {
    nodes: u32,
    usable: u32,
    slots: u32,
    taken_slots: u32,
    tasks: u32,
}

impl HostTotals {
    fn add(&mut self, cluster: &Cluster, node: &NodeRecord) {
        let load = cluster.node_load(node.key);
        self.nodes += 1;
        self.usable += u32::from(cluster.node_accepts(node.key));
        self.slots = self.slots.saturating_add(node.slots.into());
        self.taken_slots = self.taken_slots.saturating_add(load.slots());
        self.tasks = self.tasks.saturating_add(load.running).saturating_add(load.assigned);
    }
}

/// Describes a pool and its machines; `None` if the pool has been deleted.
async fn describe_partition(engine: &Engine, pool: PoolKey) -> Option<Partition> {
    let (partition, totals) = engine.read(|cluster| {
        let pool = cluster.pool(pool)?;
        let mut totals: BTreeMap<HostKey, HostTotals> = BTreeMap::new();
        for node in cluster.nodes_of(pool.key, None) {
            totals.entry(node.host).or_default().add(cluster, node);
        }

        let partition = Partition {
            pool: pool.id.to_string(),
            state: pool.state.into(),
            slots_per_node: pool.spec.task_slots_per_node.into(),
            is_default: cluster
                .default_pool(pool.account)
                .is_some_and(|default| default.key == pool.key),
            default_time_s: pool.spec.rules.default_time_s.map(u64::from),
            max_time_s: pool.spec.rules.max_time_s.map(u64::from),
            of_machines: pool.spec.follows_machines,
            has_own_system: cluster.has_own_system(pool),
            takes_wide: pool.spec.takes_multi_node_tasks(),
            divides_ranks: pool.spec.follows_machines,
            lends: pool.spec.rules.lends,
            preemptible_qos: pool.spec.rules.preemptible_qos.clone(),
            hosts: Vec::new(),
        };
        Some((partition, totals))
    })?;

    // A pool may have thousands of hosts, so read them in batches and release the lock between
    // batches.
    let mut remaining = totals.into_iter();
    let mut hosts = Vec::new();
    let read_batch = |cluster: &Cluster, budget: &mut ReadBudget| {
        for (host, host_totals) in remaining.by_ref() {
            hosts.extend(describe_host(cluster, host, &host_totals));
            if budget.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    };
    engine.read_in_batches(read_batch).await;

    Some(Partition { hosts, ..partition })
}

fn describe_host(cluster: &Cluster, key: HostKey, totals: &HostTotals) -> Option<PartitionHost> {
    let host = cluster.host(key)?;
    let (mut capacity, free) = cluster.machine_of(key).unwrap_or_default();

    // A card that is occupied outside Lote will come back, so `sbatch` has to accept jobs for it.
    let health = cluster.host_condition(key);
    let occupied = health.map_or(0, |health| health.count_gpus(GpuProblem::Occupied));
    let shares = occupied.saturating_mul(host.capacity.tasks_per_gpu().unwrap_or(1));
    capacity.gpus = capacity.gpus.saturating_add(shares);

    Some(PartitionHost {
        host: host.name.clone(),
        address: host.address.clone(),
        state: host_state(cluster, host).into(),
        nodes: totals.nodes,
        usable: totals.usable,
        slots: totals.slots,
        taken_slots: totals.taken_slots,
        tasks: totals.tasks,
        cores: machine_cores(cluster, host),
        memory_mib: capacity.memory_mib,
        gpus: capacity.gpus,
        gpu_type: host.capacity.gpu_type().filter(|_| capacity.gpus > 0).map(str::to_owned),
        free_cores: free.cores,
        free_memory_mib: free.memory_mib,
        free_gpus: free.gpus,
        sends_mail: host
            .capacity
            .labels
            .iter()
            .any(|(name, _)| name == lote_types::spec::slurm::mail::MAIL_LABEL),
        labels: host.capacity.operator_labels().collect(),
        load: cluster.machine_load(key).map(Into::into),
        kernel: cluster.boot_of(key).map(|record| record.boot.kernel.clone()),
        booted: cluster.boot_of(key).map(|record| record.boot.since.0),
        reboot: crate::api::native::cluster::host_show_and_reboot::reboot_phase(cluster, key),
        remote: cluster.remote_of_host(key).cloned(),
        outage: outage(cluster, host)
            .map(|(since, reason)| Outage { since: since.0, reason: reason.to_owned() }),
    })
}

/// Returns the time at which the host stopped accepting tasks, and the reason.
fn outage<'a>(cluster: &'a Cluster, host: &HostRecord) -> Option<(Timestamp, &'a str)> {
    let drain = cluster.planned_drain(host.key).filter(|drain| drain.has_begun);
    let silence = (host.state != HostState::Joined).then_some((host.changed, "Not responding"));
    let full = || Some((cluster.full_since(host)?, "The disk is full"));
    drain.map(|drain| (drain.at, drain.reason.as_str())).or(silence).or_else(full)
}
