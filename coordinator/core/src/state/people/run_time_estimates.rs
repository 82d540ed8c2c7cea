//! Estimates how long tasks without a time limit run.
//!
//! The run times behind the estimates are hints. They are not stored, a restart rebuilds them from
//! the tasks, and `apply` decides nothing by them.

use super::Person;
use crate::state::cluster::Cluster;
use crate::state::index::{IndexedJob, TaskIndexEntry, VisibleTaskState};
use lote_types::model::{AccountId, HostKey, JobKey, Resources, TaskKey, Timestamp};
use std::collections::BTreeMap;

/// The estimated run time of a task whose job and owner have not run any task yet.
const DEFAULT_ESTIMATE_MS: u64 = 600_000;
/// Maximum number of a job's running tasks that are read to find the longest run time. Tasks start
/// in key order, so the first tasks have run longest.
const RUNNING_READ_MAX: usize = 8;
/// The least margin of [`Cluster::is_overrun`]. It covers the delays of a busy machine.
const OVERRUN_MARGIN_MIN_MS: u64 = 10_000;
/// Maximum number of task sizes for which a user's run times are kept.
const SIZES_MAX: usize = 32;
/// Maximum number of confirmed guesses that are kept for a user.
const CONFIRMED_GUESSES_MAX: usize = 256;

/// How one user's tasks have run.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct RunHistory {
    of_any_size: LastRunTimes,
    /// The size whose task has ended most recently comes last.
    by_size: Vec<(Resources, LastRunTimes)>,
    /// For each host, the latest start of a task that overran there and has ended.
    overruns: BTreeMap<HostKey, Timestamp>,
    /// When the latest tasks ended that had no time limit and took no longer than their guess, in
    /// order.
    confirmed_guesses: Vec<Timestamp>,
}

impl RunHistory {
    fn record(&mut self, size: Resources, took_ms: u64) {
        self.of_any_size.record(took_ms);

        let mut of_size =
            self.position_of(size).map(|index| self.by_size.remove(index).1).unwrap_or_default();
        of_size.record(took_ms);

        if self.by_size.len() == SIZES_MAX {
            self.by_size.remove(0);
        }
        self.by_size.push((size, of_size));
    }

    fn record_confirmed_guess(&mut self, ended: Timestamp) {
        // A restart reads the tasks in the order of their keys, not of their ends.
        let position = self.confirmed_guesses.partition_point(|known| *known <= ended);
        self.confirmed_guesses.insert(position, ended);

        if self.confirmed_guesses.len() > CONFIRMED_GUESSES_MAX {
            self.confirmed_guesses.remove(0);
        }
    }

    fn confirmed_guesses_after(&self, time: Timestamp) -> usize {
        let earlier = self.confirmed_guesses.partition_point(|ended| *ended <= time);
        self.confirmed_guesses.len() - earlier
    }

    /// Prefers tasks of the same size, because those often run the same program.
    fn guess_ms(&self, size: Resources) -> u64 {
        self.position_of(size).map_or(self.of_any_size, |index| self.by_size[index].1).longer_ms()
    }

    fn position_of(&self, size: Resources) -> Option<usize> {
        self.by_size.iter().rposition(|(known, _)| *known == size)
    }
}

/// The run times of the last two tasks that have ended.
#[derive(Debug, Clone, Copy, Default)]
struct LastRunTimes {
    last_ms: u64,
    previous_ms: u64,
}

impl LastRunTimes {
    fn record(&mut self, took_ms: u64) {
        self.previous_ms = std::mem::replace(&mut self.last_ms, took_ms);
    }

    fn longer_ms(self) -> u64 {
        self.last_ms.max(self.previous_ms)
    }
}

/// Where the expected run time of a task comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EstimateBasis {
    Limit,
    /// Ended tasks of the same job.
    Job,
    /// The owner's other jobs, or nothing.
    Guess,
}

/// Compares the expected run times of one user's tasks of one size. Of two tasks with the same
/// basis, the one with more `ms` takes at least as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunTimeRank {
    pub basis: EstimateBasis,
    pub ms: u64,
}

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

impl IndexedJob {
    /// The size under which the owner's run times are kept. It must be equal for jobs of one shape,
    /// because the planner skips all of their guesses once one was too long.
    fn task_size(&self) -> Resources {
        self.request().map(|request| request.resources).unwrap_or_default()
    }

    /// The run time rank of a task with this time limit, while another task of the job has run for
    /// `running_ms`.
    pub(in crate::state) fn run_time_rank(
        &self,
        limit_ms: Option<u64>,
        running_ms: u64,
    ) -> RunTimeRank {
        match (limit_ms, self.longest_run_ms) {
            (Some(ms), _) => RunTimeRank { basis: EstimateBasis::Limit, ms },
            (None, Some(ms)) => RunTimeRank { basis: EstimateBasis::Job, ms: ms.max(running_ms) },
            (None, None) => RunTimeRank { basis: EstimateBasis::Guess, ms: running_ms },
        }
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
        self.accounts.get(&account)?.run_histories.get(person)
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

        let Some(job) = self.jobs.get_mut(&job) else { return };
        job.longest_run_ms = job.longest_run_ms.max(Some(took_ms));
        if ended.is_some_and(|ended| ended.visible_state == VisibleTaskState::Succeeded) {
            job.longest_success_ms = job.longest_success_ms.max(Some(took_ms));
        }

        let Some(account) = self.accounts.get_mut(&job.record.account) else { return };
        let history = account.run_histories.entry(job.owner.clone()).or_default();
        history.record(job.task_size(), took_ms);
        if let Some(ended) = confirmed_guess {
            history.record_confirmed_guess(ended);
        }
        if let Some((host, started)) = overrun {
            let latest = history.overruns.entry(host).or_default();
            *latest = started.max(*latest);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn cores(cores: u32) -> Resources {
        Resources { cores, ..Resources::default() }
    }

    #[test]
    fn a_guess_is_the_longer_of_the_last_two_run_times_of_its_size_or_else_of_any() {
        let mut history = RunHistory::default();
        for (size, took_ms) in [(1, 90), (1, 20), (1, 10), (8, 500), (4, 300)] {
            history.record(cores(size), took_ms);
        }
        assert_eq!([1, 4, 2].map(|size| history.guess_ms(cores(size))), [20, 300, 500]);
    }

    #[test]
    fn the_latest_confirmed_guesses_are_counted_in_whatever_order_they_are_recorded() {
        let mut history = RunHistory::default();
        for ended in (1..=1_000).rev() {
            history.record_confirmed_guess(Timestamp(ended));
        }
        let counts = [0, 990, 1_000].map(|time| history.confirmed_guesses_after(Timestamp(time)));
        assert_eq!(counts, [CONFIRMED_GUESSES_MAX, 10, 0]);
    }

    #[test]
    fn the_least_recent_size_is_forgotten() {
        let mut history = RunHistory::default();
        for size in [1, 2, 1] {
            history.record(cores(size), 500);
        }
        for size in (3..).take(SIZES_MAX - 1) {
            history.record(cores(size), 10);
        }
        assert_eq!([1, 2].map(|size| history.guess_ms(cores(size))), [500, 10]);
    }
}
