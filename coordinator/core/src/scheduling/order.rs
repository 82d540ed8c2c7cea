//! The order in which waiting jobs are served: priority, then overdue jobs, then fair share, and
//! preemptible jobs last. The planner, the dispatchers and the [explanations](places) all walk this
//! order.
//!
//! Priorities and fair share are compared within an account. Between accounts, the job that has
//! waited longest goes first.
//!
//! The state keeps each user's jobs sorted and grouped by what they ask for. The order merges these
//! [groups](group) as it goes, and one job that cannot start rules out its equals. So the cost
//! grows with the number of groups and decisions, not the number of waiting jobs.

mod group;
pub mod places;

use self::group::Group;
use crate::state::Cluster;
use crate::state::people::estimates::Length;
use crate::state::people::{HeldResources, Person, Work};
use crate::state::query::{ReadyJob, ReadyPool};
use crate::state::queue::Width;
use lote_types::model::{AccountId, JobKey, JobOrder, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// First round-robin number that the order gives to jobs; greater than all such numbers in the
/// state.
const LOCAL_TURN: u64 = 1 << 63;

type MinHeap<T> = BinaryHeap<Reverse<T>>;

/// The classes of jobs within one priority, in the order in which they are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Overdue { since: Timestamp },
    Ordinary,
    Preemptible,
}

/// A job's place in its owner's queue. The job that comes up may try to start one task. Turns are
/// sorted by their fields, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// Whether the job would borrow beyond its owner's limit. It then goes last, or it would take
    /// back the room that it had to give up.
    is_beyond_limit: bool,
    priority: Reverse<i16>,
    class: Class,
    is_interactive: Reverse<bool>,
    used_slots: u64,
    served: u64,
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

impl Turn {
    pub fn priority(&self) -> i16 {
        self.priority.0
    }

    pub fn is_overdue(&self) -> bool {
        matches!(self.class, Class::Overdue { .. })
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
pub(super) enum Verdict {
    Started {
        slots: u64,
    },
    /// The job came up too early, because it has slots that the state does not count yet.
    Holds {
        slots: u64,
    },
    /// The task waits, but another task of its job may start.
    Waits,
    /// The task waits, and so must every task of its group that is at least as wide.
    Lacks(Width),
    /// The task waits, and so must every task of its group that is at least as wide and as long.
    TooLong(Width, Length),
    /// The job has no further task to offer.
    Finished,
}

/// Sort key of a user within an account: the first three fields of the next turn, fair-share score,
/// and the user's index.
type UserRank = (bool, Reverse<i16>, Class, u64, usize);

struct User {
    account: AccountId,
    recent_usage: u64,
    held: HeldResources,
    standing: u64,
    turns: MinHeap<Turn>,
}

pub(super) struct Order<'a> {
    now: Timestamp,
    cluster: &'a Cluster,
    users: Vec<User>,
    by_name: BTreeMap<(AccountId, &'a Person), usize>,
    groups: Vec<Group<'a>>,
    accounts: BTreeMap<AccountId, MinHeap<UserRank>>,
    served: u64,
    /// Empty resources, returned for a user who is not in the order.
    nothing: HeldResources,
}

impl<'a> Order<'a> {
    /// Returns an order without jobs. [Charge](Order::charge) the tasks that the state does not
    /// count yet, and then [fill](Order::fill) it.
    pub fn new(now: Timestamp, cluster: &'a Cluster) -> Order<'a> {
        Order {
            now,
            cluster,
            users: Vec::new(),
            by_name: BTreeMap::new(),
            groups: Vec::new(),
            accounts: BTreeMap::new(),
            served: LOCAL_TURN,
            nothing: HeldResources::default(),
        }
    }

    /// Fills the queues with the first job of every group and each user's overdue job.
    pub fn fill(&mut self, pools: &[ReadyPool<'a>]) {
        for (pool, view) in pools.iter().copied().enumerate() {
            let is_by_age = view.pool.spec.job_order == JobOrder::CreationTime;
            if is_by_age {
                let user = self.user(&view, &None);
                self.add_group(user, pool, Group::by_age(view));
            }

            for (person, shape, jobs) in view.shapes() {
                let user = self.user(&view, person);
                if !is_by_age {
                    self.add_group(user, pool, Group::of_shape(view, shape, jobs));
                }
            }
        }

        if pools.iter().any(ReadyPool::is_planned) {
            for (&(_, person), &user) in &self.by_name {
                let overdue = self.overdue_turn(user, person, pools);
                self.users[user].turns.extend(overdue.map(Reverse));
            }
        }

        (0..self.users.len()).for_each(|user| self.line_up(user));
    }

    fn overdue_turn(&self, user: usize, person: &Person, pools: &[ReadyPool]) -> Option<Turn> {
        let account = self.users[user].account;
        let (since, job) = self.cluster.overdue_job(account, person, self.now)?;
        let spec = &self.cluster.job(job)?.spec;
        let pool = pools
            .iter()
            .position(|view| (view.pool.account, &view.pool.id) == (account, &spec.pool))?;

        Some(Turn {
            is_beyond_limit: false,
            priority: Reverse(spec.priority),
            class: Class::Overdue { since },
            is_interactive: Reverse(false),
            used_slots: 0,
            served: 0,
            job,
            since: pools[pool].waiting_since(job),
            pool,
            user,
            group: None,
            is_new: false,
            is_by_age: false,
        })
    }

    fn user(&mut self, view: &ReadyPool, person: &'a Person) -> usize {
        let account = view.pool.account;
        *self.by_name.entry((account, person)).or_insert_with(|| {
            let recent_usage = view.lately(person, self.now);
            let held = view.held(person);
            let standing = view.standing(recent_usage, held.work);
            self.users.push(User { account, recent_usage, held, standing, turns: MinHeap::new() });
            self.users.len() - 1
        })
    }

    fn add_group(&mut self, user: usize, pool: usize, group: Group<'a>) {
        self.groups.push(group);
        self.fetch(user, pool, self.groups.len() - 1);
    }

    /// Moves the next job of a group into the user's queue.
    fn fetch(&mut self, user: usize, pool: usize, index: usize) {
        let group = &mut self.groups[index];
        let Some(ReadyJob { job, priority, used_slots, turn }) = group.next_job() else { return };
        let is_preemptible = group.view.request(job).is_some_and(|demand| demand.is_preemptible);

        self.users[user].turns.push(Reverse(Turn {
            is_beyond_limit: false,
            priority: Reverse(priority),
            class: if is_preemptible { Class::Preemptible } else { Class::Ordinary },
            is_interactive: Reverse(group.shape().is_some_and(|shape| shape.is_interactive)),
            used_slots,
            served: turn,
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
    fn line_up(&mut self, index: usize) {
        let user = &self.users[index];
        if let Some(Reverse(first)) = user.turns.peek() {
            let rank = (first.is_beyond_limit, first.priority, first.class, user.standing, index);
            self.accounts.entry(user.account).or_default().push(Reverse(rank));
        }
    }

    /// Takes the first job out of the order. Its owner gets no further turn until the caller
    /// [settles](Order::settle) this one.
    pub fn next(&mut self) -> Option<Turn> {
        loop {
            let turn = self.pop()?;
            if !self.goes_beyond_limit(turn) {
                return Some(turn);
            }
            self.defer(turn);
        }
    }

    fn pop(&mut self) -> Option<Turn> {
        let firsts = self.accounts.values_mut().filter_map(|users| {
            let Reverse((.., user)) = *users.peek()?;
            let Reverse(first) = self.users[user].turns.peek()?;
            Some(((first.class == Class::Preemptible, first.since), users))
        });
        let (_, users) = firsts.min_by_key(|(rank, _)| *rank)?;
        let Reverse((.., user)) = users.pop()?;
        self.users[user].turns.pop().map(|Reverse(turn)| turn)
    }

    fn goes_beyond_limit(&self, turn: Turn) -> bool {
        let Some(view) = turn.group.map(|group| &self.groups[group].view) else { return false };
        if turn.class != Class::Preemptible || turn.is_beyond_limit || !view.pool.spec.rules.lends {
            return false;
        }

        view.first_tasks(turn.job).next().zip(view.nodes().next()).is_some_and(|(task, node)| {
            let held = self.held(view.pool.account, task.owner);
            self.cluster.borrows_beyond_limit(view.task_work(&task, node), held.work)
        })
    }

    /// Puts a job that has come up behind all jobs that stay within their owners' limits.
    fn defer(&mut self, turn: Turn) {
        // In a pool that orders jobs by age, the group's further jobs need not be borrowers.
        let fetches = turn.is_by_age && turn.is_new;
        if fetches && let Some(group) = turn.group {
            self.fetch(turn.user, turn.pool, group);
        }

        let deferred = Turn { is_beyond_limit: true, is_new: turn.is_new && !fetches, ..turn };
        self.users[turn.user].turns.push(Reverse(deferred));
        self.line_up(turn.user);
    }

    /// Puts the job back if it may have another task to start, and fetches the next job of its
    /// group.
    pub fn settle(&mut self, turn: Turn, verdict: Verdict) {
        // An overdue job has one extra turn. Its ordinary turns serve its further tasks.
        let Some(index) = turn.group else { return self.line_up(turn.user) };

        let group = &mut self.groups[index];
        let mut again = Turn { is_new: false, ..turn };
        match verdict {
            _ if turn.is_by_age => {}
            Verdict::Started { slots } => {
                self.served += 1;
                again.served = self.served;
                again.used_slots += slots;
            }
            Verdict::Holds { slots } => again.used_slots += slots,
            Verdict::Lacks(width) => group.note_lack(width),
            Verdict::TooLong(width, length) => group.note_too_long(width, length),
            Verdict::Waits | Verdict::Finished => {}
        }

        if !group.is_closed() {
            if !matches!(verdict, Verdict::Finished) {
                self.users[turn.user].turns.push(Reverse(again));
            }
            if turn.is_new {
                self.fetch(turn.user, turn.pool, index);
            }
        }
        self.line_up(turn.user);
    }

    /// Whether a task of the same group that is no wider already has to wait.
    pub fn is_known_to_lack(&self, turn: Turn, width: Width) -> bool {
        turn.group.is_some_and(|group| self.groups[group].lacks(width))
    }

    /// The resources that a user holds, including the tasks that were charged.
    pub fn held(&self, account: AccountId, person: &'a Person) -> &HeldResources {
        self.by_name.get(&(account, person)).map_or(&self.nothing, |user| &self.users[*user].held)
    }

    /// Adds `count` tasks to the resources that a user holds.
    pub fn charge(
        &mut self,
        view: &ReadyPool,
        person: &'a Person,
        work: Work,
        limits: &[String],
        count: u32,
    ) {
        let index = self.user(view, person);
        let user = &mut self.users[index];
        user.held.take(work, limits, count);
        user.standing = view.standing(user.recent_usage, user.held.work);
    }
}
