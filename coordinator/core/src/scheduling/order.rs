//! The order in which waiting jobs are served: priority, then overdue jobs, then fair share, and
//! preemptible jobs last. The planner, the dispatchers and the [explanations](queue_position) all
//! walk this order.
//!
//! Priorities and fair share are compared within an account. Between accounts, the job that has
//! waited longest goes first, but an account goes last while its next task would exceed its core
//! quota. The quota never changes the order within an account, or the account's small jobs would
//! starve its large ones.
//!
//! The state keeps each user's jobs sorted and grouped by what they ask for. The order merges these
//! [groups](job_group) as it goes, and one job that cannot start rules out its equals. So the cost
//! grows with the number of groups and decisions, not the number of waiting jobs.

mod job_group;
pub mod queue_position;

use self::job_group::JobGroup;
use crate::state::Cluster;
use crate::state::people::borrowers::BorrowerCache;
use crate::state::people::run_time_estimates::RunTimeRank;
use crate::state::people::{HeldAmounts, HeldResources, Person};
use crate::state::planner_view::WaitingTask;
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::SlotsAndNodes;
use lote_types::model::{AccountId, JobKey, JobOrder, Timestamp};
use lote_types::spec::JobSpec;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// First round-robin number that the order gives to jobs; greater than all such numbers in the
/// state.
const FIRST_LOCAL_SEQUENCE: u64 = 1 << 63;

type MinHeap<T> = BinaryHeap<Reverse<T>>;

/// The classes of jobs within one priority, in the order in which they are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UrgencyClass {
    Overdue { since: Timestamp },
    Ordinary,
    Preemptible,
}

/// A job's position in its owner's queue. The job that comes up may try to start one task. Entries
/// are sorted by their fields, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OrderEntry {
    /// Whether the job would borrow beyond its owner's limit. It then goes last, or it would take
    /// back the room that it had to give up.
    pub is_beyond_limit: bool,
    priority: Reverse<i16>,
    class: UrgencyClass,
    is_interactive: Reverse<bool>,
    used_slots: u64,
    sequence: u64,
    pub job: JobKey,
    /// When the job began to wait.
    pub since: Timestamp,
    /// The index of the job's pool.
    pub pool: usize,
    /// The index of the job's queue in the order.
    pub user: usize,
    /// The group that the job came from; `None` for the extra turn of an overdue job.
    group: Option<usize>,
    /// Whether the job comes from its group for the first time, so that the group's next job is
    /// still to be fetched.
    pub is_new: bool,
    is_by_age: bool,
}

/// Identifies tasks that can run on the same set of machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShapeKey {
    Group(usize),
    Job(JobKey),
}

impl OrderEntry {
    pub fn priority(&self) -> i16 {
        self.priority.0
    }

    pub fn is_overdue(&self) -> bool {
        matches!(self.class, UrgencyClass::Overdue { .. })
    }

    pub fn is_preemptible(&self) -> bool {
        self.class == UrgencyClass::Preemptible
    }

    /// Whether a preemptible job has a claim to its owner's limits, for which other tasks must
    /// make room.
    pub fn claims_its_share(&self) -> bool {
        !self.is_beyond_limit && self.priority() > JobSpec::LOWEST_PRIORITY
    }

    pub fn shape(&self) -> ShapeKey {
        match self.group {
            Some(group) if !self.is_by_age => ShapeKey::Group(group),
            _ => ShapeKey::Job(self.job),
        }
    }
}

/// The outcome of a job's turn.
#[derive(Debug, Clone, Copy)]
pub(super) enum TurnOutcome {
    Started {
        slots: u64,
    },
    /// The job came up too early, because it has slots that the state does not count yet.
    HoldsUncounted {
        slots: u64,
    },
    /// The task waits, but another task of its job may start.
    Waits,
    /// The task waits, and so must every task of its group that is at least as wide.
    TooWide(SlotsAndNodes),
    /// The task waits, and so must every task of its group that is at least as wide and as long.
    TooLong(SlotsAndNodes, RunTimeRank),
    /// The job has no further task to offer.
    Finished,
}

/// Sort key of a user within an account: the first three fields of the next entry, fair-share
/// score, and the user's index.
type UserRank = (bool, Reverse<i16>, UrgencyClass, u64, usize);

/// Sort key of an account, by its next entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AccountRank {
    /// This is compared before the quota, or a preempted task would take its room back.
    is_preemptible: bool,
    is_above_quota: bool,
    since: Timestamp,
}

struct UserQueue {
    account: AccountId,
    recent_usage: u64,
    held: HeldResources,
    fair_share_score: u64,
    entries: MinHeap<OrderEntry>,
}

pub(super) struct QueueOrder<'a> {
    now: Timestamp,
    cluster: &'a Cluster,
    users: Vec<UserQueue>,
    user_indexes: BTreeMap<(AccountId, &'a Person), usize>,
    groups: Vec<JobGroup<'a>>,
    accounts: BTreeMap<AccountId, MinHeap<UserRank>>,
    /// What is left of each account's core quota after the tasks that were charged; `None` if the
    /// account is unlimited.
    unreserved_millicores: BTreeMap<AccountId, Option<u64>>,
    last_sequence: u64,
    /// Empty resources, returned for a user who is not in the order.
    no_resources: HeldResources,
    pub borrowers: BorrowerCache,
}

impl<'a> QueueOrder<'a> {
    /// Returns an order without jobs. [Charge](QueueOrder::charge) the tasks that the state does
    /// not count yet, and then [fill](QueueOrder::fill) it.
    pub fn new(now: Timestamp, cluster: &'a Cluster) -> QueueOrder<'a> {
        QueueOrder {
            now,
            cluster,
            users: Vec::new(),
            user_indexes: BTreeMap::new(),
            groups: Vec::new(),
            accounts: BTreeMap::new(),
            unreserved_millicores: BTreeMap::new(),
            last_sequence: FIRST_LOCAL_SEQUENCE,
            no_resources: HeldResources::default(),
            borrowers: BorrowerCache::default(),
        }
    }

    /// Fills the queues with the first job of every group and each user's overdue job.
    pub fn fill(&mut self, pools: &[ReadyPool<'a>]) {
        for (pool, view) in pools.iter().copied().enumerate() {
            let is_by_age = view.pool.spec.job_order == JobOrder::CreationTime;
            if is_by_age {
                let user = self.find_or_add_user(&view, &None);
                self.add_group(user, pool, JobGroup::by_age(view));
            }

            for (person, shape, jobs) in view.shapes() {
                let user = self.find_or_add_user(&view, person);
                if !is_by_age {
                    self.add_group(user, pool, JobGroup::for_shape(view, shape, jobs));
                }
            }
        }

        if pools.iter().any(ReadyPool::is_planned) {
            for (&(_, person), &user) in &self.user_indexes {
                let overdue = self.overdue_entry(user, person, pools);
                self.users[user].entries.extend(overdue.map(Reverse));
            }
        }

        (0..self.users.len()).for_each(|user| self.enqueue_user(user));
    }

    fn overdue_entry(
        &self,
        user: usize,
        person: &Person,
        pools: &[ReadyPool],
    ) -> Option<OrderEntry> {
        let account = self.users[user].account;
        let (since, job) = self.cluster.overdue_job(account, person, self.now)?;
        let spec = &self.cluster.job(job)?.spec;
        let pool = pools
            .iter()
            .position(|view| (view.pool.account, &view.pool.id) == (account, &spec.pool))?;

        Some(OrderEntry {
            is_beyond_limit: false,
            priority: Reverse(spec.priority),
            class: UrgencyClass::Overdue { since },
            is_interactive: Reverse(false),
            used_slots: 0,
            sequence: 0,
            job,
            since: pools[pool].waiting_since(job),
            pool,
            user,
            group: None,
            is_new: false,
            is_by_age: false,
        })
    }

    fn find_or_add_user(&mut self, view: &ReadyPool, person: &'a Person) -> usize {
        let account = view.pool.account;
        *self.user_indexes.entry((account, person)).or_insert_with(|| {
            self.unreserved_millicores
                .entry(account)
                .or_insert_with(|| self.cluster.unreserved_quota_millicores(account));

            let recent_usage = view.recent_usage(person, self.now);
            let held = view.held(person);
            let fair_share_score = view.fair_share_score(recent_usage, held.work);
            self.users.push(UserQueue {
                account,
                recent_usage,
                held,
                fair_share_score,
                entries: MinHeap::new(),
            });
            self.users.len() - 1
        })
    }

    fn add_group(&mut self, user: usize, pool: usize, group: JobGroup<'a>) {
        self.groups.push(group);
        self.fetch_next_job(user, pool, self.groups.len() - 1);
    }

    /// Moves the next job of a group into the user's queue.
    fn fetch_next_job(&mut self, user: usize, pool: usize, index: usize) {
        let group = &mut self.groups[index];
        let Some(ReadyJob { job, priority, used_slots, turn: round_robin_number }) =
            group.next_job()
        else {
            return;
        };
        let is_preemptible = group.view.request(job).is_some_and(|demand| demand.is_preemptible);

        self.users[user].entries.push(Reverse(OrderEntry {
            is_beyond_limit: false,
            priority: Reverse(priority),
            class: if is_preemptible { UrgencyClass::Preemptible } else { UrgencyClass::Ordinary },
            is_interactive: Reverse(group.shape().is_some_and(|shape| shape.is_interactive)),
            used_slots,
            sequence: round_robin_number,
            job,
            since: group.view.waiting_since(job),
            pool,
            user,
            group: Some(index),
            is_new: true,
            is_by_age: group.shape().is_none(),
        }));
    }

    /// Puts a user who has jobs left into the account's queue of users.
    fn enqueue_user(&mut self, index: usize) {
        let user = &self.users[index];
        if let Some(Reverse(first)) = user.entries.peek() {
            let rank =
                (first.is_beyond_limit, first.priority, first.class, user.fair_share_score, index);
            self.accounts.entry(user.account).or_default().push(Reverse(rank));
        }
    }

    /// Takes the first job out of the order. Its owner gets no further turn until the caller
    /// [settles](QueueOrder::settle) this one.
    pub fn next(&mut self) -> Option<OrderEntry> {
        loop {
            let entry = self.pop()?;
            if !self.goes_beyond_limit(entry) {
                return Some(entry);
            }
            self.defer(entry);
        }
    }

    fn pop(&mut self) -> Option<OrderEntry> {
        let candidates = self.accounts.iter().filter_map(|(&account, users)| {
            let Reverse((.., user)) = *users.peek()?;
            let Reverse(first) = self.users[user].entries.peek()?;
            let rank = AccountRank {
                is_preemptible: first.is_preemptible(),
                is_above_quota: self.goes_above_quota(account, *first),
                since: first.since,
            };
            Some((rank, account))
        });
        let (_, account) = candidates.min()?;

        let Reverse((.., user)) = self.accounts.get_mut(&account)?.pop()?;
        self.users[user].entries.pop().map(|Reverse(entry)| entry)
    }

    fn goes_above_quota(&self, account: AccountId, entry: OrderEntry) -> bool {
        let Some(Some(unreserved)) = self.unreserved_millicores.get(&account) else { return false };
        // The extra turn of an overdue job is exempt, so that no job waits for ever.
        let Some(group) = entry.group else { return false };

        next_task_work(&self.groups[group].view, entry.job)
            .is_some_and(|(_, work)| work.amount.millicores > *unreserved)
    }

    fn goes_beyond_limit(&self, entry: OrderEntry) -> bool {
        let Some(view) = entry.group.map(|group| &self.groups[group].view) else { return false };
        if !entry.is_preemptible() || entry.is_beyond_limit || !view.pool.spec.rules.lends {
            return false;
        }

        next_task_work(view, entry.job).is_some_and(|(task, work)| {
            let held = self.held(view.pool.account, task.owner);
            self.borrowers.would_be_beyond_limit(self.cluster, entry.job, work, held.work)
        })
    }

    /// Puts a job that has come up behind all jobs that stay within their owners' limits.
    fn defer(&mut self, entry: OrderEntry) {
        // In a pool that orders jobs by age, the group's further jobs need not be borrowers.
        let fetches = entry.is_by_age && entry.is_new;
        if fetches && let Some(group) = entry.group {
            self.fetch_next_job(entry.user, entry.pool, group);
        }

        let deferred =
            OrderEntry { is_beyond_limit: true, is_new: entry.is_new && !fetches, ..entry };
        self.users[entry.user].entries.push(Reverse(deferred));
        self.enqueue_user(entry.user);
    }

    /// Puts the job back if it may have another task to start, and fetches the next job of its
    /// group.
    pub fn settle(&mut self, entry: OrderEntry, outcome: TurnOutcome) {
        // An overdue job has one extra turn. Its ordinary turns serve its further tasks.
        let Some(index) = entry.group else { return self.enqueue_user(entry.user) };

        let group = &mut self.groups[index];
        let mut requeued = OrderEntry { is_new: false, ..entry };
        match outcome {
            _ if entry.is_by_age => {}
            TurnOutcome::Started { slots } => {
                self.last_sequence += 1;
                requeued.sequence = self.last_sequence;
                requeued.used_slots += slots;
            }
            TurnOutcome::HoldsUncounted { slots } => requeued.used_slots += slots,
            TurnOutcome::TooWide(width) => group.record_too_wide(width),
            TurnOutcome::TooLong(width, length) => group.record_too_long(width, length),
            TurnOutcome::Waits | TurnOutcome::Finished => {}
        }

        if !group.is_blocked() {
            if !matches!(outcome, TurnOutcome::Finished) {
                self.users[entry.user].entries.push(Reverse(requeued));
            }
            if entry.is_new {
                self.fetch_next_job(entry.user, entry.pool, index);
            }
        }
        self.enqueue_user(entry.user);
    }

    /// Whether a task of the same group that is no wider already has to wait.
    pub fn is_known_too_wide(&self, entry: OrderEntry, width: SlotsAndNodes) -> bool {
        entry.group.is_some_and(|group| self.groups[group].is_too_wide(width))
    }

    /// The resources that a user holds, including the tasks that were charged.
    pub fn held(&self, account: AccountId, person: &'a Person) -> &HeldResources {
        self.user_indexes
            .get(&(account, person))
            .map_or(&self.no_resources, |user| &self.users[*user].held)
    }

    /// Adds `count` tasks to the resources that a user holds.
    pub fn charge(
        &mut self,
        view: &ReadyPool,
        person: &'a Person,
        work: HeldAmounts,
        limits: &[String],
        count: u32,
    ) {
        let index = self.find_or_add_user(view, person);
        let user = &mut self.users[index];
        user.held.take(work, limits, count);
        user.fair_share_score = view.fair_share_score(user.recent_usage, user.held.work);

        if let Some(Some(unreserved)) = self.unreserved_millicores.get_mut(&user.account) {
            let charged = work.amount.millicores.saturating_mul(count.into());
            *unreserved = unreserved.saturating_sub(charged);
        }
    }
}

/// The job's next task and what it would hold. Its node is not chosen yet, so this assumes the
/// pool's first.
fn next_task_work<'a>(view: &ReadyPool<'a>, job: JobKey) -> Option<(WaitingTask<'a>, HeldAmounts)> {
    let task = view.first_tasks(job).next()?;
    Some((task, view.task_work(&task, view.nodes().next()?)))
}
