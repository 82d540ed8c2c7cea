//! Tells a host the time by which the directories of its tasks expire.
//!
//! The host advances that time with its boot clock, so it needs a message only after a jump.

use super::host_session::SessionHandle;
use crate::clock;
use crate::engine::Engine;
use lote_types::model::Timestamp;
use lote_types::protocol::host::LeaderMessage;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How far the host may be behind. It then only keeps directories longer.
const LAG_MAX_MS: u64 = 2_000;

/// Never returns.
pub(super) async fn keep_host_informed(engine: &Engine, handle: &SessionHandle) {
    let mut last_sent: Option<(Timestamp, u64)> = None;
    loop {
        let time = engine.age_time();
        let now_ms = clock::monotonic_ms();
        let is_known = last_sent.is_some_and(|(sent, sent_ms)| {
            (sent..=sent.plus_ms(now_ms - sent_ms + LAG_MAX_MS)).contains(&time)
        });
        if !is_known {
            handle.send(LeaderMessage::AgeTime(time));
            last_sent = Some((time, now_ms));
        }

        clock::next_tick(POLL_INTERVAL).await;
    }
}
