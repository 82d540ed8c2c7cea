//! Finds the borrowing tasks that are beyond their owners' limits.
//!
//! A user's ordinary tasks fill the limits first. The borrowers follow, the highest priority first
//! and then the oldest. A borrower that does not fit is *beyond* the limit, and takes none of it.
//! So the start or the preemption of such a task changes the status of no other task, and two jobs
//! cannot preempt each other in turn.

use crate::state::cluster::Cluster;
use crate::state::records::{Person, TaskRecord};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::usage::amounts::HeldAmounts;
use lote_types::model::{AccountId, JobKey, Resources, TaskKey, Timestamp};
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The built-in limits that a borrowing task counts against, and that its owner exceeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ExceededLimits {
    pub cores: bool,
    pub memory: bool,
    pub gpus: bool,
}

impl ExceededLimits {
    /// Whether a task with this claim needs the resource of one of the limits. Every task needs
    /// cores.
    pub fn concern(self, claim: &Resources) -> bool {
        self.cores || (self.memory && claim.memory_mib > 0) || (self.gpus && claim.gpus > 0)
    }
}

/// Answers questions about borrowers, and reads each owner's tasks only once. The answers stay
/// valid while no task is assigned to a node or leaves one.
#[derive(Default)]
pub(crate) struct BorrowerCache {
    accounts: RefCell<BTreeMap<AccountId, BTreeMap<Person, OwnerBorrowers>>>,
}

#[derive(Default)]
struct OwnerBorrowers {
    /// The owner's preemptible jobs that have tasks on nodes.
    jobs: Vec<JobKey>,
    beyond_limit: Option<BTreeMap<TaskKey, ExceededLimits>>,
    /// For each priority that was asked about, what the owner's jobs of lower priority borrow.
    borrowed_below: BTreeMap<i16, HeldAmounts>,
}

impl BorrowerCache {
    /// Returns `None` unless the task is on a node and beyond its owner's limit.
    pub fn exceeded_limits(&self, cluster: &Cluster, task: &TaskRecord) -> Option<ExceededLimits> {
        cluster.borrowed_work(task.key)?;
        let job = cluster.jobs.get(&task.job)?;

        self.with_owner(cluster, job, |owner| {
            let find = || cluster.find_tasks_beyond_limit(job, &owner.jobs);
            owner.beyond_limit.get_or_insert_with(find).get(&task.key).copied()
        })
    }

    /// Whether a further task of the job, which needs `amounts`, would be beyond a limit of an
    /// owner who holds `held`. The owner's borrowers of lower priority do not count, because the
    /// task would take their part of the limit.
    pub fn would_be_beyond_limit(
        &self,
        cluster: &Cluster,
        job: JobKey,
        amounts: HeldAmounts,
        held: HeldAmounts,
    ) -> bool {
        if !cluster.borrows_beyond_limit(amounts, held) {
            return false;
        }
        let Some(job) = cluster.jobs.get(&job) else { return true };
        if cluster.version() < since::BORROWER_ORDER {
            return true;
        }

        let priority = job.record.spec.priority;
        let borrowed_below = self.with_owner(cluster, job, |owner| {
            let sum = || {
                let borrowers = cluster.borrowers(&owner.jobs);
                total(borrowers.filter(|borrower| borrower.priority < priority))
            };
            *owner.borrowed_below.entry(priority).or_insert_with(sum)
        });
        cluster.borrows_beyond_limit(amounts, held.minus(borrowed_below))
    }

    fn with_owner<T>(
        &self,
        cluster: &Cluster,
        job: &IndexedJob,
        read: impl FnOnce(&mut OwnerBorrowers) -> T,
    ) -> T {
        let account = job.record.account;
        let mut accounts = self.accounts.borrow_mut();
        let owners = accounts.entry(account).or_insert_with(|| cluster.borrowers_by_owner(account));
        read(owners.entry(job.owner.clone()).or_default())
    }
}

/// A task on a node that borrows its resources.
#[derive(Debug, Clone, Copy)]
struct Borrower {
    task: TaskKey,
    priority: i16,
    /// [`Timestamp::MAX`] if the task is not running.
    started: Timestamp,
    amounts: HeldAmounts,
}

fn total(borrowers: impl Iterator<Item = Borrower>) -> HeldAmounts {
    borrowers.fold(HeldAmounts::default(), |sum, borrower| sum.plus(borrower.amounts))
}

impl Cluster {
    /// Whether a task on a node is beyond its owner's limit. Each call reads all of the owner's
    /// borrowing tasks.
    pub fn is_beyond_limit(&self, task: &TaskRecord) -> bool {
        BorrowerCache::default().exceeded_limits(self, task).is_some()
    }

    fn borrowers_by_owner(&self, account: AccountId) -> BTreeMap<Person, OwnerBorrowers> {
        let keys = self.jobs.of_account(account).into_iter().flat_map(|entry| &entry.jobs_on_nodes);
        let jobs = keys.filter_map(|key| self.jobs.get(key));

        let mut owners = BTreeMap::<Person, OwnerBorrowers>::new();
        for job in jobs.filter(|job| job.is_preemptible()) {
            owners.entry(job.owner.clone()).or_default().jobs.push(job.record.key);
        }
        owners
    }

    fn borrowers(&self, jobs: &[JobKey]) -> impl Iterator<Item = Borrower> {
        jobs.iter().filter_map(move |job| self.jobs.get(job)).flat_map(move |job| {
            job.held.iter().filter_map(move |task| {
                Some(Borrower {
                    task,
                    priority: job.record.spec.priority,
                    started: self.tasks.get(task)?.running_since().unwrap_or(Timestamp::MAX),
                    amounts: self.borrowed_work(task)?,
                })
            })
        })
    }

    /// Returns the tasks beyond a limit among `jobs`, the preemptible jobs of the owner of `job`.
    fn find_tasks_beyond_limit(
        &self,
        job: &IndexedJob,
        jobs: &[JobKey],
    ) -> BTreeMap<TaskKey, ExceededLimits> {
        let account = self.usage.of_account(job.record.account);
        let usage = account.and_then(|account| account.recent_usage.get(&job.owner));
        let held = usage.map(|usage| usage.held.work).unwrap_or_default();

        // Before version 13, borrowers count in the order of submission, also beyond the limit.
        let counts_by_submission = self.version() < since::BORROWER_ORDER;
        let mut borrowers: Vec<Borrower> = self.borrowers(jobs).collect();
        if counts_by_submission {
            borrowers.sort_unstable_by_key(|borrower| borrower.task);
        } else {
            borrowers.sort_unstable_by_key(|borrower| {
                (Reverse(borrower.priority), borrower.started, borrower.task)
            });
        }

        let mut counted = held.minus(total(borrowers.iter().copied()));
        let mut beyond_limit = BTreeMap::new();
        for Borrower { task, amounts, .. } in borrowers {
            let is_beyond = self.borrows_beyond_limit(amounts, counted);
            if is_beyond {
                beyond_limit.insert(task, self.exceeded_limits(amounts, held.minus(amounts)));
            }
            if !is_beyond || counts_by_submission {
                counted = counted.plus(amounts);
            }
        }
        beyond_limit
    }
}
