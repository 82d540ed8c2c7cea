//! Keeps one worker running on a plain ssh host.

use super::gateway_client::GatewayClient;
use super::protocol::WorkerProcess;
use super::reporter::Reporter;
use anyhow::bail;
use lote_api::cluster::remotes::{
    RemoteFailure, RemotePause, RemoteReport, RemoteWorker, ReportAnswer,
};
use lote_shared::clock;
use lote_types::model::{AllocationId, RemoteName};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two starts begins at this, and doubles.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause. A worker that has run for twice as long resets the pause.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// How long a worker may take to stop its tasks and to store or rescue their results.
const STOP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Starts each error that a worker prints.
const ERROR_PREFIX: &str = "lote: ";

pub struct HostWorker {
    remote: RemoteName,
    options: Vec<String>,
    state: WorkerState,
}

/// Decides when to start a worker. Times are those of the monotonic clock.
#[derive(Debug, Default)]
struct WorkerState {
    last_start: Option<Duration>,
    /// The least time from the last start to the next.
    pause: Duration,
    is_running: bool,
    /// Why the last worker ended or did not start, until another one has connected.
    failure: Option<Vec<String>>,
    /// The workers that the coordinator still lists although their process is gone.
    ended: Vec<String>,
}

impl WorkerState {
    fn observe(&mut self, process: WorkerProcess, workers: &[RemoteWorker]) {
        let running = match process {
            WorkerProcess::Running(allocation) => Some(allocation),
            WorkerProcess::Gone { last_lines } => {
                if self.is_running {
                    self.failure = Some(last_lines);
                }
                None
            }
        };

        self.is_running = running.is_some();
        if running.as_ref().is_some_and(|allocation| has_connected(allocation, workers)) {
            self.failure = None;
        }

        let running = running.as_ref().map(AllocationId::as_str);
        let listed = workers.iter().filter_map(|worker| worker.allocation.clone());
        self.ended = listed.filter(|allocation| Some(allocation.as_str()) != running).collect();
    }

    /// The time until a worker is to be started; `None` while one is running.
    fn time_to_start(&self, now: Duration) -> Option<Duration> {
        let due = self.last_start.map_or(now, |last_start| last_start + self.pause);
        (!self.is_running).then(|| due.saturating_sub(now))
    }

    fn on_start(&mut self, result: Result<(), String>, now: Duration) {
        let is_repeated = self.last_start.is_some_and(|start| now < start + 2 * PAUSE_MAX);
        self.pause = if is_repeated { (2 * self.pause).min(PAUSE_MAX) } else { FIRST_PAUSE };
        self.last_start = Some(now);

        self.is_running = result.is_ok();
        if let Err(reason) = result {
            self.failure = Some(vec![reason]);
        }
    }
}

fn has_connected(allocation: &AllocationId, workers: &[RemoteWorker]) -> bool {
    workers.iter().any(|worker| {
        worker.allocation.as_deref() == Some(allocation.as_str()) && worker.is_connected
    })
}

impl HostWorker {
    pub fn new(remote: RemoteName, options: Vec<String>) -> HostWorker {
        HostWorker { remote, options, state: WorkerState::default() }
    }

    /// Starts the worker unless it is running, and waits until it has connected or given up.
    pub async fn start_and_wait(
        &mut self,
        gateway: &GatewayClient,
        reporter: &Reporter,
    ) -> anyhow::Result<()> {
        let allocation = self.start(gateway).await?;

        while !has_connected(&allocation, &reporter.next_answer().await.workers) {
            if let WorkerProcess::Gone { last_lines } = gateway.find_worker().await? {
                let reason = last_lines.last().map_or("the worker printed nothing", String::as_str);
                let reason = reason.strip_prefix(ERROR_PREFIX).unwrap_or(reason);
                bail!("the worker on {} did not start: {reason}", self.remote);
            }
        }
        Ok(())
    }

    pub async fn step(&mut self, gateway: &GatewayClient, answer: &ReportAnswer) {
        match gateway.find_worker().await {
            Ok(process) => self.state.observe(process, &answer.workers),
            Err(error) => {
                self.state.failure = Some(vec![format!("{error:#}")]);
                return;
            }
        }

        if self.state.time_to_start(clock::monotonic()) == Some(Duration::ZERO) {
            // The state keeps the error for the report.
            let _ = self.start(gateway).await;
        }
    }

    async fn start(&mut self, gateway: &GatewayClient) -> anyhow::Result<AllocationId> {
        let result = gateway.start_worker(self.options.clone()).await;

        let outcome = result.as_ref().map(drop).map_err(|error| format!("{error:#}"));
        self.state.on_start(outcome, clock::monotonic());
        result
    }

    pub fn describe(&self, report: &mut RemoteReport) {
        let failure = self.state.failure.clone();
        let failure = failure.map(|last_lines| RemoteFailure { allocation: None, last_lines });
        let wait = self.state.time_to_start(clock::monotonic()).filter(|wait| !wait.is_zero());

        report.failures = failure.into_iter().collect();
        report.pause = wait.map(|wait| RemotePause::AfterFailure { seconds: wait.as_secs() + 1 });
    }

    pub fn ended_allocations(&self) -> Vec<String> {
        self.state.ended.clone()
    }

    /// Returns the errors that the worker printed last, such as where it left unsent results.
    pub async fn stop(gateway: &GatewayClient) -> anyhow::Result<Vec<String>> {
        gateway.stop_worker().await?;

        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            if let WorkerProcess::Gone { mut last_lines } = gateway.find_worker().await? {
                last_lines.retain(|line| line.starts_with(ERROR_PREFIX));
                return Ok(last_lines);
            }
            sleep(STOP_POLL_INTERVAL).await;
        }
        bail!("the worker did not stop within {} minutes", STOP_TIMEOUT.as_secs() / 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(line: &str) -> WorkerProcess {
        WorkerProcess::Gone { last_lines: vec![line.to_owned()] }
    }

    #[test]
    fn a_worker_that_keeps_failing_is_started_ever_less_often() {
        let mut state = WorkerState::default();
        let mut now = Duration::ZERO;

        let mut pauses = Vec::new();
        for _ in 0..12 {
            state.observe(gone("no space"), &[]);
            let pause = state.time_to_start(now).unwrap();
            pauses.push(pause.as_secs());
            now += pause;
            state.on_start(Ok(()), now);
        }
        assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
        assert_eq!(state.failure, Some(vec!["no space".to_owned()]));

        state.on_start(Ok(()), now + 2 * PAUSE_MAX);
        assert_eq!(state.pause, FIRST_PAUSE);
    }

    #[test]
    fn a_running_worker_is_left_alone_and_all_others_have_ended() {
        let listed = ["old", "new"].map(|allocation| RemoteWorker {
            allocation: Some(allocation.to_owned()),
            ..RemoteWorker::default()
        });
        let mut state = WorkerState::default();

        state.observe(WorkerProcess::Running("new".parse().unwrap()), &listed);
        assert_eq!(state.time_to_start(PAUSE_MAX), None);
        assert_eq!(state.ended, ["old"]);

        state.observe(gone("killed"), &listed);
        assert_eq!(state.time_to_start(PAUSE_MAX), Some(Duration::ZERO));
        assert_eq!(state.ended, ["old", "new"]);
    }

    #[test]
    fn the_log_of_an_earlier_connection_is_no_failure() {
        let mut state = WorkerState::default();
        state.observe(gone("stopped"), &[]);
        assert_eq!(state.failure, None);
    }
}
