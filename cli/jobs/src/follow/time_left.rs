//! The time left on the progress bar of a job.

use lote_api::job_status::job_overview::JobOverview;
use lote_api::job_status::jobs::{ReportedTaskCounts, estimate_left_ms};
use lote_client::Client;
use lote_client::jobs::views;
use lote_types::format;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The job's times are fetched at most this often; the time left is counted down in between.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimeLeft {
    /// An estimate from the rate at which tasks have ended, in milliseconds.
    About(u64),
    /// The time limit of the job's only task, in milliseconds.
    AtMost(u64),
}

impl TimeLeft {
    fn from_overview(overview: &JobOverview, counts: ReportedTaskCounts) -> Option<TimeLeft> {
        if let Some(left_ms) = overview.time_left_ms {
            return Some(TimeLeft::AtMost(left_ms));
        }

        let done = counts.succeeded + counts.failed;
        estimate_left_ms(overview.run_ms?, done, counts.active + counts.running)
            .map(TimeLeft::About)
    }

    /// Describes the time that is left `elapsed_ms` later; `None` if it has run out.
    fn describe(self, elapsed_ms: u64) -> Option<String> {
        let (word, left_ms) = match self {
            TimeLeft::About(left_ms) => ("about", left_ms),
            TimeLeft::AtMost(left_ms) => ("at most", left_ms),
        };
        let left_ms = left_ms.checked_sub(elapsed_ms)?.div_ceil(1_000).saturating_mul(1_000);
        let time = if left_ms < 60_000 { format::age(left_ms) } else { format::duration(left_ms) };
        Some(format!("{word} {time} left"))
    }
}

/// Follows the time left of one job.
#[derive(Debug, Default)]
pub(super) struct Countdown {
    last_fetch: Option<Instant>,
    /// The time left, and when it was computed.
    left: Option<(TimeLeft, Instant)>,
    /// The number of tasks that had ended at that time.
    done: u64,
}

impl Countdown {
    /// Describes the time left, if tasks run and it is known.
    pub async fn describe(
        &mut self,
        client: &Client,
        job: &str,
        counts: ReportedTaskCounts,
    ) -> Option<String> {
        if counts.running == 0 {
            return None;
        }

        // Without a new end, a new estimate would only grow. A time limit can change at any time.
        let done = counts.succeeded + counts.failed;
        let is_current = matches!(self.left, Some((TimeLeft::About(_), _))) && done == self.done;
        let is_due = self.last_fetch.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
        if is_due && !is_current {
            // After a failure the bar has no time left; the poll of the counts reports an outage.
            let response = timeout(REFRESH_INTERVAL, views::overview(client, job)).await;
            let overview = response.ok().and_then(Result::ok);
            let left = overview.and_then(|overview| TimeLeft::from_overview(&overview, counts));

            let now = Instant::now();
            *self = Countdown { last_fetch: Some(now), left: left.map(|left| (left, now)), done };
        }

        let (left, since) = self.left?;
        left.describe(u64::try_from(since.elapsed().as_millis()).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_has_an_estimate_and_a_single_task_its_limit() {
        let overview = JobOverview { run_ms: Some(60_000), ..JobOverview::default() };
        let counts = ReportedTaskCounts { active: 4, running: 2, succeeded: 1, failed: 1 };
        let left = TimeLeft::from_overview(&overview, counts).unwrap();
        assert_eq!(left.describe(0).unwrap(), "about 3 min 0 s left");
        assert_eq!(left.describe(175_500).unwrap(), "about 5 s left");
        assert_eq!(left.describe(180_001), None);

        let one = ReportedTaskCounts { running: 1, ..ReportedTaskCounts::default() };
        assert_eq!(TimeLeft::from_overview(&overview, one), None);
        let limited = JobOverview { time_left_ms: Some(9_000), ..overview };
        assert_eq!(TimeLeft::from_overview(&limited, one), Some(TimeLeft::AtMost(9_000)));
    }
}
