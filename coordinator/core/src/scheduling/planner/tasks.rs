//! Walks the ready tasks of jobs during one plan, oldest first.

use crate::state::planning::WaitingTask;
use crate::state::query::ReadyPool;
use crate::state::{Cluster, TaskRecord};
use lote_types::model::{JobKey, TaskKey};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;

/// Maximum number of tasks of one job that a plan skips one by one, because they need more than the
/// job's other tasks.
const PASSED_MAX: usize = 64;

/// Ready tasks of one job that need the same number of slots, or its multi-node tasks.
struct TaskLine<'a>(Peekable<Box<dyn Iterator<Item = TaskKey> + 'a>>);

impl<'a> TaskLine<'a> {
    fn new(tasks: impl Iterator<Item = TaskKey> + 'a) -> TaskLine<'a> {
        TaskLine((Box::new(tasks) as Box<dyn Iterator<Item = TaskKey>>).peekable())
    }
}

struct JobTasks<'a> {
    lines: Vec<TaskLine<'a>>,
    passed: usize,
}

/// The tasks that this plan has started, or that the dispatcher has proposed.
#[derive(Default)]
struct Taken {
    tasks: BTreeSet<TaskKey>,
    counts: BTreeMap<JobKey, u64>,
}

impl Taken {
    /// Returns the first task in the queue `line` that can be assigned.
    fn first(&self, cluster: &Cluster, line: &mut TaskLine) -> Option<TaskKey> {
        // A multi-node task waits until its previous attempt has ended on all nodes.
        while line
            .0
            .next_if(|task| self.tasks.contains(task) || cluster.open_subtask(*task).is_some())
            .is_some()
        {}
        line.0.peek().copied()
    }

    fn is_at_parallel_limit(&self, view: &ReadyPool, job: JobKey) -> bool {
        self.counts.get(&job).copied().unwrap_or(0) >= view.parallel_left(job)
    }
}

#[derive(Default)]
pub(super) struct ReadyTasks<'a> {
    jobs: BTreeMap<JobKey, JobTasks<'a>>,
    taken: Taken,
}

impl<'a> ReadyTasks<'a> {
    /// The job's oldest task that this plan has neither started nor skipped.
    pub fn next(
        &mut self,
        cluster: &Cluster,
        view: &ReadyPool<'a>,
        job: JobKey,
    ) -> Option<WaitingTask<'a>> {
        if self.taken.is_at_parallel_limit(view, job) {
            return None;
        }

        let tasks = self.jobs.entry(job).or_insert_with(|| {
            let mut lines: Vec<_> =
                view.tasks(job).map(|(_, tasks)| TaskLine::new(tasks.iter())).collect();
            lines.extend(view.manager(job).map(|(task, _)| TaskLine::new(std::iter::once(task))));
            if view.gangs(job).next().is_some() {
                lines.push(TaskLine::new(view.gangs(job)));
            }
            JobTasks { lines, passed: 0 }
        });

        let oldest =
            tasks.lines.iter_mut().filter_map(|line| self.taken.first(cluster, line)).min()?;
        view.waiting_task(oldest)
    }

    pub fn note_start(&mut self, task: &TaskRecord) {
        self.taken.tasks.insert(task.key);
        *self.taken.counts.entry(task.job).or_default() += 1;
    }

    /// Whether this plan starts the task, or the dispatcher has proposed to.
    pub fn is_started(&self, task: TaskKey) -> bool {
        self.taken.tasks.contains(&task)
    }

    /// Removes and returns the job's task queue that begins with this task.
    fn set_aside(&mut self, task: &WaitingTask) -> TaskLine<'a> {
        let lines = self.jobs.get_mut(&task.record.job).map(|tasks| &mut tasks.lines);
        let found = lines.and_then(|lines| {
            let at = lines.iter_mut().position(|line| line.0.peek() == Some(&task.record.key))?;
            Some(lines.swap_remove(at))
        });
        found.unwrap_or_else(|| TaskLine::new(std::iter::empty()))
    }

    /// Skips a task that has to wait, and all tasks of its job with the same needs.
    pub fn pass(&mut self, task: &WaitingTask) {
        let mut line = self.set_aside(task);
        let Some(tasks) = self.jobs.get_mut(&task.record.job) else { return };
        if (task.has_grown || task.machines > 1) && tasks.passed < PASSED_MAX {
            tasks.passed += 1;
            line.0.next();
            tasks.lines.push(line);
        }
    }
}
