//! Waits for a job with a progress bar, and reports its outcome.

use super::delays::DelayWatch;
use super::endless_wait::{EndlessWaitWatch, cancel_if_endless};
use super::pruning::Pruning;
use super::stored_files::WrongFilesCheck;
use super::task_events::TaskEventPoller;
use super::time_left::Countdown;
use super::{failure_origin, failures, stored_files, usage_summary};
use anyhow::{Context, ensure};
use futures::future::LocalBoxFuture;
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::command_codes::CommandCode;
use lote_api::job_status::failure_kinds::FailureKind;
use lote_api::job_status::job_views::JobView;
use lote_api::job_status::jobs::{FailureSummary, ReportedTaskCounts};
use lote_api::{routes, wording};
use lote_client::common_options::print_json_value;
use lote_client::jobs::{labels, python_calls, views, waiting_reason};
use lote_client::reporting::error_report::{CodedMessage, command_error};
use lote_client::reporting::{api_error, hints};
use lote_client::{Client, interrupts};
use lote_files::snapshot::pull::{self, EndedRuns};
use lote_terminal::output::OutputFormat;
use lote_terminal::{note, outln, say};
use lote_types::model::JobState;
use lote_types::spec::FailureLimit;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

/// The first poll interval is short, because most single tasks end quickly.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(300);
/// With this many tasks left, each start and end causes a poll. More would cost too many polls.
const FOLLOWED_TASKS_MAX: u64 = 16;
/// After this many polls without a running task, the command prints why the job waits.
const IDLE_POLLS_BEFORE_REASON: u32 = 10;
/// The exit code that shells report after Ctrl-C.
pub const INTERRUPTED_EXIT_CODE: u8 = 130;

/// The outcome of following a job.
enum WaitOutcome {
    Succeeded,
    Failed,
    /// The user pressed Ctrl-C; the job keeps running.
    Interrupted,
}

/// A stored job that this very command has submitted with `--resume`.
pub struct StoredResume {
    pub pruning: Option<Pruning>,
    /// `None` if the submission has saved no recipe.
    pub recipe_serial: Option<u64>,
}

/// `stored` checks the job if it is a stored one.
pub async fn wait(
    client: &Client,
    job: &str,
    output: OutputFormat,
    stored: &dyn WrongFilesCheck,
) -> anyhow::Result<ExitCode> {
    wait_and_prune(client, job, output, stored, None, &EndedRuns::default()).await
}

/// Like [`wait`], but prunes before it accounts for the job's results.
pub(crate) async fn wait_and_prune(
    client: &Client,
    job: &str,
    output: OutputFormat,
    stored: &dyn WrongFilesCheck,
    resume: Option<&StoredResume>,
    earlier_runs: &EndedRuns,
) -> anyhow::Result<ExitCode> {
    Ok(match wait_and_report(client, job, output, stored, resume, earlier_runs).await? {
        WaitOutcome::Succeeded => ExitCode::SUCCESS,
        WaitOutcome::Failed => ExitCode::FAILURE,
        WaitOutcome::Interrupted => ExitCode::from(INTERRUPTED_EXIT_CODE),
    })
}

/// Waits for each job. An error with one job does not stop the wait for the others.
pub async fn wait_for_all(
    client: &Client,
    jobs: &[String],
    output: OutputFormat,
    stored: &dyn WrongFilesCheck,
) -> anyhow::Result<ExitCode> {
    match jobs {
        [job] => wait(client, job, output, stored).await,
        _ => Ok(wait_for_each(client, jobs, output, stored).await),
    }
}

/// Like [`wait_for_all`], but prints the error of a single job too, instead of returning it.
pub async fn wait_for_each(
    client: &Client,
    jobs: &[String],
    output: OutputFormat,
    stored: &dyn WrongFilesCheck,
) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for job in jobs {
        match wait_and_report(client, job, output, stored, None, &EndedRuns::default()).await {
            Ok(WaitOutcome::Succeeded) => {}
            Ok(WaitOutcome::Failed) => code = ExitCode::FAILURE,
            Ok(WaitOutcome::Interrupted) => return ExitCode::from(INTERRUPTED_EXIT_CODE),
            Err(error) => {
                note!("job {}: {}", labels::label(job), api_error::format_error(&error));
                CodedMessage::from_error(&error).about_job(job).report_as_error(output);
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

fn wait_and_report<'a>(
    client: &'a Client,
    job: &'a str,
    output: OutputFormat,
    stored: &'a dyn WrongFilesCheck,
    resume: Option<&'a StoredResume>,
    earlier_runs: &'a EndedRuns,
) -> LocalBoxFuture<'a, anyhow::Result<WaitOutcome>> {
    Box::pin(async move {
        let Some(ended) = EndedJob::wait_for(client, job, earlier_runs, None).await? else {
            return Ok(WaitOutcome::Interrupted);
        };
        match output {
            OutputFormat::Json => print_json_value(&ended.to_json(client, job).await?)?,
            OutputFormat::Text => {
                ended.print(client, job).await;
                let groups = failures::only_groups(&ended.failures);
                if !groups.is_empty() {
                    let hint = failure_hint(client, job, &groups, resume).await?;
                    say!("{}", hints::next_step(hint, &format!("tasks/{job}")));
                }
            }
        }

        if let Some(pruning) = resume.and_then(|resume| resume.pruning.as_ref()) {
            pruning.run(client).await?;
        }
        let lacks_results = stored_files::report(client, job, stored, !ended.has_succeeded()).await;
        if ended.has_reached_max_failures {
            let message = wording::failure_limit_reached(job);
            return Err(command_error(CommandCode::MaxFailuresReached, message));
        }
        // A JSON answer has been printed, so an error would add a second one.
        let conflict =
            pull::ensure_complete(job, ended.conflict).inspect_err(|error| note!("{error}"));
        Ok(if ended.counts.failed > 0 || lacks_results || conflict.is_err() {
            WaitOutcome::Failed
        } else {
            WaitOutcome::Succeeded
        })
    })
}

/// A job that a command has followed to its end.
pub struct EndedJob {
    counts: ReportedTaskCounts,
    /// See [`of_last_submission`].
    own_tasks: Option<u64>,
    has_reached_max_failures: bool,
    /// Set if files of a successful task became conflict copies.
    conflict: Option<String>,
    /// The rows of the table of failures.
    pub failures: Vec<FailureSummary>,
}

impl EndedJob {
    /// Waits for a stage of `lote make`, and shows only the `tasks` that it has today. Returns
    /// `None` after Ctrl-C.
    pub async fn wait_for_stage(
        client: &Client,
        job: &str,
        tasks: u64,
    ) -> anyhow::Result<Option<EndedJob>> {
        // A stored job copies nothing back, so its earlier runs do not matter.
        let waited = EndedJob::wait_for(client, job, &EndedRuns::default(), Some(tasks)).await;
        cancel_if_endless(client, job, waited).await
    }

    /// Shows the job's progress, and pulls its results. Returns `None` after Ctrl-C.
    fn wait_for<'a>(
        client: &'a Client,
        job: &'a str,
        earlier_runs: &'a EndedRuns,
        own_tasks: Option<u64>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Option<EndedJob>>> {
        Box::pin(async move {
            labels::look_up(client, job).await;
            let style =
                ProgressStyle::with_template("{prefix} {bar:20} {pos}/{len} completed{wide_msg}")?;
            let bar = ProgressBar::new(0).with_style(style).with_prefix(labels::label(job));

            let mut conflict = None;
            let completion = async {
                let ended = poll_until_complete(client, job, own_tasks, &bar).await;
                // Pull the results even if the job was cancelled; skip them only after a transient
                // error.
                if !ended.as_ref().is_err_and(lote_client::is_transient) {
                    conflict = pull::pull_and_report_new(client, job, false, earlier_runs).await?;
                }
                ended
            };
            let CompletedJob { counts, has_reached_max_failures } = tokio::select! {
                ended = completion => ended?,
                caught = interrupts::ctrl_c() => {
                    caught?;
                    bar.finish_and_clear();
                    note!(
                        "the job keeps running; `lote job wait {job}` waits for it, and `lote job \
                         cancel {job}` cancels it"
                    );
                    return Ok(None);
                }
            };

            let failures = if counts.failed > 0 {
                failures::fetch_rows(client, job, true).await?
            } else {
                Vec::new()
            };
            Ok(Some(EndedJob { counts, own_tasks, has_reached_max_failures, conflict, failures }))
        })
    }

    pub fn has_succeeded(&self) -> bool {
        self.counts.failed + self.counts.active == 0
    }

    /// The number of the tasks that have failed or not run.
    pub fn unsuccessful_count(&self) -> u64 {
        self.counts.failed + self.counts.active
    }

    /// A task whose results were current already counts too.
    pub fn has_successful_task(&self) -> bool {
        of_last_submission(self.counts, self.own_tasks).succeeded > 0
    }

    /// Whether some task has succeeded, and all others have run and failed. `is_skippable` has to
    /// accept each row of `failures`.
    pub fn has_only_failures(&self, is_skippable: impl Fn(&FailureSummary) -> bool) -> bool {
        let ReportedTaskCounts { active, running, failed, .. } = self.counts;
        self.has_successful_task()
            && failed > 0
            && active + running == 0
            && self.failures.iter().all(is_skippable)
    }

    /// Whether name conflicts explain the job's failure. A cancellation or another failure rules
    /// that out, unless the job has reached its limit of failures.
    pub fn has_failed_over_names(&self) -> bool {
        let conflicts =
            self.failures.iter().filter(|row| row.kind() == FailureKind::NameConflict).count();
        let has_no_other_cause = conflicts == self.failures.len() && self.counts.active == 0;
        conflicts > 0 && (has_no_other_cause || self.has_reached_max_failures)
    }

    pub fn to_json<'a>(
        &'a self,
        client: &'a Client,
        job: &'a str,
    ) -> LocalBoxFuture<'a, anyhow::Result<Value>> {
        Box::pin(async move {
            let failed = if self.counts.failed > 0 {
                failures::failed_tasks_json(client, job, &failures::only_groups(&self.failures))
                    .await?
            } else {
                json!([])
            };
            Ok(json!({ "job": job, "taskCounts": batch_counts(self.counts), "failed": failed }))
        })
    }

    /// Prints the counts, and why tasks have failed.
    pub fn print<'a>(&'a self, client: &'a Client, job: &'a str) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let ReportedTaskCounts { active, succeeded, failed, .. } =
                of_last_submission(self.counts, self.own_tasks);
            let not_run = if active > 0 { format!(", {active} not run") } else { String::new() };
            outln!("job {}: {succeeded} succeeded, {failed} failed{not_run}", labels::label(job));
            usage_summary::print(client, job).await;

            if !self.failures.is_empty() {
                outln!("{}", failures::render_table(&self.failures));
            }
            failures::print_explanations(client, job, &self.failures).await;
            let groups = failures::only_groups(&self.failures);
            for line in groups.iter().filter_map(failures::describe_machine) {
                note!("{line}");
            }
        })
    }
}

/// Leaves out the tasks that only earlier submissions had, if the last one has `own_tasks`. Those
/// have all succeeded, because a resume deletes the others.
pub fn of_last_submission(
    counts: ReportedTaskCounts,
    own_tasks: Option<u64>,
) -> ReportedTaskCounts {
    let unsuccessful = counts.active + counts.running + counts.failed;
    let succeeded = own_tasks.map_or(counts.succeeded, |tasks| tasks.saturating_sub(unsuccessful));
    ReportedTaskCounts { succeeded, ..counts }
}

/// Suggests what to do about the failed tasks of a job.
async fn failure_hint(
    client: &Client,
    job: &str,
    groups: &[FailureSummary],
    resume: Option<&StoredResume>,
) -> anyhow::Result<String> {
    if failure_origin::are_all_skipped(groups) {
        let Some(origin) = failure_origin::find(client, job).await else {
            let hint = "these tasks were skipped because tasks of an earlier job failed; run \
                        `lote retry` on the first job that failed";
            return Ok(hint.to_owned());
        };
        return Ok(format!(
            "these tasks were skipped because job `{origin}` failed; `lote retry {origin}` runs \
             its failed tasks again, and then the skipped ones"
        ));
    }
    if python_calls::is_executor_job(client, job).await? {
        return Ok(python_calls::RETRY_ADVICE.to_owned());
    }

    // A retry would mix corrected code with the results of the old code.
    if resume.is_some() {
        return Ok(format!(
            "`lote logs {job} --failed` shows the output of the failed tasks; fix the cause, and \
             repeat this command"
        ));
    }

    let has_timed_out = groups.iter().any(|group| group.kind() == FailureKind::TimeLimit);
    let option = if has_timed_out { " --time-limit TIME" } else { "" };
    Ok(format!(
        "`lote logs {job} --failed` shows the output of the failed tasks, and `lote retry \
         {job}{option}` runs them again"
    ))
}

/// A job that has run all of its tasks, or as many as its `--max-failures` allows.
struct CompletedJob {
    counts: ReportedTaskCounts,
    has_reached_max_failures: bool,
}

/// Shows a job's progress until it is completed.
async fn poll_until_complete(
    client: &Client,
    job: &str,
    own_tasks: Option<u64>,
    bar: &ProgressBar,
) -> anyhow::Result<CompletedJob> {
    let mut idle_polls = 0;
    let mut pause = FIRST_POLL_INTERVAL / 2;
    let mut last_reason = String::new();
    let mut delay_watch = DelayWatch::default();
    let mut endless_wait_watch = EndlessWaitWatch::default();
    let mut countdown = Countdown::default();
    let mut events = TaskEventPoller::new(client, job);
    loop {
        let view =
            views::job_patiently(client, job).await.context("could not read the job's progress")?;
        let run = view.current_run_id().to_owned();
        let counts = view.counts();
        let has_ended = view.is_over();
        let JobView { state, terminate_reason, .. } = view;
        let completed = of_last_submission(counts, own_tasks).succeeded + counts.failed;
        let total = counts.active + counts.running + completed;
        // A stored job has no task if all its results were up to date.
        ensure!(
            total > 0 || stored_files::fetch(client, job).await?.is_stored_job,
            "the job `{job}` has no tasks"
        );

        bar.set_length(total);
        let time_left =
            if bar.is_hidden() { None } else { countdown.describe(client, job, counts).await };
        bar.set_message(bar_message(counts, time_left));

        let has_reached_max_failures =
            terminate_reason.as_deref() == Some(FailureLimit::TERMINATE_REASON);
        // The counts are final only when the machines have returned the tasks that they held.
        let is_stopped = has_reached_max_failures && state != JobState::Terminating;
        if completed == total || is_stopped {
            bar.finish_and_clear();
            // Deleting a job removes its waiting tasks first, so a job that is being deleted can
            // look complete.
            ensure!(state != JobState::Deleting, "the job `{job}` is being deleted");
            return Ok(CompletedJob { counts, has_reached_max_failures });
        }

        if state == JobState::Disabled && is_held(client, &run).await? {
            bar.finish_and_clear();
            let message = format!(
                "the job `{job}` is held, with {completed} of its {total} tasks completed; run \
                 `lote job release {job}` to let it continue"
            );
            return Err(command_error(CommandCode::JobHeld, message));
        }

        if has_ended && !has_reached_max_failures {
            bar.finish_and_clear();
            let (code, outcome) = match terminate_reason.as_deref() {
                Some("JobDependencyFailed") => {
                    (CommandCode::JobSkipped, skip_reason(client, &run).await)
                }
                Some("UserTerminate") => (CommandCode::JobCancelled, "was cancelled".to_owned()),
                Some("MaxWallClockTimeExpiry") => {
                    (CommandCode::JobTimedOut, "has reached its time limit".to_owned())
                }
                Some(reason) => (CommandCode::JobEnded, format!("is {state} ({reason})")),
                None => (CommandCode::JobEnded, format!("is {state}")),
            };
            let mut message = format!(
                "the job `{job}` {outcome}, with {completed} of its {total} tasks completed"
            );
            if matches!(code, CommandCode::JobSkipped)
                && let Some(origin) = failure_origin::find(client, &run).await
            {
                message += &format!(
                    "; the failure began in job `{origin}`, so run `lote retry {origin}` to \
                     continue"
                );
            }
            return Err(command_error(code, message));
        }

        endless_wait_watch.poll(client, job).await.inspect_err(|_| bar.finish_and_clear())?;
        for delay in delay_watch.poll(client, job).await {
            bar.suspend(|| note!("{delay}"));
        }

        let has_moved = bar.position() != completed;
        let is_idle = counts.running == 0 && !has_moved;
        idle_polls = if is_idle { idle_polls + 1 } else { 0 };
        bar.set_position(completed);

        if idle_polls > 0
            && idle_polls % IDLE_POLLS_BEFORE_REASON == 0
            && let Some(reason) =
                waiting_reason(client, &run).await.filter(|reason| *reason != last_reason)
        {
            bar.suspend(|| note!("no task is running: {reason}"));
            last_reason = reason;
        }

        pause = if has_moved {
            // The estimate may be too long, so poll again halfway to it.
            (bar.eta() / 2).clamp(FIRST_POLL_INTERVAL, POLL_INTERVAL_MAX)
        } else {
            POLL_INTERVAL_MAX.min(pause * 2)
        };
        if total - completed > FOLLOWED_TASKS_MAX {
            tokio::time::sleep(pause).await;
            continue;
        }

        // A retry or a resume has its tasks in a run of its own.
        if events.job() != run {
            events = TaskEventPoller::new(client, &run);
        }
        events.wait(pause).await;
    }
}

/// The end of the progress bar. A narrow terminal cuts it, so the least important part is last.
fn bar_message(counts: ReportedTaskCounts, time_left: Option<String>) -> String {
    let failed = (counts.failed > 0).then(|| format!("{} failed", counts.failed));
    let running = Some(format!("{} running", counts.running));
    let parts: Vec<String> = [failed, time_left, running].into_iter().flatten().collect();
    format!(", {}", parts.join(", "))
}

/// Names the ended jobs that a skipped job waited for, with their states.
async fn skip_reason(client: &Client, job: &str) -> String {
    let inspection = views::inspect_job(client, job).await.unwrap_or_default();
    let causes = failure_origin::causes(inspection.skipped_by.unwrap_or_default());
    causes.iter().for_each(labels::remember);

    let describe = |other: &JobView| format!("job `{}` ({})", other.id, other.status_name());
    let ended: Vec<String> = causes.iter().map(describe).collect();
    let dependencies = if ended.is_empty() { "a job".to_owned() } else { ended.join(" and ") };
    format!("was skipped because {dependencies} did not end as --after requires")
}

/// Whether a job that was disabled a moment ago is held, so that it does not start by itself after
/// its dependencies or at its begin time.
async fn is_held(client: &Client, job: &str) -> anyhow::Result<bool> {
    let inspection = client.ask_patiently(routes::INSPECT_JOB.at([job])).await?;

    let has_hold = inspection.start.is_some_and(|start| start.hold.is_whole());
    Ok(inspection.job.state == JobState::Disabled && has_hold)
}

/// Task counts in the format of the Batch API.
pub fn batch_counts(counts: ReportedTaskCounts) -> Value {
    let mut value = json!(counts);
    value["completed"] = json!(counts.succeeded + counts.failed);
    value
}
