//! Nodes and partitions as `scontrol show` and `sinfo` print them.

use super::{infinite, merge, number, optional, plain_time, text_or_empty, time, time_limit};
use crate::formats::machine_as_node::{AllocationTally, SlurmNode};
use crate::{VERSION, hostlist};
use lote_api::capacity::partitions::{Partition, PartitionHost};
use lote_types::model::PoolState;
use serde_json::{Value, json};

pub fn node(host: &PartitionHost, partitions: &[&str]) -> Value {
    let outage = host.outage.as_ref();
    let identity = json!({
        "name": host.host,
        "hostname": host.host,
        "address": host.address,
        "architecture": std::env::consts::ARCH,
        "operating_system": host.operating_system(),
        "version": VERSION,
        "boot_time": time(host.booted),
        "partitions": partitions,
        "features": host.labels,
        "active_features": host.labels,
        "state": host.state_and_flags(),
        "reason": outage.map_or("", |outage| &outage.reason),
        "reason_changed_at": time(outage.map(|outage| outage.since)),
        "weight": 1,
    });

    let resources = json!({
        "boards": 1,
        "sockets": 1,
        "cores": host.cores,
        "threads": 1,
        "cpus": host.cores,
        "effective_cpus": host.cores,
        "alloc_cpus": host.taken_cores(),
        "alloc_idle_cpus": host.cores - host.taken_cores(),
        "cpu_load": host.load_hundredths().unwrap_or(0),
        "real_memory": host.memory_mib,
        "alloc_memory": host.allocated().memory_mib,
        "free_mem": optional(host.unused_memory_mib()),
        "temporary_disk": 0,
        "gres": text_or_empty(host.gres()),
        "gres_used": text_or_empty(host.gres_used()),
        "tres": host.configured_tres(),
        "tres_used": host.allocated_tres(),
    });

    merge([identity, resources])
}

pub fn partition(partition: &Partition) -> Value {
    let hosts = &partition.hosts;
    let state = if partition.state == PoolState::Active { "UP" } else { "DOWN" };

    json!({
        "name": partition.pool,
        "cluster": "lote",
        "flags": Vec::from_iter(partition.is_default.then_some("DEFAULT")),
        "partition": { "state": [state] },
        "nodes": {
            "configured": hostlist::join(hosts.iter().map(|host| host.host.clone()).collect()),
            "total": hosts.len(),
        },
        "cpus": { "total": AllocationTally::count_cores(hosts).total() },
        "accounts": { "allowed": "", "deny": "" },
        "groups": { "allowed": "" },
        "qos": { "allowed": "", "deny": "", "assigned": "" },
        "defaults": {
            "time": optional(partition.default_time_s.map(|seconds| seconds.div_ceil(60))),
        },
        "maximums": {
            "time": time_limit(partition.max_time_s),
            "nodes": if partition.takes_wide { infinite() } else { number(1) },
        },
        "minimums": { "nodes": 0 },
    })
}

/// An entry of `sinfo`. Slurm joins equal nodes, but here each node has an entry of its own.
/// `partition` comes from [`partition`].
pub fn summary(host: &PartitionHost, partition: &Value) -> Value {
    let outage = host.outage.as_ref();
    let names =
        json!({ "nodes": [host.host], "hostnames": [host.host], "addresses": [host.address] });
    let load = json!({ "load": range(host.load_hundredths().unwrap_or(0)) });
    let memory = json!({
        "allocated": host.allocated().memory_mib,
        "free": range(optional(host.unused_memory_mib())),
    });

    json!({
        "partition": partition,
        "node": { "state": host.state_and_flags() },
        "nodes": merge([tally(AllocationTally::count_nodes([host])), names]),
        "cpus": merge([tally(AllocationTally::count_cores([host])), range(host.cores), load]),
        "sockets": range(1),
        "cores": range(host.cores),
        "threads": range(1),
        "disk": range(0),
        "weight": range(1),
        "memory": merge([range(host.memory_mib), memory]),
        "features": {
            "total": text_or_empty(host.features()),
            "active": text_or_empty(host.features()),
        },
        "gres": { "total": text_or_empty(host.gres()), "used": text_or_empty(host.gres_used()) },
        "reason": {
            "description": outage.map_or("", |outage| &outage.reason),
            "time": plain_time(outage.map(|outage| outage.since)),
        },
    })
}

fn range(value: impl Into<Value>) -> Value {
    let value = value.into();
    json!({ "minimum": value, "maximum": value })
}

fn tally(tally: AllocationTally) -> Value {
    json!({
        "allocated": tally.allocated,
        "idle": tally.idle,
        "other": tally.other,
        "total": tally.total(),
    })
}
