//! Decides from samples whether an attempt leaves its GPUs idle. Pure. Whatever cannot be measured
//! counts as busy.

use crate::machine::clock::HostTime;
use lote_types::model::IdleSpan;
use lote_types::protocol::host::TaskLaunch;

/// A task that uses more of a core is preparing data, not idling.
const BUSY_PERCENT: u64 = 50;
/// A task that reads and writes more is copying data. A heartbeat in a log stays far below this.
const BUSY_BYTES_PER_S: u64 = 1024 * 1024;

/// One sample of an attempt's activity.
#[derive(Debug, Clone, Copy)]
pub struct Activity {
    /// How long the attempt has used no GPU, and received nothing from a terminal or a tunnel.
    pub unused_ms: u64,
    /// The processor load at this moment, and the processor time so far.
    pub cpu_percent: u32,
    pub cpu_ms: u64,
    /// The bytes read and written so far.
    pub io_bytes: u64,
}

/// The running totals of an attempt at the time of a sample.
#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    at_ms: u64,
    cpu_ms: u64,
    io_bytes: u64,
}

impl Totals {
    /// Whether the attempt has computed or copied data since the `earlier` sample.
    fn shows_work_since(self, earlier: Totals) -> bool {
        let elapsed_ms = self.at_ms.saturating_sub(earlier.at_ms).max(1);
        let mean_percent = self.cpu_ms.saturating_sub(earlier.cpu_ms) * 100 / elapsed_ms;

        // The total falls when a process ends outside its parent, which may hide that much work.
        let io_bytes = self.io_bytes.abs_diff(earlier.io_bytes);
        let bytes_per_s = io_bytes.saturating_mul(1_000) / elapsed_ms;

        mean_percent > BUSY_PERCENT || bytes_per_s > BUSY_BYTES_PER_S
    }
}

#[derive(Debug)]
pub struct IdleWatch {
    allowed_ms: u64,
    /// The time of the last sample that found the attempt busy.
    last_busy: HostTime,
    last_sample: Totals,
    /// Set once half of the allowed time is over.
    idle: Option<IdleSpan>,
}

impl IdleWatch {
    /// Returns `None` if the attempt has no GPUs, or its pool takes none back.
    pub fn for_launch(launch: &TaskLaunch, now: HostTime) -> Option<IdleWatch> {
        let seconds = launch.spec.assignment.as_ref()?.reclaim_idle_s?;
        (launch.grant.resources.gpus > 0).then(|| IdleWatch::new(u64::from(seconds) * 1_000, now))
    }

    fn new(allowed_ms: u64, now: HostTime) -> IdleWatch {
        let last_sample = Totals { at_ms: now.ms, ..Totals::default() };
        IdleWatch { allowed_ms, last_busy: now, last_sample, idle: None }
    }

    pub fn sample_interval_ms(&self) -> u64 {
        (self.allowed_ms / 20).clamp(1_000, 60_000)
    }

    pub fn idle(&self) -> Option<IdleSpan> {
        self.idle
    }

    /// Records a sample. `activity` is `None` if the measurement has failed.
    pub fn note(&mut self, now: HostTime, activity: Option<Activity>) {
        let totals = Totals {
            at_ms: now.ms,
            cpu_ms: activity.map_or(0, |activity| activity.cpu_ms),
            io_bytes: activity.map_or(0, |activity| activity.io_bytes),
        };
        let earlier = std::mem::replace(&mut self.last_sample, totals);

        let quiet_ms = now.ms.saturating_sub(self.last_busy.ms);
        let is_busy = activity.is_none_or(|activity| {
            activity.unused_ms < quiet_ms
                || u64::from(activity.cpu_percent) > BUSY_PERCENT
                || totals.shows_work_since(earlier)
        });

        if is_busy {
            self.last_busy = now;
            self.idle = None;
        } else if quiet_ms >= self.allowed_ms / 2 {
            // The second half counts from the warning, however late this sample is.
            self.idle.get_or_insert(IdleSpan {
                since: self.last_busy.time,
                until: now.time.plus_ms(self.allowed_ms / 2),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Timestamp;

    const QUIET: Activity =
        Activity { unused_ms: u64::MAX, cpu_percent: 50, cpu_ms: 0, io_bytes: 0 };

    fn at(ms: u64) -> HostTime {
        HostTime::new(ms, Timestamp(ms))
    }

    #[test]
    fn copying_data_is_use_and_a_heartbeat_is_not() {
        for (bytes_per_s, is_idle) in
            [(80, true), (BUSY_BYTES_PER_S, true), (BUSY_BYTES_PER_S + 1, false)]
        {
            let mut watch = IdleWatch::new(20_000, at(0));
            for second in 1..=30 {
                let activity = Activity { io_bytes: second * bytes_per_s, ..QUIET };
                watch.note(at(second * 1_000), Some(activity));
            }

            assert_eq!(watch.idle().is_some(), is_idle, "{bytes_per_s}");
        }
    }

    #[test]
    fn any_use_and_any_failed_look_start_the_time_again() {
        for busy in [
            None,
            Some(Activity { unused_ms: 5, ..QUIET }),
            Some(Activity { cpu_percent: 51, ..QUIET }),
            Some(Activity { cpu_ms: 6, ..QUIET }),
        ] {
            let mut watch = IdleWatch::new(100, at(0));
            for (ms, activity, expected) in [
                (49, Some(QUIET), None),
                (50, Some(QUIET), Some((0, 100))),
                (60, Some(QUIET), Some((0, 100))),
                (70, busy, None),
                (119, Some(QUIET), None),
                (130, Some(QUIET), Some((70, 180))),
            ] {
                watch.note(at(ms), activity);
                assert_eq!(
                    watch.idle().map(|span| (span.since.0, span.until.0)),
                    expected,
                    "{busy:?} at {ms}"
                );
            }
        }
    }
}
