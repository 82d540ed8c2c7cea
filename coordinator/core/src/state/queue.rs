//! The per-pool queue of jobs with ready tasks, sorted by age, by fair share, and by how long they have waited.

use super::index::{Account, Job};
use super::people::Person;
use super::query::ReadyJob;
use lote_types::model::{Demand, HostChoice, JobKey, PoolId, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A job's sort key: highest priority first, then fewest slots in use, then served longest ago.
type UseOrderKey = (Reverse<i16>, u64, u64, JobKey);

/// A job's requirements for machines. If a task of one job fits nowhere, the planner skips all jobs with equal requirements at once.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    worker_protocol: u32,
    has_snapshot: bool,
    demand: Option<Demand>,
    hosts: Option<HostChoice>,
}

/// One user's jobs in a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct PersonJobs {
    by_use: BTreeSet<UseOrderKey>,
    by_shape: BTreeMap<Arc<Shape>, BTreeSet<UseOrderKey>>,
    /// Jobs sorted by when they began to wait: index 0 holds jobs without a resource request, index 1 jobs with a request. Preemptible jobs
    /// are omitted, because they never become overdue.
    by_since: [BTreeSet<(Timestamp, JobKey)>; 2],
}

fn ready_job(&(priority, used_slots, turn, job): &UseOrderKey) -> ReadyJob {
    ReadyJob { job, priority: priority.0, used_slots, turn }
}

impl PersonJobs {
    /// Groups jobs by their requirements, in dispatch order. Includes jobs without a resource request only if `with_plain` is true.
    pub fn shapes(&self, with_plain: bool) -> impl Iterator<Item = impl Iterator<Item = ReadyJob>> {
        let shapes = self.by_shape.iter().filter(move |(shape, _)| with_plain || shape.demand.is_some());
        shapes.map(|(_, jobs)| jobs.iter().map(ready_job))
    }

    /// Lists the jobs with a resource request (if `has_demand`) or without, longest wait first.
    pub fn longest_waiting(&self, has_demand: bool) -> impl Iterator<Item = (Timestamp, JobKey)> {
        self.by_since[usize::from(has_demand)].iter().copied()
    }
}

/// The jobs of one pool that have a task ready to start.
#[derive(Debug, Clone, Default)]
pub(super) struct Queue {
    pub by_age: BTreeSet<(Reverse<i16>, JobKey)>,
    /// Jobs grouped by owner for fair share, so a change in an owner's usage needs no re-sorting. Owners without jobs have no entry.
    pub by_owner: BTreeMap<Person, PersonJobs>,
    /// The number of queued jobs that have a resource request.
    pub demands: usize,
}

impl Queue {
    pub fn people(&self) -> impl Iterator<Item = &Person> {
        self.by_owner.keys()
    }

    pub fn jobs_of(&self, person: &Person) -> impl Iterator<Item = ReadyJob> + use<'_> {
        self.by_owner.get(person).into_iter().flat_map(|jobs| jobs.by_use.iter().map(ready_job))
    }

    /// The user's job that is dispatched next.
    pub fn first(&self, person: &Person) -> Option<ReadyJob> {
        self.jobs_of(person).next()
    }

    /// Moves a queued job from the sort position `from` to the position in `entry`.
    fn shift(&mut self, owner: &Person, from: UseOrderKey, entry: &QueueEntry) {
        let Some(jobs) = self.by_owner.get_mut(owner) else { return };
        for set in [Some(&mut jobs.by_use), jobs.by_shape.get_mut(&entry.shape)].into_iter().flatten() {
            set.remove(&from);
            set.insert(entry.place(from.3));
        }
    }

    fn enter(&mut self, owner: &Person, job: JobKey, entry: &QueueEntry) {
        let (place, demand) = (entry.place(job), entry.shape.demand.as_ref());
        self.by_age.insert((place.0, job));
        self.demands += usize::from(demand.is_some());
        let jobs = self.by_owner.entry(owner.clone()).or_default();
        jobs.by_use.insert(place);
        jobs.by_shape.entry(Arc::clone(&entry.shape)).or_default().insert(place);
        if demand.is_none_or(|demand| !demand.is_preemptible) {
            jobs.by_since[usize::from(demand.is_some())].insert((entry.since, job));
        }
    }

    fn leave(&mut self, owner: &Person, job: JobKey, entry: &QueueEntry) {
        let (place, has_demand) = (entry.place(job), entry.shape.demand.is_some());
        self.by_age.remove(&(place.0, job));
        self.demands = self.demands.saturating_sub(has_demand.into());
        let Some(jobs) = self.by_owner.get_mut(owner) else { return };
        jobs.by_use.remove(&place);
        jobs.by_since[usize::from(has_demand)].remove(&(entry.since, job));
        if let Some(of_shape) = jobs.by_shape.get_mut(&entry.shape) {
            of_shape.remove(&place);
            if of_shape.is_empty() {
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
pub(super) struct QueueEntry {
    pub pool: PoolId,
    pub priority: i16,
    pub used_slots: u64,
    pub turn: u64,
    since: Timestamp,
    shape: Arc<Shape>,
}

impl QueueEntry {
    fn place(&self, job: JobKey) -> UseOrderKey {
        (Reverse(self.priority), self.used_slots, self.turn, job)
    }

    /// Whether this entry still matches the job, ignoring the job's used slots and round-robin number.
    fn describes(&self, job: &Job) -> bool {
        self.priority == job.record.spec.priority
            && self.pool == job.record.spec.pool
            && self.since == job.waiting_since()
            && self.shape.demand.as_ref() == job.request()
            && self.shape.hosts.as_ref() == job.host_choice()
    }
}

impl Job {
    /// Returns the entry that the job should have in the queue of its pool.
    pub fn queue_entry(&self) -> Option<QueueEntry> {
        self.may_start().then(|| QueueEntry {
            pool: self.record.spec.pool.clone(),
            priority: self.record.spec.priority,
            used_slots: self.used_slots,
            turn: self.turn,
            since: self.waiting_since(),
            shape: Arc::new(Shape {
                demand: self.request().cloned(),
                hosts: self.host_choice().cloned(),
                worker_protocol: self.record.spec.worker_protocol,
                has_snapshot: self.record.spec.snapshot.is_some(),
            }),
        })
    }
}

impl super::Cluster {
    /// Brings a job's entry in the queue of its pool up to date.
    pub(super) fn requeue_job(&mut self, key: JobKey) {
        let Some(job) = self.jobs.get_mut(&key) else { return };
        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };
        let stays = job.may_start() && job.queued.as_ref().is_some_and(|entry| entry.describes(job));
        // Fast path for when a task is assigned or ends: the job stays queued, so only update its position.
        if let Some(entry) = job.queued.as_mut().filter(|_| stays) {
            if let Some(queue) = account.queues.get_mut(&entry.pool)
                && (entry.used_slots, entry.turn) != (job.used_slots, job.turn)
            {
                let before = entry.place(key);
                (entry.used_slots, entry.turn) = (job.used_slots, job.turn);
                queue.shift(&job.owner, before, entry);
            }
            return;
        }
        let entry = job.queue_entry();
        let old = std::mem::replace(&mut job.queued, entry.clone().map(Box::new));
        account.leave_queue(key, &job.owner, old.map(|old| *old));
        if let Some(entry) = entry {
            account.queues.entry(entry.pool.clone()).or_default().enter(&job.owner, key, &entry);
        }
    }
}

impl Account {
    pub fn leave_queue(&mut self, key: JobKey, owner: &Person, entry: Option<QueueEntry>) {
        let Some(entry) = entry else { return };
        let Some(queue) = self.queues.get_mut(&entry.pool) else { return };
        queue.leave(owner, key, &entry);
        if queue.by_age.is_empty() {
            self.queues.remove(&entry.pool);
        }
    }
}
