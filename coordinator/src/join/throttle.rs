//! Rate-limits callers whose join requests failed recently. A 256-bit secret cannot be guessed; the
//! limit only keeps guesses from costing signature checks and log entries.

use lote_shared::network::neighbourhood;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Maximum number of failed requests per caller in one time window.
const FAILURES_MAX: u32 = 20;
/// Maximum number of failed requests from all callers together in one time window.
const FAILURES_ALL_MAX: u32 = 2_000;
const WINDOW_MS: u64 = 60_000;
/// Maximum number of callers tracked individually. Further callers count only towards the total.
const CALLERS_MAX: usize = 1_024;

/// Counts each caller's failures in the current time window.
#[derive(Debug, Default)]
pub struct Throttle {
    began_ms: u64,
    all: u32,
    callers: BTreeMap<IpAddr, u32>,
}

impl Throttle {
    /// Returns how many milliseconds the caller must wait; `None` if the caller is not throttled.
    pub fn wait_ms(&mut self, caller: IpAddr, now_ms: u64) -> Option<u64> {
        self.turn(now_ms);
        let failed = self.callers.get(&neighbourhood(caller)).copied().unwrap_or(0);
        let over = failed >= FAILURES_MAX || self.all >= FAILURES_ALL_MAX;
        over.then(|| (self.began_ms + WINDOW_MS).saturating_sub(now_ms).max(1))
    }

    pub fn failed(&mut self, caller: IpAddr, now_ms: u64) {
        self.turn(now_ms);
        self.all = self.all.saturating_add(1);
        let caller = neighbourhood(caller);
        if self.callers.len() < CALLERS_MAX || self.callers.contains_key(&caller) {
            let count = self.callers.entry(caller).or_default();
            *count = count.saturating_add(1);
        }
    }

    fn turn(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(self.began_ms) >= WINDOW_MS {
            *self = Throttle { began_ms: now_ms, ..Throttle::default() };
        }
    }
}
