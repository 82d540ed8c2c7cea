//! Claims: how much of a machine a task holds. A claim is computed from the job's spec, so none is
//! stored.
//!
//! A task claims resources on its own node. For a multi-node task the subtasks hold the claims,
//! because they stay on the nodes longest. A task that only stores its results keeps just its named
//! limits. Jobs created before cluster version 11 keep the rules of older releases until they end.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::{SubtaskRecord, TaskRecord};
use crate::state::subjects::hosts::Hosts;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::{IndexedNode, NodeRequirements};
use crate::state::subjects::tasks::index_entry::TaskIndexEntry;
use crate::state::subjects::usage::claims::{ResourceClaim, TakenResources};
use lote_types::model::{
    HostKey, JobKey, Machine, NodeKey, PoolKey, Ranks, Resources, TaskKey, is_gpu_type,
};

/// The rule for the size of one task's claim, which depends on the machine and the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimSize {
    minimum: Resources,
    /// The task's slot requirements; set only if each slot counts as one core.
    slots_as_cores: Option<NodeRequirements>,
    is_whole_machine: bool,
}

impl ClaimSize {
    /// The rule for `count` of the task's ranks.
    pub fn part(self, ranks: Ranks, count: u32) -> ClaimSize {
        ClaimSize { minimum: ranks.part(&self.minimum, count), ..self }
    }

    /// Computes the claim on a node with `node_slots` slots, whose machine has the total resources
    /// `capacity`.
    pub fn on_node(&self, capacity: &Resources, node_slots: u16) -> Resources {
        if self.is_whole_machine {
            return self.minimum.at_least(capacity);
        }

        let slots = self.slots_as_cores.map_or(0, |needs| needs.slots(node_slots));
        Resources { cores: self.minimum.cores.max(slots.into()), ..self.minimum }
    }
}

impl Cluster {
    /// Whether the job was made at cluster version 11 or later.
    pub(in crate::state) fn has_new_claims(&self, job: &IndexedJob) -> bool {
        self.jobs.has_new_claims(job.record.key)
    }

    /// Returns the rule for the size of a task's claim, which depends on the kind of pool; `None`
    /// if the task claims no resources.
    pub(in crate::state) fn claim_size(
        &self,
        job: &IndexedJob,
        task: TaskKey,
        needs: NodeRequirements,
        follows_machines: bool,
    ) -> Option<ClaimSize> {
        let requested = job.request().map(|request| self.requested_resources(request, task));
        if !follows_machines {
            return requested.map(|minimum| ClaimSize {
                minimum,
                slots_as_cores: None,
                is_whole_machine: false,
            });
        }

        Some(ClaimSize {
            minimum: requested
                .unwrap_or_default()
                .at_least(&Resources { cores: 1, ..Resources::default() }),
            slots_as_cores: self.has_new_claims(job).then_some(needs),
            is_whole_machine: job.request().is_some_and(|request| request.is_exclusive),
        })
    }

    /// The resources that a task holds, or would hold, on a node.
    pub(in crate::state) fn claimed_on(
        &self,
        job: &IndexedJob,
        task: TaskKey,
        needs: NodeRequirements,
        node: &IndexedNode,
    ) -> Option<Resources> {
        let size = self.claim_size(job, task, needs, self.is_per_machine_pool(node.record.pool))?;
        Some(size.on_node(&self.hosts.total_resources(node.record.host), node.record.slots))
    }

    /// The resources and named limits that a task holds on its node.
    pub(in crate::state) fn task_claim(
        &self,
        task: TaskKey,
        job: JobKey,
        entry: &TaskIndexEntry,
    ) -> Option<ResourceClaim> {
        let job = self.jobs.get(&job)?;
        let node = self.pools.node(entry.held?.0)?;
        let resources =
            self.claimed_on(job, task, NodeRequirements::from_slots(entry.slots), node)?;

        let has_subtasks = self.tasks.is_gang(task) && self.has_new_claims(job);
        let resources =
            if has_subtasks || entry.is_storing { Resources::default() } else { resources };
        Some(ResourceClaim { host: node.record.host, resources, limits: job.limits().to_vec() })
    }

    /// The resources that a subtask holds. Named limits are excluded, because the parent task holds
    /// them.
    pub(in crate::state) fn subtask_claim(&self, subtask: &SubtaskRecord) -> Option<ResourceClaim> {
        let job = self
            .jobs
            .get(&subtask.job)
            .filter(|job| subtask.is_open() && self.has_new_claims(job))?;
        self.gang_member_claim(job, subtask.task, self.pools.node(subtask.node)?)
    }

    /// The resources that a multi-node task claims on one of its nodes.
    pub(in crate::state) fn gang_member_claim(
        &self,
        job: &IndexedJob,
        task: TaskKey,
        node: &IndexedNode,
    ) -> Option<ResourceClaim> {
        let resources = match self.part_on(task, node.record.key) {
            Some(part) => part.resources,
            None => self.claimed_on(job, task, NodeRequirements::from_slots(1), node)?,
        };
        Some(ResourceClaim { host: node.record.host, resources, limits: Vec::new() })
    }

    /// Reserves a task's resources when it is assigned to a node (`is_added` is true), or releases
    /// them when it leaves.
    pub(in crate::state) fn update_task_claim(
        &mut self,
        task: TaskKey,
        job: JobKey,
        entry: Option<TaskIndexEntry>,
        is_added: bool,
    ) {
        self.update_claim(entry.and_then(|entry| self.task_claim(task, job, &entry)), is_added);
    }

    pub(in crate::state) fn update_claim(&mut self, claim: Option<ResourceClaim>, is_added: bool) {
        if let Some(claim) = claim {
            self.usage.count_claim(&claim, is_added);
        }
    }

    /// If resources were released, wakes every pool whose tasks wait for resources, because pools
    /// share machines and limits.
    pub(in crate::state) fn wake_planned_pools(&mut self, context: &mut ApplyContext) {
        if self.usage.take_has_released() {
            context.dispatch.extend(self.planned_pools().map(|view| view.pool.key));
        }
    }

    /// Applies a change after which a host has this machine. If its size changed, recomputes the
    /// claims and fair-share charges, which depend on it.
    pub(in crate::state) fn change_machine(
        &mut self,
        host: HostKey,
        machine: Option<Machine>,
        change: impl FnOnce(&mut Hosts),
    ) {
        let has_changed = self.hosts.machine(host) != machine.as_ref();
        let nodes: Vec<_> =
            self.nodes_on_host(host).filter(|_| has_changed).map(|node| node.key).collect();
        self.recount_claims(&nodes, Cluster::has_new_claims, |cluster| change(&mut cluster.hosts));
    }

    /// Applies a change that affects these nodes, and recomputes the resource claims and fair-share
    /// charges of their jobs.
    pub(super) fn recount_claims(
        &mut self,
        nodes: &[NodeKey],
        is_affected: fn(&Cluster, &IndexedJob) -> bool,
        change: impl FnOnce(&mut Cluster),
    ) {
        let mut tasks = Vec::new();
        let mut subtasks = Vec::new();
        for node in nodes.iter().filter_map(|node| self.pools.node(*node)) {
            let is_counted = |task: &&TaskRecord| {
                self.jobs.get(&task.job).is_some_and(|job| is_affected(self, job))
            };
            let held = node.held.iter().filter_map(|task| self.tasks.get(task)).filter(is_counted);
            tasks.extend(held.map(|task| (task.key, task.job, Some(self.tasks.index_entry(task)))));
            subtasks
                .extend(node.subtasks.iter().filter_map(|key| self.tasks.subtask(*key)).cloned());
        }

        let update_counters = |cluster: &mut Cluster, is_added: bool| {
            for &(task, job, entry) in &tasks {
                cluster.update_held_amounts(task, job, entry, is_added);
                cluster.update_task_claim(task, job, entry, is_added);
            }
            for subtask in &subtasks {
                cluster.update_claim(cluster.subtask_claim(subtask), is_added);
            }
        };

        update_counters(self, false);
        change(self);
        update_counters(self, true);
    }

    /// Whether the node's GPUs have the type that the job asks for. A GPU of unknown type matches
    /// on a remote, and where no local machine of the pool knows its type.
    pub(in crate::state) fn has_gpu_type(&self, job: &IndexedJob, node: &IndexedNode) -> bool {
        let Some(requested) = job.request().and_then(|request| request.gpu_type.as_deref()) else {
            return true;
        };
        match self.host(node.record.host).and_then(|host| host.capacity.gpu_type()) {
            Some(name) if self.hosts.with_gpu_type().contains(&node.record.host) => {
                is_gpu_type(name, requested)
            }
            _ => {
                self.remote_of_host(node.record.host).is_some()
                    || !self.knows_gpu_types(node.record.pool)
            }
        }
    }

    /// Whether any local machine of the pool knows the type of its GPUs.
    pub fn knows_gpu_types(&self, pool: PoolKey) -> bool {
        self.hosts
            .with_gpu_type()
            .iter()
            .filter(|host| self.remote_of_host(**host).is_none())
            .any(|host| self.nodes_on_host(*host).any(|node| node.pool == pool))
    }

    /// The claims on a node, each with the task that it belongs to.
    pub(in crate::state) fn claims_on_node(
        &self,
        node: NodeKey,
    ) -> impl Iterator<Item = (&TaskRecord, ResourceClaim)> {
        self.pools.node(node).into_iter().flat_map(|node| {
            let tasks = node.held.iter().filter_map(|task| self.tasks.get(task));
            let tasks = tasks.filter_map(|task| {
                Some((task, self.task_claim(task.key, task.job, &self.tasks.index_entry(task))?))
            });

            let subtasks = node.subtasks.iter().filter_map(|key| self.tasks.subtask(*key));
            tasks.chain(subtasks.filter_map(|subtask| {
                Some((self.tasks.get(subtask.task)?, self.subtask_claim(subtask)?))
            }))
        })
    }

    /// The claims on a host's machine: each with its task, and the resources that it holds there.
    pub fn claims_on_machine(
        &self,
        host: HostKey,
    ) -> impl Iterator<Item = (&TaskRecord, Resources)> {
        let nodes = self.hosts.hosts_of_machine(host).flat_map(|host| self.nodes_on_host(host));
        nodes
            .flat_map(|node| self.claims_on_node(node.key))
            .map(|(task, claim)| (task, claim.resources))
    }

    /// Recomputes the resources in use from the records, for comparison with the counters.
    pub(in crate::state) fn taken_from_records(&self) -> TakenResources {
        let mut taken = TakenResources::default();
        for (_, claim) in self.all_nodes().flat_map(|node| self.claims_on_node(node.key)) {
            taken.take(&claim);
        }
        taken
    }
}
