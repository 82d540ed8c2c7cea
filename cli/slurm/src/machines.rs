//! Presents pools and their machines as the partitions and nodes of `sinfo` and `scontrol show`. Pure, except for one request.

use lote_cli::client::Client;
use lote_shared::model::{Demand, HostChoice, Resources, is_gpu_type};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The answer of `/lote/partitions`.
#[derive(Debug, Default, Deserialize)]
pub struct Partitions {
    pub partitions: Vec<Partition>,
    #[serde(default)]
    pub each: PersonLimits,
}

/// The limits on the resources that one person may use at a time.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PersonLimits {
    cores: Option<u64>,
    gpus: Option<u64>,
    #[serde(rename = "memoryMiB")]
    memory_mib: Option<u64>,
}

impl PersonLimits {
    /// The limits in Slurm's TRES format: `cpu=8,gres/gpu=2`.
    pub fn tres(&self) -> String {
        let all = [("cpu", self.cores, ""), ("gres/gpu", self.gpus, ""), ("mem", self.memory_mib, "M")];
        all.iter()
            .filter_map(|(name, most, unit)| Some(format!("{name}={}{unit}", (*most)?)))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Why one person can never have these resources on each of `nodes` machines.
    pub fn exceeded_by(&self, each: &Resources, nodes: u32) -> Option<String> {
        let amounts = [
            (each.cores.into(), self.cores, "cores"),
            (each.gpus.into(), self.gpus, "GPUs"),
            (each.memory_mib, self.memory_mib, "MiB of memory"),
        ];
        amounts.into_iter().find_map(|(each, most, what): (u64, _, _)| {
            let wanted = each.saturating_mul(nodes.into());
            most.filter(|most| wanted > *most).map(|most| {
                format!("{wanted} {what}; one person may have at most {most} (`lote limit list`)")
            })
        })
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Partition {
    pub pool: String,
    pub state: String,
    pub slots_per_node: u32,
    /// Whether jobs without --partition go here.
    pub is_default: bool,
    /// Whether the pool has one node on each machine.
    pub of_machines: bool,
    /// Whether the pool accepts multi-node jobs.
    pub takes_wide: bool,
    pub default_time_s: Option<u64>,
    pub max_time_s: Option<u64>,
    pub hosts: Vec<Host>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Host {
    pub host: String,
    pub address: String,
    pub state: String,
    pub nodes: u32,
    pub usable: u32,
    pub slots: u32,
    pub taken_slots: u32,
    pub tasks: u32,
    pub cores: u32,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u64,
    pub gpus: u32,
    pub gpu_type: Option<String>,
    pub free_cores: u32,
    #[serde(rename = "freeMemoryMiB")]
    pub free_memory_mib: u64,
    pub free_gpus: u32,
    /// The labels that operators gave the machine.
    pub labels: Vec<String>,
    pub sends_mail: bool,
    pub outage: Option<Outage>,
}

/// Since when and why a host takes no tasks.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Outage {
    pub since: u64,
    pub reason: String,
}

impl Partitions {
    pub async fn ask(client: &Client) -> anyhow::Result<Partitions> {
        let found = client.get("/lote/partitions").await?;
        Ok(serde_json::from_value(found)?)
    }

    /// The default partition.
    pub fn usual(&self) -> Option<&str> {
        self.partitions.iter().find(|partition| partition.is_default).map(|partition| partition.pool.as_str())
    }

    /// The first of `names` that is an existing pool, or else the first name.
    pub fn named<'a>(&self, names: &'a [String]) -> Option<&'a str> {
        let is_there = |name: &&String| self.partitions.iter().any(|partition| partition.pool == **name);
        names.iter().find(is_there).or(names.first()).map(String::as_str)
    }

    /// Why a partition can never give a job `nodes` nodes with this demand on each. An empty partition passes, as machines may join.
    pub fn lack(
        &self,
        pool: Option<&str>,
        choice: Option<&HostChoice>,
        demand: &Demand,
        nodes: u32,
    ) -> Option<String> {
        let pool = pool.or_else(|| self.usual())?;
        let partition = self.partitions.iter().find(|partition| partition.pool == pool)?;
        if nodes > 1 && !partition.takes_wide {
            return Some(format!(
                "several nodes; `{pool}` takes jobs on one node, and `lote pool create NAME --machines` makes one for others"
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
                    "no machine of `{pool}` has GPUs of type `{wanted}`; `lote host list` shows the types"
                ));
            }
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

    /// Each machine once, with the names of its partitions.
    pub fn hosts(&self) -> Vec<(Host, Vec<&str>)> {
        let mut hosts: BTreeMap<&str, (Host, Vec<&str>)> = BTreeMap::new();
        for partition in &self.partitions {
            for host in &partition.hosts {
                match hosts.get_mut(host.host.as_str()) {
                    Some((all, names)) => {
                        all.tasks += host.tasks;
                        all.slots += host.slots;
                        all.taken_slots += host.taken_slots;
                        all.usable += host.usable;
                        names.push(&partition.pool);
                    }
                    None => {
                        hosts.insert(&host.host, (host.clone(), vec![&partition.pool]));
                    }
                }
            }
        }
        hosts.into_values().collect()
    }
}

impl Host {
    /// `idle`, `mixed`, `allocated`, `draining`, `drained`, `down`.
    pub fn state(&self) -> &'static str {
        match self.state.as_str() {
            "joined" if self.usable == 0 && self.tasks == 0 => "drained",
            "joined" if self.tasks == 0 => "idle",
            "joined" if self.taken_slots >= self.slots || self.taken_cores() >= self.cores => "allocated",
            "joined" => "mixed",
            "draining" => "draining",
            "drained" => "drained",
            _ => "down",
        }
    }

    pub fn state_compact(&self) -> &'static str {
        match self.state() {
            "mixed" => "mix",
            "allocated" => "alloc",
            "draining" => "drng",
            "drained" => "drain",
            state => state,
        }
    }

    /// Cores that are reserved, or used by tasks without a reservation.
    pub fn taken_cores(&self) -> u32 {
        self.cores.saturating_sub(self.free_cores).max(self.tasks.min(self.cores))
    }

    pub fn features(&self) -> String {
        if self.labels.is_empty() { "(null)".to_owned() } else { self.labels.join(",") }
    }

    pub fn gres(&self) -> String {
        self.gres_of(self.gpus)
    }

    /// Formats `count` of the host's GPUs as in `gpu:a100:2`.
    pub fn gres_of(&self, count: u32) -> String {
        let kind = self.gpu_type.as_ref().map(|name| name.to_lowercase().replace([' ', ':', ','], "_") + ":");
        if self.gpus > 0 { format!("gpu:{}{count}", kind.unwrap_or_default()) } else { "(null)".to_owned() }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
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
        let told: Vec<String> =
            hosts.iter().map(|(host, names)| format!("{} {} {names:?}", host.host, host.state())).collect();
        let demand =
            |cores, gpus| Demand { resources: Resources { cores, memory_mib: 0, gpus }, ..Demand::default() };
        let lack = |cores, gpus| partitions.lack(None, None, &demand(cores, gpus), 1);
        assert_eq!(lack(8, 2), None);
        assert_eq!(lack(9, 0).as_deref(), Some("9 cores; the largest machine of `gpu` has 8"));
        let choice = HostChoice { names: vec!["n1".to_owned()], ..HostChoice::default() };
        assert!(
            partitions.lack(None, Some(&choice), &demand(1, 0), 1).unwrap().contains("no machine of `gpu`")
        );
        assert_eq!(partitions.lack(Some("machine"), Some(&choice), &demand(1, 0), 1), None);
        assert_eq!(partitions.named(&["x".to_owned(), "machine".to_owned()]), Some("machine"));
        assert_eq!(told, [r#"n1 idle ["machine"]"#, r#"n2 mixed ["gpu", "machine"]"#]);
    }
}
