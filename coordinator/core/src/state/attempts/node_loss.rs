//! Ends the runs of a node that leaves, fails, restarts or is lost (`task-execution.md` §14, §15).

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::{AwaitedEnd, ChoreKind, PastOutcome, SubtaskPlace, TaskPlace};
use crate::state::stored_formats::since;
use crate::state::subjects::operations::cursors::AttemptEndCause;
use lote_types::model::{DeallocationOption, NodeKey, RestartCause, TaskKey};

/// The effect of a node change on the node's runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunDisposition {
    /// The node stays after all, and its runs continue.
    Unchanged,
    /// A user requested the node change, and this option decides what happens to the runs.
    ByOption(DeallocationOption),
    /// The node cannot work. It must end the runs, and their tasks run elsewhere.
    Recover,
    /// The runs have certainly stopped. `by_user`: a user's action stopped them.
    /// `accepts_late_result`: a result may still arrive.
    Dead { by_user: bool, accepts_late_result: bool, cause: RestartCause },
}

impl RunDisposition {
    const LOST: RunDisposition = RunDisposition::Dead {
        by_user: false,
        accepts_late_result: true,
        cause: RestartCause::HostLost,
    };

    /// Decides what happens to a node's runs. `leaving` is the deallocation option, if the node was
    /// asked to leave.
    fn for_work(work: AttemptEndCause, leaving: Option<DeallocationOption>) -> RunDisposition {
        match work {
            AttemptEndCause::Leaving => {
                leaving.map_or(RunDisposition::Unchanged, RunDisposition::ByOption)
            }
            AttemptEndCause::Unscheduled(option) => RunDisposition::ByOption(option),
            AttemptEndCause::Unusable => RunDisposition::Recover,
            AttemptEndCause::Lost | AttemptEndCause::Expired => RunDisposition::LOST,
            AttemptEndCause::Rebooted => RunDisposition::Dead {
                by_user: false,
                accepts_late_result: false,
                cause: RestartCause::HostRestarted,
            },
            AttemptEndCause::Gone => RunDisposition::Dead {
                by_user: leaving == Some(DeallocationOption::Requeue),
                accepts_late_result: false,
                cause: RestartCause::NodeTakenOut,
            },
        }
    }

    /// Whether the runs stop now; otherwise they may finish.
    fn interrupts(self) -> bool {
        match self {
            RunDisposition::Unchanged => false,
            RunDisposition::ByOption(option) => {
                matches!(option, DeallocationOption::Requeue | DeallocationOption::Terminate)
            }
            RunDisposition::Recover | RunDisposition::Dead { .. } => true,
        }
    }
}

impl Cluster {
    /// Ends a node's next batch of runs, after the task at `position`. Returns false if the command
    /// reached its record limit.
    pub(in crate::state) fn end_node_runs_batch(
        &mut self,
        context: &mut ApplyContext,
        key: NodeKey,
        work: AttemptEndCause,
        position: &mut u64,
    ) -> bool {
        let Some(node) = self.pools.node(key) else { return true };
        let disposition = RunDisposition::for_work(work, node.requested_deallocation());

        // Keep preparation and release tasks running if the node only has scheduling disabled.
        let ends_chores =
            disposition.interrupts() && !matches!(work, AttemptEndCause::Unscheduled(_));
        if ends_chores && !self.end_chores_on_node(context, key, work) {
            return false;
        }
        self.end_subtasks_on_node(context, key, work, disposition);

        let Some(node) = self.pools.node(key) else { return true };
        for task in Self::next_tasks(&node.held, *position, context.budget) {
            if !context.spend() {
                return false;
            }

            match disposition {
                _ if work == AttemptEndCause::Expired && self.outlives_lease(task, key) => {}
                _ if work == AttemptEndCause::Lost && self.is_copy_awaited(task, key) => {
                    self.free_other_machines(context, task)
                }
                RunDisposition::Unchanged => return true,
                RunDisposition::ByOption(option) => self.end_by_option(context, task, option),
                RunDisposition::Recover => self.request_requeue(context, task, AwaitedEnd::Recover),
                RunDisposition::Dead { by_user, accepts_late_result, cause } => {
                    self.handle_dead_attempt(context, task, by_user, accepts_late_result, cause)
                }
            }

            *position = task.0;
        }

        true
    }

    /// Ends the unfinished preparation and release tasks on a node that is leaving, unusable, lost
    /// or rebooted. Returns false if the command reached its limit of changed records.
    fn end_chores_on_node(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        work: AttemptEndCause,
    ) -> bool {
        let Some(open) = self.pools.node(node).map(|node| &node.open_chores) else { return true };
        let open: Vec<TaskKey> =
            open.iter().take(context.budget.saturating_add(1)).copied().collect();
        for key in open {
            if !context.spend() {
                return false;
            }

            let Some(chore) = self.tasks.chore(key) else { continue };
            let job = chore.job;
            let kind = chore.kind;
            if work == AttemptEndCause::Leaving && self.waits_for_reboot(key) {
                continue;
            }

            self.chore_gone(context, key);
            if work == AttemptEndCause::Rebooted && kind == ChoreKind::Release {
                self.launch_chore(context, job, node, kind);
            }
        }

        true
    }

    /// Ends the subtasks on a node, and takes their multi-node tasks back from the other nodes.
    /// Skips a task whose primary is this node: the node holds that task itself.
    fn end_subtasks_on_node(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        work: AttemptEndCause,
        disposition: RunDisposition,
    ) {
        let Some(subtasks) = self.pools.node(node).map(|node| node.subtasks.clone()) else {
            return;
        };
        for key in subtasks {
            if work == AttemptEndCause::Lost && self.is_copy_awaited(key, node) {
                self.free_other_machines(context, key);
            } else if work != AttemptEndCause::Expired || !self.outlives_lease(key, node) {
                self.dispose_of_subtask(context, key, disposition);
            }
        }
    }

    fn dispose_of_subtask(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        disposition: RunDisposition,
    ) {
        let Some(subtask) = self.tasks.subtask(key) else { return };
        let task = subtask.task;
        let is_primary = subtask.number == 0;

        let is_live = !matches!(subtask.place, SubtaskPlace::Ending | SubtaskPlace::Ended);
        if let RunDisposition::Dead { cause, .. } = disposition {
            self.record_subtask_end(context, key, Some(cause));
            self.close_subtask(context, key, SubtaskPlace::Ended, None);
        }

        if !is_live || is_primary {
            return;
        }
        match disposition {
            RunDisposition::Unchanged => {}
            RunDisposition::ByOption(option) => self.end_by_option(context, task, option),
            RunDisposition::Dead { by_user: true, .. } => {
                self.request_requeue(context, task, AwaitedEnd::Requeue)
            }
            RunDisposition::Dead { by_user: false, .. } | RunDisposition::Recover => {
                self.request_requeue(context, task, AwaitedEnd::Recover)
            }
        }
    }

    /// Ends the run of one task or subtask as the loss of its host would.
    pub(super) fn end_lost_run(&mut self, context: &mut ApplyContext, key: TaskKey) {
        if self.tasks.subtask(key).is_some() {
            return self.dispose_of_subtask(context, key, RunDisposition::LOST);
        }

        // Subtask 0 is on the same node, which could not confirm its end either.
        let on_same_node = self.subtasks_of(key).next().filter(|subtask| subtask.is_open());
        if let Some(subtask) = on_same_node.map(|subtask| subtask.key) {
            self.dispose_of_subtask(context, subtask, RunDisposition::LOST);
        }
        self.handle_dead_attempt(context, key, false, true, RestartCause::HostLost);
    }

    /// Handles an attempt that has certainly stopped: requeues the task or, if it was terminated,
    /// treats its end as confirmed. [`RunDisposition::Dead`] explains `by_user` and
    /// `accepts_late_result`.
    fn handle_dead_attempt(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        by_user: bool,
        accepts_late_result: bool,
        cause: RestartCause,
    ) {
        if cause == RestartCause::HostLost {
            self.keep_host_of_abandoned_copy(context, key);
        }

        let Some(task) = self.tasks.get(key) else { return };
        if task.ending == Some(AwaitedEnd::Closed) {
            self.change_task(context, key, |task| task.ending = None);
            return;
        }

        let is_running =
            matches!(task.place, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. });
        // Accept no late result from a multi-node task: the result is not valid without the task's
        // other nodes.
        let accepts_late_result = accepts_late_result && !self.tasks.is_gang(key);
        let requeued = is_running
            && (by_user || matches!(task.ending, Some(AwaitedEnd::Requeue | AwaitedEnd::Again)));

        if let Some(node) = task.held_by() {
            // Fail a run-once task even if it was never reported as started: the report may have
            // been lost with the host.
            if self.runs_once(task) {
                return self.fail_interrupted(context, key, None, context.now, cause);
            }

            let outcome = if self.version() >= since::RESTART_CAUSES {
                PastOutcome::Interrupted(cause)
            } else if by_user {
                PastOutcome::Killed
            } else {
                PastOutcome::HostLost
            };
            self.record_past_attempt(context, key, node, None, context.now, outcome);
        }

        self.requeue_attempt(context, key, None, requeued, |task| {
            task.ending = accepts_late_result.then_some(AwaitedEnd::Lost)
        });
    }
}
