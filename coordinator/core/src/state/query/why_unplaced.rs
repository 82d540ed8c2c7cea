//! Explains why a task that is ready to start has no node yet.
//!
//! The checks go from lasting reasons to passing ones: first whether any node of the pool could
//! ever take the task, then whether one has room for it now. They see only the nodes at the places
//! that the task's job has chosen, so a remote's workers never explain the wait of a local job.

use super::{ReadyPool, WaitReason};
use crate::state::attempts::prepare_release::PreparationStatus;
use crate::state::cluster::Cluster;
use crate::state::members::worker_owners::OwnerRemedy;
use crate::state::pools::blocked_workers::remedies;
use crate::state::records::{HostRecord, HostState, NodeRecord, TaskRecord};
use crate::state::remotes::RemoteObstacle;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::IndexedPool;
use crate::state::subjects::pools::indexed_node::{IndexedNode, NodeRequirements};
use lote_types::model::{AllocationState, NodeState, PoolState, RemoteChoice, SchedulingState};

/// What the nodes of a pool that accept tasks can offer to one task. Each flag says that at least
/// one of these nodes has the property.
#[derive(Default)]
struct AcceptingNodes {
    count: u32,
    /// The slots of the largest node; `None` if no node accepts tasks.
    largest_slots: Option<u16>,
    /// The most free slots on a single node.
    free_slots: u32,
    /// The job may use the node's host.
    has_usable_node: bool,
    /// The job may use the node's host, and its GPUs are of the requested type.
    has_gpu_type: bool,
    /// The job's preparation task does not bar the node.
    is_prepared: bool,
    /// The node's kind and load suit the task ([`NodeRequirements::allows`]).
    is_allowed: bool,
}

impl Cluster {
    pub(super) fn explain_placement(&self, job: &IndexedJob, task: &TaskRecord) -> WaitReason {
        let Some(pool) = self.pools.named(job.record.account, &job.record.spec.pool) else {
            return WaitReason::NoPool { pool: job.record.spec.pool.clone() };
        };

        let is_multi_node = self.instances(task.key).is_some();
        let is_place_of_task = |node: &&IndexedNode| {
            let host = node.record.host;
            self.is_place_of(host, job) && (!is_multi_node || self.takes_task_parts(host))
        };
        let nodes = pool.nodes.iter().filter_map(|key| self.pools.node(key));
        let nodes: Vec<&IndexedNode> = nodes.filter(is_place_of_task).collect();

        let has_time = |node: &&IndexedNode| {
            let end = self.worker_end(node.record.host);
            end.is_none_or(|end| end.has_time_for(job, task, self.clock()))
        };
        let nodes_with_time: Vec<&IndexedNode> = nodes.iter().copied().filter(has_time).collect();

        let reason = self.explain_among(job, task, pool, &nodes_with_time);
        if has_suitable_node(&reason) {
            return reason;
        }

        let choice = job.record.spec.remotes.as_deref();
        if let Some(reason) =
            choice.and_then(|choice| self.explain_remotes(job, task, pool, choice))
        {
            return reason;
        }

        let lacks_only_time = nodes_with_time.len() < nodes.len()
            && has_suitable_node(&self.explain_among(job, task, pool, &nodes));
        if lacks_only_time {
            return WaitReason::WorkersEndTooSoon;
        }

        if self.is_kept_from_worker(job, pool, &reason) {
            return self.explain_other_owner(job);
        }
        reason
    }

    /// Whether a worker that serves another owner has what the job lacks according to `reason`.
    fn is_kept_from_worker(
        &self,
        job: &IndexedJob,
        pool: &IndexedPool,
        reason: &WaitReason,
    ) -> bool {
        let is_about_to_start = matches!(reason, WaitReason::NoReadyNode { nodes: 1.., .. })
            && !reason.needs_a_change();
        if is_about_to_start || self.is_served_everywhere(&job.record) {
            return false;
        }

        let pool = pool.record.key;
        let can_grow = self.present_hosts().any(|host| self.takes_nodes_of(host.key, pool));
        let would_help = |host: &HostRecord| {
            host.state == HostState::Joined
                && !self.serves_job(host.key, &job.record)
                && (!can_grow || self.nodes_on_host(host.key).any(|node| node.pool == pool))
                && job.host_choice().is_none_or(|choice| choice.admits(&host.name, &host.capacity))
                && remedies(host, reason)
        };
        self.hosts().any(would_help)
    }

    fn explain_other_owner(&self, job: &IndexedJob) -> WaitReason {
        let remedy = match self.owner(job.record.key) {
            Some(user) => OwnerRemedy::User(user.to_owned()),
            None => self.remedy_for_account(job.record.account),
        };
        WaitReason::OtherOwner { remedy }
    }

    /// Explains the wait of a task that no present worker suits by the remotes that its job names.
    /// Returns `None` if none of them could run it, but the job may also use local machines.
    fn explain_remotes(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        pool: &IndexedPool,
        choice: &RemoteChoice,
    ) -> Option<WaitReason> {
        let obstacles =
            choice.names.iter().map(|name| (name, self.find_remote_obstacle(name, job, task)));
        let (name, obstacle) = obstacles.min_by_key(|(_, obstacle)| obstacle.is_some())?;
        let remote = name.clone();
        if let Some(obstacle) = obstacle {
            return (!choice.includes_local).then_some(WaitReason::Remote { remote, obstacle });
        }

        // No worker is requested for a task that a limit holds back.
        for name in job.limits() {
            if let Some(most) = self.limit_reached(name, 0) {
                return Some(WaitReason::Limit { name: name.clone(), most });
            }
        }
        let (work, _) = ReadyPool { cluster: self, pool: &pool.record }.work(task.job, task.slots);
        if let Some(limit) = self.owner_exceeds(job, work) {
            return Some(self.explain_user_limit(job, limit, false));
        }

        Some(WaitReason::Remote { remote, obstacle: RemoteObstacle::NoWorker })
    }

    /// Explains the wait as if the pool had only these nodes.
    fn explain_among(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        pool: &IndexedPool,
        nodes: &[&IndexedNode],
    ) -> WaitReason {
        let requirements = job.node_requirements(task);
        let accepting = self.survey_accepting_nodes(job, nodes, requirements);
        let Some(largest_slots) = accepting.largest_slots else {
            return explain_no_accepting_node(pool, nodes);
        };

        if largest_slots < requirements.slots {
            return WaitReason::TooLarge { needs: requirements.slots, largest: largest_slots };
        }
        if !accepting.has_usable_node {
            return self.explain_no_usable_node(job, task, nodes);
        }
        if !accepting.has_gpu_type
            && let Some(gpu_type) = job.request().and_then(|demand| demand.gpu_type.clone())
        {
            let reason = self.explain_unsuited_workers(job, task, nodes);
            return reason.unwrap_or(WaitReason::NoGpuType { wanted: gpu_type });
        }
        if !accepting.is_prepared {
            return WaitReason::PreparationFailed { nodes: accepting.count };
        }

        let is_exclusive = job.request().is_some_and(|demand| demand.is_exclusive);
        if !accepting.is_allowed && !is_exclusive {
            return WaitReason::NoNodeForManager;
        }

        match self.explain_lack_of_room(job, task, pool, nodes, &accepting, largest_slots) {
            reason @ WaitReason::MachineTooSmall { .. } => {
                self.explain_unsuited_workers(job, task, nodes).unwrap_or(reason)
            }
            reason => reason,
        }
    }

    fn survey_accepting_nodes(
        &self,
        job: &IndexedJob,
        nodes: &[&IndexedNode],
        requirements: NodeRequirements,
    ) -> AcceptingNodes {
        let mut found = AcceptingNodes::default();
        for node in nodes.iter().filter(|node| self.accepts_tasks(node)) {
            let free_slots = u32::from(node.record.slots).saturating_sub(node.load.slots());
            found.count += 1;
            found.largest_slots = found.largest_slots.max(Some(node.record.slots));
            found.free_slots = found.free_slots.max(free_slots);

            found.has_usable_node = found.has_usable_node || self.may_use_node(job, node);
            found.has_gpu_type = found.has_gpu_type
                || (self.may_use_node(job, node) && self.has_gpu_type(job, node));
            found.is_prepared = found.is_prepared
                || self.preparation_status(job, node) != PreparationStatus::Barred;
            found.is_allowed =
                found.is_allowed || requirements.allows(node.record.dedicated, node.load);
        }
        found
    }

    /// Explains why the job may use none of the nodes that accept tasks.
    fn explain_no_usable_node(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        nodes: &[&IndexedNode],
    ) -> WaitReason {
        if nodes.iter().any(|node| self.start_failure(task.job, node.record.host).is_some()) {
            return WaitReason::CannotStart;
        }

        let is_too_old = nodes
            .iter()
            .any(|node| self.accepts_tasks(node) && self.matches_host_choice(job, node));
        if is_too_old { unsuited_worker_reason(job) } else { WaitReason::NoChosenHost }
    }

    /// Explains the wait of a task if a machine is large enough for it, but that machine's worker
    /// cannot run it.
    fn explain_unsuited_workers(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        nodes: &[&IndexedNode],
    ) -> Option<WaitReason> {
        let is_large_enough = |node: &IndexedNode| {
            let has = self.hosts.total_resources(node.record.host);
            let needs = self.claimed_on(job, task.key, job.node_requirements(task), node);
            needs.is_some_and(|needs| needs.fit_in(&has)) && self.has_gpu_type(job, node)
        };

        let is_held_back = nodes.iter().any(|node| {
            self.accepts_tasks(node)
                && self.matches_host_choice(job, node)
                && !self.has_worker_for(job, node)
                && is_large_enough(node)
        });
        is_held_back.then(|| unsuited_worker_reason(job))
    }

    /// Explains the wait of a task that some node suits: by the machines' resources, its owner's
    /// limits, the free slots, or its place in the queue.
    fn explain_lack_of_room(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        pool: &IndexedPool,
        nodes: &[&IndexedNode],
        accepting: &AcceptingNodes,
        largest_slots: u16,
    ) -> WaitReason {
        let requirements = job.node_requirements(task);
        let usable_nodes = || {
            nodes.iter().copied().filter(|node| {
                self.accepts_tasks(node)
                    && self.preparation_status(job, node) != PreparationStatus::Barred
            })
        };

        let is_per_machine = pool.record.spec.follows_machines;
        let machines = self.instances(task.key).unwrap_or(1);
        // Check machine resources too: per-machine pools are not limited by slots, and nodes of
        // other pools may share a machine.
        let shortage = self.explain_shortage(
            job,
            task,
            if is_per_machine { machines } else { 1 },
            usable_nodes(),
        );

        if let Some(share) = usable_nodes()
            .next()
            .and_then(|node| self.owner_exceeds_on_node(job, node, requirements.slots, machines))
        {
            return self.explain_user_limit(job, share, shortage.is_none());
        }

        if matches!(
            shortage,
            Some(WaitReason::MachineBusy { .. } | WaitReason::MachineTooSmall { .. })
        ) && let Some(reason) =
            (ReadyPool { cluster: self, pool: &pool.record }).explain_ranks(task.key)
        {
            return reason;
        }

        let has_slots =
            accepting.free_slots >= u32::from(requirements.slots) && accepting.is_allowed;
        match shortage {
            Some(shortage) if is_per_machine || has_slots || shortage.needs_a_change() => shortage,
            _ if !has_slots => WaitReason::NoFreeSlots {
                needs: requirements.slots(largest_slots),
                free: accepting.free_slots,
            },
            _ if is_per_machine || job.request().is_some() => WaitReason::InLine,
            _ => WaitReason::Dispatching,
        }
    }
}

fn explain_no_accepting_node(pool: &IndexedPool, nodes: &[&IndexedNode]) -> WaitReason {
    if pool.record.state == PoolState::Deleting {
        return WaitReason::PoolDeleting;
    }

    let count = |is_counted: fn(&NodeRecord) -> bool| {
        let counted = nodes.iter().filter(|node| is_counted(&node.record));
        u32::try_from(counted.count()).unwrap_or(u32::MAX)
    };
    let other_nodes = u32::try_from(pool.nodes.len() - nodes.len()).unwrap_or(u32::MAX);
    let resizing = pool.record.allocation == AllocationState::Resizing;
    let target =
        pool.record.spec.target_dedicated.saturating_add(pool.record.spec.target_low_priority);

    WaitReason::NoReadyNode {
        nodes: count(|_| true),
        disabled: count(|node| node.scheduling == SchedulingState::Disabled),
        failed: count(|node| {
            matches!(node.state, NodeState::StartTaskFailed | NodeState::Unusable)
        }),
        resizing_to: resizing.then_some(target.saturating_sub(other_nodes)),
    }
}

/// Whether the reason implies that some node could run the task, once there is room for it.
fn has_suitable_node(reason: &WaitReason) -> bool {
    matches!(
        reason,
        WaitReason::InLine
            | WaitReason::Dispatching
            | WaitReason::NoFreeSlots { .. }
            | WaitReason::MachineBusy { .. }
            | WaitReason::MachinesBusy { .. }
            | WaitReason::Ranks { is_too_large: false, .. }
            | WaitReason::Limit { .. }
            | WaitReason::Share { .. }
    )
}

fn unsuited_worker_reason(job: &IndexedJob) -> WaitReason {
    if job.record.spec.needs_mounts() { WaitReason::NoMounts } else { WaitReason::OldWorkers }
}
