//! Turns the options for tasks, cores, memory and GPUs into the resources that a job needs on each
//! of its machines.

use super::{Directive, Directives};
use crate::submit::resources::{Gpus, Memory, ResourceOptions};
use anyhow::{anyhow, bail, ensure};
use lote_types::model::Ranks;
use lote_types::spec::slurm::Order;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

/// One job may have at most so many nodes.
const NODES_MAX: u32 = 200;
/// The options that ask for GPUs. The first that asks for any counts.
const GPU_OPTIONS: [(&str, GpusFor); 4] = [
    ("gpus", GpusFor::Job),
    ("gpus-per-node", GpusFor::Node),
    ("gpus-per-task", GpusFor::Task),
    ("gres", GpusFor::Node),
];

/// The size that a job asks for, before its number of machines is known.
#[derive(Debug)]
pub struct SizeRequest {
    /// The minimum and maximum of `--nodes`.
    pub nodes: Option<(u32, u32)>,
    pub wants_fewest_nodes: bool,
    tasks: Option<u32>,
    tasks_per_node: Option<u32>,
    tasks_per_gpu: Option<NonZeroU32>,
    cores_per_task: Option<u32>,
    cores_per_gpu: Option<u32>,
    cores_min: Option<u32>,
    overcommits: bool,
    gpus: Option<(Gpus, GpusFor)>,
    memory: Option<Memory>,
    memory_per_core: Option<Memory>,
    memory_per_gpu: Option<Memory>,
    licenses: Vec<String>,
    /// The directives that ask for something else than one type of GPU.
    pub unsupported: Vec<Directive>,
}

#[derive(Debug, Clone, Copy)]
enum GpusFor {
    Job,
    Node,
    Task,
}

/// A job on a certain number of machines.
#[derive(Debug, Clone)]
pub struct JobSize {
    /// The request for each machine.
    pub resources: ResourceOptions,
    /// The job's options with this size filled in.
    pub order: Order,
}

impl SizeRequest {
    pub(super) fn read(directives: &Directives) -> anyhow::Result<SizeRequest> {
        // In Slurm, 0 means all of a machine's memory. Here that equals making no memory request.
        let memory = |option: &str| match directives.value(option) {
            Some(size) if size.trim_end_matches(char::is_alphabetic) == "0" => Ok(None),
            _ => directives.parsed(option),
        };
        let licenses =
            directives.list("licenses").map(|name| name.trim_end_matches(":1").to_owned());

        let mut request = SizeRequest {
            nodes: directives
                .text("nodes")
                .as_deref()
                .map(node_range)
                .transpose()
                .map_err(|why| anyhow!(why))?,
            wants_fewest_nodes: directives.has("use-min-nodes"),
            tasks: directives.parsed("ntasks")?,
            tasks_per_node: directives.parsed("ntasks-per-node")?,
            tasks_per_gpu: directives.parsed("ntasks-per-gpu")?,
            cores_per_task: directives.parsed("cpus-per-task")?,
            cores_per_gpu: directives.parsed("cpus-per-gpu")?,
            cores_min: directives.parsed("mincpus")?,
            overcommits: directives.has("overcommit"),
            gpus: None,
            memory: memory("mem")?,
            memory_per_core: memory("mem-per-cpu")?,
            memory_per_gpu: memory("mem-per-gpu")?,
            licenses: licenses.collect(),
            unsupported: Vec::new(),
        };
        request.read_gpus(directives);
        Ok(request)
    }

    fn read_gpus(&mut self, directives: &Directives) {
        for (option, gpus_for) in GPU_OPTIONS {
            let Some(directive) = directives.last(option) else { continue };
            let value = if option == "gres" {
                directive
                    .value
                    .strip_prefix("gpu")
                    .filter(|rest| rest.is_empty() || rest.starts_with(':'))
            } else {
                Some(directive.value.as_str())
            };

            match value.and_then(gpus) {
                None => self.unsupported.push(directive.clone()),
                Some((_, 0)) => {}
                Some((name, count)) => {
                    let of_type = (!name.is_empty()).then(|| name.to_owned());
                    self.gpus.get_or_insert((Gpus { count, of_type }, gpus_for));
                }
            }
        }
    }

    /// The numbers of machines that the job may have. Without `--nodes`, it gets the hosts that it
    /// names, and at most one per task.
    pub fn node_counts(&self, named_hosts: u32) -> anyhow::Result<RangeInclusive<u32>> {
        let tasks = self.tasks.filter(|tasks| *tasks > 0);
        let per_node = self.tasks_per_node.filter(|tasks| *tasks > 0);
        let (least, most) = match (self.nodes, tasks.zip(per_node)) {
            (Some(range), _) => range,
            (None, Some((tasks, per_node))) => (tasks.div_ceil(per_node), NODES_MAX),
            (None, None) => (named_hosts.max(1), NODES_MAX),
        };

        let least = least.min(tasks.unwrap_or(least));
        ensure!(least <= NODES_MAX, "--nodes {least}: a job has at most {NODES_MAX} nodes");

        // More machines help only if the tasks may spread over them.
        match (tasks, per_node) {
            (Some(tasks), None) => Ok(least..=tasks.min(most).min(NODES_MAX)),
            _ => Ok(least..=least),
        }
    }

    /// The job's tasks as ranks that can be divided freely; `None` if an option fixes what each
    /// machine gets.
    pub fn ranks(&self) -> Option<Ranks> {
        let is_fixed = self.nodes.is_some()
            || self.tasks_per_node.is_some()
            || self.tasks_per_gpu.is_some()
            || self.cores_min.is_some()
            || self.overcommits
            || matches!(self.gpus, Some((_, GpusFor::Job | GpusFor::Node)));
        let ranks = Ranks {
            count: self.tasks?,
            machines_max: NODES_MAX as u16,
            is_memory_per_machine: self.memory.is_some(),
        };
        (!is_fixed).then_some(ranks)
    }

    /// Sizes the job for `order.nodes` machines, on each of which it requests the sum for its tasks
    /// there. What `resources` already has takes precedence.
    pub(super) fn resolve(
        &self,
        mut order: Order,
        mut resources: ResourceOptions,
    ) -> anyhow::Result<JobSize> {
        let tasks_per_node = self.count_tasks_and_gpus(&mut order, &mut resources)?;
        order.gpus = resources.gpu_count();

        let tasks_with_cores = if self.overcommits { 1 } else { tasks_per_node };
        let cores_per_task = self.cores_per_task.or(order.ntasks.and(Some(1)));
        let for_tasks = cores_per_task.map(|cores| cores.saturating_mul(tasks_with_cores));
        let for_gpus =
            self.cores_per_gpu.zip(order.gpus).map(|(cores, gpus)| cores.saturating_mul(gpus));
        let used_cores = resources.cores.or(for_tasks.max(for_gpus).filter(|cores| *cores > 0));
        resources.cores = used_cores.max(self.cores_min.filter(|cores| *cores > 0));

        let cores = resources.cores.unwrap_or(1);
        order.cpus = cores.saturating_mul(order.nodes);
        order.cpus_per_task = self.cores_per_task;

        if let Some(memory) = resources.memory.or(self.memory) {
            resources.memory = Some(memory);
            order.mem_per_node_mib = Some(memory.mib());
        } else if let Some(per_core) = self.memory_per_core {
            let memory = per_core.times(used_cores.unwrap_or(1));
            resources.memory = Some(memory);
            order.mem_per_cpu_mib = Some(memory.mib() / u64::from(cores));
        } else if let Some(per_gpu) = self.memory_per_gpu {
            resources.memory = Some(per_gpu.times(order.gpus.unwrap_or(1)));
        }

        if resources.needs.is_empty() {
            resources.needs.clone_from(&self.licenses);
        }
        Ok(JobSize { resources, order })
    }

    /// Sets the numbers of tasks and of GPUs, either of which may follow from the other. Returns
    /// the number of tasks on each machine.
    fn count_tasks_and_gpus(
        &self,
        order: &mut Order,
        resources: &mut ResourceOptions,
    ) -> anyhow::Result<u32> {
        let nodes = order.nodes;
        order.ntasks_per_node = self.tasks_per_node;
        order.ntasks = self.tasks.or(self.tasks_per_node.map(|tasks| tasks.saturating_mul(nodes)));
        let mut per_node = match self.tasks_per_node {
            Some(tasks) if nodes > 1 => tasks.max(1),
            _ => order.ntasks.unwrap_or(1).div_ceil(nodes).max(1),
        };

        if resources.gpus.is_none()
            && let Some((gpus, gpus_for)) = &self.gpus
        {
            let count = match gpus_for {
                GpusFor::Job => gpus.count.div_ceil(nodes),
                GpusFor::Node => gpus.count,
                GpusFor::Task => gpus.count.saturating_mul(per_node),
            };
            resources.gpus = Some(Gpus { count, ..gpus.clone() });
        }

        let Some(per_gpu) = self.tasks_per_gpu.map(NonZeroU32::get) else { return Ok(per_node) };
        match (resources.gpu_count(), order.ntasks) {
            (Some(gpus), None) => {
                per_node = gpus.saturating_mul(per_gpu);
                order.ntasks = Some(per_node.saturating_mul(nodes));
            }
            (None, Some(_)) => {
                resources.gpus = Some(Gpus { count: per_node.div_ceil(per_gpu), of_type: None })
            }
            (Some(gpus), Some(_)) if gpus == per_node.div_ceil(per_gpu) => {}
            _ => bail!(
                "`--ntasks-per-gpu={per_gpu}` needs either a number of GPUs or a number of tasks"
            ),
        }
        Ok(per_node)
    }
}

/// Parses the minimum and maximum of `--nodes`: `2` or `2-4`.
pub fn node_range(text: &str) -> Result<(u32, u32), String> {
    let count = |text: &str| {
        text.parse()
            .map(NonZeroU32::get)
            .map_err(|_| format!("Invalid numeric value \"{text}\" for --nodes."))
    };
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let least = count(least)?;
    Ok((least, count(most)?.max(least)))
}

/// Parses the GPU type and count from `2`, `a100:2`, `:2` or `:a100:2(S:0)`. The count defaults
/// to 1.
pub fn gpus(text: &str) -> Option<(&str, u32)> {
    let text = text.split('(').next()?.trim_start_matches(':');
    if text.contains(',') {
        return None;
    }

    let (kind, count) = text.rsplit_once(':').unwrap_or(("", text));
    match count.parse() {
        Ok(count) => Some((kind, count)),
        Err(_) => Some((text, 1)),
    }
}
