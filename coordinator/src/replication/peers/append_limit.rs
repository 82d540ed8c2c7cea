//! Sizes the requests that carry log entries to one member, so that each takes about a second at
//! most. Heartbeats share the connection with them, and must not wait behind a long request.

use super::wire::APPEND_BYTES_MAX;
use std::time::Duration;

/// A link of 1 Mbit/s carries this in half a second.
const APPEND_BYTES_MIN: usize = 64 * 1024;
/// Far below the three seconds of silence after which a follower stands for election.
const TARGET_DURATION: Duration = Duration::from_secs(1);

/// How many bytes of entries the next request may have. It starts low, because the link's speed is
/// unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendLimit {
    bytes: usize,
}

impl Default for AppendLimit {
    fn default() -> AppendLimit {
        AppendLimit { bytes: APPEND_BYTES_MIN }
    }
}

impl AppendLimit {
    pub fn bytes(self) -> usize {
        self.bytes
    }

    /// Learns from a request of `sent_bytes` that was answered after `elapsed`.
    pub fn on_answer(&mut self, sent_bytes: usize, elapsed: Duration) {
        let fitting_bytes =
            sent_bytes as u128 * TARGET_DURATION.as_millis() / elapsed.as_millis().max(1);
        let fitting_bytes = usize::try_from(fitting_bytes).unwrap_or(usize::MAX);

        let bytes = if elapsed > TARGET_DURATION {
            self.bytes.min(fitting_bytes)
        } else {
            // A link may pass a short burst faster than it can carry more, so at most double.
            self.bytes.max(fitting_bytes.min(2 * sent_bytes))
        };
        self.bytes = bytes.clamp(APPEND_BYTES_MIN, APPEND_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_speed_of_the_link() {
        for (case, before_kib, sent_kib, elapsed_ms, after_kib) in [
            ("a fast answer doubles it", 64, 64, 0, 128),
            ("up to the maximum", 800, 800, 10, 1_024),
            ("or to what the link carries in time", 400, 400, 800, 500),
            ("a small request proves nothing", 256, 1, 1, 256),
            ("a late answer lowers it", 1_024, 1_024, 2_000, 512),
            ("down to the minimum", 1_024, 1, 5_000, 64),
            ("a large entry that was late does not raise it", 64, 1_024, 2_000, 64),
        ] {
            let mut limit = AppendLimit { bytes: before_kib * 1024 };
            limit.on_answer(sent_kib * 1024, Duration::from_millis(elapsed_ms));
            assert_eq!(limit.bytes(), after_kib * 1024, "{case}");
        }
    }
}
