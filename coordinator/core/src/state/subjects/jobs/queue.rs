//! The per-pool queue of jobs with ready tasks, sorted by age, by fair share, and by how long they
//! have waited.

use super::Jobs;
use super::account_jobs::AccountJobs;
use super::indexed_job::{IndexedJob, OfferedTasks, RunTimeRank};
use crate::state::records::Person;
use crate::state::subjects::tasks::Tasks;
use lote_types::model::{
    HostChoice, JobKey, PoolId, RemoteChoice, RemoteName, TaskResources, Timestamp,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// A job's sort key: highest priority first, then fewest slots in use, then served longest ago.
type UseOrderKey = (Reverse<i16>, u64, u64, JobKey);

/// A job's sort key for backfilling: highest priority first, then the shortest tasks.
pub type LengthKey = (Reverse<i16>, RunTimeRank, JobKey);

/// The slots that a task takes on each of its nodes, and the number of these nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotsAndNodes {
    pub slots: u16,
    pub nodes: u16,
}

impl SlotsAndNodes {
    pub(crate) fn on_one_node(slots: u16) -> SlotsAndNodes {
        SlotsAndNodes { slots, nodes: 1 }
    }

    pub fn fits_in(self, other: SlotsAndNodes) -> bool {
        self.slots <= other.slots && self.nodes <= other.nodes
    }
}

/// A job's requirements for machines. If a task of one job fits nowhere, the planner skips all jobs
/// with equal requirements at once.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobShape {
    worker_protocol: u32,
    needs_mounts: bool,
    pub demand: Option<TaskResources>,
    hosts: Option<HostChoice>,
    remotes: Option<Box<RemoteChoice>>,
    /// No ready task of the job is narrower than this.
    pub narrowest: SlotsAndNodes,
    /// Whether the job's next task is its manager.
    pub offers_manager: bool,
    pub is_interactive: bool,
}

impl JobShape {
    pub(in crate::state) fn may_run_locally(&self) -> bool {
        self.remotes.as_ref().is_none_or(|choice| choice.includes_local)
    }

    pub(in crate::state) fn names_remote(&self, name: &RemoteName) -> bool {
        self.remotes.as_ref().is_some_and(|choice| choice.names.contains(name))
    }

    pub fn is_preemptible(&self) -> bool {
        self.demand.as_ref().is_some_and(|demand| demand.is_preemptible)
    }
}

/// A job with tasks that are ready to start, with the values that the dispatcher sorts by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadyJob {
    pub job: JobKey,
    pub priority: i16,
    /// The slots that the job's assigned and running tasks use.
    pub used_slots: u64,
    /// Value of the cluster-wide assignment counter when the job last got a task assigned; smaller
    /// means longer ago.
    pub turn: u64,
}

/// One user's jobs of one shape.
#[derive(Debug, Clone, Default)]
pub struct SameShapeJobs {
    by_use: BTreeSet<UseOrderKey>,
    by_since: BTreeSet<(Timestamp, JobKey)>,
    by_length: BTreeSet<LengthKey>,
}

impl SameShapeJobs {
    /// The jobs in dispatch order.
    pub fn in_order(&self) -> impl Iterator<Item = ReadyJob> {
        self.by_use.iter().map(ready_job)
    }

    /// The jobs with the times at which they began to wait, longest wait first.
    pub(crate) fn longest_waiting(&self) -> impl Iterator<Item = (Timestamp, JobKey)> {
        self.by_since.iter().copied()
    }

    /// The first job from `start` on, in the order for backfilling.
    pub(crate) fn shortest_from(&self, start: Bound<LengthKey>) -> Option<LengthKey> {
        self.by_length.range((start, Bound::Unbounded)).next().copied()
    }
}

/// One user's jobs in a queue.
#[derive(Debug, Clone, Default)]
pub struct PersonJobs {
    by_use: BTreeSet<UseOrderKey>,
    pub by_shape: BTreeMap<Arc<JobShape>, SameShapeJobs>,
}

fn ready_job(&(priority, used_slots, turn, job): &UseOrderKey) -> ReadyJob {
    ReadyJob { job, priority: priority.0, used_slots, turn }
}

/// The jobs of one pool that have a task ready to start.
#[derive(Debug, Clone, Default)]
pub struct PoolQueue {
    pub by_age: BTreeSet<(Reverse<i16>, JobKey)>,
    /// Jobs grouped by owner for fair share, so a change in an owner's usage needs no re-sorting.
    /// Owners without jobs have no entry.
    pub by_owner: BTreeMap<Person, PersonJobs>,
    pub jobs_with_request: usize,
}

impl PoolQueue {
    pub fn people(&self) -> impl Iterator<Item = &Person> {
        self.by_owner.keys()
    }

    pub(crate) fn jobs_of(&self, person: &Person) -> impl Iterator<Item = ReadyJob> + use<'_> {
        self.by_owner.get(person).into_iter().flat_map(|jobs| jobs.by_use.iter().map(ready_job))
    }

    /// Moves a queued job from the sort position `from` to the position in `entry`.
    fn reposition(&mut self, owner: &Person, from: UseOrderKey, entry: &QueueEntry) {
        let Some(jobs) = self.by_owner.get_mut(owner) else { return };
        let same_shape =
            jobs.by_shape.get_mut(&entry.shape).map(|same_shape| &mut same_shape.by_use);
        for set in [Some(&mut jobs.by_use), same_shape].into_iter().flatten() {
            set.remove(&from);
            set.insert(entry.sort_key(from.3));
        }
    }

    fn insert(&mut self, owner: &Person, job: JobKey, entry: &QueueEntry) {
        let sort_key = entry.sort_key(job);
        let demand = entry.shape.demand.as_ref();
        self.by_age.insert((sort_key.0, job));
        self.jobs_with_request += usize::from(demand.is_some());

        let jobs = self.by_owner.entry(owner.clone()).or_default();
        jobs.by_use.insert(sort_key);

        let same_shape = jobs.by_shape.entry(Arc::clone(&entry.shape)).or_default();
        same_shape.by_use.insert(sort_key);
        same_shape.by_since.insert((entry.since, job));
        same_shape.by_length.insert((sort_key.0, entry.length, job));
    }

    fn remove(&mut self, owner: &Person, job: JobKey, entry: &QueueEntry) {
        let sort_key = entry.sort_key(job);
        let has_demand = entry.shape.demand.is_some();
        self.by_age.remove(&(sort_key.0, job));
        self.jobs_with_request = self.jobs_with_request.saturating_sub(has_demand.into());

        let Some(jobs) = self.by_owner.get_mut(owner) else { return };
        jobs.by_use.remove(&sort_key);
        if let Some(same_shape) = jobs.by_shape.get_mut(&entry.shape) {
            same_shape.by_use.remove(&sort_key);
            same_shape.by_since.remove(&(entry.since, job));
            same_shape.by_length.remove(&(sort_key.0, entry.length, job));
            if same_shape.by_use.is_empty() {
                jobs.by_shape.remove(&entry.shape);
            }
        }

        if jobs.by_use.is_empty() {
            self.by_owner.remove(owner);
        }
    }
}

/// The pool and sort values under which a job is currently queued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueEntry {
    pub pool: PoolId,
    pub priority: i16,
    pub used_slots: u64,
    pub turn: u64,
    since: Timestamp,
    length: RunTimeRank,
    shape: Arc<JobShape>,
}

impl QueueEntry {
    fn sort_key(&self, job: JobKey) -> UseOrderKey {
        (Reverse(self.priority), self.used_slots, self.turn, job)
    }

    /// Whether this entry still matches the job, ignoring the job's used slots and round-robin
    /// number.
    fn matches(&self, job: &IndexedJob, next: NextTask) -> bool {
        self.priority == job.record.spec.priority
            && self.length == next.length
            && self.shape.narrowest == next.width
            && self.shape.offers_manager == next.is_manager
            && self.pool == job.record.spec.pool
            && self.since == job.waiting_since()
            && self.shape.demand.as_ref() == job.request()
            && self.shape.hosts.as_ref() == job.host_choice()
    }
}

/// The properties of a job's narrowest ready task by which the job is queued.
#[derive(Debug, Clone, Copy)]
struct NextTask {
    width: SlotsAndNodes,
    length: RunTimeRank,
    is_manager: bool,
}

impl IndexedJob {
    fn queue_entry(&self, next: NextTask) -> QueueEntry {
        QueueEntry {
            pool: self.record.spec.pool.clone(),
            priority: self.record.spec.priority,
            used_slots: self.used_slots,
            turn: self.round_robin_number,
            since: self.waiting_since(),
            length: next.length,
            shape: Arc::new(JobShape {
                demand: self.request().cloned(),
                hosts: self.host_choice().cloned(),
                remotes: self.record.spec.remotes.clone(),
                worker_protocol: self.record.spec.worker_protocol,
                needs_mounts: self.record.spec.needs_mounts(),
                narrowest: next.width,
                offers_manager: next.is_manager,
                is_interactive: self.record.spec.is_interactive,
            }),
        }
    }

    /// The entry that the job should have in the queue of its pool.
    pub fn expected_queue_entry(&self, tasks: &Tasks) -> Option<QueueEntry> {
        self.next_task(tasks).map(|next| self.queue_entry(next))
    }

    /// The job's sort values, if it is queued.
    pub fn ready_job(&self) -> Option<ReadyJob> {
        Some(ready_job(&self.queued.as_ref()?.sort_key(self.record.key)))
    }

    /// Returns `None` if the job has no task that may start.
    fn next_task(&self, tasks: &Tasks) -> Option<NextTask> {
        if !self.may_start() {
            return None;
        }

        let offered = self.offered();
        let (task, width) = match (offered, self.ready.first_key_value(), self.ready_gangs.first())
        {
            (OfferedTasks::Manager(task), ..) => (Some(task), SlotsAndNodes::on_one_node(1)),
            (_, Some((slots, ready)), None) => (ready.first(), SlotsAndNodes::on_one_node(*slots)),
            (_, None, Some(gang)) if self.ready_gangs.len() == 1 => {
                (Some(gang), SlotsAndNodes { slots: 1, nodes: tasks.instances(gang).unwrap_or(1) })
            }
            // Multi-node tasks are not sorted by width, so assume the least.
            (.., gang) => (gang, SlotsAndNodes::on_one_node(1)),
        };

        let limit_ms = task.and_then(|task| tasks.get(task)?.time_limit_ms());
        Some(NextTask {
            width,
            length: self.run_time_rank(limit_ms, 0),
            is_manager: matches!(offered, OfferedTasks::Manager(_)),
        })
    }
}

impl Jobs {
    /// Brings a job's entry in the queue of its pool up to date.
    pub fn requeue(&mut self, key: JobKey, tasks: &Tasks) {
        let Some(job) = self.by_key.get_mut(&key) else { return };
        let next = job.next_task(tasks);
        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };

        let is_unchanged =
            job.queued.as_ref().zip(next).is_some_and(|(entry, next)| entry.matches(job, next));
        // Fast path for when a task is assigned or ends: the job stays queued, so only update its
        // position.
        if let Some(entry) = job.queued.as_mut().filter(|_| is_unchanged) {
            if let Some(queue) = account.queues.get_mut(&entry.pool)
                && (entry.used_slots, entry.turn) != (job.used_slots, job.round_robin_number)
            {
                let old_key = entry.sort_key(key);
                (entry.used_slots, entry.turn) = (job.used_slots, job.round_robin_number);
                queue.reposition(&job.owner, old_key, entry);
            }
            return;
        }

        let entry = next.map(|next| job.queue_entry(next));
        let old = std::mem::replace(&mut job.queued, entry.clone().map(Box::new));
        account.remove_from_queue(key, &job.owner, old.map(|old| *old));
        if let Some(entry) = entry {
            account.queues.entry(entry.pool.clone()).or_default().insert(&job.owner, key, &entry);
        }
    }
}

impl AccountJobs {
    pub(super) fn remove_from_queue(
        &mut self,
        key: JobKey,
        owner: &Person,
        entry: Option<QueueEntry>,
    ) {
        let Some(entry) = entry else { return };
        let Some(queue) = self.queues.get_mut(&entry.pool) else { return };
        queue.remove(owner, key, &entry);
        if queue.by_age.is_empty() {
            self.queues.remove(&entry.pool);
        }
    }
}
