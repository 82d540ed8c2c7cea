//! Fetches the partitions, and finds the requests that they can never meet. Pure, except for one
//! request.

use lote_api::partitions::{Host, PATH, Partitions, PersonLimits};
use lote_client::Client;
use lote_types::model::{Demand, HostChoice, Ranks, Resources, is_gpu_type};

/// The limits in Slurm's TRES format: `cpu=8,gres/gpu=2`.
pub fn tres(limits: &PersonLimits) -> String {
    let all =
        [("cpu", limits.cores, ""), ("gres/gpu", limits.gpus, ""), ("mem", limits.memory_mib, "M")];
    all.iter()
        .filter_map(|(name, most, unit)| Some(format!("{name}={}{unit}", (*most)?)))
        .collect::<Vec<_>>()
        .join(",")
}

/// Names the per-person limit that a request for these resources on each of `nodes` machines
/// exceeds, if any.
pub fn exceeded_by(limits: &PersonLimits, each: &Resources, nodes: u32) -> Option<String> {
    let amounts = [
        (each.cores.into(), limits.cores, "cores"),
        (each.gpus.into(), limits.gpus, "GPUs"),
        (each.memory_mib, limits.memory_mib, "MiB of memory"),
    ];

    amounts.into_iter().find_map(|(each, most, what): (u64, _, _)| {
        let wanted = each.saturating_mul(nodes.into());
        most.filter(|most| wanted > *most).map(|most| {
            format!("{wanted} {what}; one person may have at most {most} (`lote limit list`)")
        })
    })
}

/// Whether a job borrows its resources in this pool, so that the per-person limits do not apply.
pub fn borrows(partitions: &Partitions, pool: Option<&str>, demand: &Demand) -> bool {
    demand.is_preemptible
        && partitions.partitions.iter().any(|one| one.lends && Some(one.pool.as_str()) == pool)
}

pub async fn ask(client: &Client) -> anyhow::Result<Partitions> {
    let found = client.get(PATH).await?;
    Ok(serde_json::from_value(found)?)
}

/// Why a partition can never give a job `nodes` nodes with this demand on each. An empty partition
/// passes, as machines may join.
pub fn lack(
    partitions: &Partitions,
    pool: Option<&str>,
    choice: Option<&HostChoice>,
    demand: &Demand,
    nodes: u32,
) -> Option<String> {
    let pool = pool.or_else(|| partitions.usual())?;
    let partition = partitions.partitions.iter().find(|partition| partition.pool == pool)?;
    if nodes > 1 && !partition.takes_wide {
        return Some(format!(
            "several nodes; `{pool}` takes jobs on one node, and `lote pool create NAME \
             --machines` makes one for others"
        ));
    }

    let all = &partition.hosts;
    let mut hosts: Vec<&Host> =
        all.iter().filter(|host| choice.is_none_or(|choice| host.is_among(choice))).collect();
    if hosts.is_empty() {
        let why = format!(
            "no machine of `{pool}` has these names and labels; `sinfo -N -o '%N %f'` shows them"
        );
        return (!all.is_empty()).then_some(why);
    }

    if let Some(wanted) =
        demand.gpu_type.as_ref().filter(|_| all.iter().any(|host| host.gpu_type.is_some()))
    {
        hosts.retain(|host| host.gpu_type.as_ref().is_some_and(|name| is_gpu_type(name, wanted)));
        if hosts.is_empty() {
            return Some(format!(
                "no machine of `{pool}` has GPUs of type `{wanted}`; `lote host list` shows the \
                 types"
            ));
        }
    }

    if let Some(ranks @ Ranks { count, .. }) = demand.ranks {
        let sizes = hosts.iter().map(|host| Resources {
            cores: host.cores,
            memory_mib: host.memory_mib,
            gpus: host.gpus,
        });
        let each = ranks.part(&demand.resources, 1);
        return ranks.machines_needed(&demand.resources, sizes).is_none().then(|| {
            format!("{count} tasks of {each}; all machines of `{pool}` together hold fewer")
        });
    }

    let Resources { cores, memory_mib, gpus } = demand.resources;
    // Accept a host with 0 memory: older workers do not report their memory.
    let fits = |host: &&&Host| {
        host.memory_mib == 0
            || (host.cores >= cores && host.gpus >= gpus && host.memory_mib >= memory_mib)
    };
    let fitting: u32 = hosts.iter().filter(fits).map(|host| host.nodes).sum();
    if fitting > 0 {
        return (fitting < nodes)
            .then(|| format!("{nodes} nodes; `{pool}` has {fitting} that are large enough"));
    }

    let most = |value: fn(&Host) -> u64| hosts.iter().map(|host| value(host)).max().unwrap_or(0);
    let lacking = [
        (gpus.into(), most(|host| host.gpus.into()), "GPUs"),
        (cores.into(), most(|host| host.cores.into()), "cores"),
        (memory_mib, most(|host| host.memory_mib), "MiB of memory"),
    ];
    let found = lacking.iter().find(|(wanted, has, _)| wanted > has);
    Some(found.map_or_else(
        || "no machine of the partition has all of it".to_owned(),
        |(wanted, has, what)| format!("{wanted} {what}; the largest machine of `{pool}` has {has}"),
    ))
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::node::SlurmNode;
    use serde_json::json;

    pub fn partitions() -> Partitions {
        let host = |name: &str, tasks: u32, gpus: u32| {
            json!({ "host": name, "address": "10.0.0.1", "state": "joined", "nodes": 1, "usable": 1, "slots": 4, "takenSlots": tasks,
                    "tasks": tasks, "cores": 8, "memoryMiB": 32_000, "gpus": gpus, "freeCores": 8 - tasks, "freeMemoryMiB": 16_000 })
        };
        let all = json!({ "partitions": [
            { "pool": "gpu", "isDefault": true, "state": "active", "slotsPerNode": 4, "hosts": [host("n2", 1, 2)] },
            { "pool": "machine", "state": "active", "slotsPerNode": 4, "hosts": [host("n1", 0, 0), host("n2", 0, 2)] },
        ] });
        serde_json::from_value(all).unwrap()
    }

    #[test]
    fn machines_are_counted_once() {
        let partitions = partitions();
        assert_eq!(partitions.usual(), Some("gpu"));
        let hosts = partitions.hosts();
        let told: Vec<String> = hosts
            .iter()
            .map(|(host, names)| format!("{} {} {names:?}", host.host, host.state()))
            .collect();
        let demand = |cores, gpus| Demand {
            resources: Resources { cores, memory_mib: 0, gpus },
            ..Demand::default()
        };
        let lack = |cores, gpus| super::lack(&partitions, None, None, &demand(cores, gpus), 1);
        assert_eq!(lack(8, 2), None);
        assert_eq!(lack(9, 0).as_deref(), Some("9 cores; the largest machine of `gpu` has 8"));
        let choice = HostChoice { names: vec!["n1".to_owned()], ..HostChoice::default() };
        assert!(
            super::lack(&partitions, None, Some(&choice), &demand(1, 0), 1)
                .unwrap()
                .contains("no machine of `gpu`")
        );
        assert_eq!(
            super::lack(&partitions, Some("machine"), Some(&choice), &demand(1, 0), 1),
            None
        );
        assert_eq!(partitions.named(&["x".to_owned(), "machine".to_owned()]), Some("machine"));
        assert_eq!(told, [r#"n1 idle ["machine"]"#, r#"n2 mixed ["gpu", "machine"]"#]);
    }
}
