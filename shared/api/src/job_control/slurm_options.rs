//! Changes the Slurm options that are stored with a job: `POST` a [`SlurmOptionChange`] to
//! [`path`].

use crate::job_control::change_resources::GpuRequest;
use crate::routes;
use lote_types::model::TaskResources;
use lote_types::spec::slurm::SlurmJobOptions;
use serde::{Deserialize, Serialize};

/// Returns the path for changing a job's Slurm options. `job` is the URL-encoded job id.
pub fn path(job: &str) -> String {
    routes::SET_SLURM_OPTION.path_with([job])
}

/// A new value for one Slurm option of a job. A value of `None` removes the option.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SlurmOptionChange {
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

impl SlurmOptionChange {
    /// Applies a change of size to a job's options and to its requested resources. Returns false
    /// for any other change.
    pub fn resize(&self, slurm_options: &mut SlurmJobOptions, demand: &mut TaskResources) -> bool {
        let nodes = slurm_options.nodes.max(1);
        let resources = &mut demand.resources;

        match *self {
            SlurmOptionChange::MemoryPerNode(mib) => {
                (slurm_options.mem_per_node_mib, slurm_options.mem_per_cpu_mib) = (Some(mib), None)
            }
            SlurmOptionChange::MemoryPerCpu(mib) => {
                (slurm_options.mem_per_node_mib, slurm_options.mem_per_cpu_mib) = (None, Some(mib))
            }
            SlurmOptionChange::CpusPerNode(cpus) => {
                resources.cores = cpus.max(1);
                slurm_options.cpus_per_task =
                    slurm_options.cpus_per_task.map(|per_task| per_task.min(cpus));
                slurm_options.cpus = resources.cores.saturating_mul(nodes);
            }
            SlurmOptionChange::CpusPerTask(cpus) => {
                let tasks = slurm_options.ntasks.unwrap_or(nodes).div_ceil(nodes);
                resources.cores = cpus.saturating_mul(tasks).max(1);
                slurm_options.cpus_per_task = Some(cpus);
                slurm_options.cpus = resources.cores.saturating_mul(nodes);
            }
            SlurmOptionChange::Gpus(GpuRequest { count, of_type: ref gpu_type }) => {
                resources.gpus = count;
                demand.gpu_type.clone_from(gpu_type);
                slurm_options.set_gpus((count > 0).then_some(count));
            }
            SlurmOptionChange::Comment(_)
            | SlurmOptionChange::Account(_)
            | SlurmOptionChange::Qos(_)
            | SlurmOptionChange::Name(_)
            | SlurmOptionChange::Nice(_)
            | SlurmOptionChange::Requeue(_) => {
                return false;
            }
        }

        let memory_from_cores = slurm_options
            .mem_per_cpu_mib
            .map(|mib| mib.saturating_mul(resources.cores.max(1).into()));
        resources.memory_mib =
            slurm_options.mem_per_node_mib.or(memory_from_cores).unwrap_or(resources.memory_mib);

        // A job stays divisible only while its cores and GPUs follow from its ranks.
        let has_gpus_per_node = resources.gpus > 0 && slurm_options.rare().gpus_per_task.is_none();
        let cores_per_rank = slurm_options.cpus_per_task.unwrap_or(1);
        demand.ranks.take_if(|ranks| {
            has_gpus_per_node || ranks.count.saturating_mul(cores_per_rank) != resources.cores
        });
        if let Some(ranks) = &mut demand.ranks {
            ranks.is_memory_per_machine = slurm_options.mem_per_node_mib.is_some();
        }
        true
    }
}
