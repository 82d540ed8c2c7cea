//! Successors: tasks that are prefetched to a full node of a per-machine pool, and take over the
//! resources of a task that ends there.
//!
//! Without successors, every short task waits for a round trip to the leader before it starts. A
//! node starts a task only when a slot is free, so successors are safe if any set of tasks that
//! fills the slots also fits the machine. This holds for one-core tasks that have the machine to
//! themselves, if none claims more than one slot's part of its memory. Successors count towards the
//! machine's claims, but they block other tasks only until they are recalled.

use crate::state::cluster::Cluster;
use crate::state::query::ReadyPool;
use crate::state::records::TaskRecord;
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use crate::state::subjects::usage::claims::TakenResources;
use lote_types::model::{HostKey, JobKey, NodeKey, PoolKey, Resources, TaskKey};
use smallvec::SmallVec;
use std::cmp::Reverse;

impl Cluster {
    /// Whether the task may be assigned to the node even if the machine has no room left.
    pub(in crate::state) fn may_prefetch(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        node: &IndexedNode,
    ) -> bool {
        let host = node.record.host;
        let Some(claim) = self.claim_of_one_slot(job, task, node) else { return false };

        let is_plain = self.has_new_claims(job)
            && job.limits().is_empty()
            // Do not prefetch a run-once task: if the host is lost, the task would have to fail,
            // because it might have started.
            && !job.record.spec.faults.runs_once
            && job.manager.is_none()
            && job.record.spec.preparation.is_none()
            && !job.request().is_some_and(|demand| demand.is_exclusive)
            && !self.has_raised_memory(task.key);

        is_plain
            && self.is_per_machine_pool(node.record.pool)
            && self.planned_drain(host).is_none()
            && self.is_ordinary_host(host)
            && node.subtasks.is_empty()
            && self.sum_of_slot_claims(node, (job, claim))
                == Some(self.usage.taken_on(&self.hosts, host, &TakenResources::default()))
    }

    /// The task's claim, if the machine could run such a task in each slot of the node.
    fn claim_of_one_slot(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        node: &IndexedNode,
    ) -> Option<Resources> {
        let needs = job.node_requirements(task);
        let slots = node.record.slots;
        let claim = self.claimed_on(job, task.key, needs, node)?;

        let fits = (claim.cores, claim.gpus, needs.slots(slots)) == (1, 0, 1)
            && claim.times(slots.into()).fit_in(&self.hosts.total_resources(node.record.host));
        fits.then_some(claim)
    }

    /// What the node's tasks would claim if each took one slot. A larger task, or a task of another
    /// pool, makes the machine's real claims exceed this sum. `own` is the successor's job with its
    /// claim; below cluster version 12, the node may hold no other job.
    fn sum_of_slot_claims(
        &self,
        node: &IndexedNode,
        own: (&IndexedJob, Resources),
    ) -> Option<Resources> {
        let mut jobs: SmallVec<[(&IndexedJob, Resources); 4]> = SmallVec::from_slice(&[own]);
        let mut sum = Resources::default();

        for key in node.held.iter().filter(|key| !self.is_storing(*key)) {
            if let Some((_, claim)) = jobs.iter().find(|(job, _)| job.held.contains(key)) {
                sum = sum.plus(claim);
                continue;
            }

            if self.version() < since::LENDING || self.has_raised_memory(key) {
                return None;
            }

            let task = self.tasks.get(key)?;
            let job = self.jobs.get(&task.job)?;
            let claim = self.claim_of_one_slot(job, task, node)?;
            jobs.push((job, claim));
            sum = sum.plus(&claim);
        }

        Some(sum)
    }

    /// The maximum resources that the tasks on a host's machine can use at one time. Prefetched
    /// tasks that wait for a slot do not count.
    pub fn peak_claims(&self, host: HostKey) -> Resources {
        let nodes = self.hosts.hosts_of_machine(host).flat_map(|host| self.nodes_on_host(host));
        nodes.fold(Resources::default(), |sum, node| {
            let claims = self.claims_on_node(node.key);
            let claims = claims.filter(|(task, _)| !self.is_storing(task.key));
            let mut claims: Vec<_> = claims.map(|(_, claim)| claim.resources).collect();
            if self.is_per_machine_pool(node.pool)
                && claims.iter().all(|claim| (claim.cores, claim.gpus) == (1, 0))
            {
                claims.sort_by_key(|claim| Reverse(claim.memory_mib));
                claims.truncate(node.slots.into());
            }
            claims.iter().fold(sum, |sum, claim| sum.plus(claim))
        })
    }

    /// The per-machine pools. They must recall their prefetched tasks when another job begins to
    /// wait for a machine.
    pub(in crate::state) fn per_machine_pools(&self) -> impl Iterator<Item = PoolKey> {
        self.pools
            .values()
            .filter(|pool| pool.record.spec.follows_machines)
            .map(|pool| pool.record.key)
    }

    /// At most `max` of the jobs that wait for local machines, in any pool.
    pub fn first_waiting_jobs(&self, max: usize) -> Vec<JobKey> {
        let groups = self
            .planned_pools()
            .flat_map(|view| view.shapes().filter(move |(_, shape, _)| view.claims(shape)));
        let groups = groups.filter(|(_, shape, _)| shape.may_run_locally());
        groups.flat_map(|(.., jobs)| jobs.in_order()).map(|ready| ready.job).take(max).collect()
    }
}

impl ReadyPool<'_> {
    /// Whether tasks like `task` may be prefetched to the node, assuming that their owner is
    /// assigned `count` more of them.
    pub fn can_prefetch(&self, task: TaskKey, node: NodeKey, count: u16) -> bool {
        let cluster = self.cluster;
        let Some(record) = cluster.tasks.get(task) else { return false };
        let Some(node_entry) = cluster.pools.node(node) else { return false };

        cluster.jobs.get(&record.job).is_some_and(|job| {
            cluster.accepts_tasks(node_entry)
                && !self.is_barred(record.job, node)
                && self.avoided_machine(record, cluster.clock()).is_none()
                && cluster.may_prefetch(job, record, node_entry)
                && cluster.owner_exceeds_on_node(job, node_entry, 1, count).is_none()
        })
    }
}
