//! Tracks the start tasks that run as the machine's root.
//!
//! The nodes of one machine share its package manager, which fails if it is already in use. A start
//! task that has failed in such company runs once more, alone. First runs never wait, because some
//! start tasks never end.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// A run that has lasted this long is taken for a service, and nothing waits for it any more.
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// The runs of all workers in this process, of which `lote up` has several.
pub(super) static ROOT_RUNS: RootRuns = RootRuns::new();

pub(super) struct RootRuns(Mutex<RunTable>);

struct RunTable {
    last_number: u64,
    started: BTreeMap<u64, Instant>,
}

/// A run, which ends when this is dropped.
pub(super) struct RootRun<'a> {
    runs: &'a RootRuns,
    number: u64,
    began_alone: bool,
}

impl RootRuns {
    const fn new() -> RootRuns {
        RootRuns(Mutex::new(RunTable { last_number: 0, started: BTreeMap::new() }))
    }

    pub fn begin(&self, now: Instant) -> RootRun<'_> {
        self.add(&mut self.lock(), now)
    }

    /// Begins a run, unless there is another one to wait for.
    pub fn begin_alone(&self, now: Instant) -> Option<RootRun<'_>> {
        let mut table = self.lock();
        let is_free = table.started.values().all(|started| *started + WAIT_MAX <= now);
        is_free.then(|| self.add(&mut table, now))
    }

    fn add(&self, table: &mut RunTable, now: Instant) -> RootRun<'_> {
        let began_alone = table.started.is_empty();
        table.last_number += 1;
        table.started.insert(table.last_number, now);
        RootRun { runs: self, number: table.last_number, began_alone }
    }

    fn lock(&self) -> MutexGuard<'_, RunTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RootRun<'_> {
    /// Whether another run has overlapped with this one.
    pub fn had_company(&self) -> bool {
        !self.began_alone || self.runs.lock().last_number != self.number
    }
}

impl Drop for RootRun<'_> {
    fn drop(&mut self) {
        self.runs.lock().started.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn solo_runs_take_turns_and_outwait_a_service() {
        let runs = RootRuns::new();
        let now = Instant::now();

        let service = runs.begin(now);
        assert!(!service.had_company());
        assert!(runs.begin(now).had_company());
        assert!(service.had_company());
        assert!(runs.begin_alone(now).is_none());

        let later = now + WAIT_MAX;
        let first = runs.begin_alone(later).unwrap();
        assert!(runs.begin_alone(later).is_none());
        drop(first);
        assert!(runs.begin_alone(later).is_some());
    }
}
