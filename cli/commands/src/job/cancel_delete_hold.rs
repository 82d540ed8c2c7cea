//! `lote job cancel`, `delete`, `hold` and `release`: acts on one or more jobs, and reports the
//! outcome for each.

use crate::job::list::{CONCURRENT_REQUESTS_MAX, JobListFilter, fetch_newest};
use anyhow::{Context, bail, ensure};
use futures::{StreamExt, stream};
use lote_api::actions::{self, JobDeletion, outcomes};
use lote_api::errors::Code;
use lote_api::job_control::task_ranges::TaskRanges;
use lote_api::job_status::job_views::JobStatus;
use lote_api::job_status::jobs::LISTED_JOBS_MAX;
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::{labels, reference, start_conditions, views};
use lote_client::reporting::api_error;
use lote_client::reporting::error_report::CodedMessage;
use lote_client::{Client, azure_routes, has_any_code, known_code};
use lote_files::snapshot::cancelled_files;
use lote_jobs::follow::stored_files;
use lote_terminal::output::{self, OutputFormat};
use lote_terminal::{note, outln};
use lote_types::model::TaskId;
use lote_types::spec::{DependencyTarget, StartChange};
use serde_json::json;
use std::process::ExitCode;

/// A job in one of these states can be cancelled.
const CANCELLABLE_STATUSES: [JobStatus; 4] =
    [JobStatus::Running, JobStatus::Waiting, JobStatus::Idle, JobStatus::Disabled];

#[derive(Debug, clap::Args)]
pub struct JobCancelArguments {
    /// Id of the job, @NUMBER or @last
    #[arg(required_unless_present_any = ["all", "mine"])]
    job: Option<String>,
    /// Numbers, ranges such as `10-99` or ids of the tasks to cancel in that job, or more jobs to
    /// cancel
    tasks: Vec<String>,
    /// Cancel all unfinished jobs
    #[arg(long, conflicts_with = "job")]
    all: bool,
    /// Cancel all your unfinished jobs
    #[arg(long, conflicts_with_all = ["job", "all"])]
    mine: bool,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct JobIdsArguments {
    /// Ids of the jobs, @NUMBER or @last
    #[arg(required = true)]
    job: Vec<String>,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct JobReleaseArguments {
    /// Ids of the jobs, @NUMBER or @last
    #[arg(required_unless_present = "restored")]
    job: Vec<String>,
    /// Release all jobs and results that `lote restore` put on hold; only operators can do this
    #[arg(long, conflicts_with = "job")]
    restored: bool,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, Clone, Copy)]
pub enum JobAction {
    Cancel,
    Delete,
    Hold,
    Release,
}

impl JobAction {
    /// Applies the action, and returns a description of the outcome.
    async fn apply(self, client: &Client, job: &str) -> anyhow::Result<String> {
        match self {
            JobAction::Cancel => Ok(actions::cancel_job(client, job).await?.to_owned()),
            JobAction::Delete => {
                delete_job(client, job).await?;
                Ok(outcomes::JOB_DELETED.to_owned())
            }
            JobAction::Hold => {
                start_conditions::change(client, job, &StartChange::Hold(Vec::new())).await?;
                Ok(outcomes::job_held("run `lote job release`"))
            }
            JobAction::Release => {
                let before = start_conditions::change(client, job, &StartChange::Proceed).await?;
                if let Some(dependency) = before.unmet().next()
                    && let DependencyTarget::Id(awaited) = &dependency.on
                {
                    labels::look_up(client, awaited.as_str()).await;
                }
                Ok(outcomes::job_released(
                    &before,
                    labels::label,
                    "release it again to start it now",
                ))
            }
        }
    }

    /// Waits for the effects on the user's folder, after the action was applied to all `jobs`.
    async fn settle(self, client: &Client, jobs: &[String]) {
        if matches!(self, JobAction::Cancel) {
            cancelled_files::wait_for(client, jobs).await;
        }
    }

    /// The action's name in JSON output.
    fn json_key(self) -> &'static str {
        match self {
            JobAction::Cancel => "cancelled",
            JobAction::Delete => "deleting",
            JobAction::Hold => "held",
            JobAction::Release => "released",
        }
    }
}

async fn delete_job(client: &Client, job: &str) -> anyhow::Result<()> {
    let retries = views::job(client, job).await?.retry_ids();
    let is_stored_job =
        !retries.is_empty() && stored_files::fetch(client, job).await?.is_stored_job;

    let deletion = JobDeletion::plan(job, &retries, is_stored_job);
    for run in deletion.deleted {
        delete_run(client, run).await?;
    }
    for retry in deletion.remaining {
        labels::look_up(client, retry).await;
        note!("{}", outcomes::retry_remains(job, retry));
    }
    Ok(())
}

async fn delete_run(client: &Client, run: &str) -> anyhow::Result<()> {
    let details = views::inspect_job(client, run).await.ok();
    client.call(azure_routes::DELETE_RUN.at([run])).await?;

    let needed_by = details.as_ref().map_or(&[][..], |details| &details.needed_by);
    for job in needed_by.iter().take(outcomes::NAMED_DEPENDENTS_MAX) {
        labels::look_up(client, job).await;
    }
    let dependents: Vec<String> = needed_by.iter().map(|job| labels::label(job)).collect();
    if let Some(text) = outcomes::dependents_will_not_run(&labels::label(run), &dependents) {
        note!("{text}");
    }

    if let Some(job) = details.map(|details| details.job).filter(|job| job.results_wait) {
        note!("{}", outcomes::results_remain(&labels::label(run), job.key()));
    }
    Ok(())
}

pub async fn cancel(arguments: &JobCancelArguments) -> anyhow::Result<ExitCode> {
    let client = client(&arguments.common)?;
    let output = arguments.common.output;

    let Some(job) = &arguments.job else {
        let (open, more) = fetch_newest(
            &client,
            &JobListFilter { mine: arguments.mine, ..JobListFilter::of(&CANCELLABLE_STATUSES) },
            LISTED_JOBS_MAX,
        )
        .await?;
        let names: Vec<String> = open.into_iter().map(|job| job.id).collect();
        if names.is_empty() && output == OutputFormat::Text {
            outln!("there are no jobs to cancel");
        }

        let exit_code = apply_to_each(&client, output, JobAction::Cancel, &names).await?;
        if more > 0 {
            bail!(
                "{more} more jobs are still running or waiting; run the command again to cancel \
                 them"
            );
        }
        return Ok(exit_code);
    };

    let job = reference::resolve_exact(&client, job).await;
    let Some(first) = arguments.tasks.first() else {
        return apply_to_one(&client, output, JobAction::Cancel, &job?).await;
    };
    let job = &job.or_else(reference::keep_as_id)?;

    if !first.starts_with('@') && is_task(&client, job, first).await? {
        return cancel_tasks(&client, output, job, &arguments.tasks).await;
    }
    let jobs: Vec<String> = [job].into_iter().chain(&arguments.tasks).cloned().collect();
    apply_to_each(&client, output, JobAction::Cancel, &jobs).await
}

pub async fn release(
    JobReleaseArguments { job, restored, common }: JobReleaseArguments,
) -> anyhow::Result<ExitCode> {
    if !restored {
        return main(JobAction::Release, &JobIdsArguments { job, common }).await;
    }

    let client = client(&common)?;
    let response = client.ask(routes::RELEASE_RESTORED).await?;

    let mut lines = Vec::new();
    for job in &response.released {
        labels::look_up(&client, job).await;
        lines.push(format!("job {} has been released", labels::label(job)));
    }
    let text = if lines.is_empty() {
        "no jobs are on hold because of a restore".to_owned()
    } else {
        lines.join("\n")
    };
    output::print_result(common.output, &json!(response), &text)?;
    Ok(ExitCode::SUCCESS)
}

pub async fn main(action: JobAction, arguments: &JobIdsArguments) -> anyhow::Result<ExitCode> {
    let client = client(&arguments.common)?;
    match arguments.job.as_slice() {
        [job] => {
            apply_to_one(
                &client,
                arguments.common.output,
                action,
                &reference::resolve_exact(&client, job).await?,
            )
            .await
        }
        several => apply_to_each(&client, arguments.common.output, action, several).await,
    }
}

async fn apply_to_one(
    client: &Client,
    output: OutputFormat,
    action: JobAction,
    job: &str,
) -> anyhow::Result<ExitCode> {
    let outcome = action.apply(client, job).await?;
    output::print_result(
        output,
        &json!({ action.json_key(): job }),
        &format!("job {} {outcome}", labels::label(job)),
    )?;

    action.settle(client, &[job.to_owned()]).await;
    Ok(ExitCode::SUCCESS)
}

/// Applies the action to each job, and continues after a failure.
async fn apply_to_each(
    client: &Client,
    output: OutputFormat,
    action: JobAction,
    jobs: &[String],
) -> anyhow::Result<ExitCode> {
    let requests = stream::iter(jobs).map(|argument| async move {
        match reference::resolve_exact(client, argument).await {
            Ok(job) => (job.clone(), action.apply(client, &job).await),
            Err(error) => (argument.clone(), Err(error)),
        }
    });

    let mut results = requests.buffered(CONCURRENT_REQUESTS_MAX);
    let mut succeeded = Vec::new();
    let mut exit_code = ExitCode::SUCCESS;
    while let Some((job, result)) = results.next().await {
        match result {
            Ok(outcome) => {
                succeeded.push(job.clone());
                if output == OutputFormat::Text {
                    outln!("job {} {outcome}", labels::label(&job));
                }
            }
            Err(error) => {
                exit_code = ExitCode::FAILURE;
                match known_code(&error) {
                    Some(Code::JobNotFound) => note!("there is no job {job}"),
                    _ => note!("job {}: {}", labels::label(&job), api_error::format_error(&error)),
                }
                CodedMessage::from_error(&error).about_job(&job).report_as_error(output);
            }
        }
    }

    if output == OutputFormat::Json {
        output::print_result(output, &json!({ action.json_key(): succeeded }), "")?;
    }

    action.settle(client, &succeeded).await;
    Ok(exit_code)
}

/// Whether a word after a job's id names one of its tasks rather than another job.
async fn is_task(client: &Client, job: &str, argument: &str) -> anyhow::Result<bool> {
    if is_only_ranges(argument) {
        return Ok(true);
    }

    let exists = |result: anyhow::Result<()>| match result {
        Err(error) if has_any_code(&error, &[Code::TaskNotFound, Code::JobNotFound]) => Ok(false),
        exists => exists.map(|()| true),
    };

    if exists(client.call(routes::TASK_VIEW.at([job, argument])).await.map(drop))? {
        return Ok(true);
    }
    if exists(client.call(routes::JOB_VIEW.at([argument])).await.map(drop))? {
        return Ok(false);
    }

    ensure!(
        as_ranges(argument).is_some(),
        "`{argument}` is neither a task of the job `{job}` nor a job; `lote job tasks {job}` lists \
         the tasks, and `lote queue` lists the jobs"
    );
    Ok(true)
}

/// Reads an argument that stands for several task numbers.
fn as_ranges(argument: &str) -> Option<TaskRanges> {
    if argument.contains(['-', ',']) { argument.parse().ok() } else { None }
}

/// Whether an argument is a list of ranges that cannot also be an id, as `1-9` can.
fn is_only_ranges(argument: &str) -> bool {
    TaskId::new(argument).is_err() && as_ranges(argument).is_some()
}

/// Cancels the task with this id, or else these ranges. Returns the number of open tasks among
/// them.
async fn cancel_task_or_ranges(client: &Client, job: &str, argument: &str) -> anyhow::Result<u64> {
    let cancel_by_id = async || {
        let run = views::latest_run(client, job, argument).await?;
        actions::cancel_task(client, &run, argument).await
    };
    let Some(ranges) = as_ranges(argument) else { return Ok(cancel_by_id().await?.into()) };

    if !is_only_ranges(argument) {
        match cancel_by_id().await {
            Err(error) if known_code(&error) == Some(Code::TaskNotFound) => {}
            was_open => return Ok(was_open?.into()),
        }
    }
    client.ask(routes::CANCEL_TASKS.at([job]).body(&ranges)?).await
}

async fn cancel_tasks(
    client: &Client,
    output: OutputFormat,
    job: &str,
    tasks: &[String],
) -> anyhow::Result<ExitCode> {
    let requests = stream::iter(tasks)
        .map(|task| async move { (task, cancel_task_or_ranges(client, job, task).await) });

    let mut results = requests.buffered(CONCURRENT_REQUESTS_MAX);
    let mut ended = Vec::new();
    let mut count = 0;
    let mut exit_code = ExitCode::SUCCESS;
    while let Some((task, result)) = results.next().await {
        match result {
            Ok(open) => {
                ended.push(task);
                count += open as usize;
                match (open, as_ranges(task)) {
                    (0, Some(_)) => note!("none of the tasks {task} is waiting or running"),
                    (0, None) => note!("task {task} had already ended"),
                    _ => {}
                }
            }
            Err(error) if known_code(&error) == Some(Code::TaskNotFound) => {
                exit_code = ExitCode::FAILURE;
                note!("job {} has no task {task}", labels::label(job));
                CodedMessage::from_error(&error).about_job(job).report_as_error(output);
            }
            Err(error) => return Err(error).context(format!("could not cancel task {task}")),
        }
    }

    let text = outcomes::tasks_cancelled(count, &labels::label(job));
    output::print_result(output, &json!({ "cancelled": ended }), &text)?;
    Ok(exit_code)
}
