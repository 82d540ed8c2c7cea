//! `sbatch --wait`: polls a job until all its tasks have ended.

use crate::commands::squeue::fetch_jobs;
use crate::formats::job_rows::{FetchedJobs, JobRow};
use crate::formats::job_states::SlurmState;
use crate::invocation::EarlyExit;
use lote_api::job_status::job_filter::{JobQuery, TaskDetail};
use lote_client::Client;
use lote_jobs::follow::delays::DelayWatch;
use lote_jobs::follow::endless_wait::EndlessWaitWatch;
use lote_terminal::errln;
use std::time::Duration;

const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The shortest pause, however near the job's end seems.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Waits for all tasks. Returns the highest exit code, or 1 for any other failure.
pub async fn wait_for_job(client: &Client, id: &str, number: u64) -> anyhow::Result<u8> {
    let mut schedule = PollSchedule::new();
    let mut delay_watch = DelayWatch::default();
    let mut endless_wait_watch = EndlessWaitWatch::default();
    let mut pause = FIRST_POLL_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        endless_wait_watch.poll(client, id).await?;
        pause = match poll(client, number, &mut delay_watch).await {
            Ok(PollAnswer::Ended { exit_code }) => return Ok(exit_code),
            Ok(PollAnswer::Open(progress)) => schedule.next_pause(Some(progress)),
            // Keep polling after an error, because the cluster may be back soon.
            Err(_) => schedule.next_pause(None),
        };
    }
}

enum PollAnswer {
    Open(Progress),
    Ended { exit_code: u8 },
}

/// The number of a job's tasks that had not ended at one time of the cluster's clock.
#[derive(Debug, Clone, Copy)]
struct Progress {
    at_ms: u64,
    open_tasks: u64,
}

/// Fetches the ended tasks only when no other task is left, because an array may have millions.
async fn poll(
    client: &Client,
    number: u64,
    delay_watch: &mut DelayWatch,
) -> Result<PollAnswer, EarlyExit> {
    let all_tasks = JobQuery::numbers([number]);
    let open_tasks = JobQuery { tasks: TaskDetail::Open, ..all_tasks.clone() };

    let fetched = fetch_jobs(client, open_tasks).await?;
    if let Some(job) = fetched.jobs.first() {
        for delay in delay_watch.poll(client, &job.id).await {
            errln!("sbatch: {delay}");
        }
    }

    match read_answer(fetched) {
        PollAnswer::Ended { .. } => Ok(read_answer(fetch_jobs(client, all_tasks).await?)),
        open => Ok(open),
    }
}

fn read_answer(fetched: FetchedJobs) -> PollAnswer {
    let open_tasks = fetched.jobs.iter().map(|job| job.active + job.running).sum();
    let progress = Progress { at_ms: fetched.now, open_tasks };

    let rows = fetched.into_rows(false);
    if rows.iter().any(|row| row.state.is_open()) {
        return PollAnswer::Open(progress);
    }
    PollAnswer::Ended { exit_code: rows.iter().map(exit_code).max().unwrap_or(0) }
}

fn exit_code(row: &JobRow) -> u8 {
    match (row.state, row.task.exit_code) {
        (SlurmState::Completed, _) => 0,
        (SlurmState::Failed, Some(code)) => u8::try_from(code).unwrap_or(1).max(1),
        _ => 1,
    }
}

/// Decides when to poll: at growing intervals, but sooner if the job is about to end.
struct PollSchedule {
    interval: Duration,
    previous: Option<Progress>,
}

impl PollSchedule {
    fn new() -> PollSchedule {
        PollSchedule { interval: FIRST_POLL_INTERVAL, previous: None }
    }

    /// `progress` is `None` after a failed poll.
    fn next_pause(&mut self, progress: Option<Progress>) -> Duration {
        self.interval = (self.interval + self.interval / 8).min(POLL_INTERVAL_MAX);
        let previous = std::mem::replace(&mut self.previous, progress);

        let time_left = previous.zip(progress).and_then(|(before, now)| time_left(before, now));
        time_left.map_or(self.interval, |left| left.clamp(PAUSE_MIN, self.interval))
    }
}

/// Estimates the time until the job's end; `None` if no task has ended between the two polls.
fn time_left(before: Progress, now: Progress) -> Option<Duration> {
    let ended_tasks = before.open_tasks.saturating_sub(now.open_tasks);
    let elapsed_ms = now.at_ms.saturating_sub(before.at_ms);
    elapsed_ms.saturating_mul(now.open_tasks).checked_div(ended_tasks).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_poll_is_at_the_estimated_end_while_tasks_are_ending() {
        let mut schedule = PollSchedule::new();
        let pauses_ms = [(100, 1_000), (200, 900), (300, 300), (350, 1), (370, 1)].map(
            |(at_ms, open_tasks)| {
                schedule.next_pause(Some(Progress { at_ms, open_tasks })).as_millis()
            },
        );

        assert_eq!(pauses_ms, [112, 126, 50, 20, 180]);
    }
}
