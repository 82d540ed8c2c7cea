//! Changes the Slurm options that are stored with a job: `POST` a [`Label`] to [`path`].

use crate::needs::GpuRequest;
use lote_types::model::Demand;
use lote_types::spec::slurm::Order;
use serde::{Deserialize, Serialize};

/// Returns the path for changing a job's labels. `job` is the URL-encoded job id.
pub fn path(job: &str) -> String {
    format!("/lote/jobs/{job}/label")
}

/// Returns the path at which a `GET` returns the job's script as a JSON string.
pub fn script_path(job: &str) -> String {
    format!("/lote/jobs/{job}/script")
}

/// A new value for one Slurm option of a job. A value of `None` removes the option.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Label {
    Comment(Option<String>),
    Account(Option<String>),
    Qos(Option<String>),
    Name(String),
    /// The job's nice value, which also sets its priority.
    Nice(i32),
    /// The requested memory per node. Can change only before the job starts.
    MemoryPerNode(u64),
    /// The requested memory per CPU. Can change only before the job starts.
    MemoryPerCpu(u64),
    /// The requested CPUs per node. Can change only before the job starts.
    CpusPerNode(u32),
    /// The requested CPUs per task. Can change only before the job starts.
    CpusPerTask(u32),
    /// The requested GPUs per node. Can change only before the job starts.
    Gpus(GpuRequest),
    /// Whether the job may start again after it was interrupted.
    Requeue(bool),
}

impl Label {
    /// Applies a change of size to a job's options and to its demand. Returns false for any other
    /// label.
    pub fn resize(&self, order: &mut Order, demand: &mut Demand) -> bool {
        let nodes = order.nodes.max(1);
        let resources = &mut demand.resources;

        match *self {
            Label::MemoryPerNode(mib) => {
                (order.mem_per_node_mib, order.mem_per_cpu_mib) = (Some(mib), None)
            }
            Label::MemoryPerCpu(mib) => {
                (order.mem_per_node_mib, order.mem_per_cpu_mib) = (None, Some(mib))
            }
            Label::CpusPerNode(cpus) => {
                resources.cores = cpus.max(1);
                order.cpus_per_task = order.cpus_per_task.map(|each| each.min(cpus));
                order.cpus = resources.cores.saturating_mul(nodes);
            }
            Label::CpusPerTask(cpus) => {
                let tasks = order.ntasks.unwrap_or(nodes).div_ceil(nodes);
                resources.cores = cpus.saturating_mul(tasks).max(1);
                order.cpus_per_task = Some(cpus);
                order.cpus = resources.cores.saturating_mul(nodes);
            }
            Label::Gpus(GpuRequest { count, ref of_type }) => {
                resources.gpus = count;
                demand.gpu_type.clone_from(of_type);
                order.set_gpus((count > 0).then_some(count));
            }
            Label::Comment(_)
            | Label::Account(_)
            | Label::Qos(_)
            | Label::Name(_)
            | Label::Nice(_)
            | Label::Requeue(_) => {
                return false;
            }
        }

        let of_cores =
            order.mem_per_cpu_mib.map(|mib| mib.saturating_mul(resources.cores.max(1).into()));
        resources.memory_mib = order.mem_per_node_mib.or(of_cores).unwrap_or(resources.memory_mib);

        // A job stays divisible only while its cores and GPUs follow from its ranks.
        let has_gpus_per_node = resources.gpus > 0 && order.rare().gpus_per_task.is_none();
        let cores_per_rank = order.cpus_per_task.unwrap_or(1);
        demand.ranks.take_if(|ranks| {
            has_gpus_per_node || ranks.count.saturating_mul(cores_per_rank) != resources.cores
        });
        if let Some(ranks) = &mut demand.ranks {
            ranks.is_memory_per_machine = order.mem_per_node_mib.is_some();
        }
        true
    }
}
