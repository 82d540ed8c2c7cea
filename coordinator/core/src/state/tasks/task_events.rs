//! Task events for subscribers (`task-execution.md` §17). The state neither acts on events nor
//! stores them: every coordinator produces the same events, since it applies the same log.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::events::{StateEvent, TaskEventKind, TaskKind, TaskLifecycleEvent};
use crate::state::records::{ChoreKind, ChoreRecord, TaskRecord};
use lote_types::model::{NodeKey, PoolId, TaskKey};

impl Cluster {
    /// Emits an event with the task's current record.
    pub(in crate::state) fn emit_task_event(
        &self,
        context: &mut ApplyContext,
        key: TaskKey,
        event_kind: TaskEventKind,
    ) {
        self.emit_task_event_with(context, key, event_kind, |_| ());
    }

    pub(in crate::state) fn emit_task_event_with(
        &self,
        context: &mut ApplyContext,
        key: TaskKey,
        event_kind: TaskEventKind,
        adjust: impl FnOnce(&mut TaskLifecycleEvent),
    ) {
        if !context.batch.records_task_events() {
            return;
        }

        if let Some(mut event) =
            self.tasks.get(key).and_then(|task| self.build_task_event(context, task, event_kind))
        {
            adjust(&mut event);
            context.event(StateEvent::Task(Box::new(event)));
        }
    }

    fn build_task_event(
        &self,
        context: &ApplyContext,
        task: &TaskRecord,
        event_kind: TaskEventKind,
    ) -> Option<TaskLifecycleEvent> {
        let job = self.jobs.get(&task.job)?;
        let is_manager = job.manager.is_some_and(|manager| manager.task == task.key);
        let (pool, node) = self.pool_and_node_ids(task.last_node);

        Some(TaskLifecycleEvent {
            index: context.index,
            at: context.now,
            account: task.account,
            happened: event_kind,
            kind: if is_manager { TaskKind::JobManager } else { TaskKind::User },
            job: job.record.id.clone(),
            task: task.id.clone(),
            attempt: task.attempt.0,
            slots: task.slots,
            pool,
            node,
            instances: self.instances(task.key),
            max_retry_count: task.constraints.max_retry_count,
            retry_count: task.retry_count,
            requeue_count: task.requeue_count,
            started: task.started,
            ended: task.ended,
            exit_code: task.exit_code,
            failure: task.failure.as_deref().cloned(),
        })
    }

    fn pool_and_node_ids(&self, node: Option<NodeKey>) -> (Option<PoolId>, Option<String>) {
        let node = node.and_then(|node| self.node(node));
        let pool = node.and_then(|node| self.pool(node.pool)).map(|pool| pool.id.clone());
        (pool, node.map(|node| node.id.clone()))
    }

    /// Emits an event for a job preparation or release task.
    pub(in crate::state) fn emit_chore_event(
        &self,
        context: &mut ApplyContext,
        chore: &ChoreRecord,
        event_kind: TaskEventKind,
    ) {
        if !context.batch.records_task_events() {
            return;
        }

        let Some(job) = self.jobs.get(&chore.job) else { return };
        let (kind, task, max_retry_count) = match chore.kind {
            ChoreKind::Preparation => {
                let task = job.record.spec.preparation.as_deref();
                let retries = task.map_or(0, |task| task.constraints.max_retry_count);
                (TaskKind::JobPreparation, task.map(|task| &task.spec.id), retries)
            }
            ChoreKind::Release => (
                TaskKind::JobRelease,
                job.record.spec.release.as_deref().map(|task| &task.spec.id),
                0,
            ),
        };
        let Some(task) = task else { return };

        context.event(StateEvent::Task(Box::new(TaskLifecycleEvent {
            index: context.index,
            at: context.now,
            account: chore.account,
            happened: event_kind,
            kind,
            job: job.record.id.clone(),
            task: task.clone(),
            attempt: chore.attempt.0,
            slots: 0,
            pool: Some(chore.pool.clone()),
            node: Some(chore.node_id.clone()),
            instances: None,
            max_retry_count,
            retry_count: chore.retry_count,
            requeue_count: 0,
            started: chore.started,
            ended: chore.ended,
            exit_code: chore.exit_code,
            failure: chore.failure.as_deref().cloned(),
        })));
    }
}
