//! Statistics across all hosts: how long free slots waited for their next task.

use lote_coordinator::clock::monotonic;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

#[derive(Debug, Default)]
struct Waits {
    /// The start of the measurement. Tasks that ended earlier are ignored.
    since: Duration,
    micros: Vec<u128>,
}

#[derive(Debug, Default)]
pub struct Seen {
    welcomed: AtomicUsize,
    waits: Mutex<Waits>,
}

impl Seen {
    pub fn welcome(&self) {
        self.welcomed.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until the leader has accepted the sessions of `count` hosts.
    pub async fn await_welcomed(&self, count: usize) {
        while self.welcomed.load(Ordering::Relaxed) < count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Records that a task starts in a slot whose previous task ended at `ended`.
    pub fn starts_after(&self, ended: Duration) {
        let mut waits = self.waits.lock();
        if ended >= waits.since {
            waits.micros.push(monotonic().saturating_sub(ended).as_micros());
        }
    }

    /// Returns the statistics as JSON, and resets them.
    pub fn take(&self) -> String {
        let empty = Waits { since: monotonic(), micros: Vec::new() };
        let mut micros = std::mem::replace(&mut *self.waits.lock(), empty).micros;
        micros.sort_unstable();
        let at =
            |percent: usize| micros.get(micros.len() * percent / 100).copied().unwrap_or_default();
        format!(r#"{{"starts": {}, "p50Us": {}, "p99Us": {}}}"#, micros.len(), at(50), at(99))
    }
}
