//! `/lote/partitions`: the pools of an account with their machines and the machines' load, for the
//! Slurm commands. Signed like a Batch request.

use super::status::{host_state, machine_cores};
use crate::api::batch::{BatchApi, Caller, For, Pages};
use crate::auth::rights::Right;
use crate::engine::{Engine, Turn};
use actix_web::http::Method;
use actix_web::{HttpResponse, web};
use lote_api::partitions::{Host, Outage, PATH, Partition, Partitions, PersonLimits};
use lote_core::state::people::shares::{CORES, GPUS, MEMORY};
use lote_core::state::{Cluster, ClusterVersion, HostRecord, HostState, NodeRecord};
use lote_types::model::{HostKey, PoolKey, RANKS_PROTOCOL, Timestamp};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Registers the route; call this before any catch-all service is registered.
pub fn service(config: &mut web::ServiceConfig) {
    config.page(For::May(Right::See), Method::GET, PATH, partitions);
}

async fn partitions(Caller { account, .. }: Caller, api: web::Data<BatchApi>) -> HttpResponse {
    let pools = api
        .engine
        .read(|cluster| cluster.pools(account, None).map(|pool| pool.key).collect::<Vec<_>>());
    let mut shown = Vec::new();
    for pool in pools {
        shown.extend(of_pool(&api.engine, pool).await);
    }

    let each = api.engine.read(|cluster| {
        let each = |name: &str| {
            cluster.shares().find(|(known, _)| *known == name).map(|(_, each)| u64::from(each))
        };
        PersonLimits {
            cores: each(CORES),
            gpus: each(GPUS),
            memory_mib: each(MEMORY).filter(|_| cluster.is_memory_limit(MEMORY)),
        }
    });

    HttpResponse::Ok().json(Partitions { partitions: shown, each })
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
async fn of_pool(engine: &Engine, pool: PoolKey) -> Option<Partition> {
    let (shown, totals) = engine.read(|cluster| {
        let pool = cluster.pool(pool)?;
        let mut totals: BTreeMap<HostKey, HostTotals> = BTreeMap::new();
        for node in cluster.nodes_of(pool.key, None) {
            totals.entry(node.host).or_default().add(cluster, node);
        }

        let shown = Partition {
            pool: pool.id.to_string(),
            state: pool.state.into(),
            slots_per_node: pool.spec.task_slots_per_node.into(),
            is_default: cluster
                .default_pool(pool.account)
                .is_some_and(|default| default.key == pool.key),
            default_time_s: pool.spec.rules.default_time_s.map(u64::from),
            max_time_s: pool.spec.rules.max_time_s.map(u64::from),
            of_machines: pool.spec.follows_machines,
            takes_wide: pool.spec.takes_multi_node_tasks(),
            divides_ranks: pool.spec.follows_machines
                && cluster.version() >= ClusterVersion::V12
                && totals.keys().all(|host| cluster.host_speaks(*host, RANKS_PROTOCOL)),
            lends: pool.spec.rules.lends,
            preemptible_qos: pool.spec.rules.preemptible_qos.clone(),
            hosts: Vec::new(),
        };
        Some((shown, totals))
    })?;

    // A pool may have thousands of hosts, so read them in batches and release the lock between
    // batches.
    let mut left = totals.into_iter();
    let mut hosts = Vec::new();
    let some = |cluster: &Cluster, turn: &mut Turn| {
        for (host, on) in left.by_ref() {
            hosts.extend(of_host(cluster, host, &on));
            if turn.is_over() {
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    };
    engine.by_turns(some).await;

    Some(Partition { hosts, ..shown })
}

fn of_host(cluster: &Cluster, key: HostKey, on: &HostTotals) -> Option<Host> {
    let host = cluster.host(key)?;
    let (has, free) = cluster.machine_of(key).unwrap_or_default();

    Some(Host {
        host: host.name.clone(),
        address: host.address.clone(),
        state: host_state(cluster, host).into(),
        nodes: on.nodes,
        usable: on.usable,
        slots: on.slots,
        taken_slots: on.taken_slots,
        tasks: on.tasks,
        cores: machine_cores(cluster, host),
        memory_mib: has.memory_mib,
        gpus: has.gpus,
        gpu_type: host.capacity.gpu_type().filter(|_| has.gpus > 0).map(str::to_owned),
        free_cores: free.cores,
        free_memory_mib: free.memory_mib,
        free_gpus: free.gpus,
        sends_mail: host
            .capacity
            .labels
            .iter()
            .any(|(name, _)| name == lote_types::spec::slurm::mail::LABEL),
        labels: host.capacity.said().collect(),
        load: cluster.machine_load(key).map(Into::into),
        kernel: cluster.boot_of(key).map(|record| record.boot.kernel.clone()),
        booted: cluster.boot_of(key).map(|record| record.boot.since.0),
        reboot: super::hosts::reboot_phase(cluster, key),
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
