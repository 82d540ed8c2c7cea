//! How often, and for how long, the client repeats something that has failed.

use std::time::Duration;
use tokio::time::{Instant, sleep};

const FIRST_PAUSE: Duration = Duration::from_millis(200);

/// The pause between two tries doubles up to `pause_max`. The tries end at either limit.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    pause_max: Duration,
    retries_max: u32,
    pub(crate) timeout: Duration,
}

impl RetryPolicy {
    /// For work that a concurrent writer has spoilt.
    pub const CONFLICT: Self =
        Self { pause_max: Duration::from_millis(1_600), retries_max: 7, timeout: Duration::MAX };
    /// For rounds among coordinators that are busy, usually because of an election.
    pub(crate) const ELECTION: Self = Self { retries_max: 4, ..Self::CONFLICT };
    /// For a transfer whose coordinator has been lost.
    pub(crate) const TRANSFER: Self = Self { timeout: Duration::from_secs(10), ..Self::CONFLICT };
    pub(crate) const SHORT_OUTAGE: Self = Self {
        pause_max: crate::connection::outage_retry::RETRY_INTERVAL,
        retries_max: u32::MAX,
        timeout: Duration::from_secs(30),
    };
    /// For a command that follows a job, while the cluster restarts or has lost its majority.
    pub(crate) const LONG_OUTAGE: Self =
        Self { timeout: Duration::from_secs(10 * 60), ..Self::SHORT_OUTAGE };

    pub fn start(self) -> Retries {
        Retries { policy: self, started: Instant::now(), count: 0 }
    }
}

/// The tries of one piece of work.
pub struct Retries {
    policy: RetryPolicy,
    started: Instant,
    count: u32,
}

impl Retries {
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Counts a retry, and returns the pause before it; `None` if the policy allows no more.
    pub(crate) fn next_pause(&mut self) -> Option<Duration> {
        if self.count == self.policy.retries_max || self.elapsed() >= self.policy.timeout {
            return None;
        }

        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.count));
        self.count += 1;
        Some(pause.min(self.policy.pause_max))
    }

    /// Waits until the next try is due. Returns `error` if the policy allows no more.
    pub async fn pause_after(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        sleep(self.next_pause().ok_or(error)?).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_ms(policy: RetryPolicy) -> Vec<u128> {
        let mut retries = policy.start();
        std::iter::from_fn(|| retries.next_pause()).map(|pause| pause.as_millis()).collect()
    }

    #[test]
    fn pauses_double_until_a_limit_is_reached() {
        assert_eq!(pauses_ms(RetryPolicy::ELECTION), [200, 400, 800, 1_600]);
        assert_eq!(pauses_ms(RetryPolicy::CONFLICT)[3..], [1_600; 4]);

        let expired = RetryPolicy { timeout: Duration::ZERO, ..RetryPolicy::SHORT_OUTAGE };
        assert!(pauses_ms(expired).is_empty());
    }
}
