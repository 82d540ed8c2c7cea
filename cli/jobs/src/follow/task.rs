//! Follows one task: waits for its start or its end, and prints its output.

use super::delays::DelayWatch;
use super::endless_wait::EndlessWaitWatch;
use super::task_events::TaskEventPoller;
use anyhow::{bail, ensure};
use lote_api::errors::Code;
use lote_api::job_status::job_views::RunView;
use lote_api::routes;
use lote_api::task_details::task_views::{TaskNode, TaskStatus, TaskView};
use lote_client::jobs::{views, waiting_reason};
use lote_client::{Client, azure_routes, has_any_code, has_code, is_transient};
use lote_terminal::{Output, note};
use lote_types::model::{NodeState, TaskState};
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;

/// The exit code that shells report after SIGPIPE.
pub(crate) const CLOSED_PIPE_EXIT_CODE: u8 = 141;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long a task may wait before the command prints the reason.
const REASON_DELAY: Duration = Duration::from_secs(3);
/// How long to wait for a task's end after a closed pipe. Its last output can be read a moment
/// before its end is reported.
const CLOSED_PIPE_PATIENCE: Duration = Duration::from_secs(1);
/// How long a cancelled task may still write output.
const CANCEL_GRACE_PERIOD: Duration =
    Duration::from_millis(lote_types::spec::slurm::GRACE_MS + 5_000);
/// Maximum number of tries for the final read of a completed task's output. The task's worker may
/// be looking for a new leader.
const LAST_READS_MAX: u32 = 100;

/// Fails if the job has ended or is ending, so that the task will never start.
pub async fn ensure_can_run(client: &Client, job: &str, task: &str) -> anyhow::Result<()> {
    let view = views::job(client, job).await;
    let is_over = view.is_ok_and(|view| view.first_run().is_some_and(RunView::is_over));
    ensure!(!is_over, "task {task} never ran, and its job is over");
    Ok(())
}

/// Waits until a task has started or ended, and prints why it waits. Returns the task.
pub async fn wait_until_started(
    client: &Client,
    job: &str,
    task: &str,
) -> anyhow::Result<TaskView> {
    let states = [TaskState::Running, TaskState::Completed];
    wait_for_state(client, job, task, &states).await
}

/// Waits until a task has ended, and returns it.
pub(crate) async fn wait_until_ended(
    client: &Client,
    job: &str,
    task: &str,
) -> anyhow::Result<TaskView> {
    wait_for_state(client, job, task, &[TaskState::Completed]).await
}

async fn wait_for_state(
    client: &Client,
    job: &str,
    task: &str,
    states: &[TaskState],
) -> anyhow::Result<TaskView> {
    let mut events = TaskEventPoller::new(client, job);
    let mut reporter = WaitReporter::default();

    loop {
        let current = client.ask_patiently(views::task_in_run(job, task)).await?;
        if states.contains(&current.state) {
            return Ok(current);
        }

        reporter.report_reason(client, job, task, &current).await?;
        events.wait(POLL_INTERVAL).await;
    }
}

/// Copies a task's stdout and stderr to ours until the task is completed. Returns the task. A
/// closed pipe is an error only if the task is still running.
pub(crate) async fn print_output(
    client: &Client,
    job: &str,
    task: &str,
) -> anyhow::Result<TaskView> {
    let file = |name: &str| azure_routes::TASK_FILE.at([job, task, name]);
    let mut stdout = Output::Stdout;
    let mut stderr = Output::Stderr;
    let mut streams = [
        FollowedFile::new(file("stdout.txt"), &mut stdout),
        FollowedFile::new(file("stderr.txt"), &mut stderr),
    ];

    let end = match copy_until_completed(client, job, task, &mut streams).await {
        Err(closed) if Output::is_closed_pipe(&closed) => {
            let ending = wait_for_state(client, job, task, &[TaskState::Completed]);
            let ended = tokio::time::timeout(CLOSED_PIPE_PATIENCE, ending).await;
            let task = ended.map_err(|_| closed)??;

            // The other stream may still have a reader.
            let mut read_error = None;
            for stream in &mut streams {
                let error = stream.copy_new_output(client).await.err();
                read_error = read_error.or(error.filter(|error| !Output::is_closed_pipe(error)));
            }
            OutputEnd { task, read_error }
        }
        copied => copied?,
    };

    if let Some(error) = end.read_error {
        // A task that never started has no files.
        if !has_any_code(&error, &[Code::FileNotFound, Code::TaskFilesUnavailable]) {
            return Err(error);
        }

        let has_run = end.task.exit_code.is_some();
        if has_run && has_code(&error, Code::TaskFilesUnavailable) {
            note!("the end of the output may be missing: {error}");
        }
    }
    Ok(end.task)
}

/// A completed task whose output has been copied.
struct OutputEnd {
    task: TaskView,
    /// Why the last read of the output failed.
    read_error: Option<anyhow::Error>,
}

/// A file of a task, and how much of it has been printed.
pub struct FollowedFile<'a> {
    file: routes::FileRequest,
    written: u64,
    writer: &'a mut dyn Write,
}

impl FollowedFile<'_> {
    pub fn new(file: routes::FileRequest, writer: &mut dyn Write) -> FollowedFile<'_> {
        FollowedFile { file, written: 0, writer }
    }

    /// Skips the first `offset` bytes of the file that the task has at present.
    #[must_use]
    pub fn starting_at(self, offset: u64) -> Self {
        FollowedFile { written: offset, ..self }
    }

    async fn copy_new_output(&mut self, client: &Client) -> anyhow::Result<()> {
        match client.get_after(&self.file, &mut self.written, &mut self.writer).await {
            // The file has not grown since the last read.
            Err(error) if has_code(&error, Code::InvalidRange) => Ok(()),
            result => result,
        }
    }
}

/// Prints output until the task is completed. Returns the task, and the error if the last read
/// failed.
pub async fn stream_output(
    client: &Client,
    job: &str,
    task: &str,
    streams: &mut [FollowedFile<'_>],
) -> anyhow::Result<(TaskView, Option<anyhow::Error>)> {
    let end = copy_until_completed(client, job, task, streams).await?;
    Ok((end.task, end.read_error))
}

async fn copy_until_completed(
    client: &Client,
    job: &str,
    task: &str,
    streams: &mut [FollowedFile<'_>],
) -> anyhow::Result<OutputEnd> {
    let mut attempt_start = None;
    let mut last_reads = 0;
    let mut events = TaskEventPoller::new(client, job);
    let mut reporter = WaitReporter::default();
    let mut cancelled_at: Option<Instant> = None;

    loop {
        // Read the state before the files, so that the last read comes after the task's confirmed
        // end.
        let current = client.ask_patiently(views::task_in_run(job, task)).await?;
        let mut is_completed = current.state == TaskState::Completed;
        if is_completed && current.failure_code() == "TaskEnded" {
            let is_late =
                cancelled_at.get_or_insert_with(Instant::now).elapsed() >= CANCEL_GRACE_PERIOD;
            is_completed = is_late || !current.may_still_run;
        }

        let start = current.command_start();
        if attempt_start.replace(start).is_some_and(|known| known != start) {
            // Each attempt starts with new files.
            streams.iter_mut().for_each(|stream| stream.written = 0);
        }

        reporter.report_reason(client, job, task, &current).await?;

        let mut read_error = None;
        // A waiting task may still have the files of its previous attempt, so they are not read.
        if is_completed || cancelled_at.is_some() || current.state == TaskState::Running {
            for stream in &mut *streams {
                match stream.copy_new_output(client).await {
                    // Writing the output locally failed.
                    Err(error) if error.is::<std::io::Error>() => return Err(error),
                    Err(error) if is_completed => read_error = Some(error),
                    // The task has not started, or its node is briefly unreachable.
                    Err(error) => tracing::debug!(%error, "could not read the task's output yet"),
                    Ok(()) => {}
                }
            }
        }

        if is_completed {
            last_reads += 1;
            match &read_error {
                Some(error)
                    if last_reads < LAST_READS_MAX
                        && may_become_readable(client, &current, error).await => {}
                _ => return Ok(OutputEnd { task: current, read_error }),
            }
        }

        events.wait(POLL_INTERVAL).await;
    }
}

/// Whether the files of a completed task may be readable in a moment: the coordinator was lost, or
/// the node exists but did not answer.
async fn may_become_readable(client: &Client, task: &TaskView, error: &anyhow::Error) -> bool {
    if !has_code(error, Code::TaskFilesUnavailable) {
        return is_transient(error) && !has_code(error, Code::InternalError);
    }

    let Some(TaskNode { pool, id: node }) = &task.node else { return false };

    let node = client.ask_patiently(azure_routes::NODE.at([pool, node])).await;
    node.is_ok_and(|node| node.state == NodeState::Idle || node.state == NodeState::Running)
}

/// Tracks a waiting task in order to print why it waits.
struct WaitReporter {
    since: Instant,
    last_reason: String,
    delay_watch: DelayWatch,
    endless_wait_watch: EndlessWaitWatch,
}

impl Default for WaitReporter {
    fn default() -> WaitReporter {
        WaitReporter {
            since: Instant::now(),
            last_reason: String::new(),
            delay_watch: DelayWatch::default(),
            endless_wait_watch: EndlessWaitWatch::default(),
        }
    }
}

impl WaitReporter {
    /// Prints why the task waits, and fails if it will never run.
    async fn report_reason(
        &mut self,
        client: &Client,
        job: &str,
        task: &str,
        current: &TaskView,
    ) -> anyhow::Result<()> {
        self.endless_wait_watch.poll(client, job).await?;
        for delay in self.delay_watch.poll(client, job).await {
            note!("{delay}");
        }
        if current.state == TaskState::Active && self.since.elapsed() < REASON_DELAY {
            return Ok(());
        }

        self.since = Instant::now();
        if current.state == TaskState::Active {
            ensure_can_run(client, job, task).await?;
            if let Some(reason) =
                waiting_reason(client, job).await.filter(|reason| *reason != self.last_reason)
            {
                note!("the job is waiting: {reason}");
                self.last_reason = reason;
            }
        }
        Ok(())
    }
}

/// Cancels the job, if it was created.
pub async fn cancel_job(client: &Client, job: &str) -> anyhow::Result<()> {
    match client.call(azure_routes::TERMINATE_RUN.at([job]).repeatable_if(true)).await {
        Err(error)
            if !has_any_code(
                &error,
                &[Code::JobNotFound, Code::JobCompleted, Code::JobBeingTerminated],
            ) =>
        {
            Err(error
                .context(format!("could not cancel the job `{job}`, which may still be running")))
        }
        _ => Ok(()),
    }
}

/// The exit code of a completed task, or why it has none. Prints the reason of a failure that the
/// code does not explain.
pub fn task_exit_code(task: &TaskView) -> anyhow::Result<ExitCode> {
    let reason = task.failure_message();
    if let Some(code) = task.exit_code {
        if let Some(reason) = reason.filter(|_| task.failure_code() != "FailureExitCode") {
            note!("{reason}");
        }

        // Report a failure if the command's output files could not be uploaded.
        let lacks_files = task.failure_code().starts_with("FileUpload");
        return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1).max(lacks_files.into())));
    }

    if task.status == TaskStatus::Failed {
        bail!("{}", reason.unwrap_or("the task did not start"));
    }
    Ok(ExitCode::SUCCESS)
}
