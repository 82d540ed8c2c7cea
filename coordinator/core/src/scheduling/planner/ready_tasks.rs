//! Walks the ready tasks of jobs during one plan, oldest first.

use crate::state::planner_view::WaitingTask;
use crate::state::query::ReadyPool;
use crate::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskKey};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;

/// Maximum number of tasks of one job that a plan skips one by one, because they need more than the
/// job's other tasks.
const SKIPPED_MAX: usize = 64;

/// Ready tasks of one job that need the same number of slots, or its multi-node tasks.
struct ReadyTaskQueue<'a>(Peekable<Box<dyn Iterator<Item = TaskKey> + 'a>>);

impl<'a> ReadyTaskQueue<'a> {
    fn new(tasks: impl Iterator<Item = TaskKey> + 'a) -> ReadyTaskQueue<'a> {
        ReadyTaskQueue((Box::new(tasks) as Box<dyn Iterator<Item = TaskKey>>).peekable())
    }
}

struct JobTaskQueues<'a> {
    queues: Vec<ReadyTaskQueue<'a>>,
    skipped: usize,
}

/// The tasks that this plan has started, or that the dispatcher has proposed.
#[derive(Default)]
struct StartedTasks {
    tasks: BTreeSet<TaskKey>,
    counts: BTreeMap<JobKey, u64>,
}

impl StartedTasks {
    /// Returns the first task in `queue` that can be assigned.
    fn first_assignable(&self, cluster: &Cluster, queue: &mut ReadyTaskQueue) -> Option<TaskKey> {
        // A multi-node task waits until its previous attempt has ended on all nodes.
        while queue
            .0
            .next_if(|task| self.tasks.contains(task) || cluster.open_subtask(*task).is_some())
            .is_some()
        {}
        queue.0.peek().copied()
    }

    fn is_at_parallel_limit(&self, view: &ReadyPool, job: JobKey) -> bool {
        self.counts.get(&job).copied().unwrap_or(0) >= view.parallel_left(job)
    }
}

#[derive(Default)]
pub(super) struct ReadyTasks<'a> {
    jobs: BTreeMap<JobKey, JobTaskQueues<'a>>,
    started: StartedTasks,
}

impl<'a> ReadyTasks<'a> {
    /// The job's oldest task that this plan has neither started nor skipped.
    pub fn next(
        &mut self,
        cluster: &Cluster,
        view: &ReadyPool<'a>,
        job: JobKey,
    ) -> Option<WaitingTask<'a>> {
        if self.started.is_at_parallel_limit(view, job) {
            return None;
        }

        let tasks = self.jobs.entry(job).or_insert_with(|| {
            let mut queues: Vec<_> =
                view.tasks(job).map(|(_, tasks)| ReadyTaskQueue::new(tasks.iter())).collect();
            queues.extend(
                view.manager(job).map(|(task, _)| ReadyTaskQueue::new(std::iter::once(task))),
            );
            if view.gangs(job).next().is_some() {
                queues.push(ReadyTaskQueue::new(view.gangs(job)));
            }
            JobTaskQueues { queues, skipped: 0 }
        });

        let oldest = tasks
            .queues
            .iter_mut()
            .filter_map(|queue| self.started.first_assignable(cluster, queue))
            .min()?;
        view.waiting_task(oldest)
    }

    pub fn record_start(&mut self, task: &TaskRecord) {
        self.started.tasks.insert(task.key);
        *self.started.counts.entry(task.job).or_default() += 1;
    }

    /// Whether this plan starts the task, or the dispatcher has proposed to.
    pub fn is_started(&self, task: TaskKey) -> bool {
        self.started.tasks.contains(&task)
    }

    /// Removes and returns the job's task queue that begins with this task.
    fn take_queue(&mut self, task: &WaitingTask) -> ReadyTaskQueue<'a> {
        let queues = self.jobs.get_mut(&task.record.job).map(|tasks| &mut tasks.queues);
        let found = queues.and_then(|queues| {
            let index =
                queues.iter_mut().position(|queue| queue.0.peek() == Some(&task.record.key))?;
            Some(queues.swap_remove(index))
        });
        found.unwrap_or_else(|| ReadyTaskQueue::new(std::iter::empty()))
    }

    /// Skips a task that has to wait, and all tasks of its job with the same needs.
    pub fn skip(&mut self, task: &WaitingTask) {
        let mut queue = self.take_queue(task);
        let Some(tasks) = self.jobs.get_mut(&task.record.job) else { return };
        let has_own_needs = task.has_grown || task.machines > 1 || task.avoided_machine.is_some();
        if has_own_needs && tasks.skipped < SKIPPED_MAX {
            tasks.skipped += 1;
            queue.0.next();
            tasks.queues.push(queue);
        }
    }
}
