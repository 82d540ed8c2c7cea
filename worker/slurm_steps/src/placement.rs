//! Decides on which machines, cores and GPUs of its job a step runs. Pure.

use lote_types::spec::slurm::variables::{spread, spread_within};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::num::NonZeroU32;
use std::str::FromStr;

/// Maximum number of tasks in a step.
const TASKS_MAX: u32 = 65_536;
/// Maximum number of a step's tasks on one machine.
const TASKS_PER_NODE_MAX: u32 = 4_096;
const NO_NODES: &str = "Requested node configuration is not available";

/// The job's share of one machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobNode {
    pub host: String,
    pub cores: u32,
    pub gpus: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GpuDemand {
    /// The step sees all of the job's GPUs without reserving them.
    #[default]
    Shared,
    Total(u32),
    PerNode(u32),
    PerTask(u32),
}

/// Binds each group of consecutive tasks on a node to the next group of the step's GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GpuBinding {
    pub tasks: u32,
    pub gpus: u32,
}

/// The order in which ranks go to nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Distribution {
    #[default]
    Block,
    /// Blocks of this many ranks go to the nodes in turn.
    Plane(NonZeroU32),
    /// The list of hosts names the node of each rank.
    Arbitrary,
}

impl FromStr for Distribution {
    type Err = String;

    /// Parses only the first level of `--distribution`, which is for nodes. The levels for sockets
    /// and cores affect only speed.
    fn from_str(text: &str) -> Result<Distribution, String> {
        match text.to_lowercase().split([':', ',']).next().unwrap_or_default() {
            "" | "*" | "block" | "pack" | "nopack" => Some(Distribution::Block),
            "cyclic" => Some(Distribution::Plane(NonZeroU32::MIN)),
            "arbitrary" => Some(Distribution::Arbitrary),
            other => other
                .strip_prefix("plane=")
                .and_then(|size| size.parse().ok())
                .map(Distribution::Plane),
        }
        .ok_or_else(|| {
            format!(
                "Invalid --distribution specification: {text}; write block, cyclic, plane=N or \
                 arbitrary"
            )
        })
    }
}

/// The resources that a step asks for. All counts of tasks, nodes and cores are above 0.
#[derive(Debug, Clone, Default)]
pub struct StepDemand {
    pub tasks: Option<u32>,
    pub tasks_per_node: Option<u32>,
    pub tasks_per_gpu: Option<u32>,
    /// The minimum and maximum number of nodes.
    pub nodes: Option<(u32, u32)>,
    pub hosts: Vec<String>,
    pub except: Vec<String>,
    /// The number of the job's first nodes that the step skips.
    pub relative: usize,
    pub cores_per_task: Option<u32>,
    pub cores_per_gpu: Option<u32>,
    /// The job's number of tasks, which is the step's default.
    pub job_tasks: Option<u32>,
    /// The job's cores per task, which are the step's default.
    pub job_cores_per_task: Option<u32>,
    pub gpus: GpuDemand,
    pub binding: Option<GpuBinding>,
    pub distribution: Distribution,
    /// Whether the step shares cores and GPUs with all other steps.
    pub overlaps: bool,
    /// Whether the step shares cores with all other steps.
    pub overcommits: bool,
}

/// A step's cores and GPUs on one node, as indexes into the job's cores and GPUs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeClaim {
    pub node: usize,
    pub cores: Vec<u32>,
    pub gpus: Vec<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PartResources {
    cores: u32,
    gpus: u32,
}

/// A step before its nodes are chosen. A part is the share of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StepShape {
    /// For each rank, the index of the part that runs it.
    pub parts: Vec<u32>,
    needs: Vec<PartResources>,
    candidates: Vec<usize>,
    /// Whether the tasks request more cores than the job has, and therefore share the job's cores.
    pub lacks_cores: bool,
}

impl StepDemand {
    /// Divides the step's tasks into one part per node. Fails if the job could never run the step.
    pub fn shape(&self, nodes: &[JobNode]) -> Result<StepShape, String> {
        let mut candidates = self.candidates(nodes)?;
        let parts = self.assign_ranks(nodes, &mut candidates)?;
        let counts = ranks_per_part(&parts);
        if let Some(count) = counts.iter().find(|count| **count > TASKS_PER_NODE_MAX) {
            return Err(format!(
                "the step would have {count} tasks on one node, but at most {TASKS_PER_NODE_MAX} \
                 are allowed"
            ));
        }

        let max_cores = candidates.iter().map(|node| nodes[*node].cores).max().unwrap_or(0);
        let need = |(part, tasks): (usize, &u32)| {
            let gpus = match self.gpus {
                GpuDemand::Shared => {
                    self.tasks_per_gpu.map_or(0, |per_unit| tasks.div_ceil(per_unit))
                }
                GpuDemand::Total(total) => spread(total, counts.len() as u32)[part],
                GpuDemand::PerNode(per_unit) => per_unit,
                GpuDemand::PerTask(per_unit) => per_unit.saturating_mul(*tasks),
            };

            let job_default = self
                .job_cores_per_task
                .filter(|per_unit| per_unit.saturating_mul(*tasks) <= max_cores);
            let cores = self.cores_per_task.or(job_default).unwrap_or(1).saturating_mul(*tasks);
            let cores = cores.max(self.cores_per_gpu.unwrap_or(0).saturating_mul(gpus));
            PartResources { cores: if self.overcommits || self.overlaps { 0 } else { cores }, gpus }
        };

        let needs: Vec<PartResources> = counts.iter().enumerate().map(need).collect();
        let lacks_cores = needs.iter().any(|need| need.cores > max_cores);
        let shape = StepShape { parts, needs, candidates, lacks_cores };

        if shape.place(nodes, &[]).is_none() {
            let requested = shape.needs.iter().map(|need| need.gpus).max().unwrap_or(0);
            let available =
                shape.candidates.iter().map(|node| nodes[*node].gpus).min().unwrap_or(0);
            return Err(format!(
                "Invalid generic resource (gres) specification: the step requests {requested} GPUs \
                 on a node where the job has only {available}"
            ));
        }
        Ok(shape)
    }

    fn candidates(&self, nodes: &[JobNode]) -> Result<Vec<usize>, String> {
        let mut named = Vec::new();
        for host in &self.hosts {
            let node = index_of(nodes, host)
                .ok_or_else(|| format!("{NO_NODES}: {host} is not part of this job"))?;
            if !named.contains(&node) {
                named.push(node);
            }
        }

        let mut candidates =
            if named.is_empty() { (self.relative..nodes.len()).collect() } else { named };
        candidates.retain(|node| !self.except.contains(&nodes[*node].host));
        candidates.sort_unstable();

        match self.nodes.map_or(1, |(minimum, _)| minimum as usize) {
            minimum if minimum > candidates.len() => Err(format!(
                "{NO_NODES}: the step needs {minimum} nodes, but can use only {} of the job's \
                 nodes",
                candidates.len()
            )),
            _ => Ok(candidates),
        }
    }

    /// Returns the part of each rank, and drops the candidates that are too small.
    fn assign_ranks(
        &self,
        nodes: &[JobNode],
        candidates: &mut Vec<usize>,
    ) -> Result<Vec<u32>, String> {
        let size = match self.distribution {
            Distribution::Arbitrary => return self.listed_parts(nodes, candidates),
            Distribution::Block => TASKS_MAX,
            Distribution::Plane(size) => size.get(),
        };

        let nodes_needed =
            self.tasks.zip(self.tasks_per_node).map(|(tasks, each)| tasks.div_ceil(each));
        let mut width = self
            .nodes
            .map(|(_, maximum)| maximum)
            .or(nodes_needed)
            .unwrap_or(u32::MAX)
            .min(candidates.len() as u32);
        let gpus = match self.gpus {
            GpuDemand::Total(total @ 1..) => {
                width = width.min(total);
                Some(total)
            }
            GpuDemand::PerNode(each @ 1..) => Some(each.saturating_mul(width)),
            _ => None,
        };

        let from_nodes = self.tasks_per_node.map(|each| each.saturating_mul(width));
        let from_gpus = self.tasks_per_gpu.zip(gpus).map(|(each, gpus)| each.saturating_mul(gpus));
        let tasks = self.tasks.or(from_nodes).or(from_gpus).or(self.job_tasks).unwrap_or(width);
        if tasks > TASKS_MAX {
            return Err(format!(
                "the step would have {tasks} tasks, but at most {TASKS_MAX} are allowed"
            ));
        }

        let mut remaining = self.tasks_per_part(nodes, candidates, tasks, width.min(tasks));
        let mut parts = Vec::new();
        while parts.len() < tasks as usize {
            for (part, remaining) in (0..).zip(&mut remaining) {
                let count = size.min(*remaining);
                parts.extend(std::iter::repeat_n(part, count as usize));
                *remaining -= count;
            }
        }
        Ok(parts)
    }

    /// Divides the tasks among `width` nodes: evenly if enough candidates have the cores for that,
    /// and else by the cores of the largest.
    fn tasks_per_part(
        &self,
        nodes: &[JobNode],
        candidates: &mut Vec<usize>,
        tasks: u32,
        width: u32,
    ) -> Vec<u32> {
        let capacity = |node: &usize| {
            nodes[*node].cores / self.cores_per_task.or(self.job_cores_per_task).unwrap_or(1)
        };
        let is_large_enough = |node: &usize| capacity(node) >= tasks.div_ceil(width);
        if candidates.iter().filter(|node| is_large_enough(node)).count() >= width as usize {
            candidates.retain(is_large_enough);
            return spread(tasks, width);
        }

        let are_equal =
            candidates.iter().map(capacity).min() == candidates.iter().map(capacity).max();
        if are_equal || self.tasks_per_node.is_some() {
            return spread(tasks, width);
        }

        candidates.sort_by_key(|node| Reverse(capacity(node)));
        candidates.truncate(width as usize);
        if self.nodes.is_none() && self.hosts.is_empty() {
            candidates.retain(|node| capacity(node) > 0);
        }
        candidates.sort_unstable();
        spread_within(
            tasks,
            &candidates.iter().map(|node| capacity(node).max(1)).collect::<Vec<_>>(),
        )
    }

    fn listed_parts(&self, nodes: &[JobNode], candidates: &[usize]) -> Result<Vec<u32>, String> {
        let part =
            |host: &String| Some(candidates.binary_search(&index_of(nodes, host)?).ok()? as u32);
        let parts: Vec<u32> = self.hosts.iter().filter_map(part).collect();
        if !parts.is_empty() && self.tasks.is_none_or(|tasks| tasks as usize == parts.len()) {
            Ok(parts)
        } else {
            Err("--distribution=arbitrary needs a --nodelist with the node of each task".to_owned())
        }
    }

    /// The GPUs that a step may use on a node; `None` means all of the job's GPUs.
    pub(crate) fn gpus_of_part(&self, claim: &NodeClaim) -> Option<Vec<u32>> {
        (self.gpus != GpuDemand::Shared || !claim.gpus.is_empty()).then(|| claim.gpus.clone())
    }

    /// The GPUs that the task with the index `local` on this node may use; `None` means all of the
    /// job's GPUs.
    pub fn gpus_of_task(
        &self,
        node: &JobNode,
        claim: &NodeClaim,
        local: usize,
    ) -> Option<Vec<u32>> {
        let Some(GpuBinding { tasks, gpus }) = self.binding else {
            return self.gpus_of_part(claim);
        };

        let available = self.gpus_of_part(claim).unwrap_or_else(|| (0..node.gpus).collect());
        let per_group = available.len().min(gpus as usize);
        Some(
            available
                .iter()
                .cycle()
                .skip(local / tasks as usize * per_group)
                .take(per_group)
                .copied()
                .collect(),
        )
    }
}

fn index_of(nodes: &[JobNode], host: &str) -> Option<usize> {
    nodes.iter().position(|node| node.host == host || host == "localhost")
}

/// The number of ranks in each part.
pub(crate) fn ranks_per_part(parts: &[u32]) -> Vec<u32> {
    let mut counts = vec![0; parts.iter().max().map_or(0, |last| *last as usize + 1)];
    parts.iter().for_each(|part| counts[*part as usize] += 1);
    counts
}

impl StepShape {
    /// Claims resources for each part on the least busy nodes; `None` if other steps leave too few
    /// free.
    pub fn place(&self, nodes: &[JobNode], claimed: &[NodeClaim]) -> Option<Vec<NodeClaim>> {
        let claims_on = |node: usize| claimed.iter().filter(move |claim| claim.node == node);
        let claim = |node: usize, need: &PartResources| {
            let free = |total: u32, count: u32, indexes_in: fn(&NodeClaim) -> &Vec<u32>| {
                let free = (0..total).filter(|index| {
                    claims_on(node).all(|claim| !indexes_in(claim).contains(index))
                });
                Some(free.take(count as usize).collect::<Vec<u32>>())
                    .filter(|free| free.len() == count as usize)
            };
            let JobNode { cores, gpus, .. } = nodes[node];
            let cores = free(cores, need.cores.min(cores), |claim| &claim.cores)?;
            Some(NodeClaim { node, cores, gpus: free(gpus, need.gpus, |claim| &claim.gpus)? })
        };

        let mut chosen = self.candidates.clone();
        chosen.sort_by_cached_key(|node| {
            let unfit = self.needs.first().and_then(|need| claim(*node, need)).is_none();
            (unfit, claims_on(*node).map(|claim| claim.cores.len().max(1)).sum::<usize>())
        });
        chosen.truncate(self.needs.len());
        chosen.sort_unstable();
        chosen.into_iter().zip(&self.needs).map(|(node, need)| claim(node, need)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_follows_the_cores_of_unequal_nodes() {
        let nodes = [1, 5, 2].map(|cores| JobNode { cores, ..JobNode::default() });
        let tasks = |count| StepDemand { tasks: Some(count), ..StepDemand::default() };
        for (demand, expected) in [
            (tasks(8), vec![(0, 1), (1, 5), (2, 2)]),
            (tasks(3), vec![(0, 1), (1, 1), (2, 1)]),
            (StepDemand { nodes: Some((1, 1)), ..tasks(4) }, vec![(1, 4)]),
            (StepDemand { nodes: Some((2, 2)), ..tasks(7) }, vec![(1, 5), (2, 2)]),
            (StepDemand { cores_per_task: Some(2), ..tasks(3) }, vec![(1, 2), (2, 1)]),
        ] {
            let shape = demand.shape(&nodes).unwrap();
            let chosen = shape.place(&nodes, &[]).unwrap().into_iter().map(|claim| claim.node);
            assert_eq!(
                chosen.zip(ranks_per_part(&shape.parts)).collect::<Vec<_>>(),
                expected,
                "{demand:?}"
            );
        }
    }
}
