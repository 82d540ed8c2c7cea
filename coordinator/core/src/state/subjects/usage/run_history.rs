//! How long each user's tasks have run, as a basis for guesses. It is derived from the tasks.

use super::UsageAccounting;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use lote_types::model::{HostKey, Resources, Timestamp};
use std::collections::BTreeMap;

/// Maximum number of task sizes for which a user's run times are kept.
const SIZES_MAX: usize = 32;

/// Maximum number of confirmed guesses that are kept for a user.
const CONFIRMED_GUESSES_MAX: usize = 256;

/// How one user's tasks have run.
#[derive(Debug, Clone, Default)]
pub struct RunHistory {
    of_any_size: LastRunTimes,
    /// The size whose task has ended most recently comes last.
    by_size: Vec<(Resources, LastRunTimes)>,
    /// For each host, the latest start of a task that overran there and has ended.
    pub overruns: BTreeMap<HostKey, Timestamp>,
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

    pub fn confirmed_guesses_after(&self, time: Timestamp) -> usize {
        let earlier = self.confirmed_guesses.partition_point(|ended| *ended <= time);
        self.confirmed_guesses.len() - earlier
    }

    /// Prefers tasks of the same size, because those often run the same program.
    pub fn guess_ms(&self, size: Resources) -> u64 {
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

/// How one task has run.
pub struct EndedRun {
    pub took_ms: u64,
    /// When the task ended, if it had no time limit and took no longer than its guess.
    pub confirmed_guess: Option<Timestamp>,
    /// Where and when the task started, if it overran.
    pub overrun: Option<(HostKey, Timestamp)>,
}

impl UsageAccounting {
    pub fn record_run(&mut self, job: &IndexedJob, run: EndedRun) {
        let Some(account) = self.by_account.get_mut(&job.record.account) else { return };
        let history = account.run_histories.entry(job.owner.clone()).or_default();

        history.record(job.task_size(), run.took_ms);
        if let Some(ended) = run.confirmed_guess {
            history.record_confirmed_guess(ended);
        }
        if let Some((host, started)) = run.overrun {
            let latest = history.overruns.entry(host).or_default();
            *latest = started.max(*latest);
        }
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
