//! Preemption: running tasks are requeued to make room for tasks of a higher priority
//! (`jobs-and-tasks.md` §7.4).
//!
//! A job manager that has to restart may evict any task of its own job or of a job of lower
//! priority (§9).
//!
//! The dispatcher chooses the victims. This module checks the choice when it is applied, by the
//! same rule as the dispatcher.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::people::borrowers::BorrowerCache;
use crate::state::records::{AwaitedEnd, JobRecord, TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{AttemptRef, JobKey, NodeKey, TaskKey, Timestamp};
use std::cmp::Ordering;

/// Minimum running time, in milliseconds, before a task may be preempted.
pub const RUN_BEFORE_PREEMPTION_MS: u64 = 30_000;

/// A running task that may be preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Victim {
    pub attempt: AttemptRef,
    pub slots: u16,
    /// The priority of the task's job.
    pub priority: i16,
    pub started: Timestamp,
    /// Set if the task gives way only because it is idle: the time from which it may be ended.
    pub idle_until: Option<Timestamp>,
}

/// Why a task may be preempted for a waiting job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PreemptionGround {
    /// The waiting job has a higher priority, or is an ordinary job while the task is preemptible.
    Outranked,
    /// The task is beyond its owner's limit, and the waiting job is another user's.
    BeyondLimit,
}

impl IndexedJob {
    fn may_be_preempted(&self) -> bool {
        self.is_preemptible() || self.record.spec.allow_task_preemption
    }
}

impl Victim {
    /// The time from which the task may be preempted.
    pub fn earliest(&self) -> Timestamp {
        self.idle_until.unwrap_or(self.started.plus_ms(RUN_BEFORE_PREEMPTION_MS))
    }
}

impl Cluster {
    /// Returns the attempt as a preemption candidate if its job allows preemption. The task must be
    /// running, not ending and no job manager.
    pub fn victim(&self, attempt: AttemptRef) -> Option<Victim> {
        let task = self.tasks.get(attempt.task)?;
        self.jobs.get(&task.job).filter(|job| job.record.spec.allow_task_preemption)?;
        self.preemption_candidate(attempt)
    }

    /// Returns the attempt as a preemption candidate if the job manager task `manager` may evict it
    /// in order to restart.
    pub fn evictable(&self, manager: TaskKey, attempt: AttemptRef) -> Option<Victim> {
        let manager = self.tasks.get(manager)?;
        let task = self.tasks.get(attempt.task)?;
        let manager_job = self.jobs.get(&manager.job)?;
        let job = self.jobs.get(&task.job)?;

        let is_waiting =
            manager_job.manager.is_some_and(|entry| entry.task == manager.key && entry.ready);
        let may_evict =
            manager.job == task.job || job.record.spec.priority < manager_job.record.spec.priority;
        let same_pool = (manager_job.record.account, &manager_job.record.spec.pool)
            == (job.record.account, &job.record.spec.pool);
        let starts_again = is_waiting && manager.started.is_some();

        if starts_again && may_evict && same_pool {
            self.preemption_candidate(attempt)
        } else {
            None
        }
    }

    pub(in crate::state) fn evict(
        &mut self,
        context: &mut ApplyContext,
        manager: TaskKey,
        attempt: AttemptRef,
    ) -> Reply {
        let is_old_enough =
            |victim: &Victim| context.now.since_ms(victim.started) >= RUN_BEFORE_PREEMPTION_MS;
        if self.evictable(manager, attempt).filter(is_old_enough).is_some() {
            self.request_requeue(context, attempt.task, AwaitedEnd::Requeue);
        }
        Ok(CommandOutcome::Done)
    }

    /// Returns the attempt as a preemption candidate if its task is running, is not being ended,
    /// and is not a job manager task. A task that only stores its results has nothing to give.
    fn preemption_candidate(&self, attempt: AttemptRef) -> Option<Victim> {
        let task = self.tasks.get(attempt.task).filter(|task| task.attempt == attempt.attempt)?;
        let job = self.jobs.get(&task.job)?;
        let is_manager = job.manager.is_some_and(|manager| manager.task == task.key);
        let is_running = matches!(task.place, TaskPlace::Running { .. })
            && task.ending.is_none()
            && !self.is_storing(task.key);

        let slots = task.slots;
        let priority = job.record.spec.priority;
        (is_running && !is_manager).then_some(Victim {
            attempt,
            slots,
            priority,
            started: task.started?,
            idle_until: None,
        })
    }

    /// Whether a task with the start time `started` may be preempted for the waiting job `waiter`.
    pub fn gives_way(&self, task: &TaskRecord, started: Timestamp, waiter: JobKey) -> bool {
        self.preemption_ground(task, started, waiter, &BorrowerCache::default()).is_some()
    }

    /// Says why a task with the start time `started` may be preempted for the waiting job `waiter`.
    ///
    /// A task with `allowTaskPreemption` yields to a higher-priority job in its pool. A preemptible
    /// task yields to a higher-priority job in its account, and to every ordinary job but those of
    /// a lower priority there. A job from before cluster version 12 yields only to ordinary jobs
    /// that waited when the task started.
    ///
    /// Beyond its owner's limit, a task also yields to every job of another user in its account;
    /// before version 13, only to ordinary jobs. The planner asks for less if the waiting job is a
    /// borrower too, because only a plan knows whether that job stays within its own limits.
    pub(crate) fn preemption_ground(
        &self,
        task: &TaskRecord,
        started: Timestamp,
        waiter: JobKey,
        borrowers: &BorrowerCache,
    ) -> Option<PreemptionGround> {
        let job = self.jobs.get(&task.job).filter(|job| job.may_be_preempted())?;
        let waiter = self.jobs.get(&waiter).filter(|waiter| waiter.may_start())?;
        if self.version() < since::PREEMPTION_BY_JOBS {
            return None;
        }

        let running_job = &job.record;
        let waiting_job = &waiter.record;
        let is_same_account = running_job.account == waiting_job.account;
        let priorities =
            is_same_account.then(|| running_job.spec.priority.cmp(&waiting_job.spec.priority));
        let is_outranked = match priorities {
            Some(Ordering::Less) => {
                job.is_preemptible() || running_job.spec.pool == waiting_job.spec.pool
            }
            Some(Ordering::Greater) => false,
            Some(Ordering::Equal) | None => {
                job.is_preemptible()
                    && !waiter.is_preemptible()
                    && (self.yields_to_later_jobs(job) || waiter.waiting_since() <= started)
            }
        };
        if is_outranked {
            return Some(PreemptionGround::Outranked);
        }

        let loses_by_limit = is_same_account
            && job.owner != waiter.owner
            && (!waiter.is_preemptible() || self.version() >= since::BORROWER_ORDER)
            && borrowers.exceeded_limits(self, task).is_some();
        loses_by_limit.then_some(PreemptionGround::BeyondLimit)
    }

    /// Returns the attempt as a preemption candidate if it is running, and is idle or gives way to
    /// the job `waiter`.
    pub(crate) fn victim_if(
        &self,
        attempt: AttemptRef,
        waiter: JobKey,
        gives_way: impl FnOnce(&TaskRecord, Timestamp) -> bool,
    ) -> Option<Victim> {
        let task = self.tasks.get(attempt.task)?;
        let victim = self.preemption_candidate(attempt)?;
        if gives_way(task, victim.started) {
            return Some(victim);
        }
        Some(Victim { idle_until: Some(self.reclaimable_from(task, waiter)?), ..victim })
    }

    /// The jobs that may be preempted and have a task on a node.
    pub fn preemptible_jobs(&self) -> impl Iterator<Item = &JobRecord> {
        let on_nodes = self.jobs.accounts().flat_map(|account| &account.jobs_on_nodes);
        on_nodes
            .filter_map(|job| self.jobs.get(job))
            .filter(|job| job.may_be_preempted())
            .map(|job| &job.record)
    }

    /// Requeues the attempts that may be preempted for a waiting job and have run for the minimum
    /// time. Idle attempts are first checked by their workers.
    pub(in crate::state) fn preempt_for_job(
        &mut self,
        context: &mut ApplyContext,
        waiter: JobKey,
        attempts: &[AttemptRef],
    ) -> Reply {
        context.spend_all(attempts.len())?;

        // A requeued task stays on its node until the worker reports its end, so one cache serves
        // all attempts.
        let borrowers = BorrowerCache::default();
        for attempt in attempts {
            let victim = self.victim_if(*attempt, waiter, |task, started| {
                self.preemption_ground(task, started, waiter, &borrowers).is_some()
            });
            match victim.filter(|victim| context.now >= victim.earliest()) {
                Some(Victim { idle_until: Some(_), .. }) => {
                    self.request_idle_confirmation(context, attempt.task, waiter)
                }
                Some(_) => self.request_requeue(context, attempt.task, AwaitedEnd::Requeue),
                None => {}
            }
        }
        Ok(CommandOutcome::Done)
    }

    /// Requeues attempts on a node to make room for tasks of `priority`. Skips attempts that may
    /// not (or no longer) be preempted.
    pub(in crate::state) fn preempt(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        priority: i16,
        attempts: &[AttemptRef],
    ) -> Reply {
        context.spend_all(attempts.len())?;
        for attempt in attempts {
            let may_preempt = |victim: &Victim| {
                victim.priority < priority
                    && context.now.since_ms(victim.started) >= RUN_BEFORE_PREEMPTION_MS
            };
            if self.run_on(node, *attempt).is_some()
                && self.victim(*attempt).filter(may_preempt).is_some()
            {
                self.request_requeue(context, attempt.task, AwaitedEnd::Requeue);
            }
        }
        Ok(CommandOutcome::Done)
    }
}
