//! Builds the spec that each node of a multi-node task runs (`task-execution.md` §13): the
//! coordination command on every node, then the task's main command on the primary node, both with
//! the addresses of all nodes. Does no I/O.

use super::Catalogue;
use crate::state::{Cluster, TaskPart, TaskRecord};
use lote_types::model::{EnvironmentSetting, TaskKey, task_directory};
use lote_types::protocol::host::AttemptRole;
use lote_types::spec::slurm::GATHER_COMMAND;
use lote_types::spec::{MultiInstance, TaskSpec};

/// First port and size of the port range for the primary node of Azure's multi-instance tasks.
/// Nodes of one host get different ports.
const PRIMARY_PORT_RANGE: (u32, u32) = (6_000, 1_000);

/// The data that one node needs to run its subtask, or the main command, of a multi-node task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GangMember {
    task: TaskKey,
    /// The subtask's number; `None` for the task's main command.
    number: Option<u16>,
    /// Addresses of all nodes, the primary first.
    addresses: Vec<String>,
    port: u32,
    /// The port at which the machines meet if Lote coordinates the task; `None` if the primary's
    /// worker has no range for steps.
    rendezvous_port: Option<u16>,
    vm_size: String,
    /// The task's cores on each machine, in a pool with one node per machine.
    cores: Option<u32>,
    /// The part on each machine, if the task is divided.
    parts: Vec<TaskPart>,
    /// The task's directory, relative to the node's root.
    directory: String,
}

impl GangMember {
    /// Collects the data for subtask `number` (`None`: the main command) of the latest attempt.
    /// Returns `None` for a single-node task.
    pub(super) fn for_task(
        cluster: &Cluster,
        task: &TaskRecord,
        number: Option<u16>,
    ) -> Option<GangMember> {
        cluster.subtasks_of(task.key).next()?;

        let nodes = cluster.subtasks_of(task.key).filter_map(|subtask| cluster.node(subtask.node));
        let hosts = nodes.filter_map(|node| cluster.host(node.host));
        let primary = cluster.node(task.last_node?)?;
        let pool = &cluster.pool(primary.pool)?.spec;

        // In a pool with one node per machine, derive the port from the task: several tasks may
        // have the same primary node.
        let port_number = if pool.follows_machines { task.key.0 } else { primary.key.0.into() };
        let cores = cluster.grant_of(task.key, task.last_node).resources.cores.max(1);

        Some(GangMember {
            task: task.key,
            number,
            addresses: hosts.map(|host| host.address.clone()).collect(),
            port: PRIMARY_PORT_RANGE.0 + (port_number % u64::from(PRIMARY_PORT_RANGE.1)) as u32,
            rendezvous_port: cluster
                .host_survey(primary.host)
                .map(|survey| survey.step_ports.meeting_port(port_number)),
            vm_size: pool.vm_size.clone(),
            cores: pool.follows_machines.then_some(cores),
            parts: cluster
                .subtasks_of(task.key)
                .filter_map(|subtask| cluster.part_on(task.key, subtask.node))
                .collect(),
            directory: task_directory(&cluster.job(task.job)?.id, &task.id),
        })
    }

    /// Rewrites the spec of the multi-node task into the spec that this node runs.
    pub fn rewrite_spec(&self, spec: &mut TaskSpec, catalogue: &Catalogue) -> AttemptRole {
        self.divide(spec);
        let Some(settings) = spec.multi_instance.take() else { return AttemptRole::Whole };

        let cores = self.cores.unwrap_or_else(|| catalogue.size(&self.vm_size).cores);
        let port = match self.rendezvous_port {
            Some(port) if settings.coordination_command == GATHER_COMMAND => port.into(),
            _ => self.port,
        };

        let variables = self.environment_variables(cores, port);
        spec.environment.retain(|setting| variables.iter().all(|(name, _)| *name != setting.name));
        let variables = variables
            .into_iter()
            .map(|(name, value)| EnvironmentSetting { name: name.to_owned(), value });
        spec.environment.extend(variables);

        let Some(number) = self.number else {
            // The coordination step has already downloaded the files.
            spec.resource_files.clear();
            return AttemptRole::Application;
        };

        let task_files = std::mem::take(&mut spec.resource_files);
        spec.resource_files = settings.common_files;
        let common_file_count = u32::try_from(spec.resource_files.len()).unwrap_or(u32::MAX);
        if number == 0 {
            spec.resource_files.extend(task_files);
        }

        spec.output_files.clear();
        spec.command_line = settings.coordination_command;
        AttemptRole::Coordination { task: self.task, number, common: common_file_count }
    }

    /// Turns the spec of a divided task, which is stored for one machine, into that of a multi-node
    /// task.
    fn divide(&self, spec: &mut TaskSpec) {
        let Some(first) = self.parts.first() else { return };
        let instances = self.parts.len() as u16;
        let settings = MultiInstance {
            instances,
            coordination_command: GATHER_COMMAND.to_owned(),
            common_files: Vec::new(),
        };
        spec.multi_instance = Some(Box::new(settings));

        if let Some(slurm_options) =
            spec.process.as_mut().and_then(|process| process.slurm.as_deref_mut())
        {
            slurm_options.nodes = instances.into();
            slurm_options.gpus = slurm_options.gpus.and(Some(first.resources.gpus));
        }
    }

    /// Returns the environment variables that tell a multi-node task about its nodes (§13.3).
    fn environment_variables(&self, cores: u32, port: u32) -> [(&'static str, String); 6] {
        let primary = self.addresses.first().map(String::as_str).unwrap_or_default();
        let cores =
            self.parts.iter().map(|part| part.resources.cores).chain(std::iter::repeat(cores));
        let with_cores =
            self.addresses.iter().zip(cores).map(|(address, cores)| format!(" {address} {cores}"));
        [
            ("AZ_BATCH_NODE_LIST", self.addresses.join(";")),
            ("AZ_BATCH_HOST_LIST", self.addresses.join(",")),
            ("AZ_BATCH_MASTER_NODE", format!("{primary}:{port}")),
            ("AZ_BATCH_IS_CURRENT_NODE_MASTER", (self.number.unwrap_or(0) == 0).to_string()),
            // The node expands `$AZ_BATCH_NODE_ROOT_DIR`.
            ("AZ_BATCH_TASK_SHARED_DIR", format!("$AZ_BATCH_NODE_ROOT_DIR/{}", self.directory)),
            ("CCP_NODES", format!("{}{}", self.addresses.len(), with_cores.collect::<String>())),
        ]
    }
}
