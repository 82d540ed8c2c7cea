//! Splits long operations, such as deleting a large job, into steps. A *cursor* records the
//! progress of an operation that may change more records than one command is allowed to. Each step
//! is called a *slice*. The first step runs at once, and the leader proposes a `Continue` command
//! for each further step, between other commands.
//!
//! A cursor is persisted with its position, so the operation survives a change of leader. The job's
//! state decides what the operation does to a job, so a stronger request (a delete during a
//! disable) simply restarts the operation.

use super::apply_context::ApplyContext;
use crate::state::attempts::exit_conditions::FinalEnd;
use crate::state::cluster::Cluster;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::command::CursorKey;
use crate::state::records::AwaitedEnd;
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::subjects::operations::cursors::{AttemptEndCause, CursorOperation, CursorRecord};
use lote_types::model::{
    DeallocationOption, DisableTasks, JobKey, JobState, NodeKey, PoolKey, TaskKey,
};
use std::ops::Bound;

/// Maximum number of records that one step of a long operation changes. Other commands wait for one
/// or two such steps at most.
const SLICE_MAX: usize = 250;

impl Cluster {
    pub(in crate::state) fn continue_cursor(
        &mut self,
        context: &mut ApplyContext,
        key: CursorKey,
    ) -> Reply {
        if let Some(record) = self.operations.cursor(key).copied() {
            self.advance_cursor(context, record);
        }
        Ok(CommandOutcome::Continued { more: self.operations.is_unfinished(key) })
    }

    pub(in crate::state) fn start_job_cursor(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        force: bool,
    ) {
        self.advance_cursor(
            context,
            CursorRecord {
                key: CursorKey::Job(job),
                position: 0,
                work: CursorOperation::Job { force },
            },
        );
    }

    pub(in crate::state) fn start_pool_cursor(
        &mut self,
        context: &mut ApplyContext,
        pool: PoolKey,
        operation: CursorOperation,
    ) {
        self.advance_cursor(
            context,
            CursorRecord { key: CursorKey::Pool(pool), position: 0, work: operation },
        );
    }

    /// Ends or requeues the attempts that a node holds.
    pub(in crate::state) fn end_node_attempts(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        cause: AttemptEndCause,
    ) {
        let key = CursorKey::Node(node);
        let strongest = match self.operations.cursor(key).map(|cursor| cursor.work) {
            Some(CursorOperation::Node(strongest))
                if strongest.precedence() > cause.precedence() =>
            {
                strongest
            }
            _ => cause,
        };
        self.advance_cursor(
            context,
            CursorRecord { key, position: 0, work: CursorOperation::Node(strongest) },
        );
    }

    /// Runs the next step of a long operation. Persists the progress if the command reaches its
    /// limit of changed records first.
    pub(in crate::state) fn advance_cursor(
        &mut self,
        context: &mut ApplyContext,
        mut record: CursorRecord,
    ) {
        // Cap the size of the step to limit the time spent writing rows. Arrays are exempt, because
        // their new tasks have no rows.
        if record.work != CursorOperation::Array {
            context.budget = context.budget.min(SLICE_MAX);
        }

        let done = match (record.key, record.work) {
            (CursorKey::Job(job), operation) => {
                self.job_slice(context, job, operation, &mut record.position)
            }
            (CursorKey::Pool(pool), operation) => {
                self.pool_slice(context, pool, operation, &mut record.position)
            }
            (CursorKey::Node(node), CursorOperation::Node(operation)) => {
                self.end_node_runs_batch(context, node, operation, &mut record.position)
            }
            (CursorKey::PowerCut(host), CursorOperation::PowerCut(period)) => {
                self.power_cut_slice(context, host, period.since, &mut record.position)
            }
            (CursorKey::Node(_) | CursorKey::PowerCut(_), _) => true,
            (CursorKey::Deliveries(job), _) => self.notify_dependants(context, job),
            (CursorKey::Schedule(schedule), operation) => self.delete_schedule_jobs_slice(
                context,
                schedule,
                operation == CursorOperation::Discard,
                &mut record.position,
            ),
            (CursorKey::Releases(job), _) => self.release_slice(context, job),
            (CursorKey::Gates(job), _) => {
                self.recheck_gates_slice(context, job, &mut record.position)
            }
            (CursorKey::Holds(host), _) => self.release_held_slice(context, host),
            (CursorKey::Loans(job), _) => self.end_orphaned_loans_slice(context, job),
            (CursorKey::Array(job), _) => {
                self.add_array_segment(context, job, &mut record.position)
            }
        };

        if done {
            self.operations.drop_cursor(context, record.key);
            self.finish_cursor(context, record);
        } else {
            self.operations.suspend(context, record);
        }
    }

    fn finish_cursor(&mut self, context: &mut ApplyContext, record: CursorRecord) {
        match (record.key, record.work) {
            (CursorKey::Job(job), operation) => {
                if operation == (CursorOperation::Job { force: true }) {
                    self.complete_terminating(context, job);
                }
                context.jobs.insert(job);
            }
            (CursorKey::Releases(job) | CursorKey::Gates(job), _) => {
                context.jobs.insert(job);
            }
            (CursorKey::Array(job), _) => {
                self.drop_empty_last_array(context, job);
                self.notify_of_job_start(context, job);
                context.jobs.insert(job);
            }
            (CursorKey::Pool(pool), _) => {
                context.pools.insert(pool);
            }
            (
                CursorKey::Deliveries(_)
                | CursorKey::Holds(_)
                | CursorKey::Loans(_)
                | CursorKey::PowerCut(_),
                _,
            ) => {}
            (CursorKey::Schedule(schedule), _) => {
                context.schedules.insert(schedule);
            }
            (CursorKey::Node(node), CursorOperation::Node(AttemptEndCause::Gone)) => {
                self.remove_node(context, node)
            }
            (CursorKey::Node(node), _) => {
                context.nodes.insert(node);
                if let Some(record) = self.pools.node(node) {
                    context.freed.insert((node, record.record.pool));
                }
            }
        }
    }

    /// Returns up to `budget + 1` tasks of `set` whose keys follow `after`.
    pub(in crate::state) fn next_tasks(
        set: &TaskBitSet,
        after: u64,
        budget: usize,
    ) -> Vec<TaskKey> {
        set.after(TaskKey(after)).take(budget.saturating_add(1)).collect()
    }

    fn job_slice(
        &mut self,
        context: &mut ApplyContext,
        key: JobKey,
        operation: CursorOperation,
        position: &mut u64,
    ) -> bool {
        let Some(job) = self.jobs.get(&key) else { return true };
        let state = job.record.state;
        let option = job.record.disable_tasks.unwrap_or(DisableTasks::Wait);
        if matches!(state, JobState::Terminating | JobState::Deleting)
            && !self.end_preparations(context, key)
        {
            return false;
        }

        let Some(job) = self.jobs.get(&key) else { return true };
        // If release tasks are pending, the tasks are only ended now, and removed after the
        // releases have run.
        if state == JobState::Deleting
            && (operation == CursorOperation::Discard || !self.has_unfinished_chores(job))
        {
            let tasks: Vec<_> = job
                .tasks
                .iter()
                .take(context.budget.saturating_add(1))
                .map(|(_, task)| task)
                .collect();
            for task in tasks {
                if !context.spend() {
                    return false;
                }
                self.remove_task(context, task);
            }
            return self.jobs.forget_satisfied(context, key) && self.forget_chores(context, key);
        }

        for task in Self::next_tasks(&job.held, *position, context.budget) {
            if !context.spend() {
                return false;
            }
            match (state, option) {
                (JobState::Disabling, DisableTasks::Wait) => self.recall_task(context, task),
                (JobState::Disabling, DisableTasks::Requeue) => {
                    self.request_requeue(context, task, AwaitedEnd::Requeue)
                }
                (JobState::Disabling, DisableTasks::Terminate) => {
                    self.end_if_running(context, task, FinalEnd::Stopped)
                }
                (JobState::Terminating | JobState::Deleting, _) => {
                    self.end_if_running(context, task, FinalEnd::Ended);
                }
                _ => return true,
            }
            *position = task.0;
        }

        true
    }

    fn pool_slice(
        &mut self,
        context: &mut ApplyContext,
        key: PoolKey,
        operation: CursorOperation,
        position: &mut u64,
    ) -> bool {
        let Some(pool) = self.pools.get(&key) else { return true };
        let after = u32::try_from(*position).map_or(NodeKey(u32::MAX), NodeKey);
        let start = (Bound::Excluded(after), Bound::Unbounded);
        let nodes: Vec<_> =
            pool.nodes.range(start).take(context.budget.saturating_add(1)).copied().collect();

        for node in nodes {
            if !context.spend() {
                return false;
            }
            if operation == CursorOperation::PoolDelete {
                // Ignore the result: the call fails only if the node is already leaving.
                let _ = self.revoke_node(context, node, DeallocationOption::Requeue);
            } else {
                self.cancel_node_removal(context, node);
            }

            *position = u64::from(node.0);
        }
        true
    }
}
