//! A log of a node's recent events. It is kept in memory, so a restart of the worker loses it.

use lote_types::model::{AttemptOutcome, AttemptRef, Timestamp};
use lote_types::protocol::host::HostMessage;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

const LINES_MAX: usize = 10_000;

/// A node's recent events, each with its time. Clones share the log.
#[derive(Debug, Clone, Default)]
pub struct NodeLog(Arc<Mutex<VecDeque<(Timestamp, String)>>>);

impl NodeLog {
    fn add(&self, now: Timestamp, line: String) {
        let mut lines = self.0.lock();
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back((now, line));
    }

    pub fn record_start(&self, now: Timestamp, attempt: AttemptRef, job: &str, task: &str) {
        self.add(now, format!("task {task} of job {job} is starting as attempt {attempt}"));
    }

    pub fn record_end(&self, now: Timestamp, attempt: AttemptRef, outcome: &AttemptOutcome) {
        self.add(now, format!("attempt {attempt} has ended: {outcome:?}"));
    }

    /// Adds a message that is sent to the leader to this log, if the message is about the node
    /// itself.
    pub(crate) fn record_message(&self, now: Timestamp, message: &HostMessage) {
        if let HostMessage::Node { phase, errors, .. } = message {
            self.add(now, format!("the node's state is {phase:?}"));
            errors
                .iter()
                .for_each(|error| self.add(now, format!("{}: {}", error.code, error.message)));
        }
    }

    /// Returns the entries of this period, one per line.
    pub fn text(&self, from: Timestamp, until: Timestamp) -> String {
        let lines = self.0.lock();
        let in_period = lines.iter().filter(|(at, _)| (from..=until).contains(at));
        in_period.map(|(at, line)| format!("{at} {line}\n")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_make_room() {
        let log = NodeLog::default();
        for n in 0..LINES_MAX as u64 + 5 {
            log.add(Timestamp(n), format!("line {n}"));
        }
        assert_eq!(log.text(Timestamp(0), Timestamp(5)), "1970-01-01T00:00:00.005Z line 5\n");
        assert_eq!(log.text(Timestamp(0), Timestamp(u64::MAX)).lines().count(), LINES_MAX);
    }
}
