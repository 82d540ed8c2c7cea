//! Decides from samples whether an attempt leaves its GPUs idle. Pure. Whatever cannot be measured
//! counts as busy.

use crate::machine::clock::HostTime;
use lote_types::model::IdleSpan;
use lote_types::protocol::host::TaskLaunch;

/// A task that uses more of a core is preparing data, not idling.
const BUSY_PERCENT: u64 = 50;

/// One sample of an attempt's activity.
#[derive(Debug, Clone, Copy)]
pub struct Activity {
    /// How long neither a GPU nor the terminal has been used.
    pub unused_ms: u64,
    /// The processor load at this moment, and the processor time so far.
    pub cpu_percent: u32,
    pub cpu_ms: u64,
}

#[derive(Debug)]
pub struct IdleWatch {
    allowed_ms: u64,
    /// The time of the last sample that found the attempt busy.
    last_busy: HostTime,
    /// The time of the last sample, and the processor time until then.
    last_sample: (u64, u64),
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
        IdleWatch { allowed_ms, last_busy: now, last_sample: (now.ms, 0), idle: None }
    }

    pub fn sample_interval_ms(&self) -> u64 {
        (self.allowed_ms / 20).clamp(1_000, 60_000)
    }

    pub fn idle(&self) -> Option<IdleSpan> {
        self.idle
    }

    /// Records a sample. `activity` is `None` if the measurement has failed.
    pub fn note(&mut self, now: HostTime, activity: Option<Activity>) {
        let (sampled_ms, cpu_before_ms) = self.last_sample;
        self.last_sample = (now.ms, activity.map_or(0, |activity| activity.cpu_ms));

        let quiet_ms = now.ms.saturating_sub(self.last_busy.ms);
        let is_busy = activity.is_none_or(|Activity { unused_ms, cpu_percent, cpu_ms }| {
            let mean_percent = cpu_ms.saturating_sub(cpu_before_ms) * 100
                / now.ms.saturating_sub(sampled_ms).max(1);
            unused_ms < quiet_ms || mean_percent.max(cpu_percent.into()) > BUSY_PERCENT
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

    const QUIET: Activity = Activity { unused_ms: u64::MAX, cpu_percent: 50, cpu_ms: 0 };

    fn at(ms: u64) -> HostTime {
        HostTime { ms, time: Timestamp(ms) }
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
