//! Decides when a temporary worker stops its tasks, and how long it then waits for their results to
//! be stored. Pure; all times are milliseconds of the boot clock.

use lote_types::model::stop_margin_ms;
use lote_worker::temporary::{Interruption, WorkerActivity};
use std::time::Duration;

/// How long a new worker tries to reach the cluster, unless an option says otherwise.
pub const CONNECT_TIMEOUT_MS: u64 = 5 * 60_000;
/// A worker ends after this long without a connection and without a running task.
const ABANDONED_AFTER_MS: u64 = 24 * 3_600_000;
/// How long results may take after the tasks' grace period, if the worker is in a hurry. Slurm and
/// Kubernetes usually send SIGKILL 30 s after SIGTERM, and a rescue has to end before that.
const SHORT_SEND_MS: u64 = 15_000;
const LONG_SEND_MS: u64 = 10 * 60_000;
/// How long a worker that is stopped right after its join waits for a session to leave in.
const FIRST_SESSION_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy)]
pub struct Lifetime {
    pub started_ms: u64,
    pub limit_ms: Option<u64>,
    pub idle_ms: Option<u64>,
    pub connect_timeout_ms: u64,
    /// Whether unsent results have a folder to be copied to.
    pub can_rescue: bool,
    /// Whether they can be packed for a later delivery. This is found out when the stop begins.
    pub can_pack: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    Signal,
    TimeLimit,
    Idle,
    Removed,
    Refused,
    /// The worker never had a session, or has been without one and without work for too long.
    NoConnection,
}

impl StopReason {
    /// Whether the cluster would still take this worker's results.
    pub fn keeps_membership(self) -> bool {
        !matches!(self, StopReason::Removed | StopReason::Refused)
    }
}

/// A stop that has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopping {
    pub reason: StopReason,
    began_ms: u64,
    grace_ms: u64,
}

impl Stopping {
    /// The time between SIGTERM and SIGKILL for the tasks.
    pub fn grace(self) -> Duration {
        Duration::from_millis(self.grace_ms)
    }
}

impl Lifetime {
    fn stops_at_ms(self) -> Option<u64> {
        self.limit_ms.map(|limit| self.started_ms.saturating_add(limit - stop_margin_ms(limit)))
    }

    /// The last quarter of the margin before the end is for leaving and for a rescue.
    fn sends_until_ms(self) -> Option<u64> {
        self.limit_ms.map(|limit| self.started_ms.saturating_add(limit - stop_margin_ms(limit) / 4))
    }

    /// When a worker that has never reached the cluster gives up.
    pub fn connects_until_ms(self) -> u64 {
        let timeout_at_ms = self.started_ms + self.connect_timeout_ms;
        timeout_at_ms.min(self.stops_at_ms().unwrap_or(u64::MAX))
    }

    pub fn stop_reason(self, now_ms: u64, activity: &WorkerActivity) -> Option<StopReason> {
        if let Some(interruption) = activity.interruption {
            return Some(match interruption {
                Interruption::KeeperSignalled => StopReason::Signal,
                Interruption::Removed => StopReason::Removed,
                Interruption::Refused => StopReason::Refused,
            });
        }

        if activity.last_connected_ms.is_none() {
            return (now_ms >= self.connects_until_ms()).then_some(StopReason::NoConnection);
        }
        if self.stops_at_ms().is_some_and(|at_ms| now_ms >= at_ms) {
            return Some(StopReason::TimeLimit);
        }

        if self.idle_ms.is_some_and(|idle_ms| now_ms >= activity.last_busy_ms + idle_ms) {
            let reason =
                if activity.is_connected { StopReason::Idle } else { StopReason::NoConnection };
            return Some(reason);
        }

        (now_ms >= unused_since_ms(activity)? + ABANDONED_AFTER_MS)
            .then_some(StopReason::NoConnection)
    }

    /// Whether the worker has had neither a connection nor a running task for its idle time. It
    /// then leaves, if it can pack its results.
    pub fn is_stranded(self, now_ms: u64, activity: &WorkerActivity) -> bool {
        let times = self.idle_ms.zip(unused_since_ms(activity));
        times.is_some_and(|(idle_ms, since_ms)| now_ms >= since_ms + idle_ms)
    }

    /// The tasks get at most half of the time that is left, and their results the rest.
    pub fn begin_stop(self, now_ms: u64, reason: StopReason, grace_ms: u64) -> Stopping {
        let left_ms = self.sends_until_ms().map_or(u64::MAX, |at_ms| at_ms.saturating_sub(now_ms));
        Stopping { reason, began_ms: now_ms, grace_ms: grace_ms.min(left_ms / 2) }
    }

    /// Whether a stopping worker leaves now, with or without its results.
    pub fn is_time_to_leave(
        self,
        now_ms: u64,
        stopping: Stopping,
        activity: &WorkerActivity,
    ) -> bool {
        if stopping.reason == StopReason::Signal && activity.last_connected_ms.is_none() {
            return now_ms >= stopping.began_ms + FIRST_SESSION_MS;
        }
        if activity.has_reported_all || self.sends_until_ms().is_some_and(|at_ms| now_ms >= at_ms) {
            return true;
        }
        // Packing may need all the time that is left.
        if self.can_pack && unused_since_ms(activity).is_some() {
            return true;
        }

        let send_ms = match stopping.reason {
            // A lost connection may be back before the end.
            StopReason::TimeLimit => return false,
            StopReason::Signal if self.can_rescue => SHORT_SEND_MS,
            _ if activity.is_connected => LONG_SEND_MS,
            StopReason::Signal => SHORT_SEND_MS,
            // No connection is expected, so only the tasks' own checkpoints are worth waiting for.
            _ if activity.processes == 0 => return true,
            _ => SHORT_SEND_MS,
        };
        now_ms >= stopping.began_ms + stopping.grace_ms + send_ms
    }
}

/// Since when a worker that has lost its connection has had neither that nor a running task.
fn unused_since_ms(activity: &WorkerActivity) -> Option<u64> {
    if activity.is_connected || activity.processes > 0 {
        return None;
    }
    Some(activity.last_connected_ms?.max(activity.last_process_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    const GRACE: u64 = 5_000;

    const POD: Lifetime = Lifetime {
        started_ms: 0,
        limit_ms: None,
        idle_ms: None,
        connect_timeout_ms: CONNECT_TIMEOUT_MS,
        can_rescue: false,
        can_pack: false,
    };
    const ALLOCATION: Lifetime =
        Lifetime { limit_ms: Some(HOUR), idle_ms: Some(5 * MINUTE), can_rescue: true, ..POD };

    /// A worker whose task runs at `now_ms`, and that has last had a session at its start.
    fn busy(now_ms: u64, is_connected: bool) -> WorkerActivity {
        WorkerActivity {
            is_connected,
            last_connected_ms: Some(0),
            last_busy_ms: now_ms,
            processes: 1,
            last_process_ms: now_ms,
            ..WorkerActivity::default()
        }
    }

    /// The first second at which the worker stops, and why.
    fn first_stop(
        lifetime: Lifetime,
        activity: impl Fn(u64) -> WorkerActivity,
    ) -> Option<(u64, StopReason)> {
        let mut times = (0..48 * HOUR).step_by(1_000);
        times.find_map(|now_ms| Some((now_ms, lifetime.stop_reason(now_ms, &activity(now_ms))?)))
    }

    /// How long a worker whose results never get through waits after it began to stop.
    fn wait_ms(lifetime: Lifetime, began_ms: u64, reason: StopReason, is_connected: bool) -> u64 {
        let stopping = lifetime.begin_stop(began_ms, reason, GRACE);
        let activity = WorkerActivity { processes: 0, ..busy(began_ms, is_connected) };
        let is_over = |ms: &u64| lifetime.is_time_to_leave(began_ms + ms, stopping, &activity);
        (0..HOUR).step_by(1_000).find(is_over).unwrap()
    }

    #[test]
    fn a_new_worker_tries_for_five_minutes_or_until_its_end() {
        let new = |_| WorkerActivity::default();
        assert_eq!(first_stop(POD, new), Some((5 * MINUTE, StopReason::NoConnection)));

        let short = Lifetime { limit_ms: Some(100_000), ..ALLOCATION };
        assert_eq!(first_stop(short, new), Some((90_000, StopReason::NoConnection)));
    }

    #[test]
    fn a_busy_worker_stays_until_its_end_even_without_a_connection() {
        for is_connected in [true, false] {
            let activity = |now_ms| busy(now_ms, is_connected);
            let end = (58 * MINUTE, StopReason::TimeLimit);
            assert_eq!(first_stop(ALLOCATION, activity), Some(end));
            assert_eq!(first_stop(POD, activity), None);
        }
    }

    #[test]
    fn only_a_worker_with_an_idle_time_leaves_when_it_is_idle() {
        let idle = |is_connected| WorkerActivity { processes: 0, ..busy(MINUTE, is_connected) };
        assert_eq!(first_stop(ALLOCATION, |_| idle(true)), Some((6 * MINUTE, StopReason::Idle)));
        assert_eq!(
            first_stop(ALLOCATION, |_| idle(false)),
            Some((6 * MINUTE, StopReason::NoConnection))
        );
        assert_eq!(first_stop(POD, |_| idle(true)), None);
    }

    #[test]
    fn an_unsent_result_keeps_an_abandoned_worker_for_a_day() {
        let waiting =
            |now_ms| WorkerActivity { processes: 0, last_process_ms: HOUR, ..busy(now_ms, false) };
        assert_eq!(first_stop(POD, waiting), Some((25 * HOUR, StopReason::NoConnection)));
    }

    #[test]
    fn a_worker_is_stranded_after_its_idle_time_without_a_task_or_a_connection() {
        let waiting = WorkerActivity { processes: 0, ..busy(MINUTE, false) };
        assert!(!ALLOCATION.is_stranded(6 * MINUTE - 1, &waiting));
        assert!(ALLOCATION.is_stranded(6 * MINUTE, &waiting));
        assert!(!POD.is_stranded(HOUR, &waiting));

        let just_cut_off = WorkerActivity { last_connected_ms: Some(5 * MINUTE), ..waiting };
        let uploading = WorkerActivity { is_connected: true, ..waiting };
        for activity in [just_cut_off, uploading, busy(MINUTE, false)] {
            assert!(!ALLOCATION.is_stranded(6 * MINUTE, &activity), "{activity:?}");
        }
    }

    #[test]
    fn a_worker_that_can_pack_does_not_wait_for_a_lost_connection() {
        let packing = Lifetime { can_pack: true, ..ALLOCATION };
        assert_eq!(wait_ms(packing, 58 * MINUTE, StopReason::TimeLimit, false), 0);
        assert_eq!(wait_ms(packing, 58 * MINUTE, StopReason::TimeLimit, true), 90_000);
    }

    #[test]
    fn results_get_the_time_that_the_reason_for_the_stop_allows() {
        assert_eq!(wait_ms(ALLOCATION, 58 * MINUTE, StopReason::TimeLimit, false), 90_000);
        assert_eq!(wait_ms(ALLOCATION, MINUTE, StopReason::Signal, true), 20_000);
        assert_eq!(wait_ms(POD, MINUTE, StopReason::Signal, true), GRACE + 10 * MINUTE);
        assert_eq!(wait_ms(POD, MINUTE, StopReason::Signal, false), 20_000);
        assert_eq!(wait_ms(ALLOCATION, 57 * MINUTE, StopReason::Idle, true), 150_000);
        assert_eq!(wait_ms(POD, MINUTE, StopReason::Removed, false), 0);
    }

    #[test]
    fn a_short_time_limit_shortens_the_grace_period() {
        let short = Lifetime { limit_ms: Some(80_000), ..POD };
        let grace = |now_ms| short.begin_stop(now_ms, StopReason::Signal, GRACE).grace();
        assert_eq!([grace(0), grace(72_000)], [5, 3].map(Duration::from_secs));
    }
}
