//! `lote job cat`: prints the output of a task, or follows it.

mod all_tasks;

use anyhow::bail;
use lote_client::common_options::stdout_is_terminal;
use lote_client::jobs::{labels, latest_runs, reference};
use lote_client::{Client, encode_segment, error_code};
use lote_jobs::follow::task::{FollowedFile, ensure_can_run, stream_output};
use lote_types::model::OutputTo;
use serde_json::Value;
use std::cell::RefCell;
use std::io::Write;
use std::path::PathBuf;

#[doc(hidden)]
pub use crate::released_paths::job_cat::*;

#[derive(Debug, Clone, clap::Args)]
pub struct CatArguments {
    /// The job: @NUMBER, @last, its id or its name. The default applies only in a terminal
    #[arg(default_value = "@last")]
    job: String,
    /// Id of the task; tasks of a range have their number [default: 1]
    task: Option<String>,
    /// Print the output of all tasks, in the order of their numbers. Exits with 1 if some output is
    /// missing
    #[arg(long, conflicts_with = "task")]
    all: bool,
    /// Put the task's input and a tab before each line; without a task, it implies --all
    #[arg(long)]
    tag: bool,
    /// Print only stdout [default: both streams in a terminal, and otherwise stdout]
    #[arg(long, conflicts_with_all = ["file", "stderr"])]
    stdout: bool,
    /// Print only stderr
    #[arg(long, conflicts_with = "file")]
    stderr: bool,
    /// Print this file of the task, e.g. wd/result.txt.
    #[arg(long)]
    file: Option<String>,
    /// Keep printing until the task is completed.
    #[arg(long, short)]
    follow: bool,
    /// Data folder of a running coordinator
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::data_dir::parser()
    )]
    data_dir: PathBuf,
}

pub async fn main(arguments: &CatArguments) -> anyhow::Result<()> {
    let client = Client::from_data_dir(&arguments.data_dir)?;
    let arguments = &CatArguments {
        job: reference::resolve_for_logs(&client, &arguments.job).await?,
        ..arguments.clone()
    };
    if arguments.all || arguments.tag {
        return all_tasks::print(&client, arguments).await;
    }

    let job = &arguments.job;
    let task = arguments.task.as_deref().unwrap_or("1");
    let run = latest_runs::find_latest_run(&client, job, task).await?;
    let printed = TaskOutputSource { arguments, run: &run, task }
        .print(&client, &mut std::io::stdout())
        .await;

    if arguments.task.is_none()
        && let Ok(runs) = latest_runs::fetch(&client, job).await
    {
        let count = runs.active + runs.running + runs.succeeded + runs.failed;
        if count > 1 {
            let command = labels::reword(&format!("`lote job cat {job} --all`"));
            eprintln!(
                "lote: the job has more tasks, {count} in all; {command} prints the output of each"
            );
        }
    }

    printed
}

/// One task whose output is printed.
struct TaskOutputSource<'a> {
    arguments: &'a CatArguments,
    /// The id of the job or retry in which the task last ran.
    run: &'a str,
    task: &'a str,
}

impl TaskOutputSource<'_> {
    fn task_path(&self) -> String {
        format!("/jobs/{}/tasks/{}", encode_segment(self.run), encode_segment(self.task))
    }

    /// The files to print. Errors come last, where a reader looks first.
    fn file_paths(&self) -> Vec<String> {
        let names = match &self.arguments.file {
            Some(file) => vec![file.as_str()],
            None if self.arguments.stderr => vec!["stderr.txt"],
            None if self.arguments.stdout || !stdout_is_terminal() => vec!["stdout.txt"],
            None => vec!["stdout.txt", "stderr.txt"],
        };
        names
            .into_iter()
            .map(|name| format!("{}/files/{}", self.task_path(), encode_segment(name)))
            .collect()
    }

    /// Copies what the files hold now, and returns the number of bytes.
    async fn copy(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<u64> {
        let mut total = 0;
        for path in self.file_paths() {
            let mut length = 0;
            client.get_after(&path, &mut length, out).await?;
            total += length;
        }
        Ok(total)
    }

    async fn print(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<()> {
        let TaskOutputSource { arguments, run, task } = *self;
        if arguments.follow {
            let out = RefCell::new(out);
            let mut writers = [SharedWriter(&out), SharedWriter(&out)];
            let files = self.file_paths().into_iter().zip(&mut writers);
            let mut files: Vec<_> =
                files.map(|(path, writer)| FollowedFile::new(path, writer)).collect();

            let (completed_task, read_error) = stream_output(client, run, task, &mut files).await?;
            if arguments.file.is_none() {
                report_redirection(task, &completed_task);
            }
            return read_error.map_or(Ok(()), |error| {
                Err(error.context("reading what the completed task wrote"))
            });
        }

        let written = self.copy(client, out).await;
        if matches!(written, Ok(0)) && arguments.file.is_none() {
            report_redirection(task, &client.get(&self.task_path()).await?);
        }

        if written.as_ref().is_err_and(|error| error_code(error) == "TaskFilesUnavailable")
            && client
                .get(&self.task_path())
                .await
                .is_ok_and(|task| task["executionInfo"]["startTime"].is_null())
        {
            ensure_can_run(client, run, task).await?;
            bail!(
                "task {task} has not started yet: --follow waits for it, `lote inspect task {run} \
                 {task}` says why"
            );
        }

        written.map(drop)
    }
}

/// Lets both streams of a task write to one place.
struct SharedWriter<'a, W>(&'a RefCell<W>);

impl<W: Write> Write for SharedWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.borrow_mut().flush()
    }
}

/// Tells the user the files to which a task's output is redirected.
fn report_redirection(id: &str, task: &Value) {
    if let Ok(destination) = serde_json::from_value::<OutputTo>(task[OutputTo::MEMBER].clone()) {
        eprintln!("lote: task {id}: {}", destination.describe());
    }
}
