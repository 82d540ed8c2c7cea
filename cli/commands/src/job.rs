//! `lote job`: submits a command as the tasks of a job, once or for each number of a range, and
//! shows a job's progress.

pub mod cancel_delete_hold;
pub mod cat;
pub mod clean;
pub(crate) mod history;
pub mod list;
mod pull;
pub mod python_calls;
pub mod retention;
pub mod retry;
pub mod set;
pub mod signal;
pub mod tasks;
mod terminal_table;
mod wait;
mod watch;

use crate::times;
use anyhow::Context;
use cancel_delete_hold::JobAction;
use lote_client::batch_types::{BatchFile, WithJson};
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::{reference, views};
use lote_client::{Client, azure_routes};
use lote_files::sent_files::collect;
use lote_jobs::follow::failures;
use lote_jobs::submit::{self, SubmitArguments};
use lote_stages::stored::StoredJobs;
use lote_terminal::output::{self, TableColumn, one_line, or_dash};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// `lote job last` searches this many recent jobs for one that a user submitted.
const LAST_JOB_SEARCH_LIMIT: usize = 100;

// The hidden commands are the long forms of `lote submit`, `lote queue` and so on.
#[derive(Debug, clap::Subcommand)]
pub enum JobCommand {
    /// Submit a job that runs a command once, or once for each input.
    #[command(hide = true)]
    Submit(Box<SubmitArguments>),
    /// List jobs, newest first, with their states and task counts.
    #[command(hide = true, alias = "ls")]
    List(list::JobListArguments),
    /// Show the state of a job, and why its tasks are waiting.
    #[command(hide = true, aliases = ["status", "info"])]
    Show {
        /// The job: @NUMBER, @last, its id or its name. In a terminal, you can omit this argument.
        /// With a result of `lote make`, or with `lote:PATH`, show how that file was made, and
        /// whether it is current
        #[arg(default_value = "@last")]
        job: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Wait for jobs to finish, and exit with 1 if any of them failed.
    #[command(hide = true)]
    Wait {
        /// The jobs: @NUMBER, @last, their ids or their names
        #[arg(required_unless_present = "all")]
        job: Vec<String>,
        /// Wait until none of your jobs is running or waiting
        #[arg(long, conflicts_with = "job")]
        all: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the tasks of a job, with the state, exit code, machine and input of each.
    Tasks(tasks::JobTasksArguments),
    /// Show why tasks failed, grouped by reason.
    Failures {
        /// The job: @NUMBER, @last, its id or its name
        job: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Print the output of a task, or of all tasks of a job.
    #[command(hide = true, aliases = ["logs", "log"])]
    Cat(cat::CatArguments),
    /// Run a job's failed tasks again, and requeue the jobs that were skipped because of them.
    #[command(hide = true)]
    Retry(retry::RetryArguments),
    /// Cancel jobs, or some tasks of one job. Their records and files are kept.
    #[command(hide = true, alias = "kill")]
    Cancel(cancel_delete_hold::JobCancelArguments),
    /// Send a signal to the running tasks of a job.
    Signal(signal::JobSignalArguments),
    /// Change a job's time limits, resources, priority and visibility.
    Set(set::JobSetArguments),
    /// Show or set how long jobs are kept after they end. By default they are kept forever.
    Retention(retention::RetentionArguments),
    /// List the files of a task.
    Files {
        /// The job: @NUMBER, @last, its id or its name
        job: String,
        /// Id of the task; in an array, this is its number
        #[arg(default_value = "1")]
        task: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Download files from the working directories of a job's tasks. If there are several tasks,
    /// each gets its own folder.
    Collect {
        /// The job: @NUMBER, @last, its id or its name
        job: String,
        /// Files relative to the task's working directory, e.g. `out/*.png`
        #[arg(required = true)]
        patterns: Vec<String>,
        /// Destination folder
        #[arg(long, default_value = ".")]
        to: PathBuf,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Copy a job's results back into your folder, if the job ran in a copy (snapshot) of that
    /// folder.
    Pull(pull::PullArguments),
    /// Print the id of the newest job of any user. For your own newest job, use `@last`.
    Last {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Delete jobs with their tasks and files; running tasks are stopped.
    #[command(alias = "rm")]
    Delete(cancel_delete_hold::JobIdsArguments),
    /// Delete your finished jobs that match the filters, along with their retries.
    Clean(clean::CleanArguments),
    /// Prevent jobs from starting new tasks until you run `lote job release`. Running tasks
    /// continue.
    Hold(cancel_delete_hold::JobIdsArguments),
    /// Release held jobs. Releasing a job that is not held lets it start without waiting for its
    /// --after jobs or --begin time.
    Release(cancel_delete_hold::JobReleaseArguments),
    /// The requests of `lote.Executor`.
    #[command(hide = true)]
    Calls(python_calls::CallsArguments),
}

pub fn main(command: JobCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            JobCommand::Submit(submit) => {
                return submit::submit(*submit, &StoredJobs::default()).await;
            }
            JobCommand::Wait { all: true, common, .. } => return wait::wait_for_own(&common).await,
            JobCommand::Wait { job, common, .. } => {
                return wait::wait_for_named(&common, &job, false).await;
            }
            JobCommand::List(list) => list::main(&list).await?,
            JobCommand::Show { job, common } => {
                crate::admin::inspect::show_job(job, common).await?
            }
            JobCommand::Tasks(tasks) => tasks::main(&tasks).await?,
            JobCommand::Failures { job, common } => failures::show(&common, &job).await?,
            JobCommand::Pull(pull) => pull::main(pull).await?,
            JobCommand::Signal(signal) => signal::main(&signal).await?,
            JobCommand::Cat(cat) => cat::main(&cat).await?,
            JobCommand::Retry(retry) => return retry::main(&retry).await,
            JobCommand::Cancel(cancel) => return cancel_delete_hold::cancel(&cancel).await,
            JobCommand::Delete(jobs) => {
                return cancel_delete_hold::main(JobAction::Delete, &jobs).await;
            }
            JobCommand::Clean(clean) => clean::main(&clean).await?,
            JobCommand::Hold(jobs) => {
                return cancel_delete_hold::main(JobAction::Hold, &jobs).await;
            }
            JobCommand::Release(release) => return cancel_delete_hold::release(release).await,
            JobCommand::Calls(calls) => python_calls::main(&calls).await?,
            JobCommand::Set(set) => set::main(&set).await?,
            JobCommand::Retention(retention) => retention::main(&retention).await?,
            JobCommand::Files { job, task, common } => {
                list_task_files(&common, &job, &task).await?
            }
            JobCommand::Collect { job, patterns, to, common } => {
                let client = client(&common)?;
                let job = reference::resolve_lenient(&client, &job).await?;
                collect::collect_files(&client, &job, &patterns, &to, None).await?;
            }
            JobCommand::Last { common } => {
                let name = find_last_job(&client(&common)?).await?;
                output::print_result(common.output, &json!({ "job": name }), &name)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

/// Runs `lote wait JOB…`.
pub fn wait_for(jobs: &[String], common: &ClientOptions) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(wait::wait_for_named(common, jobs, true))?
}

/// The newest job, ignoring the notification jobs that `--notify` creates.
async fn find_last_job(client: &Client) -> anyhow::Result<String> {
    let (newest, _) =
        list::fetch_newest(client, &list::JobListFilter::default(), LAST_JOB_SEARCH_LIMIT).await?;
    let last = newest.into_iter().find(|job| !job.is_notification);
    last.map(|job| job.id).context("there are no jobs")
}

async fn list_task_files(common: &ClientOptions, job: &str, task: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let job = reference::resolve_lenient(&client, job).await?;
    let job = views::latest_run(&client, &job, task).await?;

    let mut files =
        client.ask_list_with_json(azure_routes::LIST_TASK_FILES.at([&job, task])).await?;
    files.retain(|file| !file.is_directory);

    let row = |file: &WithJson<BatchFile>| {
        vec![
            one_line(&file.name),
            or_dash(file.properties.content_length.as_ref()),
            times::ago(file.properties.last_modified.as_deref()),
        ]
    };
    let columns =
        [TableColumn::Name("FILE"), TableColumn::Number("BYTES"), TableColumn::Words("CHANGED")];
    output::print_list(common.output, "files", &files, &columns, row)
}
