//! The planner's view of the state: the pools whose tasks reserve machine resources, their nodes,
//! and their waiting tasks.

use super::attempts::prepare_release::PreparationStatus;
use super::cluster::Cluster;
use super::people::run_time_estimates::RunTimeEstimate;
use super::pools::resource_claims::ClaimSize;
use super::query::{ReadyPool, WaitReason};
use super::records::{NodeRecord, Person, TaskPlace, TaskRecord};
use super::remotes::WorkerEnd;
use super::subjects::jobs::indexed_job::{IndexedJob, RunTimeRank};
use super::subjects::jobs::queue::SlotsAndNodes;
use super::subjects::pools::indexed_node::{IndexedNode, NodeRequirements};
use super::subjects::usage::amounts::{HeldAmounts, HeldResources};
use super::subjects::usage::claims::TakenResources;
use lote_types::model::{
    AccountId, HostKey, JobKey, MachineCards, NodeKey, Ranks, Resources, TaskKey, Timestamp,
};
use lote_types::spec::PoolSpec;

/// A node that takes tasks, with the state of its machine.
#[derive(Debug, Clone, Copy)]
pub struct PlannedNode<'a> {
    pub record: &'a NodeRecord,
    /// Identifies the node's machine by the first host on that machine.
    pub machine: HostKey,
    pub has: Resources,
    pub cards: MachineCards<'a>,
    /// The resources that tasks of all pools hold on the machine.
    pub taken: Resources,
    pub held_slots: u32,
    /// Whether the node holds no attempt, including attempts that are being ended.
    pub is_empty: bool,
    pub drains_at: Option<Timestamp>,
    pub(crate) worker_end: Option<WorkerEnd>,
}

/// A task that waits for machines.
#[derive(Debug, Clone, Copy)]
pub struct WaitingTask<'a> {
    pub record: &'a TaskRecord,
    pub needs: NodeRequirements,
    /// The number of machines that the task needs at the same time.
    pub machines: u16,
    /// `None` for a *plain* task, which takes only slots.
    size: Option<ClaimSize>,
    /// The pool's rule of that name, or 0.
    keep_cores_per_gpu: u32,
    pub limits: &'a [String],
    pub owner: &'a Person,
    pub is_preemptible: bool,
    /// Whether the task is preemptible by the rules of cluster version 12.
    pub yields_to_later_jobs: bool,
    /// Set if the task may be divided among machines.
    pub ranks: Option<Ranks>,
    /// Whether this task is representative of jobs with the same requirements (shape). If it does
    /// not fit, neither does any such job that needs as many slots and machines.
    pub is_typical: bool,
    /// Whether the task ran out of memory before, and asks for more than the other tasks of its
    /// job.
    pub has_grown: bool,
    /// The machine on which the task must not start; see [`WaitingTask::avoid`].
    pub(crate) avoided_machine: Option<HostKey>,
    job: &'a IndexedJob,
}

impl WaitingTask<'_> {
    /// Keeps the task off a machine, which sets it apart from the other tasks of its job.
    pub(crate) fn avoid(&mut self, machine: HostKey) {
        self.avoided_machine = Some(machine);
        self.is_typical = false;
    }

    /// `count` of the task's ranks, as a task for one machine. A task without ranks stays whole.
    #[must_use]
    pub fn part(&self, count: u32) -> Self {
        let Some(ranks) = self.ranks else { return *self };
        WaitingTask { size: self.size.map(|size| size.part(ranks, count)), ranks: None, ..*self }
    }

    /// The resources that the task would hold on `node`.
    pub fn claim(&self, node: &PlannedNode) -> Resources {
        self.size.map(|size| size.on_node(&node.has, node.record.slots)).unwrap_or_default()
    }

    /// The resources that must be free for the task to start beside `free_gpus` unused GPUs: its
    /// claim, the cores kept for these GPUs, and the GPUs that it skips.
    pub(crate) fn needs_free(&self, node: &PlannedNode, free_gpus: u32) -> Resources {
        let mut needs = self.claim(node);
        needs.cores =
            needs.cores.saturating_add(self.leaves_per_gpu(&needs).saturating_mul(free_gpus));

        // An exclusive task claims all GPUs, but needs only those that it has asked for.
        let gpus = needs.gpus.min(self.job.request().map_or(0, |request| request.resources.gpus));
        let skipped = node.cards.skipped(node.has.gpus, gpus, self.gpu_type());
        needs.gpus = needs.gpus.max(gpus.saturating_add(skipped));
        needs
    }

    pub(crate) fn gpu_type(&self) -> Option<&str> {
        self.job.request()?.gpu_type.as_deref()
    }

    /// The cores that the task must leave for each free GPU if it holds `claim`.
    pub(crate) fn leaves_per_gpu(&self, claim: &Resources) -> u32 {
        if claim.gpus == 0 && claim.cores > 0 { self.keep_cores_per_gpu } else { 0 }
    }

    pub fn fits_in(&self, node: &PlannedNode, free: &Resources) -> bool {
        self.needs_free(node, free.gpus).fit_in(free)
    }

    pub(crate) fn has_same_remotes(&self, other: &WaitingTask) -> bool {
        self.job.record.spec.remotes == other.job.record.spec.remotes
    }

    /// Whether the task is expected to end before the node's worker does, if it starts at `start`.
    pub(crate) fn ends_before_worker(&self, node: &PlannedNode, start: Timestamp) -> bool {
        node.worker_end.is_none_or(|end| end.has_time_for(self.job, self.record, start))
    }

    /// Whether the task takes only slots.
    pub fn is_plain(&self) -> bool {
        self.size.is_none()
    }

    pub(crate) fn is_interactive(&self) -> bool {
        self.job.record.spec.is_interactive
    }

    pub fn width(&self) -> SlotsAndNodes {
        SlotsAndNodes { slots: self.needs.slots, nodes: self.machines }
    }

    /// `estimate` must be that of the task's job.
    pub(crate) fn run_time_rank(&self, estimate: &RunTimeEstimate) -> RunTimeRank {
        self.job.run_time_rank(self.record.time_limit_ms(), estimate.running_ms)
    }
}

impl Cluster {
    /// The pools with waiting tasks that claim machine resources. In a per-machine pool every task
    /// claims resources; in other pools only tasks with a resource request do.
    pub fn planned_pools(&self) -> impl Iterator<Item = ReadyPool<'_>> {
        self.accounts.ids().flat_map(|account| self.account_planned_pools(account))
    }

    pub(super) fn account_planned_pools(
        &self,
        account: AccountId,
    ) -> impl Iterator<Item = ReadyPool<'_>> {
        let names =
            self.jobs.of_account(account).into_iter().flat_map(|account| account.queues.keys());
        let pools = names.filter_map(move |name| self.pool_by_id(account, name));
        pools.map(|pool| ReadyPool { cluster: self, pool }).filter(ReadyPool::is_planned)
    }
}

impl TaskRecord {
    /// Whether the node has been asked to end the task's processes. Meaningful only while the task
    /// holds resources.
    pub fn is_leaving_node(&self) -> bool {
        self.ending.is_some()
            || matches!(
                self.place,
                TaskPlace::Completed { .. } | TaskPlace::Ready | TaskPlace::Waiting { .. }
            )
    }

    /// When the current attempt started, which is when its time limit began; `None` if it has not
    /// started.
    pub fn running_since(&self) -> Option<Timestamp> {
        self.started.filter(|_| {
            matches!(self.place, TaskPlace::Running { .. } | TaskPlace::Coordinating { .. })
        })
    }
}

impl<'a> ReadyPool<'a> {
    /// Whether this pool has waiting tasks that claim resources.
    pub fn is_planned(&self) -> bool {
        self.queue()
            .is_some_and(|queue| self.pool.spec.follows_machines || queue.jobs_with_request > 0)
    }

    /// Whether the job's tasks claim resources, so that the planner places them.
    pub fn requests(&self, job: JobKey) -> bool {
        self.pool.spec.follows_machines || self.request(job).is_some()
    }

    /// The time since which a queued job has waited for capacity or a limit.
    pub fn waiting_since(&self, job: JobKey) -> Timestamp {
        self.cluster.jobs.get(&job).map(|job| job.waiting_since()).unwrap_or_default()
    }

    /// The nodes that take tasks now.
    pub fn planned_nodes(&self) -> impl Iterator<Item = PlannedNode<'a>> + use<'a> {
        let cluster = self.cluster;
        let nodes = self
            .nodes()
            .filter_map(|key| cluster.pools.node(key))
            .filter(|node| cluster.accepts_tasks(node));
        nodes.map(|node| cluster.planned_node(node))
    }

    pub fn waiting_task(&self, task: TaskKey) -> Option<WaitingTask<'a>> {
        self.cluster.waiting_task(task, &self.pool.spec)
    }

    /// Whether the task could run on the node if its machine were empty.
    pub fn suits(&self, task: &WaitingTask, node: &PlannedNode) -> bool {
        let is_allowed = || {
            let Some(node_state) = self.cluster.pools.node(node.record.key) else { return false };
            if self.cluster.instances(task.record.key).is_some() {
                self.cluster.suits_gangs(task.job, node_state)
            } else {
                self.cluster.preparation_status(task.job, node_state) != PreparationStatus::Barred
            }
        };

        task.fits_in(node, &node.has)
            && task.avoided_machine != Some(node.machine)
            && task.needs.slots <= node.record.slots
            && (node.record.dedicated || !task.needs.dedicated)
            && is_allowed()
            && self.allows_task(task, node.record.key, &HeldResources::default())
    }

    /// The resources that the task would count against its owner, with `node` as its first node.
    pub fn task_work(&self, task: &WaitingTask, node: NodeKey) -> HeldAmounts {
        let Some(node) = self.cluster.pools.node(node) else { return HeldAmounts::default() };
        self.cluster
            .amounts_on_node(task.job, node, task.needs.slots(node.record.slots))
            .times(task.machines.into())
    }

    /// Whether the per-user limits let an owner who holds `held` start the task on this node.
    pub fn allows_task(&self, task: &WaitingTask, node: NodeKey, held: &HeldResources) -> bool {
        !self.has_shares()
            || self
                .cluster
                .find_exceeded_user_limit(task.job, self.task_work(task, node), held)
                .is_none()
    }

    /// The number of the task's ranks that the node could run, if it has room for the parts that
    /// `fits` accepts.
    pub(crate) fn room_for_ranks<'t>(
        &self,
        task: &WaitingTask<'t>,
        node: &PlannedNode,
        fits: impl Fn(&WaitingTask<'t>) -> bool,
    ) -> u32 {
        let Some(ranks) = task.ranks else { return 0 };
        let fitting = ranks.most(|count| fits(&task.part(count)));
        let host = node.record.host;
        let takes_parts = || self.cluster.takes_task_parts(host);
        let is_usable = fitting > 0
            && self.suits(&task.part(1), node)
            && (fitting == ranks.count || takes_parts());
        if is_usable { fitting } else { 0 }
    }

    /// For each node, the number of the task's ranks that fit into its `free` resources.
    fn ranks_per_node(
        &self,
        task: &WaitingTask,
        free: fn(&PlannedNode) -> Resources,
    ) -> impl Iterator<Item = (NodeKey, u32)> {
        self.planned_nodes().map(move |node| {
            (
                node.record.key,
                self.room_for_ranks(task, &node, |part| part.fits_in(&node, &free(&node))),
            )
        })
    }

    /// The resources that the task would count against its owner with these numbers of ranks on
    /// these nodes.
    pub(crate) fn parts_work(&self, task: &WaitingTask, parts: &[(NodeKey, u32)]) -> HeldAmounts {
        let Some(first) = parts.first().and_then(|(node, _)| self.cluster.pools.node(*node)) else {
            return HeldAmounts::default();
        };
        let Some((ranks, request)) = task.ranks.zip(task.job.request()) else {
            return HeldAmounts::default();
        };

        let parts = parts.iter().map(|(_, count)| ranks.part(&request.resources, *count));
        self.cluster.amounts_for_parts(task.job, first, parts)
    }

    /// Explains why a task waits that fits on no single machine; `None` if it cannot be divided.
    pub(super) fn explain_ranks(&self, task: TaskKey) -> Option<WaitReason> {
        let task = self.waiting_task(task)?;
        let ranks = task.ranks?;

        let divide = |free: fn(&PlannedNode) -> Resources, is_too_large| {
            ranks.divide(self.ranks_per_node(&task, free)).ok_or_else(|| {
                let mut counts: Vec<u32> =
                    self.ranks_per_node(&task, free).map(|(_, room)| room).collect();
                counts.sort_unstable();
                let room = counts.iter().rev().take(ranks.machines_max.into()).sum();
                WaitReason::Ranks { needs: ranks.count, room, is_too_large }
            })
        };

        let parts = divide(|node| node.has, true)
            .and_then(|_| divide(|node| node.has.minus(&node.taken), false));
        Some(
            match parts
                .map(|parts| self.cluster.owner_exceeds(task.job, self.parts_work(&task, &parts)))
            {
                Ok(Some(limit)) => self.cluster.explain_user_limit(task.job, limit, true),
                Ok(None) => WaitReason::InLine,
                Err(reason) => reason,
            },
        )
    }

    /// The job's first ready task of each kind.
    pub fn first_tasks(&self, job: JobKey) -> impl Iterator<Item = WaitingTask<'a>> {
        let first_tasks = self.tasks(job).filter_map(|(_, tasks)| tasks.first());
        let first_tasks = first_tasks
            .chain(self.manager(job).map(|(task, _)| task))
            .chain(self.gangs(job).next());
        first_tasks.filter_map(|task| self.waiting_task(task))
    }

    /// Returns a node on which the task could run if nothing else ran; `None` if the pool's
    /// machines or the limits never allow the task.
    pub(super) fn possible_node(&self, task: &WaitingTask) -> Option<NodeKey> {
        if let Some(ranks) = task.ranks {
            let parts = ranks.divide(self.ranks_per_node(task, |node| node.has))?;
            let is_allowed = self.allows_share(
                task.record.job,
                self.parts_work(task, &parts),
                &HeldResources::default(),
            );
            return is_allowed.then_some(parts.first()?.0);
        }

        let mut suitable = self.planned_nodes().filter(|node| self.suits(task, node));
        suitable.nth(usize::from(task.machines).saturating_sub(1)).map(|node| node.record.key)
    }
}

impl Cluster {
    /// Identifies a host's machine by the first host on that machine.
    pub(crate) fn machine_key(&self, host: HostKey) -> HostKey {
        self.hosts.hosts_of_machine(host).next().unwrap_or(host)
    }

    pub(crate) fn cards_of(&self, host: HostKey) -> MachineCards<'_> {
        let cards = self
            .host(host)
            .map(|record| MachineCards::of(&record.capacity, self.host_condition(host)));
        cards.unwrap_or_default()
    }

    fn planned_node<'a>(&'a self, node: &'a IndexedNode) -> PlannedNode<'a> {
        let host = node.record.host;
        let has = self.hosts.total_resources(host);
        PlannedNode {
            record: &node.record,
            machine: self.machine_key(host),
            has,
            cards: if has.gpus > 0 { self.cards_of(host) } else { MachineCards::default() },
            taken: self.usage.taken_on(&self.hosts, host, &TakenResources::default()),
            held_slots: node.load.slots(),
            is_empty: Cluster::is_node_empty(node),
            drains_at: self.planned_drain(host).map(|drain| drain.at),
            worker_end: self.worker_end(host),
        }
    }

    fn waiting_task(&self, task: TaskKey, pool: &PoolSpec) -> Option<WaitingTask<'_>> {
        let record = self.tasks.get(task).filter(|task| task.place == TaskPlace::Ready)?;
        let job = self.jobs.get(&record.job)?;
        let needs = job.node_requirements(record);
        let is_manager = job.manager.is_some_and(|manager| manager.task == task);

        Some(WaitingTask {
            record,
            needs,
            machines: self.instances(task).unwrap_or(1),
            size: self.claim_size(job, task, needs, pool.follows_machines),
            keep_cores_per_gpu: pool.rules.keep_cores_per_gpu.unwrap_or(0),
            limits: job.limits(),
            owner: &job.owner,
            is_preemptible: job.is_preemptible(),
            yields_to_later_jobs: self.yields_to_later_jobs(job),
            ranks: if pool.follows_machines { self.ranks_of(job, record) } else { None },
            has_grown: self.has_raised_memory(task),
            avoided_machine: None,
            is_typical: !is_manager
                && !self.has_raised_memory(task)
                && job.record.spec.preparation.is_none()
                && !self.has_unfit_hosts(job.record.key),
            job,
        })
    }
}
