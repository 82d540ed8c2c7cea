//! Ends the runs of a node that leaves, fails, restarts or is lost (`task-execution.md` §14, §15).

use crate::state::cluster::Cluster;
use crate::state::cursors::NodeWork;
use crate::state::records::{ChoreKind, Ending, PastOutcome, SubtaskPlace, TaskPlace};
use crate::state::step::Step;
use crate::state::version::ClusterVersion;
use lote_types::model::{DeallocationOption, NodeKey, RestartCause, TaskKey};

/// The effect of a node change on the node's runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// The node stays after all, and its runs continue.
    Unchanged,
    /// A user requested the node change, and this option decides what happens to the runs.
    Chosen(DeallocationOption),
    /// The node cannot work. It must end the runs, and their tasks run elsewhere.
    Recover,
    /// The runs have certainly stopped. `asked`: a user's action stopped them. `late`: a result may
    /// still arrive.
    Dead { asked: bool, late: bool, cause: RestartCause },
}

impl Fate {
    /// Decides what happens to a node's runs. `leaving` is the deallocation option, if the node was
    /// asked to leave.
    fn of(work: NodeWork, leaving: Option<DeallocationOption>) -> Fate {
        match work {
            NodeWork::Leaving => leaving.map_or(Fate::Unchanged, Fate::Chosen),
            NodeWork::Unscheduled(option) => Fate::Chosen(option),
            NodeWork::Unusable => Fate::Recover,
            NodeWork::Lost | NodeWork::Expired => {
                Fate::Dead { asked: false, late: true, cause: RestartCause::HostLost }
            }
            NodeWork::Rebooted => {
                Fate::Dead { asked: false, late: false, cause: RestartCause::HostRestarted }
            }
            NodeWork::Gone => Fate::Dead {
                asked: leaving == Some(DeallocationOption::Requeue),
                late: false,
                cause: RestartCause::NodeTakenOut,
            },
        }
    }

    /// Whether the runs stop now; otherwise they may finish.
    fn interrupts(self) -> bool {
        match self {
            Fate::Unchanged => false,
            Fate::Chosen(option) => {
                matches!(option, DeallocationOption::Requeue | DeallocationOption::Terminate)
            }
            Fate::Recover | Fate::Dead { .. } => true,
        }
    }
}

impl Cluster {
    /// Ends a node's next batch of runs, after the task at `position`. Returns false if the command
    /// reached its record limit.
    pub(in crate::state) fn node_slice(
        &mut self,
        step: &mut Step,
        key: NodeKey,
        work: NodeWork,
        position: &mut u64,
    ) -> bool {
        let Some(node) = self.nodes.get(key) else { return true };
        let fate = Fate::of(work, node.asked());

        // Keep preparation and release tasks running if the node only has scheduling disabled.
        let ends_chores = fate.interrupts() && !matches!(work, NodeWork::Unscheduled(_));
        if ends_chores && !self.end_chores_of(step, key, work) {
            return false;
        }
        self.end_subtasks_of(step, key, work, fate);

        let Some(node) = self.nodes.get(key) else { return true };
        for task in Self::next_of(&node.held, *position, step.budget) {
            if !step.spend() {
                return false;
            }

            match fate {
                _ if work == NodeWork::Expired && self.outlives_lease(task, key) => {}
                Fate::Unchanged => return true,
                Fate::Chosen(option) => self.end_by_option(step, task, option),
                Fate::Recover => self.want_back(step, task, Ending::Recover),
                Fate::Dead { asked, late, cause } => {
                    self.attempt_is_dead(step, task, asked, late, cause)
                }
            }

            *position = task.0;
        }

        true
    }

    /// Ends the unfinished preparation and release tasks on a node that is leaving, unusable, lost
    /// or rebooted. Returns false if the command reached its limit of changed records.
    fn end_chores_of(&mut self, step: &mut Step, node: NodeKey, work: NodeWork) -> bool {
        let Some(open) = self.nodes.get(node).map(|node| &node.open_chores) else { return true };
        let open: Vec<TaskKey> = open.iter().take(step.budget.saturating_add(1)).copied().collect();
        for key in open {
            if !step.spend() {
                return false;
            }

            let Some(chore) = self.chores.get(&key) else { continue };
            let job = chore.job;
            let kind = chore.kind;
            if work == NodeWork::Leaving && self.waits_for_reboot(key) {
                continue;
            }

            self.chore_gone(step, key);
            if work == NodeWork::Rebooted && kind == ChoreKind::Release {
                self.give_chore(step, job, node, kind);
            }
        }

        true
    }

    /// Ends the subtasks on a node, and takes their multi-node tasks back from the other nodes.
    /// Skips a task whose primary is this node: the node holds that task itself.
    fn end_subtasks_of(&mut self, step: &mut Step, node: NodeKey, work: NodeWork, fate: Fate) {
        let Some(subtasks) = self.nodes.get(node).map(|node| node.subtasks.clone()) else { return };
        for key in subtasks {
            let Some(subtask) = self.subtasks.get(&key) else { continue };
            let task = subtask.task;
            let is_primary = subtask.number == 0;
            if work == NodeWork::Expired && self.outlives_lease(task, node) {
                continue;
            }

            let is_live = !matches!(subtask.place, SubtaskPlace::Ending | SubtaskPlace::Ended);
            if let Fate::Dead { cause, .. } = fate {
                self.note_subtask_end(step, key, Some(cause));
                self.close_subtask(step, key, SubtaskPlace::Ended, None);
            }

            if !is_live || is_primary {
                continue;
            }
            match fate {
                Fate::Unchanged => {}
                Fate::Chosen(option) => self.end_by_option(step, task, option),
                Fate::Dead { asked: true, .. } => self.want_back(step, task, Ending::Requeue),
                Fate::Dead { asked: false, .. } | Fate::Recover => {
                    self.want_back(step, task, Ending::Recover)
                }
            }
        }
    }

    /// Handles an attempt that has certainly stopped: requeues the task or, if it was terminated,
    /// treats its end as confirmed. [`Fate::Dead`] explains `asked` and `late`.
    fn attempt_is_dead(
        &mut self,
        step: &mut Step,
        key: TaskKey,
        asked: bool,
        late: bool,
        cause: RestartCause,
    ) {
        let Some(task) = self.tasks.get(key) else { return };
        if task.ending == Some(Ending::Closed) {
            self.change_task(step, key, |task| task.ending = None);
            return;
        }

        let running =
            matches!(task.place, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. });
        // Accept no late result from a multi-node task: the result is not valid without the task's
        // other nodes.
        let late = late && !self.gangs.contains_key(&key);
        let requeued =
            running && (asked || matches!(task.ending, Some(Ending::Requeue | Ending::Again)));

        if let Some(node) = task.held_by() {
            // Fail a run-once task even if it was never reported as started: the report may have
            // been lost with the host.
            if self.runs_once(task) {
                return self.fail_interrupted(step, key, None, step.now, cause);
            }

            let outcome = match asked {
                _ if self.version() >= ClusterVersion::V11 => PastOutcome::Interrupted(cause),
                true => PastOutcome::Killed,
                false => PastOutcome::HostLost,
            };
            self.note_past(step, key, node, None, step.now, outcome);
        }

        self.give_back(step, key, None, requeued, |task| {
            task.ending = late.then_some(Ending::Lost)
        });
    }
}
