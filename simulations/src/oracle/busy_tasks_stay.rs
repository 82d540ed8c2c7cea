//! Checks that a task is ended as idle only while all of its processes have really been idle for
//! the pool's time.
//!
//! Not a violation: a process that becomes busy in the seconds between its worker's last look and
//! the end.

use lote_core::state::TaskRecord;
use lote_types::model::{AttemptRef, FailureInfo, Timestamp};
use std::collections::BTreeMap;
use std::ops::Range;

/// A worker knows the cluster's time only so well.
const EARLY_TOLERANCE_MS: u64 = 1_000;
const LATE_TOLERANCE_MS: u64 = 6_000;

/// For each attempt of a task, when each of its processes may be ended.
#[derive(Debug, Default)]
pub struct IdleChecker(BTreeMap<AttemptRef, Vec<Range<Timestamp>>>);

impl IdleChecker {
    pub fn record_idle_period(&mut self, attempt: AttemptRef, may_end: Range<Timestamp>) {
        self.0.entry(attempt).or_default().push(may_end);
    }

    pub fn check_task(&self, task: &TaskRecord) -> Result<(), String> {
        let Some((ended, failure)) = task.ended.zip(task.failure.as_deref()) else { return Ok(()) };
        let allows = |may_end: &Range<Timestamp>| {
            may_end.start <= ended.plus_ms(EARLY_TOLERANCE_MS)
                && ended <= may_end.end.plus_ms(LATE_TOLERANCE_MS)
        };

        let processes = self.0.get(&task.attempt_ref());
        if *failure == FailureInfo::idle()
            && !processes.is_some_and(|periods| periods.iter().all(allows))
        {
            return Err(format!(
                "task {} was stopped as idle at {ended:?}, but that was allowed only during these \
                 periods: {processes:?}",
                task.key
            ));
        }
        Ok(())
    }
}
