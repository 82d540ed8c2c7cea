//! Fetches the partitions, and finds the requests that they can never meet. Pure, except for one
//! request.

use lote_api::capacity::partitions::{PartitionHost, Partitions, PersonLimits};
use lote_api::routes;
use lote_client::Client;
use lote_types::model::{HostChoice, Ranks, Resources, TaskResources, is_gpu_type};

/// The limits in Slurm's TRES format: `cpu=8,gres/gpu=2`.
pub fn limits_as_tres(limits: &PersonLimits) -> String {
    let amounts =
        [("cpu", limits.cores, ""), ("gres/gpu", limits.gpus, ""), ("mem", limits.memory_mib, "M")];
    amounts
        .iter()
        .filter_map(|(name, limit, unit)| Some(format!("{name}={}{unit}", (*limit)?)))
        .collect::<Vec<_>>()
        .join(",")
}

/// Names the per-person limit that a request for these resources on each of `nodes` machines
/// exceeds, if any.
pub fn find_exceeded_limit(
    limits: &PersonLimits,
    per_node: &Resources,
    nodes: u32,
) -> Option<String> {
    let amounts = [
        (per_node.cores.into(), limits.cores, "cores"),
        (per_node.gpus.into(), limits.gpus, "GPUs"),
        (per_node.memory_mib, limits.memory_mib, "MiB of memory"),
    ];

    amounts.into_iter().find_map(|(per_node, limit, unit): (u64, _, _)| {
        let requested = per_node.saturating_mul(nodes.into());
        limit.filter(|limit| requested > *limit).map(|limit| {
            format!(
                "the job needs {requested} {unit}; each user may have at most {limit} (see `lote \
                 limit list`)"
            )
        })
    })
}

/// Whether a job borrows its resources in this pool, so that the per-person limits do not apply.
pub fn borrows(partitions: &Partitions, pool: Option<&str>, demand: &TaskResources) -> bool {
    demand.is_preemptible
        && partitions
            .partitions
            .iter()
            .any(|partition| partition.lends && Some(partition.pool.as_str()) == pool)
}

pub async fn fetch(client: &Client) -> anyhow::Result<Partitions> {
    client.ask(routes::PARTITIONS).await
}

/// Why a partition can never give a job `nodes` nodes with this demand on each. An empty partition
/// passes, as machines may join.
pub fn find_shortfall(
    partitions: &Partitions,
    pool: Option<&str>,
    choice: Option<&HostChoice>,
    demand: &TaskResources,
    nodes: u32,
) -> Option<String> {
    let pool = pool.or_else(|| partitions.default_partition())?;
    let partition = partitions.partitions.iter().find(|partition| partition.pool == pool)?;
    if nodes > 1 && !partition.takes_wide {
        return Some(format!(
            "several nodes requested, but partition `{pool}` only accepts single-node jobs; create \
             a partition for multi-node jobs with `lote pool create NAME --machines`"
        ));
    }

    let all_hosts = &partition.hosts;
    let mut hosts: Vec<&PartitionHost> =
        all_hosts.iter().filter(|host| choice.is_none_or(|choice| host.is_among(choice))).collect();
    if hosts.is_empty() {
        let reason = format!(
            "no machine of `{pool}` matches the requested node names and features; list the nodes \
             and their features with `sinfo -N -o '%N %f'`"
        );
        return (!all_hosts.is_empty()).then_some(reason);
    }

    if let Some(requested) =
        demand.gpu_type.as_ref().filter(|_| all_hosts.iter().any(|host| host.gpu_type.is_some()))
    {
        hosts
            .retain(|host| host.gpu_type.as_ref().is_some_and(|name| is_gpu_type(name, requested)));
        if hosts.is_empty() {
            return Some(format!(
                "no machine of `{pool}` has GPUs of type `{requested}`; `lote host list` shows the \
                 available types"
            ));
        }
    }

    if let Some(ranks @ Ranks { count, .. }) = demand.ranks {
        let sizes = hosts.iter().map(|host| Resources {
            cores: host.cores,
            memory_mib: host.memory_mib,
            gpus: host.gpus,
        });
        let per_task = ranks.part(&demand.resources, 1);
        return ranks.machines_needed(&demand.resources, sizes).is_none().then(|| {
            format!(
                "{count} tasks with {per_task} each were requested, but that is more than all \
                 machines of `{pool}` can run together"
            )
        });
    }

    let Resources { cores, memory_mib, gpus } = demand.resources;
    // A host whose memory is unknown may fit.
    let fits = |host: &&&PartitionHost| {
        host.memory_mib == 0
            || (host.cores >= cores && host.gpus >= gpus && host.memory_mib >= memory_mib)
    };
    let fitting: u32 = hosts.iter().filter(fits).map(|host| host.nodes).sum();
    if fitting > 0 {
        return (fitting < nodes).then(|| {
            format!("{nodes} nodes requested, but `{pool}` has only {fitting} of the required size")
        });
    }

    let largest =
        |value: fn(&PartitionHost) -> u64| hosts.iter().map(|host| value(host)).max().unwrap_or(0);
    let amounts = [
        (gpus.into(), largest(|host| host.gpus.into()), "GPUs"),
        (cores.into(), largest(|host| host.cores.into()), "cores"),
        (memory_mib, largest(|host| host.memory_mib), "MiB of memory"),
    ];
    let shortfall = amounts.iter().find(|(requested, available, _)| requested > available);
    Some(shortfall.map_or_else(
        || {
            "no single machine in the partition has all of the requested cores, memory and GPUs"
                .to_owned()
        },
        |(requested, available, unit)| {
            format!(
                "{requested} {unit} requested, but the largest machine of `{pool}` has {available}"
            )
        },
    ))
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::formats::machine_as_node::SlurmNode;
    use serde_json::json;

    pub fn partitions() -> Partitions {
        let host = |name: &str, tasks: u32, gpus: u32| {
            json!({
                "host": name,
                "address": "10.0.0.1",
                "state": "joined",
                "nodes": 1,
                "usable": 1,
                "slots": 4,
                "takenSlots": tasks,
                "tasks": tasks,
                "cores": 8,
                "memoryMiB": 32_000,
                "gpus": gpus,
                "freeCores": 8 - tasks,
                "freeMemoryMiB": 16_000,
            })
        };
        let all = json!({
            "partitions": [
                {
                    "pool": "gpu",
                    "isDefault": true,
                    "state": "active",
                    "slotsPerNode": 4,
                    "hosts": [host("n2", 1, 2)],
                },
                {
                    "pool": "machine",
                    "state": "active",
                    "slotsPerNode": 4,
                    "hosts": [host("n1", 0, 0), host("n2", 0, 2)],
                },
            ],
        });
        serde_json::from_value(all).unwrap()
    }

    #[test]
    fn machines_are_counted_once() {
        let partitions = partitions();
        assert_eq!(partitions.default_partition(), Some("gpu"));
        let hosts = partitions.hosts();
        let told: Vec<String> = hosts
            .iter()
            .map(|(host, names)| format!("{} {} {names:?}", host.host, host.state()))
            .collect();
        let demand = |cores, gpus| TaskResources {
            resources: Resources { cores, memory_mib: 0, gpus },
            ..TaskResources::default()
        };
        let lack =
            |cores, gpus| super::find_shortfall(&partitions, None, None, &demand(cores, gpus), 1);
        assert_eq!(lack(8, 2), None);
        assert_eq!(
            lack(9, 0).as_deref(),
            Some("9 cores requested, but the largest machine of `gpu` has 8")
        );
        let choice = HostChoice { names: vec!["n1".to_owned()], ..HostChoice::default() };
        assert!(
            super::find_shortfall(&partitions, None, Some(&choice), &demand(1, 0), 1)
                .unwrap()
                .contains("no machine of `gpu`")
        );
        assert_eq!(
            super::find_shortfall(&partitions, Some("machine"), Some(&choice), &demand(1, 0), 1),
            None
        );
        assert_eq!(partitions.named(&["x".to_owned(), "machine".to_owned()]), Some("machine"));
        assert_eq!(told, [r#"n1 idle ["machine"]"#, r#"n2 mixed ["gpu", "machine"]"#]);
    }
}
