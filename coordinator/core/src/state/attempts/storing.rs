//! Tasks that give up their slots while they store their results, so that the next command can
//! already run (`task-execution.md` §7).
//!
//! The leader only permits this; the worker decides, and reports it before it starts another
//! attempt in those slots. The task stays `Running`, so fencing, retries, dependencies, drains and
//! `maxParallelTasks` treat it as before. But it holds no slots, cores, memory or GPUs, and its
//! owner is no longer charged for them.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::records::{AwaitedEnd, TaskPlace, TaskRecord};
use crate::state::reply::{CommandOutcome, Reply};
use crate::state::stored_formats::protocols::STORING_PROTOCOL;
use crate::state::stored_formats::since;
use crate::state::subjects::tasks::TaskChange;
use lote_types::model::{AttemptRef, NodeKey, TaskKey, Timestamp};

impl Cluster {
    /// Whether the task's latest attempt has given up its slots, and only stores its results.
    pub fn is_storing(&self, task: TaskKey) -> bool {
        self.tasks.storing_attempt(task).is_some()
    }

    /// Whether the task is shown as storing. One that was cancelled or given up since is not.
    pub fn only_stores(&self, task: &TaskRecord) -> bool {
        matches!(task.place, TaskPlace::Running { .. }) && self.is_storing(task.key)
    }

    /// Whether the task's attempt on this node may give up its slots while it stores its results.
    pub(crate) fn may_free_slots(&self, task: &TaskRecord, node: NodeKey) -> bool {
        self.version() >= since::STORING_WITHOUT_SLOTS
            && self.can_store_without_slots(task)
            && !self.is_last_of_job(task)
            && self.node(node).is_some_and(|node| self.host_speaks(node.host, STORING_PROTOCOL))
    }

    /// A node or a GPU may serve as a queue in which each job reads the results of the previous
    /// one, without a dependency. So the next job must not get the resources of a job's last task.
    fn is_last_of_job(&self, task: &TaskRecord) -> bool {
        self.jobs.get(&task.job).is_some_and(|job| job.ready.values().all(TaskBitSet::is_empty))
    }

    /// Only a stored job's results are sure to be in the task's own folder. Azure's output files
    /// may be in a shared one, where the next task would overwrite them.
    fn can_store_without_slots(&self, task: &TaskRecord) -> bool {
        let is_suitable_job = self.jobs.get(&task.job).is_some_and(|job| {
            job.record.spec.stored.is_some() && !job.node_requirements(task).is_alone
        });
        is_suitable_job && !self.tasks.is_gang(task.key)
    }

    pub(in crate::state) fn begin_storing(
        &mut self,
        context: &mut ApplyContext,
        node: NodeKey,
        attempt: AttemptRef,
        started: Timestamp,
    ) -> Reply {
        let key = attempt.task;
        let task = self.run_on(node, attempt).and_then(|_| self.tasks.get(key));
        let Some(task) = task.filter(|task| self.can_store_without_slots(task)) else {
            return Ok(CommandOutcome::Done);
        };

        match (task.place, task.ending) {
            (TaskPlace::Running { .. }, _) => {}
            // The report of the start is still on its way, or was lost with a leader. Other
            // attempts may fill the node by now, but this one needs no slot.
            (
                TaskPlace::Assigned { at, .. } | TaskPlace::Preparing { at, launched: true, .. },
                None | Some(AwaitedEnd::Recall),
            ) => self.attempt_started(context, key, node, at, Some(started)),
            _ => return Ok(CommandOutcome::Done),
        }

        self.free_slots(context, node, key);
        Ok(CommandOutcome::Done)
    }

    fn free_slots(&mut self, context: &mut ApplyContext, node: NodeKey, key: TaskKey) {
        let Some(change) = self.tasks.begin_storing(context, key) else { return };
        let TaskChange { account, job, before, after, run, .. } = change;

        self.record_task_usage(context, run, &before, Some(&after));
        self.update_task_indexes(key, job, Some(before), Some(after));
        self.tasks.forget_idle(context, account, key);
        // To the scheduler, the task has left its node.
        self.mark_job_and_nodes(context, job, Some(node), None);
    }
}

#[cfg(test)]
mod tests;
