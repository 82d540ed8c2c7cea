//! The pools of an account with their machines, for Slurm's commands.

use crate::cluster::hosts::RebootPhase;
use crate::cluster::members::LoadSummary;
use crate::routes;
use crate::states::{MemberState, Reported};
use lote_types::model::{HostCapacity, HostChoice, PoolState, RemoteName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const PATH: &str = routes::PARTITIONS.declaration.path;

/// The answer of `/lote/partitions`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Partitions {
    pub partitions: Vec<Partition>,
    #[serde(default)]
    pub each: PersonLimits,
    /// The remotes that `--clusters` can name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remotes: Vec<RemoteName>,
}

/// The limits on the resources that one person may use at a time.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PersonLimits {
    pub cores: Option<u64>,
    pub gpus: Option<u64>,
    #[serde(rename = "memoryMiB")]
    pub memory_mib: Option<u64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Partition {
    pub pool: String,
    pub state: Reported<PoolState>,
    pub slots_per_node: u32,
    /// Whether this partition gets the jobs that are submitted without `--partition`.
    pub is_default: bool,
    /// Whether the pool has one node on each machine.
    pub of_machines: bool,
    /// Whether the pool's nodes have an operating system of their own.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_system: bool,
    /// Whether the pool accepts multi-node jobs.
    pub takes_wide: bool,
    /// Whether a job's ranks can be divided among the machines when it starts.
    pub divides_ranks: bool,
    /// The pool's rules of these names.
    pub lends: bool,
    pub preemptible_qos: Vec<String>,
    pub default_time_s: Option<u64>,
    pub max_time_s: Option<u64>,
    pub hosts: Vec<PartitionHost>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PartitionHost {
    pub host: String,
    pub address: String,
    pub state: Reported<MemberState>,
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
    /// The measured use of the machine; `None` until its worker has reported it.
    pub load: Option<LoadSummary>,
    pub kernel: Option<String>,
    pub booted: Option<u64>,
    pub reboot: Option<RebootPhase>,
    /// The remote of this worker, which takes only the jobs that name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteName>,
}

/// Since when and why a host takes no tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub since: u64,
    pub reason: String,
}

impl Partitions {
    /// The default partition.
    pub fn default_partition(&self) -> Option<&str> {
        self.partitions
            .iter()
            .find(|partition| partition.is_default)
            .map(|partition| partition.pool.as_str())
    }

    /// The first of `names` that is an existing pool, or else the first name.
    pub fn named<'a>(&self, names: &'a [String]) -> Option<&'a str> {
        let exists =
            |name: &&String| self.partitions.iter().any(|partition| partition.pool == **name);
        names.iter().find(exists).or(names.first()).map(String::as_str)
    }

    /// Each machine once, with the names of its partitions.
    pub fn hosts(&self) -> Vec<(PartitionHost, Vec<&str>)> {
        let mut hosts: BTreeMap<&str, (PartitionHost, Vec<&str>)> = BTreeMap::new();
        for partition in &self.partitions {
            for host in &partition.hosts {
                match hosts.get_mut(host.host.as_str()) {
                    Some((merged, names)) => {
                        merged.tasks += host.tasks;
                        merged.slots += host.slots;
                        merged.taken_slots += host.taken_slots;
                        merged.usable += host.usable;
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

impl PartitionHost {
    pub fn is_among(&self, choice: &HostChoice) -> bool {
        let mut capacity =
            HostCapacity { cores: 0, memory_mib: 0, disk_mib: 0, labels: Vec::new() };
        // The labels came from a host's capacity, so they are valid.
        self.labels.iter().for_each(|label| drop(capacity.add_operator_label(label)));
        choice.admits(&self.host, &capacity)
    }

    /// Cores that are reserved, or used by tasks without a reservation.
    pub fn taken_cores(&self) -> u32 {
        self.cores.saturating_sub(self.free_cores).max(self.tasks.min(self.cores))
    }
}
