//! Turns the options for tasks, cores, memory and GPUs into the resources that a job needs on each
//! of its machines.

use super::{Directive, Directives};
use crate::submit::options::resources::{GpuSpec, MemorySize, ResourceArguments};
use anyhow::{anyhow, bail, ensure};
use lote_types::model::Ranks;
use lote_types::spec::slurm::SlurmJobOptions;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

/// One job may have at most so many nodes.
const NODES_MAX: u32 = 200;
/// The options that ask for GPUs. The first that asks for any counts.
const GPU_OPTIONS: [(&str, GpuScope); 4] = [
    ("gpus", GpuScope::Job),
    ("gpus-per-node", GpuScope::Node),
    ("gpus-per-task", GpuScope::Task),
    ("gres", GpuScope::Node),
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
    gpus: Option<(GpuSpec, GpuScope)>,
    memory: Option<MemorySize>,
    memory_per_core: Option<MemorySize>,
    memory_per_gpu: Option<MemorySize>,
    licenses: Vec<String>,
    /// The directives that ask for something else than one type of GPU.
    pub unsupported: Vec<Directive>,
}

#[derive(Debug, Clone, Copy)]
enum GpuScope {
    Job,
    Node,
    Task,
}

/// A job on a certain number of machines.
#[derive(Debug, Clone)]
pub struct JobSize {
    /// The request for each machine.
    pub resources: ResourceArguments,
    /// The job's options with this size filled in.
    pub order: SlurmJobOptions,
}

impl SizeRequest {
    pub fn read(directives: &Directives) -> anyhow::Result<SizeRequest> {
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
                .map(parse_node_range)
                .transpose()
                .map_err(|reason| anyhow!(reason))?,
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
        for (option, scope) in GPU_OPTIONS {
            let Some(directive) = directives.last(option) else { continue };
            let value = if option == "gres" {
                directive
                    .value
                    .strip_prefix("gpu")
                    .filter(|rest| rest.is_empty() || rest.starts_with(':'))
            } else {
                Some(directive.value.as_str())
            };

            match value.and_then(parse_gpus) {
                None => self.unsupported.push(directive.clone()),
                Some((_, 0)) => {}
                Some((name, count)) => {
                    let of_type = (!name.is_empty()).then(|| name.to_owned());
                    self.gpus.get_or_insert((GpuSpec { count, of_type }, scope));
                }
            }
        }
    }

    /// The numbers of machines that the job may have. Without `--nodes`, it gets the hosts that it
    /// names, and at most one per task.
    pub fn node_counts(&self, named_hosts: u32) -> anyhow::Result<RangeInclusive<u32>> {
        let tasks = self.tasks.filter(|tasks| *tasks > 0);
        let per_node = self.tasks_per_node.filter(|tasks| *tasks > 0);
        let (minimum, maximum) = match (self.nodes, tasks.zip(per_node)) {
            (Some(range), _) => range,
            (None, Some((tasks, per_node))) => (tasks.div_ceil(per_node), NODES_MAX),
            (None, None) => (named_hosts.max(1), NODES_MAX),
        };

        let minimum = minimum.min(tasks.unwrap_or(minimum));
        ensure!(
            minimum <= NODES_MAX,
            "--nodes {minimum}: a job can have at most {NODES_MAX} nodes"
        );

        // More machines help only if the tasks may spread over them.
        match (tasks, per_node) {
            (Some(tasks), None) => Ok(minimum..=tasks.min(maximum).min(NODES_MAX)),
            _ => Ok(minimum..=minimum),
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
            || matches!(self.gpus, Some((_, GpuScope::Job | GpuScope::Node)));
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
        mut options: SlurmJobOptions,
        mut resources: ResourceArguments,
    ) -> anyhow::Result<JobSize> {
        let tasks_per_node = self.count_tasks_and_gpus(&mut options, &mut resources)?;
        options.gpus = resources.gpu_count();

        let tasks_with_cores = if self.overcommits { 1 } else { tasks_per_node };
        let cores_per_task = self.cores_per_task.or(options.ntasks.and(Some(1)));
        let for_tasks = cores_per_task.map(|cores| cores.saturating_mul(tasks_with_cores));
        let for_gpus =
            self.cores_per_gpu.zip(options.gpus).map(|(cores, gpus)| cores.saturating_mul(gpus));
        let used_cores = resources.cores.or(for_tasks.max(for_gpus).filter(|cores| *cores > 0));
        resources.cores = used_cores.max(self.cores_min.filter(|cores| *cores > 0));

        let cores = resources.cores.unwrap_or(1);
        options.cpus = cores.saturating_mul(options.nodes);
        options.cpus_per_task = self.cores_per_task;

        if let Some(memory) = resources.memory.or(self.memory) {
            resources.memory = Some(memory);
            options.mem_per_node_mib = Some(memory.mib());
        } else if let Some(per_core) = self.memory_per_core {
            let memory = per_core.times(used_cores.unwrap_or(1));
            resources.memory = Some(memory);
            options.mem_per_cpu_mib = Some(memory.mib() / u64::from(cores));
        } else if let Some(per_gpu) = self.memory_per_gpu {
            resources.memory = Some(per_gpu.times(options.gpus.unwrap_or(1)));
        }

        if resources.needs.is_empty() {
            resources.needs.clone_from(&self.licenses);
        }
        Ok(JobSize { resources, order: options })
    }

    /// Sets the numbers of tasks and of GPUs, either of which may follow from the other. Returns
    /// the number of tasks on each machine.
    fn count_tasks_and_gpus(
        &self,
        options: &mut SlurmJobOptions,
        resources: &mut ResourceArguments,
    ) -> anyhow::Result<u32> {
        let nodes = options.nodes;
        options.ntasks_per_node = self.tasks_per_node;
        options.ntasks =
            self.tasks.or(self.tasks_per_node.map(|tasks| tasks.saturating_mul(nodes)));
        let mut per_node = match self.tasks_per_node {
            Some(tasks) if nodes > 1 => tasks.max(1),
            _ => options.ntasks.unwrap_or(1).div_ceil(nodes).max(1),
        };

        if resources.gpus.is_none()
            && let Some((gpus, scope)) = &self.gpus
        {
            let count = match scope {
                GpuScope::Job => gpus.count.div_ceil(nodes),
                GpuScope::Node => gpus.count,
                GpuScope::Task => gpus.count.saturating_mul(per_node),
            };
            resources.gpus = Some(GpuSpec { count, ..gpus.clone() });
        }

        let Some(per_gpu) = self.tasks_per_gpu.map(NonZeroU32::get) else { return Ok(per_node) };
        match (resources.gpu_count(), options.ntasks) {
            (Some(gpus), None) => {
                per_node = gpus.saturating_mul(per_gpu);
                options.ntasks = Some(per_node.saturating_mul(nodes));
            }
            (None, Some(_)) => {
                resources.gpus = Some(GpuSpec { count: per_node.div_ceil(per_gpu), of_type: None })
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
pub fn parse_node_range(text: &str) -> Result<(u32, u32), String> {
    let parse_count = |text: &str| {
        text.parse()
            .map(NonZeroU32::get)
            .map_err(|_| format!("Invalid numeric value \"{text}\" for --nodes."))
    };
    let (minimum, maximum) = text.split_once('-').unwrap_or((text, text));
    let minimum = parse_count(minimum)?;
    Ok((minimum, parse_count(maximum)?.max(minimum)))
}

/// Parses the GPU type and count from `2`, `a100:2`, `:2` or `:a100:2(S:0)`. The count defaults
/// to 1.
pub fn parse_gpus(text: &str) -> Option<(&str, u32)> {
    let text = text.split('(').next()?.trim_start_matches(':');
    if text.contains(',') {
        return None;
    }

    let (kind, count) = text.rsplit_once(':').unwrap_or(("", text));
    match count.parse() {
        Ok(count) => Some((kind, count)),
        // A fraction is not the name of a type.
        Err(_) if count.contains('.') && count.parse::<f64>().is_ok() => None,
        Err(_) => Some((text, 1)),
    }
}
