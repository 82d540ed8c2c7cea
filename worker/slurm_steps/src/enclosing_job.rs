//! The job in which `srun` runs, as its variables and files describe it.

use super::inherited_environment::{own_resources, variable};
use super::placement::JobNode;
use crate::hosts;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The variable with the task's directory.
pub(crate) const DIRECTORY_VARIABLE: &str = "AZ_BATCH_TASK_DIR";
/// On the job's other machines, the variable with the address of the first machine's agent.
pub const FIRST_AGENT_VARIABLE: &str = "LOTE_STEP_FIRST_AGENT";

#[derive(Debug, Default)]
pub struct EnclosingJob {
    pub id: String,
    /// The number of the array, and the task's index.
    pub array: Option<(String, String)>,
    pub name: String,
    pub user: String,
    pub directory: PathBuf,
    /// The address of the first machine.
    pub address: String,
    pub nodes: Vec<JobNode>,
    /// The agent of each node; empty if the job has one node.
    pub agents: Vec<SocketAddr>,
}

impl EnclosingJob {
    /// Finds the enclosing job. Any Lote task counts, because scripts that were not submitted with
    /// `sbatch` also call `srun`.
    pub fn find(user: String) -> anyhow::Result<Option<EnclosingJob>> {
        let id = variable("SLURM_JOB_ID").or_else(|| variable("AZ_BATCH_JOB_ID"));
        let Some((directory, id)) = variable(DIRECTORY_VARIABLE).map(PathBuf::from).zip(id) else {
            return Ok(None);
        };

        let machine_cores =
            || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let cores = variable("SLURM_CPUS_ON_NODE")
            .and_then(|cores| cores.parse().ok())
            .unwrap_or_else(machine_cores);

        let members = hosts::members()?;
        // A node of an Azure size has no cores of its own, so assume this machine's core count.
        let first_cores = members
            .first()
            .map(|first| first.node.cores)
            .filter(|cores| *cores > 0)
            .unwrap_or(cores);
        let other_nodes = members.iter().skip(1).map(|member| match member.node.cores {
            0 => JobNode { cores, ..member.node.clone() },
            _ => member.node.clone(),
        });

        let addresses = variable("AZ_BATCH_NODE_LIST").unwrap_or_else(|| "127.0.0.1".to_owned());
        Ok(Some(EnclosingJob {
            array: variable("SLURM_ARRAY_JOB_ID").zip(variable("SLURM_ARRAY_TASK_ID")),
            name: variable("SLURM_JOB_NAME").unwrap_or_else(|| id.clone()),
            user,
            address: addresses.split(';').next().unwrap_or_default().to_owned(),
            nodes: [JobNode {
                host: hosts::local_host_name(),
                cores: first_cores,
                gpus: own_resources().1,
            }]
            .into_iter()
            .chain(other_nodes)
            .collect(),
            agents: members.iter().map(|member| member.agent).collect(),
            directory,
            id,
        }))
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.id == id
            || self
                .array
                .as_ref()
                .is_some_and(|(job, index)| job == id || format!("{job}_{index}") == id)
    }
}
