//! How long tasks ran and waited (`jobs-and-tasks.md` §11). Each task change updates its job's
//! totals, so that queries need not scan the tasks.
//!
//! For running tasks, the totals hold the count and the sum of the start times; the elapsed time
//! follows by subtraction. A task's record lacks the time of its earlier attempts. That time has a
//! separate row, which most tasks never need.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::records::{TaskPlace, TaskRecord};
use lote_types::model::{JobKey, TaskKey, TaskState, Timestamp};

/// The run and wait times of one task, or their sums over many tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskTimes {
    /// The total duration of ended attempts.
    pub took_ms: u64,
    /// The number of running tasks.
    pub running: u64,
    /// The sum of the running tasks' start times.
    pub running_since: u128,
    /// The total time from each task's creation to its latest start.
    pub waited_ms: u64,
    pub retries: u64,
}

impl TaskTimes {
    /// The times of a task, without its earlier attempts.
    pub(in crate::state) fn for_task(task: &TaskRecord) -> TaskTimes {
        let ran_to_its_end =
            task.previous_state.is_some_and(|(state, _)| state == TaskState::Running);
        let mut times = TaskTimes { retries: task.retry_count.into(), ..TaskTimes::default() };
        let Some(started) = task.started else { return times };

        times.waited_ms = started.since_ms(task.created);
        match (task.place, task.ended) {
            (TaskPlace::Running { .. }, _) => {
                (times.running, times.running_since) = (1, started.0.into())
            }
            (TaskPlace::Completed { .. }, Some(ended)) if ran_to_its_end => {
                times.took_ms = ended.since_ms(started);
            }
            _ => {}
        }

        times
    }

    pub fn add(&mut self, other: &TaskTimes) {
        self.took_ms = self.took_ms.saturating_add(other.took_ms);
        self.running = self.running.saturating_add(other.running);
        self.running_since = self.running_since.saturating_add(other.running_since);
        self.waited_ms = self.waited_ms.saturating_add(other.waited_ms);
        self.retries = self.retries.saturating_add(other.retries);
    }

    pub(in crate::state) fn remove(&mut self, other: &TaskTimes) {
        self.took_ms = self.took_ms.saturating_sub(other.took_ms);
        self.running = self.running.saturating_sub(other.running);
        self.running_since = self.running_since.saturating_sub(other.running_since);
        self.waited_ms = self.waited_ms.saturating_sub(other.waited_ms);
        self.retries = self.retries.saturating_sub(other.retries);
    }

    /// The total duration of all attempts, including running attempts.
    pub fn wall_ms(&self, now: Timestamp) -> u64 {
        let running =
            (u128::from(now.0) * u128::from(self.running)).saturating_sub(self.running_since);
        self.took_ms.saturating_add(u64::try_from(running).unwrap_or(u64::MAX))
    }
}

impl Cluster {
    /// Records the duration of an attempt whose task will run again.
    pub(in crate::state) fn record_past_time(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        took_ms: u64,
    ) {
        if took_ms == 0 {
            return;
        }

        let Some((job, account)) = self.tasks.get(key).map(|task| (task.job, task.account)) else {
            return;
        };
        let Some(job) = self.jobs.get_mut(&job) else { return };

        let past_ms = job.past_times.entry(key).or_default();
        *past_ms = past_ms.saturating_add(took_ms);
        context.put(keys::past_time(account, key), past_ms);
        job.times.took_ms = job.times.took_ms.saturating_add(took_ms);
    }

    /// Undoes `record_past_time` for an abandoned attempt whose result arrived after all, so that
    /// its time is not counted twice.
    pub(in crate::state) fn undo_past_time(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        let was_running = task.previous_state.is_some_and(|(state, _)| state == TaskState::Running);
        let Some(started) = task.started.filter(|_| was_running) else { return };
        let took_ms = task.state_changed.since_ms(started);
        let account = task.account;

        let Some(job) = self.jobs.get_mut(&task.job) else { return };
        let Some(past_ms) = job.past_times.allocated().and_then(|times| times.get_mut(&key)) else {
            return;
        };

        let took_ms = took_ms.min(*past_ms);
        *past_ms -= took_ms;
        context.put(keys::past_time(account, key), past_ms);
        job.times.took_ms = job.times.took_ms.saturating_sub(took_ms);
    }

    /// Loads a row that [`Cluster::record_past_time`] wrote; no-op if the task does not exist.
    pub(in crate::state) fn load_past_time(&mut self, key: TaskKey, took_ms: u64) {
        let job = self.tasks.get(key).map(|task| task.job);
        if let Some(job) = job.and_then(|job| self.jobs.get_mut(&job)) {
            job.past_times.insert(key, took_ms);
            job.times.took_ms = job.times.took_ms.saturating_add(took_ms);
        }
    }

    pub(in crate::state) fn remove_past_time(
        &mut self,
        context: &mut ApplyContext,
        task: &TaskRecord,
    ) {
        let Some(job) = self.jobs.get_mut(&task.job) else { return };
        if let Some(took_ms) = job.past_times.remove(&task.key) {
            job.times.took_ms = job.times.took_ms.saturating_sub(took_ms);
            context.delete(keys::past_time(task.account, task.key));
        }
    }

    /// The times of a task, including all its attempts.
    pub fn task_times(&self, task: &TaskRecord) -> TaskTimes {
        let mut times = TaskTimes::for_task(task);
        let past_ms =
            self.jobs.get(&task.job).and_then(|job| job.past_times.get(&task.key)).copied();
        times.took_ms = times.took_ms.saturating_add(past_ms.unwrap_or(0));
        times
    }

    /// The total times of a job's existing tasks.
    pub fn job_times(&self, job: JobKey) -> TaskTimes {
        self.jobs.get(&job).map(|job| job.times).unwrap_or_default()
    }
}
