//! Job retries, which are shown as part of the original job (since cluster version 11).
//!
//! In Azure's interface a completed job stays completed, so a retry is a job of its own whose spec
//! names the first job. The first job and its retries are the job's *runs*. Among tasks with the
//! same id, the task in the latest run counts, and the others are *superseded*. Dependencies and
//! Lote's own views ignore superseded tasks. This data is derived from the records and is not
//! stored.

use super::following::REASON_SKIPPED;
use crate::state::cluster::Cluster;
use crate::state::index::{Empty, Job, TaskIndexEntry};
use crate::state::records::{JobRecord, TaskCounts, TaskRecord};
use crate::state::reply::{Refusal, RefusalCode};
use crate::state::step::Step;
use crate::state::tasks::task_set::TaskSet;
use lote_types::model::{AccountId, JobKey, JobState, TaskId, TaskKey};
use lote_types::spec::Until;
use std::borrow::Cow;

/// Maximum number of retries of one job. Each task lookup searches all retries.
pub const RETRIES_MAX: usize = 100;

/// The tasks of a job that a later retry has replaced.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Superseded {
    pub tasks: TaskSet,
    pub counts: TaskCounts,
}

impl Empty for Superseded {
    const EMPTY: &'static Self = &Superseded {
        tasks: TaskSet::new(),
        counts: TaskCounts {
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

impl Superseded {
    /// Updates the counts of superseded tasks after one of the job's tasks has changed.
    pub fn shift(&mut self, task: TaskKey, standing: &TaskIndexEntry, enter: bool) {
        if self.tasks.contains(task) {
            self.counts.shift(standing.shown, standing.slots, enter);
        }
    }
}

impl JobRecord {
    /// Returns the key of the original job if this job is a retry, and otherwise this job's own
    /// key.
    pub fn first_run(&self) -> JobKey {
        self.spec.retry_of.unwrap_or(self.key)
    }

    /// Whether the job has ended because its dependencies could not be met.
    pub fn is_skipped(&self) -> bool {
        self.terminate_reason.as_deref() == Some(REASON_SKIPPED)
    }
}

impl Cluster {
    /// Checks that the job `of` may be retried, and returns the key of the original job.
    pub(super) fn check_retry(&self, account: AccountId, of: JobKey) -> Result<JobKey, Refusal> {
        let job =
            self.job(of).filter(|job| job.account == account).ok_or(RefusalCode::JobNotFound)?;
        if self.retries.get(&job.first_run()).is_some_and(|retries| retries.len() >= RETRIES_MAX) {
            let why = format!(
                "The job `{}` has {RETRIES_MAX} retries; --id makes a job of its own.",
                job.id
            );
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
        }

        Ok(job.first_run())
    }

    pub(super) fn enter_retry(&mut self, key: JobKey) {
        if let Some(first) = self.job(key).and_then(|job| job.spec.retry_of) {
            self.retries.entry(first).or_default().insert(key);
        }
    }

    /// Removes a job from the retry index before the job is deleted.
    pub(super) fn leave_retries(&mut self, step: &mut Step, key: JobKey) {
        let Some(first) = self.job(key).and_then(|job| job.spec.retry_of) else { return };
        self.tell_of_end(step, key);

        if self
            .retries
            .get_mut(&first)
            .is_some_and(|retries| retries.remove(&key) && retries.is_empty())
        {
            self.retries.remove(&first);
        }
    }

    pub(super) fn run_jobs(&self, job: JobKey) -> impl DoubleEndedIterator<Item = &Job> {
        let retries = self.retries.get(&job).into_iter().flatten().copied();
        [job].into_iter().chain(retries).filter_map(|run| self.jobs.get(&run)).map(Box::as_ref)
    }

    /// A job and its retries, the oldest first. If `job` is itself a retry, returns only that job.
    pub fn runs(&self, job: JobKey) -> impl DoubleEndedIterator<Item = &JobRecord> {
        self.run_jobs(job).map(|run| &run.record)
    }

    /// Among a job and its retries, returns the latest unfinished run, or the latest run if all
    /// have ended. Users see that run's state.
    pub fn current_run<'a>(&'a self, job: &'a JobRecord) -> &'a JobRecord {
        if job.state == JobState::Deleting || !self.retries.contains_key(&job.key) {
            return job;
        }

        let runs = || self.runs(job.key).rev().filter(|run| run.state != JobState::Deleting);
        runs().find(|run| run.state != JobState::Completed).or_else(|| runs().next()).unwrap_or(job)
    }

    /// Returns a job's record merged with its retries, for display: the current run's spec and
    /// state, and the latest task counts.
    pub fn with_retries<'a>(&'a self, job: &'a JobRecord) -> Cow<'a, JobRecord> {
        let Some(first) = self.job(job.key).filter(|job| self.retries.contains_key(&job.key))
        else {
            return Cow::Borrowed(job);
        };

        let run = self.current_run(first);
        // Look for tasks that a cancelled or skipped run left unfinished and that no retry has
        // replaced.
        let has_left_tasks = |run: &&Job| run.record.counts.active > run.superseded.counts.active;
        let ended_by =
            self.run_jobs(job.key).rev().find(has_left_tasks).map_or(run, |run| &run.record);

        Cow::Owned(JobRecord {
            key: first.key,
            id: first.id.clone(),
            created: first.created,
            counts: self.latest_counts(first),
            terminate_reason: run.terminate_reason.as_ref().and(ended_by.terminate_reason.clone()),
            ..run.clone()
        })
    }

    /// Whether the job is shown as a part of the job that it retries.
    pub fn is_part_of_another(&self, job: &JobRecord) -> bool {
        let first = job.spec.retry_of.and_then(|first| self.job(first));
        first.is_some_and(|first| first.state != JobState::Deleting)
    }

    /// Looks up a task by id in a job and its retries, and returns the newest match.
    pub fn latest_task(&self, job: JobKey, id: &TaskId) -> Option<&TaskRecord> {
        self.tasks.get(self.run_jobs(job).rev().find_map(|run| run.tasks.get(id))?)
    }

    /// Lists a job's tasks in id order after `position`, taking each task from its latest retry.
    /// Includes tasks that exist only in a retry, as in a resumed job.
    pub fn latest_tasks<'a>(
        &'a self,
        job: JobKey,
        position: Option<&'a TaskId>,
    ) -> impl Iterator<Item = &'a TaskRecord> {
        let mut runs: Vec<_> =
            self.runs(job).map(|run| self.tasks_of(run.key, position).peekable()).collect();
        std::iter::from_fn(move || {
            let next = runs
                .iter_mut()
                .filter_map(|run| run.peek().copied())
                .min_by_key(|&task| &task.id)?;

            for run in &mut runs {
                run.next_if(|task| task.id == next.id);
            }
            Some(self.latest_of(job, next))
        })
    }

    /// The latest run of this task among `job` and its retries.
    pub fn latest_of<'a>(&'a self, job: JobKey, task: &'a TaskRecord) -> &'a TaskRecord {
        if self.is_superseded(task) {
            self.latest_task(job, &task.id).unwrap_or(task)
        } else {
            task
        }
    }

    /// Whether a later retry of the job has a task with the same id.
    pub fn is_superseded(&self, task: &TaskRecord) -> bool {
        self.jobs.get(&task.job).is_some_and(|job| job.superseded.tasks.contains(task.key))
    }

    /// Counts the tasks of a job and its retries, using only the latest run of each task.
    pub fn latest_counts(&self, job: &JobRecord) -> TaskCounts {
        if !self.retries.contains_key(&job.key) {
            return self.task_counts(job);
        }

        let sum = |of: fn(&TaskCounts) -> u64| -> u64 {
            let counted =
                |run: &Job| of(&run.record.counts).saturating_sub(of(&run.superseded.counts));
            self.run_jobs(job.key).map(counted).sum()
        };

        TaskCounts {
            active: sum(|counts| counts.active),
            running: sum(|counts| counts.running),
            succeeded: sum(|counts| counts.succeeded),
            failed: sum(|counts| counts.failed),
            active_slots: sum(|counts| counts.active_slots),
            running_slots: sum(|counts| counts.running_slots),
            succeeded_slots: sum(|counts| counts.succeeded_slots),
            failed_slots: sum(|counts| counts.failed_slots),
        }
    }

    /// Returns the jobs that depended on the success of `job` and were skipped or may have skipped
    /// tasks, each as its latest retry.
    pub fn skipped_followers(&self, job: JobKey) -> Vec<&JobRecord> {
        let is_let_down = |follower: &&JobRecord| {
            let mut unmet = follower.spec.start.iter().flat_map(|start| start.unmet());
            let is_latest = self.runs(follower.first_run()).next_back().map(|run| run.key)
                == Some(follower.key);
            is_latest
                && follower.state != JobState::Deleting
                && unmet.any(|dependency| match dependency.until {
                    _ if dependency.found != Some(job) => false,
                    Until::Succeeded => follower.is_skipped(),
                    Until::Each => true,
                    _ => false,
                })
        };

        let followers =
            self.followers.of(job).into_iter().filter_map(|follower| self.job(follower));
        followers.filter(is_let_down).collect()
    }

    /// Recomputes which tasks with this id are superseded, after a task was added to the job or
    /// removed from it.
    pub(in crate::state) fn note_run(&mut self, step: &mut Step, job: JobKey, id: &TaskId) {
        let first = self
            .job(job)
            .map(JobRecord::first_run)
            .filter(|first| self.retries.contains_key(first));
        if let Some(first) = first {
            self.mark_superseded(first, id);
            self.tell_of_task(step, job, id);
        }
    }

    fn mark_superseded(&mut self, first: JobKey, id: &TaskId) {
        let tasks: Vec<TaskKey> =
            self.run_jobs(first).filter_map(|run| run.tasks.get(id)).collect();
        for key in &tasks {
            let Some(task) = self.tasks.get(*key) else { continue };
            let Some(job) = self.jobs.get_mut(&task.job) else { continue };

            let standing = TaskIndexEntry::of(task);
            let superseded = &mut job.superseded;
            superseded.shift(*key, &standing, false);
            if tasks.last() == Some(key) {
                superseded.tasks.remove(*key);
            } else {
                superseded.tasks.insert(*key);
            }
            superseded.shift(*key, &standing, true);
        }
    }

    /// Finds the superseded tasks after the state was loaded.
    pub(in crate::state) fn load_superseded(&mut self) {
        for (first, retries) in self.retries.clone() {
            for retry in retries {
                let tasks = self.jobs.get(&retry).into_iter().flat_map(|job| job.tasks.iter());
                for id in tasks.map(|(id, _)| id).collect::<Vec<_>>() {
                    self.mark_superseded(first, &id);
                    self.tidy();
                }
            }
        }
    }
}
