//! Builds the `Launch` message for each machine of a step, once the step's nodes are chosen. Pure.

use super::enclosing_job::{EnclosingJob, FIRST_AGENT_VARIABLE};
use super::mpi::MpiWorld;
use super::placement::{NodeClaim, ranks_per_part};
use super::wire::{PartSpec, RankSpec, StreamRoute};
use crate::request::{StepRequest, StreamTarget};
use lote_types::model::TerminalSize;
use lote_types::parse::{hostlist, slurm_file_patterns};
use lote_types::spec::slurm::steps::StepRecord;
use lote_types::spec::slurm::variables::format_per_node;
use std::path::PathBuf;

const NAME_MAX: usize = 200;

pub struct StepPlan<'a> {
    pub request: &'a StepRequest,
    pub job: &'a EnclosingJob,
    pub number: u64,
    /// For each rank, the index of the part (the step's share of one node) that runs it.
    pub parts: &'a [u32],
    /// The cores and GPUs that each part has reserved.
    pub claims: &'a [NodeClaim],
    /// The program and the arguments of each rank.
    pub commands: Vec<(PathBuf, Vec<String>)>,
    /// The settings that all parts share.
    pub template: PartSpec,
    /// The size of the launcher's terminal, if the launcher's standard input is a terminal.
    pub terminal: Option<TerminalSize>,
    pub now: u64,
}

impl StepPlan<'_> {
    pub fn id(&self) -> String {
        format!("{}.{}", self.job.id, self.number)
    }

    pub fn host(&self, part: u32) -> &str {
        &self.job.nodes[self.claims[part as usize].node].host
    }

    fn hosts(&self) -> Vec<String> {
        (0..self.claims.len() as u32).map(|part| self.host(part).to_owned()).collect()
    }

    /// The cores to which a part is bound.
    fn cores(&self, claim: &NodeClaim) -> Option<Vec<u32>> {
        (self.request.is_exact && !claim.cores.is_empty()).then(|| claim.cores.clone())
    }

    /// The numbers of cores and GPUs that a part may use.
    fn usable_resources(&self, claim: &NodeClaim) -> (u32, u32) {
        let node = &self.job.nodes[claim.node];
        let cores = self.cores(claim).map_or(node.cores, |cores| cores.len() as u32);
        (cores, self.request.demand.gpus_of_part(claim).map_or(node.gpus, |gpus| gpus.len() as u32))
    }

    pub fn record(&self) -> StepRecord {
        let program = self.request.command[0].rsplit('/').next().unwrap_or_default();
        StepRecord {
            number: self.number,
            name: self.request.name.as_deref().unwrap_or(program).chars().take(NAME_MAX).collect(),
            hosts: hostlist::fold(&self.hosts()),
            nodes: self.claims.len() as u32,
            tasks: self.parts.len() as u32,
            cpus: self.claims.iter().map(|claim| self.usable_resources(claim).0).sum(),
            gpus: self.claims.iter().map(|claim| self.usable_resources(claim).1).sum(),
            started: self.now,
            end: None,
        }
    }

    pub fn launch(&self, part: u32) -> PartSpec {
        let request = self.request;
        let claim = &self.claims[part as usize];
        let name = format!("lote.{}.{}", self.id(), self.now);
        let world =
            MpiWorld { name, parts: self.parts.to_vec(), hosts: self.hosts(), own_part: part };
        let ranks: Vec<u32> = world.ranks_of(part).collect();
        let mut launch = PartSpec {
            tasks: ranks
                .iter()
                .enumerate()
                .map(|(local, rank)| self.rank_spec(*rank, local))
                .collect(),
            cores: self.cores(claim),
            label_width: request.is_labelled.then(|| (self.parts.len() - 1).to_string().len()),
            world: request.offers_mpi.then_some(world),
            ..self.template.clone()
        };

        launch.environment.extend(
            self.variables(part, &ranks)
                .into_iter()
                .map(|(name, value)| (name.into(), value.into())),
        );
        launch
    }

    fn rank_spec(&self, rank: u32, local: usize) -> RankSpec {
        let request = self.request;
        let claim = &self.claims[self.parts[rank as usize] as usize];
        let (program, command) = self.commands[rank as usize].clone();

        // Set explicit exports per task, because the part would otherwise overwrite them with its
        // machine's variables.
        let exports = request.exports.iter().filter_map(|export| export.split_once('='));
        let rank_variables =
            [("SLURM_PROCID", rank.to_string()), ("SLURM_LOCALID", local.to_string())];
        let variables = exports.map(|(name, value)| (name, value.to_owned())).chain(rank_variables);
        let task = RankSpec {
            rank,
            program: Some(program),
            command,
            variables: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
            gpus: request.demand.gpus_of_task(&self.job.nodes[claim.node], claim, local),
            ..RankSpec::default()
        };

        match self.terminal.filter(|_| request.wants_terminal) {
            // The terminal gets the GPUs of all tasks, so that steps started from it can use them.
            Some(size) if rank == 0 => RankSpec {
                terminal: Some(size),
                input: StreamRoute::Launcher,
                gpus: request.demand.gpus_of_part(claim),
                ..task
            },
            Some(_) => task,
            None => {
                let outputs = request
                    .outputs
                    .each_ref()
                    .map(|stream| self.output_route(stream, rank, claim.node == 0));
                RankSpec { input: self.input_route(rank, claim.node == 0), outputs, ..task }
            }
        }
    }

    fn input_route(&self, rank: u32, is_local: bool) -> StreamRoute {
        match &self.request.input {
            StreamTarget::File(pattern) => {
                StreamRoute::File { path: self.path_for_rank(pattern, rank), is_emptied: false }
            }
            stream if !stream.is_own_for(rank) => StreamRoute::Null,
            StreamTarget::All if self.parts.len() > 1 => StreamRoute::Launcher,
            // Inherit the input only if it is not a terminal: a task is not in the foreground
            // group, so it could not read a terminal.
            _ if is_local && self.terminal.is_none() => StreamRoute::Inherited,
            _ => StreamRoute::Launcher,
        }
    }

    fn output_route(&self, stream: &StreamTarget, rank: u32, is_local: bool) -> StreamRoute {
        match (stream, self.common_file(stream)) {
            (_, Some(path)) if is_local => StreamRoute::File { path, is_emptied: false },
            (_, Some(_)) => StreamRoute::Launcher,
            (StreamTarget::File(pattern), None) => StreamRoute::File {
                path: self.path_for_rank(pattern, rank),
                is_emptied: !self.request.appends,
            },
            _ if !stream.is_own_for(rank) => StreamRoute::Null,
            _ if is_local && !self.request.is_labelled => StreamRoute::Inherited,
            _ => StreamRoute::Launcher,
        }
    }

    /// The file that all tasks share. Only the first machine writes to it, because appending from
    /// several is not safe on NFS.
    pub fn common_file(&self, stream: &StreamTarget) -> Option<PathBuf> {
        let StreamTarget::File(pattern) = stream else { return None };
        Some(self.expand_path(pattern, 0, 0, "a"))
            .filter(|path| *path == self.expand_path(pattern, 1, 1, "b"))
    }

    fn path_for_rank(&self, pattern: &str, rank: u32) -> PathBuf {
        let part = self.parts[rank as usize];
        self.expand_path(pattern, rank, part, self.host(part))
    }

    fn expand_path(&self, pattern: &str, rank: u32, part: u32, host: &str) -> PathBuf {
        let EnclosingJob { id, array, name, user, .. } = self.job;
        self.template.folder.join(slurm_file_patterns::fill(pattern, |letter| {
            Some(match letter {
                'j' => id.clone(),
                'J' => self.id(),
                's' => self.number.to_string(),
                't' => rank.to_string(),
                'n' => part.to_string(),
                'N' => host.to_owned(),
                'x' => name.clone(),
                'u' => user.clone(),
                'A' => array.as_ref().map_or(id, |(job, _)| job).clone(),
                'a' => array.as_ref().map_or("4294967294", |(_, index)| index).to_owned(),
                _ => return None,
            })
        }))
    }

    /// The variables that the tasks of a part have in common.
    fn variables(&self, part: u32, ranks: &[u32]) -> Vec<(&'static str, String)> {
        let request = self.request;
        let job = self.job;
        let claim = &self.claims[part as usize];
        let tasks = self.parts.len().to_string();
        let nodes = self.claims.len().to_string();
        let counts = format_per_node(&ranks_per_part(self.parts));
        let (cores, gpus) = self.usable_resources(claim);

        let mut variables = vec![
            ("SLURMD_NODENAME", self.host(part).to_owned()),
            ("SLURM_CPUS_ON_NODE", cores.to_string()),
            ("SLURM_GTIDS", ranks.iter().map(u32::to_string).collect::<Vec<_>>().join(",")),
            ("SLURM_LAUNCH_NODE_IPADDR", job.address.clone()),
            ("SLURM_NODEID", part.to_string()),
            ("SLURM_SRUN_COMM_HOST", job.address.clone()),
            ("SLURM_STEPID", self.number.to_string()),
            ("SLURM_STEP_ID", self.number.to_string()),
            ("SLURM_STEP_NODELIST", hostlist::fold(&self.hosts())),
            ("SLURM_STEP_NUM_NODES", nodes.clone()),
            ("SLURM_STEP_NUM_TASKS", tasks.clone()),
            ("SLURM_STEP_TASKS_PER_NODE", counts.clone()),
        ];

        if !request.keeps_job_sizes {
            variables.extend([
                ("SLURM_NNODES", nodes),
                ("SLURM_NPROCS", tasks.clone()),
                ("SLURM_NTASKS", tasks),
                ("SLURM_TASKS_PER_NODE", counts),
            ]);
        }

        let mut add =
            |name, value: Option<String>| variables.extend(value.map(|value| (name, value)));
        add("SLURM_JOB_NAME", request.name.clone());
        add("SLURM_CPUS_PER_TASK", request.demand.cores_per_task.map(|cores| cores.to_string()));
        add("SLURM_NTASKS_PER_NODE", request.demand.tasks_per_node.map(|tasks| tasks.to_string()));
        add("SLURM_GPUS_ON_NODE", (job.nodes[claim.node].gpus > 0).then(|| gpus.to_string()));
        add(
            FIRST_AGENT_VARIABLE,
            job.agents
                .first()
                .filter(|_| claim.node > 0)
                .map(|agent| format!("{}:{}", job.address, agent.port())),
        );
        variables
    }
}
