//! Rate-limits callers whose join requests failed recently. A 256-bit secret cannot be guessed; the
//! limit only keeps guesses from costing signature checks and log entries.

use lote_shared::network::address_group;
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
    window_start_ms: u64,
    total_failures: u32,
    callers: BTreeMap<IpAddr, u32>,
}

impl Throttle {
    /// Returns how many milliseconds the caller must wait; `None` if the caller is not throttled.
    pub fn wait_ms(&mut self, caller: IpAddr, now_ms: u64) -> Option<u64> {
        self.advance_window(now_ms);
        let failures = self.callers.get(&address_group(caller)).copied().unwrap_or(0);
        let is_over_limit = failures >= FAILURES_MAX || self.total_failures >= FAILURES_ALL_MAX;
        is_over_limit.then(|| (self.window_start_ms + WINDOW_MS).saturating_sub(now_ms).max(1))
    }

    pub fn failed(&mut self, caller: IpAddr, now_ms: u64) {
        self.advance_window(now_ms);
        self.total_failures = self.total_failures.saturating_add(1);
        let caller = address_group(caller);
        if self.callers.len() < CALLERS_MAX || self.callers.contains_key(&caller) {
            let count = self.callers.entry(caller).or_default();
            *count = count.saturating_add(1);
        }
    }

    fn advance_window(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(self.window_start_ms) >= WINDOW_MS {
            *self = Throttle { window_start_ms: now_ms, ..Throttle::default() };
        }
    }
}
