//! An index of each job's retries, which are jobs of their own, and of the tasks that they replace.

use super::Jobs;
use super::indexed_job::IndexedJob;
use crate::state::collections::lazy_box::ConstEmpty;
use crate::state::collections::task_set::TaskBitSet;
use crate::state::records::{JobRecord, JobTaskCounts};
use crate::state::subjects::tasks::Tasks;
use crate::state::subjects::tasks::index_entry::TaskIndexEntry;
use lote_types::model::{JobKey, TaskId, TaskKey};

/// The tasks of a job that a later retry has replaced.
#[derive(Debug, Clone, Default)]
pub struct SupersededTasks {
    pub tasks: TaskBitSet,
    pub counts: JobTaskCounts,
}

impl ConstEmpty for SupersededTasks {
    const EMPTY: &'static Self = &SupersededTasks {
        tasks: TaskBitSet::new(),
        counts: JobTaskCounts {
            active: 0,
            running: 0,
            succeeded: 0,
            failed: 0,
            active_slots: 0,
            running_slots: 0,
            succeeded_slots: 0,
            failed_slots: 0,
        },
    };
}

impl SupersededTasks {
    /// Updates the counts of superseded tasks after one of the job's tasks has changed.
    pub fn shift(&mut self, task: TaskKey, entry: &TaskIndexEntry, is_added: bool) {
        if self.tasks.contains(task) {
            self.counts.adjust(entry.visible_state, entry.slots, is_added);
        }
    }
}

impl Jobs {
    pub fn has_retries(&self, job: JobKey) -> bool {
        self.retries.contains_key(&job)
    }

    /// The job's retries, oldest first.
    pub fn retries_of(&self, job: JobKey) -> impl DoubleEndedIterator<Item = JobKey> {
        self.retries.get(&job).into_iter().flatten().copied()
    }

    /// The jobs that have retries. They may have been deleted themselves.
    pub fn retried(&self) -> impl Iterator<Item = JobKey> {
        self.retries.keys().copied()
    }

    /// The job and its retries, oldest first.
    pub fn runs(&self, job: JobKey) -> impl DoubleEndedIterator<Item = &IndexedJob> {
        [job].into_iter().chain(self.retries_of(job)).filter_map(|run| self.get(&run))
    }

    pub(super) fn unindex_retry(&mut self, job: &JobRecord) {
        if let Some(original) = job.spec.retry_of
            && let Some(retries) = self.retries.get_mut(&original)
        {
            retries.remove(&job.key);
            if retries.is_empty() {
                self.retries.remove(&original);
            }
        }
    }

    /// Marks the tasks with this id as superseded in all runs of a job but the last that has one.
    pub fn mark_superseded(&mut self, original: JobKey, id: &TaskId, tasks: &Tasks) {
        let keys: Vec<TaskKey> = self.runs(original).filter_map(|run| run.tasks.get(id)).collect();
        for task in keys.iter().filter_map(|key| tasks.get(key)) {
            let Some(job) = self.by_key.get_mut(&task.job) else { continue };
            let entry = tasks.index_entry(task);

            let superseded = &mut job.superseded;
            superseded.shift(task.key, &entry, false);
            superseded.tasks.set_membership(task.key, keys.last() != Some(&task.key));
            superseded.shift(task.key, &entry, true);
        }
    }
}
