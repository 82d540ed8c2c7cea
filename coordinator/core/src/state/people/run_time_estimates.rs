//! Estimates how long tasks without a time limit run.
//!
//! The run times behind the estimates are hints. They are not stored, a restart rebuilds them from
//! the tasks, and `apply` decides nothing by them.

use crate::state::cluster::Cluster;
use crate::state::records::Person;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
pub use crate::state::subjects::jobs::indexed_job::{EstimateBasis, RunTimeRank};
use crate::state::subjects::tasks::index_entry::{TaskIndexEntry, VisibleTaskState};
use crate::state::subjects::usage::run_history::{EndedRun, RunHistory};
use lote_types::model::{AccountId, HostKey, JobKey, TaskKey, Timestamp};

/// The estimated run time of a task whose job and owner have not run any task yet.
const DEFAULT_ESTIMATE_MS: u64 = 600_000;
/// Maximum number of a job's running tasks that are read to find the longest run time. Tasks start
/// in key order, so the first tasks have run longest.
const RUNNING_READ_MAX: usize = 8;
/// The least margin of [`Cluster::is_overrun`]. It covers the delays of a busy machine.
const OVERRUN_MARGIN_MIN_MS: u64 = 10_000;

/// How long the tasks of one job probably run.
#[derive(Debug, Clone, Copy, Default)]
pub struct RunTimeEstimate {
    /// The longest run time of the job's ended tasks, or else the guess from its owner's tasks.
    ended_ms: Option<u64>,
    /// The longest run time so far of the job's running tasks.
    pub(in crate::state) running_ms: u64,
    /// Whether no task of the job has ended yet.
    pub is_guess: bool,
}

impl RunTimeEstimate {
    pub fn ms(&self) -> u64 {
        self.ended_ms.unwrap_or(DEFAULT_ESTIMATE_MS).max(self.running_ms)
    }

    /// Returns a task's estimated end. A task that has exceeded its estimate is expected to take
    /// twice its run time so far.
    pub fn end(&self, started: Timestamp, now: Timestamp) -> Timestamp {
        let ran_ms = now.since_ms(started);
        if ran_ms < self.ms() { started.plus_ms(self.ms()) } else { now.plus_ms(ran_ms) }
    }

    /// Whether ended tasks say anything about the end of a task that has run for `ran_ms`.
    pub(crate) fn has_evidence_for(&self, ran_ms: u64) -> bool {
        self.ended_ms.is_some_and(|ended_ms| ran_ms < ended_ms)
    }
}

impl Cluster {
    pub fn estimate(&self, job: JobKey, now: Timestamp) -> RunTimeEstimate {
        let Some(job) = self.jobs.get(&job) else { return RunTimeEstimate::default() };
        let starts = job
            .held
            .iter()
            .take(RUNNING_READ_MAX)
            .filter_map(|task| self.tasks.get(task)?.running_since());
        let running_ms = starts.min().map_or(0, |started| now.since_ms(started));
        RunTimeEstimate { running_ms, ..self.estimate_from_ended(job) }
    }

    fn estimate_from_ended(&self, job: &IndexedJob) -> RunTimeEstimate {
        let owner_estimate =
            || Some(self.run_history(job.record.account, &job.owner)?.guess_ms(job.task_size()));
        RunTimeEstimate {
            ended_ms: job.longest_run_ms.or_else(owner_estimate),
            running_ms: 0,
            is_guess: job.longest_run_ms.is_none(),
        }
    }

    fn run_history(&self, account: AccountId, person: &Person) -> Option<&RunHistory> {
        self.usage.of_account(account)?.run_histories.get(person)
    }

    /// Whether a task of the job *overruns*: it takes twice its estimate, plus a quarter of the
    /// time after which jobs are overdue. Estimates are often wrong by hours, so a smaller margin
    /// would soon keep most users from backfilling.
    pub(crate) fn is_overrun(&self, job: JobKey, ran_ms: u64) -> bool {
        ran_ms > OVERRUN_MARGIN_MIN_MS
            && self.jobs.get(&job).is_some_and(|job| {
                let margin_ms = OVERRUN_MARGIN_MIN_MS.max(self.rules_of(job).overdue_ms() / 4);
                ran_ms.saturating_sub(margin_ms) / 2 > self.estimate_from_ended(job).ms()
            })
    }

    /// When the last of the user's ended tasks that overran on this host had started.
    pub(crate) fn last_overrun(
        &self,
        account: AccountId,
        person: &Person,
        host: HostKey,
    ) -> Option<Timestamp> {
        self.run_history(account, person)?.overruns.get(&host).copied()
    }

    /// How many of the user's tasks have ended within their guess after `time`.
    pub(crate) fn confirmed_guesses_after(
        &self,
        account: AccountId,
        person: &Person,
        time: Timestamp,
    ) -> usize {
        self.run_history(account, person).map_or(0, |history| history.confirmed_guesses_after(time))
    }

    /// Records an ended task's run time.
    pub(in crate::state) fn record_run_time(
        &mut self,
        task: TaskKey,
        job: JobKey,
        before: Option<TaskIndexEntry>,
        after: Option<TaskIndexEntry>,
    ) {
        let has_ended = |entry: &TaskIndexEntry| {
            matches!(entry.visible_state, VisibleTaskState::Succeeded | VisibleTaskState::Failed)
        };

        let ended =
            after.filter(|after| has_ended(after) && !before.as_ref().is_some_and(has_ended));
        let Some(took_ms) = ended.map(|ended| ended.times.took_ms).filter(|ms| *ms > 0) else {
            return;
        };
        let overrun = self.find_overrun(task, job, took_ms);
        let confirmed_guess = self.find_confirmed_guess(task, job, took_ms);

        let has_succeeded =
            ended.is_some_and(|ended| ended.visible_state == VisibleTaskState::Succeeded);
        if let Some(job) = self.jobs.record_run_time(job, took_ms, has_succeeded) {
            self.usage.record_run(job, EndedRun { took_ms, confirmed_guess, overrun });
        }
    }

    /// Returns when a task ended, if it had no time limit and took no longer than its guess.
    fn find_confirmed_guess(&self, task: TaskKey, job: JobKey, took_ms: u64) -> Option<Timestamp> {
        let job = self.jobs.get(&job).filter(|job| job.longest_run_ms.is_none())?;
        if took_ms > self.estimate_from_ended(job).ms() {
            return None;
        }

        let task = self.tasks.get(task).filter(|task| task.time_limit_ms().is_none())?;
        Some(task.started?.plus_ms(took_ms))
    }

    /// Returns where and when an ended task started, if it had no time limit and overran.
    fn find_overrun(
        &self,
        task: TaskKey,
        job: JobKey,
        took_ms: u64,
    ) -> Option<(HostKey, Timestamp)> {
        if !self.is_overrun(job, took_ms) {
            return None;
        }

        let task = self.tasks.get(task).filter(|task| task.time_limit_ms().is_none())?;
        Some((self.node(task.last_node?)?.host, task.started?))
    }
}
