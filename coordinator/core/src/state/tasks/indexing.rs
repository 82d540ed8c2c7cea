//! Carries each change of a task to the subjects that count tasks: its job, its node, and its
//! owner's usage.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::TaskRecord;
use crate::state::subjects::tasks::TaskChange;
use crate::state::subjects::tasks::index_entry::{TaskIndexEntry, stays_on_node};
use lote_types::model::{JobKey, NodeKey, TaskKey};

impl Cluster {
    /// Changes a task: writes its row, updates its index entries, and marks its job and node for
    /// follow-up changes (`settle`).
    pub(in crate::state) fn change_task(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        change: impl FnOnce(&mut TaskRecord),
    ) {
        let Some(change) = self.tasks.change(context, key, change) else { return };
        let TaskChange { account, job, before, after, run, became_ready, has_stored } = change;

        self.jobs.give_task_own_row(context, job, key);
        if before.dependent && !after.dependent {
            self.jobs.unwatch(job, key);
        }

        self.record_task_usage(context, run, &before, Some(&after));
        self.update_task_indexes(key, job, Some(before), Some(after));
        if became_ready && self.job(job).is_some_and(|job| job.spec.start.is_some()) {
            context.gates.insert(key);
        }

        let has_moved = (before.visible_state, before.held.is_some())
            != (after.visible_state, after.held.is_some());
        if has_moved {
            if !self.jobs.followers().is_empty()
                && let Some(task) = self.tasks.get(key)
            {
                self.notify_of_task_change(context, job, &task.id);
            }
            self.tasks.forget_idle(context, account, key);
        }
        if has_stored {
            self.tasks.forget_storing(context, account, key);
        }
        if self.tasks.is_gang(key) {
            context.gangs.insert(key);
        }

        self.mark_job_and_nodes(
            context,
            job,
            before.held.map(|(node, _)| node),
            after.held.map(|(node, _)| node),
        );
    }

    /// Updates the indexes after a task changed from `before` to `after`; `None`: the task does not
    /// exist.
    pub(in crate::state) fn update_task_indexes(
        &mut self,
        key: TaskKey,
        job: JobKey,
        before: Option<TaskIndexEntry>,
        after: Option<TaskIndexEntry>,
    ) {
        if before == after {
            return;
        }

        let stays_on_node = stays_on_node(before.as_ref(), after.as_ref());
        let held = |entry: Option<TaskIndexEntry>| entry?.held;
        let is_storing = |entry: Option<TaskIndexEntry>| entry.is_some_and(|it| it.is_storing);
        if held(before) != held(after) {
            self.update_held_amounts(key, job, before, false);
            self.update_held_amounts(key, job, after, true);
        }
        if !stays_on_node || is_storing(before) != is_storing(after) {
            self.update_task_claim(key, job, before, false);
            self.update_task_claim(key, job, after, true);
        }

        self.record_run_time(key, job, before, after);
        self.jobs.count_task(job, key, before.as_ref(), after.as_ref());
        self.pools.count_task(key, before.as_ref(), after.as_ref());
    }

    /// Marks a job, and the nodes that its task left or moved to, for follow-up changes (`settle`).
    pub(in crate::state) fn mark_job_and_nodes(
        &self,
        context: &mut ApplyContext,
        job: JobKey,
        old_node: Option<NodeKey>,
        new_node: Option<NodeKey>,
    ) {
        context.jobs.insert(job);
        context.nodes.extend(new_node);

        let Some(node) = old_node else { return };
        context.nodes.insert(node);
        if old_node != new_node
            && let Some(record) = self.pools.node(node)
        {
            context.freed.insert((node, record.record.pool));
        }
    }
}
