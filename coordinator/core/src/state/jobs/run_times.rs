//! How long tasks ran and waited (`jobs-and-tasks.md` §11). Each task change updates its job's
//! totals, so that queries need not scan the tasks.
//!
//! For running tasks, the totals hold the count and the sum of the start times; the elapsed time
//! follows by subtraction. A task's record lacks the time of its earlier attempts. That time has a
//! separate row, which most tasks never need.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::records::TaskRecord;
use crate::state::subjects::tasks::index_entry::TaskTimes;
use lote_types::model::{JobKey, TaskKey, TaskState};

impl Cluster {
    /// Records the duration of an attempt whose task will run again.
    pub(in crate::state) fn record_past_time(
        &mut self,
        context: &mut ApplyContext,
        key: TaskKey,
        took_ms: u64,
    ) {
        if took_ms > 0
            && let Some(task) = self.tasks.get(key)
        {
            self.jobs.record_past_time(context, task, took_ms);
        }
    }

    /// Undoes `record_past_time` for an abandoned attempt whose result arrived after all, so that
    /// its time is not counted twice.
    pub(in crate::state) fn undo_past_time(&mut self, context: &mut ApplyContext, key: TaskKey) {
        let Some(task) = self.tasks.get(key) else { return };
        let was_running = task.previous_state.is_some_and(|(state, _)| state == TaskState::Running);
        let Some(started) = task.started.filter(|_| was_running) else { return };
        self.jobs.undo_past_time(context, task, task.state_changed.since_ms(started));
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
