//! The planner's view of the state: the pools whose tasks reserve machine resources, their nodes, their waiting tasks, and how long tasks
//! take.

use super::cluster::Cluster;
use super::index::{Job, Needs, Node, ShownState, TaskIndexEntry};
use super::people::{HeldResources, Person, Work};
use super::pools::claims::ClaimSize;
use super::pools::resources::TakenResources;
use super::query::{ReadyJob, ReadyPool};
use super::records::{NodeRecord, TaskPlace, TaskRecord};
use super::runs::chores::PreparationStatus;
use lote_types::model::{AccountId, HostKey, JobKey, NodeKey, Resources, TaskKey, Timestamp};

/// The estimated run time of a task whose job and owner have not run any task yet.
const FIRST_ESTIMATE_MS: u64 = 600_000;
/// Maximum number of a job's running tasks that are read to find the longest run time. Tasks start in key order, so the first tasks have
/// run longest.
const RUNNING_READ_MAX: usize = 8;

/// A node that takes tasks, with the state of its machine.
#[derive(Debug, Clone, Copy)]
pub struct PlannedNode<'a> {
    pub record: &'a NodeRecord,
    /// Identifies the node's machine by the first host on that machine.
    pub machine: HostKey,
    pub has: Resources,
    /// The resources that tasks of all pools hold on the machine.
    pub taken: Resources,
    pub held_slots: u32,
    /// Whether the node holds no attempt, including attempts that are being ended.
    pub is_empty: bool,
    pub drains_at: Option<Timestamp>,
}

/// A task that waits for machines.
#[derive(Debug, Clone, Copy)]
pub struct WaitingTask<'a> {
    pub record: &'a TaskRecord,
    pub needs: Needs,
    /// The number of machines that the task needs at the same time.
    pub machines: u16,
    pub size: ClaimSize,
    pub limits: &'a [String],
    pub owner: &'a Person,
    pub is_preemptible: bool,
    /// Whether this task is representative of jobs with the same requirements (shape). If it does not fit, neither does any such job that
    /// needs as many slots and machines.
    pub is_typical: bool,
    /// Whether the task ran out of memory before, and asks for more than the other tasks of its job.
    pub has_grown: bool,
    job: &'a Job,
}

impl WaitingTask<'_> {
    /// The resources that the task would hold on `node`.
    pub fn claim(&self, node: &PlannedNode) -> Resources {
        self.size.on(&node.has, node.record.slots)
    }

    pub fn time_limit_ms(&self) -> Option<u64> {
        self.record.constraints.max_wall_clock.as_limit_ms()
    }

    /// Whether any task of the same job has ended, so that run time estimates can use the job's own history.
    pub fn has_history(&self) -> bool {
        self.job.longest_run_ms.is_some()
    }
}

impl Cluster {
    /// The pools with waiting tasks that claim machine resources. In a per-machine pool every task claims resources; in other pools only
    /// tasks with a resource request do.
    pub fn planned_pools(&self) -> impl Iterator<Item = ReadyPool<'_>> {
        self.accounts.keys().flat_map(|account| self.planned_pools_of(*account))
    }

    pub(super) fn planned_pools_of(&self, account: AccountId) -> impl Iterator<Item = ReadyPool<'_>> {
        let names = self.accounts.get(&account).into_iter().flat_map(|account| account.queues.keys());
        let pools = names.filter_map(move |name| self.pool_by_id(account, name));
        pools.map(|pool| ReadyPool { cluster: self, pool }).filter(ReadyPool::is_planned)
    }

    /// Records an ended task's run time, for estimating the run times of later tasks.
    pub(super) fn note_run_time(
        &mut self,
        job: JobKey,
        before: Option<TaskIndexEntry>,
        after: Option<TaskIndexEntry>,
    ) {
        let has_ended =
            |standing: &TaskIndexEntry| matches!(standing.shown, ShownState::Succeeded | ShownState::Failed);
        let ended = after.filter(|after| has_ended(after) && !before.as_ref().is_some_and(has_ended));
        let Some(took_ms) = ended.map(|ended| ended.times.took_ms).filter(|ms| *ms > 0) else { return };
        let Some(job) = self.jobs.get_mut(&job) else { return };
        job.longest_run_ms = job.longest_run_ms.max(Some(took_ms));
        if let Some(account) = self.accounts.get_mut(&job.record.account) {
            let runs = account.last_runs.entry(job.owner.clone()).or_default();
            *runs = [took_ms, runs[0]];
        }
    }

    /// How long a task of the job will probably run, if it has no time limit: as long as the job's longest task, ended or running. Until a
    /// task has ended, the estimate is at least the longer of its owner's last two tasks.
    pub fn estimate_ms(&self, job: JobKey, now: Timestamp) -> u64 {
        let Some(job) = self.jobs.get(&job) else { return FIRST_ESTIMATE_MS };
        let running =
            job.held.iter().take(RUNNING_READ_MAX).filter_map(|task| self.tasks.get(task)?.running_since());
        let of_owner =
            || self.accounts.get(&job.record.account)?.last_runs.get(&job.owner)?.iter().copied().max();
        let ended = job.longest_run_ms.or_else(of_owner).unwrap_or(FIRST_ESTIMATE_MS);
        running.map(|started| now.since_ms(started)).fold(ended, u64::max)
    }
}

impl TaskRecord {
    /// Whether the node has been asked to end the task's processes. Meaningful only while the task holds resources.
    pub fn is_leaving_node(&self) -> bool {
        self.ending.is_some()
            || matches!(
                self.place,
                TaskPlace::Completed { .. } | TaskPlace::Ready | TaskPlace::Waiting { .. }
            )
    }

    /// When the current attempt started, which is when its time limit began; `None` if it has not started.
    pub fn running_since(&self) -> Option<Timestamp> {
        self.started
            .filter(|_| matches!(self.place, TaskPlace::Running { .. } | TaskPlace::Coordinating { .. }))
    }
}

impl<'a> ReadyPool<'a> {
    /// Whether this pool has waiting tasks that claim resources.
    pub fn is_planned(&self) -> bool {
        self.queue().is_some_and(|queue| self.pool.spec.follows_machines || queue.demands > 0)
    }

    /// Whether the job's tasks claim resources, so that the planner places them.
    pub fn requests(&self, job: JobKey) -> bool {
        self.pool.spec.follows_machines || self.request(job).is_some()
    }

    /// The jobs whose tasks claim resources, grouped by owner and by resource request. Each group is in dispatch order.
    pub fn shapes(
        &self,
    ) -> impl Iterator<Item = (&'a Person, impl Iterator<Item = ReadyJob> + use<'a>)> + use<'a> {
        let with_plain = self.pool.spec.follows_machines;
        let people = self.queue().into_iter().flat_map(|queue| &queue.by_owner);
        people.flat_map(move |(person, jobs)| jobs.shapes(with_plain).map(move |jobs| (person, jobs)))
    }

    /// The time since which a queued job has waited for capacity or a limit.
    pub fn waiting_since(&self, job: JobKey) -> Timestamp {
        self.cluster.jobs.get(&job).map(|job| job.waiting_since()).unwrap_or_default()
    }

    /// The nodes that take tasks now.
    pub fn planned_nodes(&self) -> impl Iterator<Item = PlannedNode<'a>> + use<'a> {
        let cluster = self.cluster;
        let nodes =
            self.nodes().filter_map(|key| cluster.nodes.get(key)).filter(|node| cluster.accepts(node));
        nodes.map(|node| cluster.planned_node(node))
    }

    pub fn waiting_task(&self, task: TaskKey) -> Option<WaitingTask<'a>> {
        self.cluster.waiting_task(task, self.pool.spec.follows_machines)
    }

    /// Whether the task could run on the node if its machine were empty.
    pub fn suits(&self, task: &WaitingTask, node: &PlannedNode) -> bool {
        let is_chosen = || {
            let Some(found) = self.cluster.nodes.get(node.record.key) else { return false };
            if self.cluster.instances(task.record.key).is_some() {
                self.cluster.suits_gangs(task.job, found)
            } else {
                self.cluster.readiness(task.job, found) != PreparationStatus::Barred
            }
        };
        task.claim(node).fit_in(&node.has)
            && task.needs.slots <= node.record.slots
            && (node.record.dedicated || !task.needs.dedicated)
            && is_chosen()
            && self.allows_task(task, node.record.key, &HeldResources::default())
    }

    /// The resources that the task would count against its owner, with `node` as its first node.
    pub fn task_work(&self, task: &WaitingTask, node: NodeKey) -> Work {
        let Some(node) = self.cluster.nodes.get(node) else { return Work::default() };
        self.cluster.work_on(task.job, node, task.needs.slots(node.record.slots)).times(task.machines.into())
    }

    /// Whether the per-user limits let an owner who holds `held` start the task on this node.
    pub fn allows_task(&self, task: &WaitingTask, node: NodeKey, held: &HeldResources) -> bool {
        !self.has_shares() || self.cluster.share_beyond(task.job, self.task_work(task, node), held).is_none()
    }

    /// Whether the job has a ready task that the pool's machines and the limits would allow if nothing else ran.
    pub(super) fn could_start_any(&self, job: JobKey) -> bool {
        let firsts = self.tasks(job).filter_map(|(_, tasks)| tasks.first());
        let firsts = firsts.chain(self.manager(job).map(|(task, _)| task)).chain(self.gangs(job).next());
        firsts.filter_map(|task| self.waiting_task(task)).any(|task| {
            let needs = usize::from(task.machines);
            self.planned_nodes().filter(|node| self.suits(&task, node)).take(needs).count() == needs
        })
    }
}

impl Cluster {
    fn planned_node<'a>(&'a self, node: &'a Node) -> PlannedNode<'a> {
        let host = node.record.host;
        PlannedNode {
            record: &node.record,
            machine: self.supplies.hosts_of_machine(host).next().unwrap_or(host),
            has: self.supplies.has(host),
            taken: self.supplies.taken_on(host, &TakenResources::default()),
            held_slots: node.load.slots(),
            is_empty: Cluster::is_empty(node),
            drains_at: self.planned_drain(host).map(|drain| drain.at),
        }
    }

    fn waiting_task(&self, task: TaskKey, of_machines: bool) -> Option<WaitingTask<'_>> {
        let record = self.tasks.get(task).filter(|task| task.place == TaskPlace::Ready)?;
        let job = self.jobs.get(&record.job)?;
        let needs = job.needs(record);
        let is_manager = job.manager.is_some_and(|manager| manager.task == task);
        Some(WaitingTask {
            record,
            needs,
            machines: self.instances(task).unwrap_or(1),
            size: self.claim_size(job, task, needs, of_machines)?,
            limits: job.limits(),
            owner: &job.owner,
            is_preemptible: job.is_preemptible(),
            has_grown: self.has_grown(task),
            is_typical: !is_manager
                && !self.has_grown(task)
                && job.record.spec.preparation.is_none()
                && !self.has_unfit_hosts(job.record.key),
            job,
        })
    }
}
