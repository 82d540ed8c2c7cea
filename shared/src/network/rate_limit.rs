//! A bandwidth limit, in bytes per second, that several streams share.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How far a burst may run ahead of the rate.
const BURST: Duration = Duration::from_millis(50);

/// A rate limiter; clones share one limit. Streams alternate after each 64 KiB unit, so that a
/// large file cannot block a small file.
#[derive(Debug, Clone, Default)]
pub struct RateLimiter(Option<Arc<BandwidthLimit>>);

#[derive(Debug)]
struct BandwidthLimit {
    bytes_per_second: u64,
    /// The time until which the bandwidth is reserved.
    reserved_until: Mutex<Option<Instant>>,
}

impl RateLimiter {
    /// Creates a rate limiter; `None` means unlimited.
    pub fn new(bytes_per_second: Option<u64>) -> RateLimiter {
        let limit = |bytes_per_second: u64| BandwidthLimit {
            bytes_per_second,
            reserved_until: Mutex::new(None),
        };
        RateLimiter(bytes_per_second.map(|rate| Arc::new(limit(rate.max(1)))))
    }

    /// Waits until the limit allows `bytes` more.
    pub async fn take(&self, bytes: usize) {
        if let Some(limit) = &self.0 {
            tokio::time::sleep_until(limit.reserve(Instant::now(), bytes)).await;
        }
    }
}

impl BandwidthLimit {
    /// Reserves bandwidth for `bytes`, and returns when they may pass.
    fn reserve(&self, now: Instant, bytes: usize) -> Instant {
        let nanos = u128::from(bytes as u64) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let mut reserved_until = self.reserved_until.lock();
        let start = reserved_until.unwrap_or(now).max(now.checked_sub(BURST).unwrap_or(now));
        let until = start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        *reserved_until = Some(until);
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_share_a_rate_and_take_turns() {
        let limit =
            BandwidthLimit { bytes_per_second: 1_000_000, reserved_until: Mutex::new(None) };
        let begun = Instant::now();
        let mut ends = [begun; 2];
        // Simulate two streams that each request their next unit as soon as their previous unit has
        // passed.
        for round in 0..100 {
            for end in &mut ends {
                *end = limit.reserve(*end, 10_000);
                assert!(*end <= begun + Duration::from_millis(20 * (round + 1)));
            }
        }
        assert_eq!(ends.into_iter().max(), Some(begun + Duration::from_secs(2)));
    }

    #[test]
    fn what_was_not_used_is_saved_for_a_moment_only() {
        let limit =
            BandwidthLimit { bytes_per_second: 1_000_000, reserved_until: Mutex::new(None) };
        let begun = Instant::now();
        limit.reserve(begun, 10_000);
        let later = begun + Duration::from_secs(60);
        assert_eq!(limit.reserve(later, 100_000), later + Duration::from_millis(50));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_limit_makes_a_stream_wait() {
        let start = Instant::now();
        RateLimiter::default().take(usize::MAX).await;
        assert_eq!(start.elapsed(), Duration::ZERO);

        RateLimiter::new(Some(1_000)).take(3_000).await;
        assert_eq!(start.elapsed(), Duration::from_secs(3));
    }
}
