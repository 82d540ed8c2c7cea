//! A task that writes in a real folder never runs twice at once (`task-execution.md` §15.2).
//!
//! The cluster can refuse the results of an outdated attempt, but not its writes to a shared file
//! system. So a lost host keeps such a run, and its node stays. The run is an *awaited copy* until
//! one of these shows that it is dead:
//!
//! | event | handled by |
//! | --- | --- |
//! | the host returns | its inventory or its new boot id, as for any host |
//! | the time limit has passed | the leader, with [`Cluster::runs_to_give_up`] |
//! | an operator removes the host by force or deletes its pool | the same |
//! | the task will not run again | the same |
//! | the owner says so | [`Cluster::give_up_runs`] |
//! | the cluster forgets a temporary host | its keeper, which has ended the copy by then |
//!
//! A task that ends instead, because it is cancelled or must not restart, may leave its copy
//! behind. A retry asks [`Cluster::host_with_abandoned_copy`] first, so the removal of that host
//! waits.

use super::{LatestRun, RunRecordKind};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::{AwaitedEnd, HostRecord, HostState, JobRecord, TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::since;
use crate::state::subjects::hosts::temporary::LOST_WORKER_KEPT_MS;
use lote_types::model::{
    AttemptRef, CutOffBounds, HostKey, JobState, NodeKey, PoolKey, PoolState, RestartCause,
    TASK_HOOK_TIMEOUT_MS, TaskKey, Timestamp,
};
use lote_types::protocol::session::lost_after_ms;
use lote_types::spec::slurm;

/// How long a cut-off task may take to exit after its time limit: the default grace period.
const OVERTIME_MS: u64 = 5_000;
/// How long a temporary worker keeps such tasks without a lease. The rest of the time until the
/// cluster forgets it allows for clocks of different speeds.
const TEMPORARY_WITHOUT_LEASE_MS: u64 = LOST_WORKER_KEPT_MS / 6 * 5;
/// A host is lost after its pool's waiting time, which starts over under each new leader. This
/// allows for those extensions.
const LOSS_DELAY_MARGIN_MS: u64 = 3_600_000;

/// Whether two copies of a task of this job could write the same files.
fn must_not_overlap(job: &JobRecord) -> bool {
    let spec = &job.spec;
    // Jobs from before version 19 lack `may_overlap`, so their other members have to tell.
    let has_no_real_folder =
        spec.snapshot.is_some() || spec.stored.is_some() || spec.remotes.is_some();

    spec.faults.outlives_lease && !spec.faults.may_overlap && !has_no_real_folder
}

fn overtime_ms(job: &JobRecord) -> u64 {
    if job.spec.slurm.is_some() { slurm::GRACE_MS } else { OVERTIME_MS }
}

impl Cluster {
    /// Whether a task of this job starts again only when its first copy is known to be dead.
    fn has_one_copy(&self, job: &JobRecord) -> bool {
        self.version() >= since::AWAITED_COPIES
            && must_not_overlap(job)
            && !job.spec.faults.runs_once
    }

    /// When the keeper on `node` must end the task if it has no lease; `None` if the cluster does
    /// not rely on that.
    pub(crate) fn cut_off_bounds(&self, task: &TaskRecord, node: NodeKey) -> Option<CutOffBounds> {
        let job = self.job(task.job).filter(|job| self.has_one_copy(job))?;
        let is_temporary = self.temporary_host(self.node(node)?.host).is_some();

        Some(CutOffBounds {
            overtime_ms: overtime_ms(job),
            without_lease_ms: is_temporary.then_some(TEMPORARY_WITHOUT_LEASE_MS),
        })
    }

    /// The task itself, or the task of a subtask.
    fn task_of_run(&self, key: TaskKey) -> Option<&TaskRecord> {
        self.tasks.get(self.tasks.subtask(key).map_or(key, |subtask| subtask.task))
    }

    /// Whether `node` keeps the run of this task or subtask when its host is lost.
    pub(in crate::state) fn is_copy_awaited(&self, key: TaskKey, node: NodeKey) -> bool {
        let Some(task) = self.task_of_run(key) else { return false };
        let Some(job) = self.job(task.job).filter(|job| self.has_one_copy(job)) else {
            return false;
        };

        // A warm task may be doing the work of others, which runs again even if it was cancelled.
        let has_open_work =
            !matches!(task.place, TaskPlace::Completed { .. }) || self.is_warm(task.attempt_ref());
        let may_run_again = has_open_work
            && matches!(job.state, JobState::Active | JobState::Disabling | JobState::Disabled);
        // Only a task's own command starts the user's programs. On the primary node they are its
        // children, and not those of subtask 0.
        let may_be_writing = self.latest_run(key).is_some_and(|run| run.is_held)
            && !matches!(task.place, TaskPlace::Coordinating { launched: false, .. })
            && self.tasks.subtask(key).is_none_or(|subtask| subtask.number > 0);

        may_run_again
            && may_be_writing
            && self.outlives_lease(key, node)
            && self
                .node(node)
                .is_some_and(|node| self.is_member(node.host) && !self.is_pool_deleted(node.pool))
    }

    /// The silent host on which the last attempt of this ended task may still be writing.
    pub fn host_with_abandoned_copy(&self, task: &TaskRecord) -> Option<&HostRecord> {
        let job = self.job(task.job).filter(|job| must_not_overlap(job))?;
        let host = self.host_of_node(task.last_node?)?;
        if task.exit_code.is_some() || host.state == HostState::Joined {
            return None;
        }

        // A task that was being requeued, as during a removal, is not completed with its job.
        let ended = task.ended.or(job.takes_tasks().is_err().then_some(task.state_changed))?;

        // The record does not say whether the host confirmed the end. It did if it answered for
        // long afterwards.
        let pool = self.pool_by_id(job.account, &job.spec.pool);
        let wait_ms = pool.map_or(0, |pool| pool.spec.rules.wait_ms());
        let was_confirmed = ended.plus_ms(wait_ms + LOSS_DELAY_MARGIN_MS) < host.changed;

        (!was_confirmed && self.is_member(host.key)).then_some(host)
    }

    /// Keeps a lost host in the cluster if this task, whose run there is about to be closed, may
    /// leave its copy behind.
    pub(super) fn keep_host_of_abandoned_copy(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(run) = self.latest_run(key) else { return };
        let Some(node) = run.node.and_then(|node| self.node(node)) else { return };

        // An awaited copy is given up only when it is known to be dead.
        let is_abandoned = self.version() >= since::AWAITED_COPIES
            && self.job(run.job).is_some_and(must_not_overlap)
            && self.outlives_lease(key, node.key)
            && !self.is_awaited(&run);
        if is_abandoned {
            self.hosts.delay_removal(context, node.host);
        }
    }

    /// Whether a node of a lost host must not be removed, because it may still have runs.
    pub(crate) fn keeps_runs(&self, node: NodeKey) -> bool {
        let may_have_abandoned_copy = self.node(node).is_some_and(|node| {
            self.leaves_on_return(node.host) && !self.is_pool_deleted(node.pool)
        });
        self.version() >= since::AWAITED_COPIES
            && (self.attempts_on(node).next().is_some() || may_have_abandoned_copy)
    }

    /// A host that is removed without force stays a member until its tasks have ended.
    fn is_member(&self, host: HostKey) -> bool {
        self.host(host).is_some_and(|host| self.member(&host.peer).is_some())
    }

    fn is_pool_deleted(&self, pool: PoolKey) -> bool {
        self.pool(pool).is_none_or(|pool| pool.state == PoolState::Deleting)
    }

    fn runs_on_host(&self, host: HostKey) -> impl Iterator<Item = LatestRun> {
        self.nodes_on_host(host).flat_map(|node| self.attempts_on(node.key))
    }

    fn is_awaited(&self, run: &LatestRun) -> bool {
        run.node.is_some_and(|node| self.is_copy_awaited(run.attempt.task, node))
    }

    /// The runs on silent and lost hosts that keep their tasks from starting again.
    pub fn awaited_copies(&self) -> impl Iterator<Item = (&HostRecord, LatestRun)> {
        let silent = self.hosts().filter(|host| host.state != HostState::Joined);
        silent.flat_map(|host| {
            let awaited = self.runs_on_host(host.key).filter(|run| self.is_awaited(run));
            awaited.map(move |run| (host, run))
        })
    }

    /// The runs that lost hosts have kept, and that need not be awaited any longer.
    pub(crate) fn runs_to_give_up(&self, now: Timestamp) -> impl Iterator<Item = AttemptRef> {
        // A wrong step of the clock must not pass for the end of a time limit.
        let now = Timestamp(now.0.saturating_sub(self.unconfirmed_steps_ms()));
        let has_rule = self.version() >= since::AWAITED_COPIES;

        let lost = self.hosts().filter(move |host| has_rule && host.state == HostState::Lost);
        lost.flat_map(move |host| {
            let is_over = move |run: &LatestRun| {
                !self.is_awaited(run) || self.dead_by(run, host).is_some_and(|at| at <= now)
            };
            self.runs_on_host(host.key).filter(is_over).map(|run| run.attempt)
        })
    }

    /// When the keeper of a lost host has certainly ended the run at its time limit.
    fn dead_by(&self, run: &LatestRun, host: &HostRecord) -> Option<Timestamp> {
        let task = self.task_of_run(run.attempt.task)?;
        let first_part = self.subtasks_of(task.key).next();
        let subtask = self.tasks.subtask(run.attempt.task);

        // A keeper starts nothing without a lease, so a start that was not reported came before the
        // host was lost.
        let (sent, started_by) = match (subtask.or(first_part), task.place) {
            (Some(part), _) => (part.given, host.changed),
            (None, TaskPlace::Running { .. }) => (task.state_changed, task.state_changed),
            (None, TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, .. }) => {
                (at, host.changed)
            }
            (None, _) => return None,
        };

        // The host may have missed a later change of the limit.
        if task.version.modified > sent {
            return None;
        }

        let prolog_ms = if subtask.is_some() { TASK_HOOK_TIMEOUT_MS } else { 0 };
        let overtime_ms = overtime_ms(self.job(task.job)?);
        let lifetime_ms = task.time_limit_ms()?.saturating_add(prolog_ms + overtime_ms);
        // The keeper's clock gets the same margin as for a lease.
        Some(started_by.plus_ms(lost_after_ms(lifetime_ms)))
    }

    /// Treats runs as dead although their hosts have not confirmed that. Skips a run whose host has
    /// returned.
    pub(in crate::state) fn give_up_runs(
        &mut self,
        context: &mut ApplyContext,
        attempts: &[AttemptRef],
    ) -> Reply {
        context.spend_all(attempts.len())?;

        for attempt in attempts {
            let Some(run) = self.run(*attempt).filter(|run| run.is_held) else { continue };
            let host = run.node.and_then(|node| self.host(self.node(node)?.host));
            if run.kind != RunRecordKind::Chore
                && host.is_some_and(|host| host.state != HostState::Joined)
            {
                self.end_lost_run(context, attempt.task);
            }
        }

        Ok(CommandOutcome::Done)
    }

    /// Ends the attempt of a multi-node task on its other machines, so that they are free while it
    /// waits for the copy `key` on a lost one. No-op for other tasks.
    pub(super) fn free_other_machines(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.task_of_run(key).map(|task| task.key) else { return };
        if !self.tasks.is_gang(task) {
            return;
        }

        self.record_gang_loss(context, task, RestartCause::HostLost);
        self.request_requeue(context, task, AwaitedEnd::Recover);
        context.gangs.insert(task);

        // The subtasks usually end once the primary node has confirmed the task's end.
        if key == task {
            let subtasks: Vec<TaskKey> = self.subtasks_of(task).map(|part| part.key).collect();
            for subtask in subtasks {
                self.end_subtask(context, subtask);
            }
        }
    }
}
