//! `lote job cat`: prints the output of a task, or follows it.

mod all_tasks;
mod tail;

use super::history;
use anyhow::bail;
use lote_api::errors::Code;
use lote_api::routes;
use lote_api::task_details::task_history::TaskAttempt;
use lote_api::task_details::task_views::{TaskPart, TaskQuery, TaskView};
use lote_client::common_options::stdout_is_terminal;
use lote_client::jobs::{reference, views};
use lote_client::{Client, azure_routes, has_any_code, has_code};
use lote_jobs::follow::task::{FollowedFile, ensure_can_run, stream_output};
use lote_terminal::output::one_line;
use lote_terminal::{Output, note};
use std::cell::RefCell;
use std::io::Write;
use std::num::NonZeroU32;
use std::path::PathBuf;

/// The codes of the errors for a task that has no files yet.
const NO_FILES_CODES: [Code; 2] = [Code::TaskFilesUnavailable, Code::FileNotFound];

#[derive(Debug, Clone, clap::Args)]
pub struct CatArguments {
    /// The job: @NUMBER, @last, its id or its name. In a terminal, you can omit this argument
    #[arg(default_value = "@last")]
    job: String,
    /// Id of the task; in an array, this is its number [default: 1 in a terminal, and otherwise
    /// all tasks]
    task: Option<String>,
    /// Print the output of all tasks, in the order of their numbers. Exits with 1 if some output is
    /// missing
    #[arg(long, conflicts_with = "task")]
    all: bool,
    /// Print the stdout and stderr of each failed task
    #[arg(long, conflicts_with_all = ["task", "all", "follow"])]
    failed: bool,
    /// Print the output of an earlier attempt. Attempts are numbered from 1, across all retries of
    /// the job. For the first attempt and the three most recent ones, Lote keeps the last 1 MiB of
    /// output
    #[arg(long, value_name = "N", conflicts_with_all = ["file", "follow"])]
    attempt: Option<NonZeroU32>,
    /// Print only the last N lines of each stream or file
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
    /// Prefix each line with the task's input and a tab. If no task is given, this implies --all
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
    /// Keep printing new output until the task finishes.
    #[arg(long, short)]
    follow: bool,
    /// Data folder of a running coordinator
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::local_cluster::data_dir::parser()
    )]
    data_dir: PathBuf,
}

pub async fn main(arguments: &CatArguments) -> anyhow::Result<()> {
    let client = Client::from_data_dir(&arguments.data_dir)?;
    let arguments = &CatArguments {
        job: reference::resolve_any(&client, &arguments.job).await?,
        ..arguments.clone()
    };
    let job = &arguments.job;
    let is_whole_job = arguments.all || arguments.failed || arguments.tag;
    let counts = match &arguments.task {
        None if !is_whole_job => views::job(&client, job).await?.counts(),
        _ => Default::default(),
    };
    let count = counts.total();

    // A file or a program would take the output of one task for that of the job.
    if is_whole_job || (count > 1 && !stdout_is_terminal()) {
        return all_tasks::print(&client, arguments).await;
    }

    let task = &match &arguments.task {
        Some(task) => task.clone(),
        None => default_task(&client, job).await?,
    };
    let run = views::latest_run(&client, job, task).await?;

    // The note follows the log, where the reader looks first, unless the log has no end yet.
    let is_latest_log = arguments.attempt.is_none() && arguments.file.is_none();
    if is_latest_log && arguments.follow {
        report_earlier_attempts(&client, arguments, task).await;
    }
    let source = TaskOutputSource { arguments, run: &run, task };
    let mut printed = source.print(&client, &mut Output::Stdout).await;
    if printed.is_err()
        && let Some(task) = &find_warm_task(&client, &run, task).await
    {
        printed = TaskOutputSource { task, ..source }.print(&client, &mut Output::Stdout).await;
    }

    if is_latest_log && !arguments.follow {
        report_earlier_attempts(&client, arguments, task).await;
    }

    if count > 1 {
        note!("the job has {count} tasks; `lote job cat {job} --all` prints the output of each");
        if counts.failed > 0 {
            note!(
                "`lote logs {job} --failed` prints the output of the failed tasks ({} of {count})",
                counts.failed
            );
        }
    }

    printed
}

/// The job's only task, whatever a program has called it, and otherwise the task `1`.
async fn default_task(client: &Client, job: &str) -> anyhow::Result<String> {
    let query = TaskQuery { limit: Some(2), ..TaskQuery::all(TaskPart::State) };
    let tasks = views::tasks(client, job, query).await?;
    Ok(if let [only] = &tasks[..] { only.id.clone() } else { "1".to_owned() })
}

/// The warm task that ran this task's Python call, and so has its output. Tells the user about it.
async fn find_warm_task(client: &Client, run: &str, task: &str) -> Option<String> {
    let warm_task = client.ask(views::task_in_run(run, task)).await.ok()?.ran_in?;
    note!("the call of task {task} ran in task {warm_task}, which has the output of all its calls");
    Some(warm_task)
}

/// Tells the user if the log that was printed is not the task's only one.
async fn report_earlier_attempts(client: &Client, arguments: &CatArguments, task: &str) {
    // If the task cannot be looked up, neither can its log, and that error is reported.
    let Ok(attempts) = client.ask(routes::TASK_ATTEMPTS.at([&arguments.job, task])).await else {
        return;
    };

    let job = &arguments.job;
    let job_and_task =
        arguments.task.as_ref().map_or_else(|| job.clone(), |task| format!("{job} {task}"));
    for line in history::describe_earlier_attempts(&attempts, &job_and_task) {
        note!("{line}");
    }
}

/// One task whose output is printed.
struct TaskOutputSource<'a> {
    arguments: &'a CatArguments,
    /// The id of the job or retry in which the task last ran.
    run: &'a str,
    task: &'a str,
}

impl TaskOutputSource<'_> {
    async fn fetch_task(&self, client: &Client) -> anyhow::Result<TaskView> {
        client.ask(views::task_in_run(self.run, self.task)).await
    }

    fn file(&self, name: &str) -> routes::FileRequest {
        azure_routes::TASK_FILE.at([self.run, self.task, name])
    }

    /// The files to print. Errors come last, where a reader looks first.
    fn file_names(&self) -> Vec<&str> {
        let CatArguments { file, stdout, stderr, failed, .. } = self.arguments;
        match file {
            Some(file) => vec![file.as_str()],
            None if *stderr => vec!["stderr.txt"],
            None if *stdout || !(*failed || stdout_is_terminal()) => vec!["stdout.txt"],
            None => vec!["stdout.txt", "stderr.txt"],
        }
    }

    /// The offset from which a file is printed.
    async fn start_of(&self, client: &Client, name: &str) -> anyhow::Result<u64> {
        let Some(lines) = self.arguments.tail else { return Ok(0) };
        tail::find_in_file(client, self.run, self.task, name, lines).await
    }

    /// Copies what the files hold now, and returns the number of bytes.
    async fn copy(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<u64> {
        let Some(number) = self.arguments.attempt else {
            return self.copy_task_files(client, out).await;
        };

        let attempt = self.find_attempt(client, number.get()).await?;
        if attempt.has_whole_logs() {
            return TaskOutputSource { run: &attempt.run, ..*self }
                .copy_task_files(client, out)
                .await;
        }

        let mut total = 0;
        for name in self.file_names() {
            let file = routes::ATTEMPT_LOG.at([self.run, self.task, &number.to_string(), name]);
            let log = client.get_bytes(&file).await?;

            let log = self.arguments.tail.map_or(&log[..], |lines| tail::last_lines(&log, lines));
            out.write_all(log)?;
            total += log.len() as u64;
        }
        out.flush()?;
        Ok(total)
    }

    async fn copy_task_files(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<u64> {
        let mut total = 0;
        for name in self.file_names() {
            let start = self.start_of(client, name).await?;
            let mut offset = start;
            match client.get_after(&self.file(name), &mut offset, out).await {
                // Nothing follows the offset.
                Err(error) if has_code(&error, Code::InvalidRange) => {}
                copied => copied?,
            }
            total += offset - start;
        }
        Ok(total)
    }

    async fn find_attempt(&self, client: &Client, number: u32) -> anyhow::Result<TaskAttempt> {
        let attempts = client.ask(routes::TASK_ATTEMPTS.at([self.run, self.task])).await?;
        if let Some(attempt) = attempts.iter().find(|attempt| attempt.number == Some(number)) {
            return Ok(attempt.clone());
        }

        let task = self.task;
        match attempts.iter().filter_map(|attempt| attempt.number).max() {
            None => bail!("the task has not started yet"),
            Some(last) if last < number => {
                bail!("the task has no attempt {number}; its latest is attempt {last}")
            }
            Some(_) => bail!(
                "attempt {number} of task {task} is no longer stored; Lote keeps only a task's \
                 first attempt and its last three"
            ),
        }
    }

    async fn print(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<()> {
        let TaskOutputSource { arguments, run, task } = *self;
        if arguments.follow {
            let out = RefCell::new(out);
            let mut writers = [SharedWriter(&out), SharedWriter(&out)];
            let mut files = Vec::new();
            for (name, writer) in self.file_names().into_iter().zip(&mut writers) {
                let start = match self.start_of(client, name).await {
                    // The task has not started, so all its output is new.
                    Err(error) if has_any_code(&error, &NO_FILES_CODES) => 0,
                    start => start?,
                };
                files.push(FollowedFile::new(self.file(name), writer).starting_at(start));
            }

            let (completed_task, read_error) = stream_output(client, run, task, &mut files).await?;
            if arguments.file.is_none() {
                report_redirection(task, &completed_task);
            }
            return read_error.map_or(Ok(()), |error| {
                Err(error.context("could not read the output of the completed task"))
            });
        }

        let written = self.copy(client, out).await;
        if matches!(written, Ok(0)) && arguments.file.is_none() {
            report_redirection(task, &self.fetch_task(client).await?);
        }

        if written.as_ref().is_err_and(|error| has_code(error, Code::TaskFilesUnavailable))
            && self.fetch_task(client).await.is_ok_and(|task| task.command_start().is_none())
        {
            ensure_can_run(client, run, task).await?;
            bail!(
                "the task has not started yet; use --follow to wait for it, or `lote inspect \
                 task {run} {task}` to see why it is waiting"
            );
        }

        match written {
            Err(error) if has_code(&error, Code::TaskFilesCleanedup) => Err(error.context(
                "the task's output has expired, or was deleted to make room (`lote submit \
                 --keep-output TIME` keeps output for that time)",
            )),
            Err(error) if has_code(&error, Code::FileNotFound) && arguments.file.is_none() => {
                let view = self.fetch_task(client).await?;
                if let (Some(reason), None) = (view.failure_message(), view.exit_code) {
                    note!("task {task} failed before its command ran: {}", one_line(reason));
                }
                Err(error)
            }
            written => written.map(drop),
        }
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
fn report_redirection(id: &str, task: &TaskView) {
    if let Some(destination) = &task.output_to {
        note!("task {id}: {}", destination.describe());
    }
}
