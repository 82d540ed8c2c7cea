//! `lote job`: submits a command as the tasks of a job, once or for each number of a range, and
//! shows a job's progress.

pub mod cat;
pub mod list;
mod queue;
pub mod retention;
pub mod retry;
pub mod set;
pub mod several;
pub mod signal;
pub mod tasks;

use crate::times;
use anyhow::bail;
use lote_client::jobs::{reference, runs};
use lote_client::options::{ClientOptions, client};
use lote_client::{Client, part};
use lote_jobs::files::collect;
use lote_jobs::folder::pull;
use lote_jobs::follow::failures;
use lote_jobs::follow::progress::wait_for_all;
use lote_jobs::submit::{self, Submit};
use lote_terminal::output::{self, Column, cell};
use serde_json::{Value, json};
use several::JobAction;
use std::path::PathBuf;
use std::process::ExitCode;

/// `lote job last` searches this many recent jobs for one that a user submitted.
const LAST_AMONG: usize = 100;

#[derive(Debug, clap::Subcommand)]
pub enum Job {
    /// Create a job that runs a command once, or for each number of a range or line of a file.
    Submit(Box<Submit>),
    /// List the jobs, the newest first, with their states and task counts.
    #[command(visible_alias = "ls")]
    List(list::List),
    /// Show the state of a job, and why its tasks wait.
    #[command(visible_alias = "status", alias = "info")]
    Show {
        /// Id of the job, @NUMBER or @last
        job: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Follow jobs until their tasks are completed. Exits with 1 if one of them failed.
    Wait {
        /// Ids of the jobs, @NUMBER or @last
        #[arg(required = true)]
        job: Vec<String>,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the tasks of a job: state, exit code, machine, input.
    Tasks(tasks::Tasks),
    /// Show why tasks failed, grouped by reason.
    Failures {
        /// Id of the job, @NUMBER or @last
        job: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Print the output of a task, or of all tasks.
    #[command(visible_alias = "logs", alias = "log")]
    Cat(cat::Cat),
    /// Run failed tasks again; jobs that were skipped because of them wait again.
    Retry(retry::Retry),
    /// End jobs, or some tasks of one; records and files are kept.
    #[command(alias = "kill")]
    Cancel(several::Cancel),
    /// Send a signal to the running tasks of a job.
    Signal(signal::Signal),
    /// Change a job's time limits, resources, priority and visibility.
    Set(set::Set),
    /// Show or set how long jobs are kept after they end. By default they are kept forever.
    Retention(retention::Retention),
    /// List the files of a task.
    Files {
        /// Id of the job, @NUMBER or @last
        job: String,
        /// Id of the task; tasks of a range have their number
        #[arg(default_value = "1")]
        task: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Download files of a job's tasks; with several tasks, into a folder for each.
    Collect {
        /// Id of the job, @NUMBER or @last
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
    /// Bring back the files that a job wrote in a snapshot of your folder.
    Pull(pull::Pull),
    /// Print the id of the newest job of any user; `@last` names your own.
    Last {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Delete jobs with their tasks and files; running tasks are ended.
    #[command(alias = "rm")]
    Delete(several::Jobs),
    /// Start no more tasks of these jobs until `lote job release`; running tasks continue.
    Hold(several::Jobs),
    /// Lift the hold of jobs; a job that is not held starts without waiting for other jobs or its
    /// begin time.
    Release(several::Release),
}

pub fn main(command: Job) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        match command {
            Job::Submit(submit) => return submit::submit(*submit).await,
            Job::Wait { job, common } => {
                let client = client(&common)?;
                let mut ids = Vec::new();
                for word in &job {
                    ids.push(reference::to_read(&client, word).await?);
                }
                return wait_for_all(&client, &ids, common.output).await;
            }
            Job::List(list) => list::main(&list).await?,
            Job::Show { job, common } => crate::operate::inspect::show_job(job, common).await?,
            Job::Tasks(tasks) => tasks::main(&tasks).await?,
            Job::Failures { job, common } => failures::show(&common, &job).await?,
            Job::Pull(pull) => pull::main(&pull).await?,
            Job::Signal(signal) => signal::main(&signal).await?,
            Job::Cat(cat) => cat::main(&cat).await?,
            Job::Retry(retry) => return retry::main(&retry).await,
            Job::Cancel(cancel) => return several::cancel(&cancel).await,
            Job::Delete(jobs) => return several::main(JobAction::Delete, &jobs).await,
            Job::Hold(jobs) => return several::main(JobAction::Hold, &jobs).await,
            Job::Release(release) => return several::release(release).await,
            Job::Set(set) => set::main(&set).await?,
            Job::Retention(retention) => retention::main(&retention).await?,
            Job::Files { job, task, common } => files_of(&common, &job, &task).await?,
            Job::Collect { job, patterns, to, common } => {
                let client = client(&common)?;
                let job = reference::to_read(&client, &job).await?;
                collect::all(&client, &job, &patterns, &to, None).await?;
            }
            Job::Last { common } => {
                let name = last(&client(&common)?).await?;
                output::say(common.output, &json!({ "job": name }), &name)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

/// The newest job, ignoring the notification jobs that `--notify` creates.
async fn last(client: &Client) -> anyhow::Result<String> {
    let (newest, _) = list::newest(client, &list::Filter::default(), LAST_AMONG).await?;
    for name in newest.into_iter().map(|job| job.job) {
        if matches!(reference::is_notification(client, &name).await, Ok(false)) {
            return Ok(name);
        }
    }
    bail!("there are no jobs")
}

async fn files_of(common: &ClientOptions, job: &str, task: &str) -> anyhow::Result<()> {
    let client = client(common)?;
    let job = reference::to_read(&client, job).await?;
    let job = runs::of_task(&client, &job, task).await?;

    let path = format!("/jobs/{}/tasks/{}/files?recursive=true", part(&job), part(task));
    let found = client.list(&path, usize::MAX).await?;
    let files: Vec<Value> = found.into_iter().filter(|file| file["isDirectory"] != true).collect();

    let row = |file: &Value| {
        let properties = &file["properties"];
        vec![
            cell(&file["name"]),
            cell(&properties["contentLength"]),
            times::ago(&properties["lastModified"]),
        ]
    };
    let columns = [Column::Name("FILE"), Column::Number("BYTES"), Column::Words("CHANGED")];
    output::list(common.output, "files", &files, &columns, row)
}
