//! Job retries, which are shown as part of the original job.
//!
//! In Azure's interface a completed job stays completed, so a retry is a job of its own whose spec
//! names the first job. The first job and its retries are the job's *runs*. Among tasks with the
//! same id, the task in the latest run counts, and the others are *superseded*. Dependencies and
//! Lote's own views ignore superseded tasks. This data is derived from the records and is not
//! stored.

use super::job_dependencies::REASON_SKIPPED;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::records::{JobRecord, JobTaskCounts, TaskRecord};
use crate::state::reply::{Refusal, RefusalCode};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{AccountId, JobKey, JobState, TaskId};
use lote_types::spec::DependencyEvent;
use std::borrow::Cow;

/// Maximum number of retries of one job. Each task lookup searches all retries.
pub const RETRIES_MAX: usize = 100;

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
    /// Checks that the job `retried` may be retried, and returns the key of the original job.
    pub(super) fn check_retry(
        &self,
        account: AccountId,
        retried: JobKey,
    ) -> Result<JobKey, Refusal> {
        let job = self
            .job(retried)
            .filter(|job| job.account == account)
            .ok_or(RefusalCode::JobNotFound)?;
        if self.jobs.retries_of(job.first_run()).count() >= RETRIES_MAX {
            let reason = StoredMessage::TooManyRetries { id: job.id.as_str(), max: RETRIES_MAX }
                .text(self.version());
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        Ok(job.first_run())
    }

    /// A job and its retries, the oldest first. If `job` is itself a retry, returns only that job.
    pub fn runs(&self, job: JobKey) -> impl DoubleEndedIterator<Item = &JobRecord> {
        self.jobs.runs(job).map(|run| &run.record)
    }

    /// The runs that deleting a job removes, in order. The retries come first, because one that
    /// outlives its job would appear as a job of its own.
    pub fn runs_to_delete(&self, job: JobKey) -> impl Iterator<Item = &JobRecord> {
        self.runs(job).rev().filter(|run| run.state != JobState::Deleting)
    }

    /// How many jobs an account has, if a job counts as one with its retries.
    pub fn listed_job_count(&self, account: AccountId) -> usize {
        let retries = self.jobs.retried().flat_map(|job| self.jobs.retries_of(job));
        let retries = retries.filter_map(|retry| self.job(retry));
        let hidden = retries.filter(|job| job.account == account && self.is_part_of_another(job));
        self.job_count(account).saturating_sub(hidden.count())
    }

    /// Among a job and its retries, returns the latest unfinished run, or the latest run if all
    /// have ended. Users see that run's state.
    pub fn current_run<'a>(&'a self, job: &'a JobRecord) -> &'a JobRecord {
        if job.state == JobState::Deleting || !self.jobs.has_retries(job.key) {
            return job;
        }

        let runs = || self.runs(job.key).rev().filter(|run| run.state != JobState::Deleting);
        runs().find(|run| run.state != JobState::Completed).or_else(|| runs().next()).unwrap_or(job)
    }

    /// Returns a job's record merged with its retries, for display: the current run's spec and
    /// state, and the latest task counts.
    pub fn with_retries<'a>(&'a self, job: &'a JobRecord) -> Cow<'a, JobRecord> {
        let Some(original) = self.job(job.key).filter(|job| self.jobs.has_retries(job.key)) else {
            return Cow::Borrowed(job);
        };

        let run = self.current_run(original);
        // Look for tasks that a cancelled or skipped run left unfinished and that no retry has
        // replaced.
        let has_unfinished_tasks =
            |run: &&IndexedJob| run.record.counts.active > run.superseded.counts.active;
        let ended_by =
            self.jobs.runs(job.key).rev().find(has_unfinished_tasks).map_or(run, |run| &run.record);

        Cow::Owned(JobRecord {
            key: original.key,
            id: original.id.clone(),
            created: original.created,
            counts: self.latest_counts(original),
            terminate_reason: run.terminate_reason.as_ref().and(ended_by.terminate_reason.clone()),
            ..run.clone()
        })
    }

    /// Whether the job is shown as a part of the job that it retries.
    pub fn is_part_of_another(&self, job: &JobRecord) -> bool {
        let original = job.spec.retry_of.and_then(|original| self.job(original));
        original.is_some_and(|original| original.state != JobState::Deleting)
    }

    /// Looks up a task by id in a job and its retries, and returns the newest match.
    pub fn latest_task(&self, job: JobKey, id: &TaskId) -> Option<&TaskRecord> {
        self.tasks.get(self.jobs.runs(job).rev().find_map(|run| run.tasks.get(id))?)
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
    pub fn latest_counts(&self, job: &JobRecord) -> JobTaskCounts {
        if !self.jobs.has_retries(job.key) {
            return self.task_counts(job);
        }

        let sum = |field: fn(&JobTaskCounts) -> u64| -> u64 {
            let counted = |run: &IndexedJob| {
                field(&run.record.counts).saturating_sub(field(&run.superseded.counts))
            };
            self.jobs.runs(job.key).map(counted).sum()
        };

        JobTaskCounts {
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

    /// How many of the failed tasks in [`Cluster::latest_counts`] were cancelled.
    pub fn cancelled_count(&self, job: JobKey) -> u64 {
        let count = |run: &IndexedJob| {
            let superseded = &run.superseded.tasks;
            if superseded.is_empty() {
                return run.cancelled.len();
            }
            run.cancelled.iter().filter(|task| !superseded.contains(*task)).count()
        };
        self.jobs.runs(job).map(count).sum::<usize>() as u64
    }

    /// Returns the jobs that depended on the success of `job` and were skipped or may have skipped
    /// tasks, each as its latest retry.
    pub fn skipped_followers(&self, job: JobKey) -> Vec<&JobRecord> {
        let was_skipped = |follower: &&JobRecord| {
            let mut unmet = follower.spec.start.iter().flat_map(|start| start.unmet());
            let is_latest = self.runs(follower.first_run()).next_back().map(|run| run.key)
                == Some(follower.key);
            is_latest
                && follower.state != JobState::Deleting
                && unmet.any(|dependency| match dependency.until {
                    _ if dependency.found != Some(job) => false,
                    DependencyEvent::Succeeded => follower.is_skipped(),
                    DependencyEvent::Each => true,
                    _ => false,
                })
        };

        let followers = self
            .jobs
            .followers()
            .waiting_for(job)
            .into_iter()
            .filter_map(|follower| self.job(follower));
        followers.filter(was_skipped).collect()
    }

    /// Recomputes which tasks with this id are superseded, after a task was added to the job or
    /// removed from it.
    pub(in crate::state) fn update_superseded(
        &mut self,
        context: &mut ApplyContext,
        job: JobKey,
        id: &TaskId,
    ) {
        let original = self
            .job(job)
            .map(JobRecord::first_run)
            .filter(|original| self.jobs.has_retries(*original));
        if let Some(original) = original {
            self.jobs.mark_superseded(original, id, &self.tasks);
            self.notify_of_task_change(context, job, id);
        }
    }

    /// Finds the superseded tasks after the state was loaded.
    pub(in crate::state) fn load_superseded(&mut self) {
        for original in self.jobs.retried().collect::<Vec<_>>() {
            for retry in self.jobs.retries_of(original).collect::<Vec<_>>() {
                let tasks = self.jobs.get(&retry).into_iter().flat_map(|job| job.tasks.iter());
                for id in tasks.map(|(id, _)| id).collect::<Vec<_>>() {
                    self.jobs.mark_superseded(original, &id, &self.tasks);
                    self.tidy();
                }
            }
        }
    }
}
