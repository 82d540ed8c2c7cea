//! The order in which waiting jobs are served: priority, then overdue jobs, then fair share, and preemptible jobs last.
//!
//! Priorities and fair share are compared within an account. Between accounts, the job that has waited longest goes first.
//!
//! The state keeps each user's jobs sorted and grouped by what they ask for. The order merges these groups as it goes, and closes a group
//! whose first job fits nowhere. So the cost grows with the number of groups and decisions, not the number of waiting jobs.

use crate::state::Cluster;
use crate::state::people::{HeldResources, Person, Work};
use crate::state::planning::WaitingTask;
use crate::state::query::{ReadyJob, ReadyPool};
use lote_types::model::{AccountId, JobKey, JobOrder, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of tasks of one user that a plan tries without starting them.
const MISSES_MAX: usize = 1_000;
/// First round-robin number that a plan gives to jobs; greater than all such numbers in the state.
const LOCAL_TURN: u64 = 1 << 63;

/// The classes of jobs within one priority, in the order in which they are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Overdue { since: Timestamp },
    Ordinary,
    Preemptible,
}

/// A job's entry in its owner's queue. Entries are sorted by their fields, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    priority: Reverse<i16>,
    class: Class,
    used_slots: u64,
    served: u64,
    job: JobKey,
    since: Timestamp,
    pool: usize,
    /// The group that the job came from; `None` for the extra entry of an overdue job.
    group: Option<usize>,
    /// Whether this plan has not tried the job yet, so that the next job of its group is still to be fetched.
    is_new: bool,
}

/// Identifies tasks that can run on the same set of machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShapeKey {
    Group(usize),
    Job(JobKey),
}

/// The job that is next in the order and may try to start one task.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turn {
    pub job: JobKey,
    /// The index of the job's pool.
    pub pool: usize,
    pub priority: i16,
    pub is_overdue: bool,
    pub is_preemptible: bool,
    pub shape: ShapeKey,
    user: usize,
    entry: Entry,
}

/// The outcome of a job's try to start one task.
#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    Started {
        slots: u64,
    },
    /// The task waits, but another task of its job may start. `lacking` holds the task's numbers of slots and machines
    /// if every task of the group that needs at least as many must wait too.
    Waits {
        lacking: Option<(u16, u16)>,
    },
    /// The job has no further task to offer.
    Finished,
}

/// Jobs of one user and pool that request the same resources, or all jobs of a pool that orders them by age.
struct Group<'a> {
    view: ReadyPool<'a>,
    jobs: Box<dyn Iterator<Item = ReadyJob> + 'a>,
    is_by_age: bool,
    lacking: Vec<(u16, u16)>,
}

/// Sort key of a user within an account: priority and class of the user's next job, fair-share score, and the user's index.
type UserRank = (Reverse<i16>, Class, u64, usize);

struct User {
    account: AccountId,
    lately: u64,
    held: HeldResources,
    standing: u64,
    jobs: BTreeSet<Entry>,
    misses: usize,
}

#[derive(Default)]
pub(super) struct Order<'a> {
    users: Vec<User>,
    by_name: BTreeMap<(AccountId, &'a Person), usize>,
    groups: Vec<Group<'a>>,
    accounts: BTreeMap<AccountId, BTreeSet<UserRank>>,
    served: u64,
    /// Empty resources, returned for a user who is not in the order.
    nothing: HeldResources,
}

impl<'a> Order<'a> {
    /// Fills the queues with the first job of every group and each user's overdue job.
    pub fn fill(&mut self, now: Timestamp, cluster: &'a Cluster, pools: &[ReadyPool<'a>]) {
        for (pool, view) in pools.iter().copied().enumerate() {
            let is_by_age = view.pool.spec.job_order == JobOrder::CreationTime;
            if is_by_age {
                let user = self.user(now, &view, &None);
                let jobs = view.jobs_by_age().filter(move |job| view.requests(job.job));
                self.add_group(
                    user,
                    pool,
                    Group { view, jobs: Box::new(jobs), is_by_age, lacking: Vec::new() },
                );
            }
            for (person, jobs) in view.shapes() {
                let user = self.user(now, &view, person);
                if !is_by_age {
                    self.add_group(
                        user,
                        pool,
                        Group { view, jobs: Box::new(jobs), is_by_age, lacking: Vec::new() },
                    );
                }
            }
        }
        for (&(account, person), &user) in &self.by_name {
            let overdue = cluster.overdue_job(account, person, now).and_then(|(since, job)| {
                let record = cluster.job(job)?;
                let pool = pools
                    .iter()
                    .position(|view| (view.pool.account, &view.pool.id) == (account, &record.spec.pool))?;
                let (priority, class) = (Reverse(record.spec.priority), Class::Overdue { since });
                Some(Entry {
                    priority,
                    class,
                    used_slots: 0,
                    served: 0,
                    job,
                    since,
                    pool,
                    group: None,
                    is_new: false,
                })
            });
            self.users[user].jobs.extend(overdue);
        }
        (0..self.users.len()).for_each(|user| self.line_up(user));
    }

    fn user(&mut self, now: Timestamp, view: &ReadyPool, person: &'a Person) -> usize {
        let account = view.pool.account;
        *self.by_name.entry((account, person)).or_insert_with(|| {
            let (lately, held) = (view.lately(person, now), view.held(person));
            let standing = view.standing(lately, held.work);
            self.users.push(User { account, lately, held, standing, jobs: BTreeSet::new(), misses: 0 });
            self.users.len() - 1
        })
    }

    fn add_group(&mut self, user: usize, pool: usize, group: Group<'a>) {
        self.groups.push(group);
        self.fetch(user, pool, self.groups.len() - 1);
    }

    /// Moves the next job of a group into the user's queue.
    fn fetch(&mut self, user: usize, pool: usize, group: usize) {
        let Group { view, jobs, .. } = &mut self.groups[group];
        let Some(ReadyJob { job, priority, used_slots, turn }) = jobs.next() else { return };
        let is_preemptible = view.request(job).is_some_and(|demand| demand.is_preemptible);
        self.users[user].jobs.insert(Entry {
            priority: Reverse(priority),
            class: if is_preemptible { Class::Preemptible } else { Class::Ordinary },
            used_slots,
            served: turn,
            job,
            since: view.waiting_since(job),
            pool,
            group: Some(group),
            is_new: true,
        });
    }

    /// Puts a user who has jobs left into the account's queue of users.
    fn line_up(&mut self, index: usize) {
        let user = &self.users[index];
        if let Some(first) = user.jobs.first().filter(|_| user.misses < MISSES_MAX) {
            self.accounts.entry(user.account).or_default().insert((
                first.priority,
                first.class,
                user.standing,
                index,
            ));
        }
    }

    /// Takes the first job out of the order. The caller must report the outcome with [`Order::settle`] before asking for the next job.
    pub fn next(&mut self) -> Option<Turn> {
        let firsts = self.accounts.values_mut().filter_map(|users| {
            let first = self.users[users.first()?.3].jobs.first()?;
            Some(((first.class == Class::Preemptible, first.since), users))
        });
        let (.., user) = firsts.min_by_key(|(rank, _)| *rank)?.1.pop_first()?;
        let entry = self.users[user].jobs.pop_first()?;
        let group = entry.group.filter(|group| !self.groups[*group].is_by_age);
        Some(Turn {
            job: entry.job,
            pool: entry.pool,
            priority: entry.priority.0,
            is_overdue: matches!(entry.class, Class::Overdue { .. }),
            is_preemptible: entry.class == Class::Preemptible,
            shape: group.map_or(ShapeKey::Job(entry.job), ShapeKey::Group),
            user,
            entry,
        })
    }

    /// Puts the job back if it may have another task to start, and fetches the next job of its group.
    pub fn settle(&mut self, Turn { user, entry, .. }: Turn, verdict: Verdict) {
        self.users[user].misses += usize::from(matches!(verdict, Verdict::Waits { .. }));
        // Do not requeue the extra entry of an overdue job (it has no group): the job's ordinary entry serves its further tasks.
        if let Some(index) = entry.group {
            let group = &mut self.groups[index];
            let again = Entry { is_new: false, ..entry };
            let again = match verdict {
                Verdict::Finished => None,
                _ if group.is_by_age => Some(again),
                Verdict::Started { slots } => {
                    self.served += 1;
                    Some(Entry {
                        used_slots: entry.used_slots + slots,
                        served: LOCAL_TURN + self.served,
                        ..again
                    })
                }
                Verdict::Waits { lacking } => {
                    group.lacking.extend(lacking);
                    Some(again)
                }
            };
            // Drop the group if even the smallest possible task (one slot on one machine) does not fit.
            if !group.lacking.contains(&(1, 1)) {
                self.users[user].jobs.extend(again);
                if entry.is_new {
                    self.fetch(user, entry.pool, index);
                }
            }
        }
        self.line_up(user);
    }

    /// Whether an equal or smaller task of the same group already has to wait, so that this task cannot fit either.
    pub fn is_known_to_lack(&self, turn: Turn, task: &WaitingTask) -> bool {
        let mut lacking = turn.entry.group.into_iter().flat_map(|group| &self.groups[group].lacking);
        lacking.any(|(slots, machines)| *slots <= task.needs.slots && *machines <= task.machines)
    }

    /// The resources that the task's owner holds, including the tasks that this plan starts.
    pub fn held(&self, task: &WaitingTask<'a>) -> &HeldResources {
        let user = self.by_name.get(&(task.record.account, task.owner));
        user.map_or(&self.nothing, |user| &self.users[*user].held)
    }

    /// Adds a task's resources to the total that its owner holds.
    pub fn charge(&mut self, now: Timestamp, view: &ReadyPool, task: &WaitingTask<'a>, work: Work) {
        let index = self.user(now, view, task.owner);
        let user = &mut self.users[index];
        user.held.take(work, task.limits, 1);
        user.standing = view.standing(user.lately, user.held.work);
    }
}
