//! `lote job cat`: prints the output of a task, or follows it.

mod all;

use crate::client::{Client, code_of, is_passing, part};
use crate::job::{runs, why_it_waits};
use anyhow::{bail, ensure};
use lote_api::inspect::TaskDetails;
use lote_shared::model::OutputTo;
use serde_json::Value;
use std::io::Write;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::Instant;

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// How long a task may wait before the command prints the reason.
const SAY_WHY_AFTER: Duration = Duration::from_secs(3);
/// Timeout of one long poll for events.
const NEWS_WAIT_S: u32 = 20;
/// How long a cancelled task may still write output.
const LAST_WORDS: Duration = Duration::from_millis(lote_shared::spec::slurm::GRACE_MS + 5_000);
/// Maximum number of tries for the final read of a completed task's output. The task's worker may be looking for a new leader.
const LAST_READS_MAX: u32 = 100;

#[derive(Debug, Clone, clap::Args)]
pub struct Cat {
    /// Id of the job
    job: String,
    /// Id of the task; tasks of a range have their number [default: 1]
    task: Option<String>,
    /// Print the output of all tasks, in the order of their numbers. Exits with 1 if some output is missing
    #[arg(long, conflicts_with = "task")]
    all: bool,
    /// Put the task's input and a tab before each line; without a task, it implies --all
    #[arg(long)]
    tag: bool,
    /// Print stderr instead of stdout.
    #[arg(long, conflicts_with = "file")]
    stderr: bool,
    /// Print this file of the task, e.g. wd/result.txt.
    #[arg(long)]
    file: Option<String>,
    /// Keep printing until the task is completed.
    #[arg(long, short)]
    follow: bool,
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = crate::member::folder::parser())]
    data_dir: PathBuf,
}

pub async fn main(cat: &Cat) -> anyhow::Result<()> {
    let client = Client::of(&cat.data_dir)?;
    if cat.all || cat.tag {
        return all::print(&client, cat).await;
    }
    let (job, task) = (&cat.job, cat.task.as_deref().unwrap_or("1"));
    let run = runs::of_task(&client, job, task).await?;
    let printed = Source { cat, run: &run, task }.print(&client, &mut std::io::stdout()).await;
    if cat.task.is_none()
        && let Ok(runs) = runs::of(&client, job).await
    {
        let count = runs.active + runs.running + runs.succeeded + runs.failed;
        if count > 1 {
            eprintln!(
                "lote: the job has more tasks, {count} in all; `lote job cat {job} --all` prints the output of each"
            );
        }
    }
    printed
}

/// One task whose output is printed.
struct Source<'a> {
    cat: &'a Cat,
    /// The id of the job or retry in which the task last ran.
    run: &'a str,
    task: &'a str,
}

impl Source<'_> {
    fn task_path(&self) -> String {
        format!("/jobs/{}/tasks/{}", part(self.run), part(self.task))
    }

    fn file_path(&self) -> String {
        let name = match &self.cat.file {
            Some(file) => file.as_str(),
            None if self.cat.stderr => "stderr.txt",
            None => "stdout.txt",
        };
        format!("{}/files/{}", self.task_path(), part(name))
    }

    async fn print(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<()> {
        let Source { cat, run, task } = *self;
        if cat.follow {
            let (ended, failed) =
                follow(client, run, task, &mut [Stream::new(self.file_path(), out)]).await?;
            if cat.file.is_none() {
                say_where(task, &ended);
            }
            return failed
                .map_or(Ok(()), |error| Err(error.context("reading what the completed task wrote")));
        }
        let mut length = 0;
        let written = client.get_after(&self.file_path(), &mut length, out).await;
        if written.is_ok() && length == 0 && cat.file.is_none() {
            say_where(task, &client.get(&self.task_path()).await?);
        }
        if written.as_ref().is_err_and(|error| code_of(error) == "TaskFilesUnavailable")
            && client
                .get(&self.task_path())
                .await
                .is_ok_and(|task| task["executionInfo"]["startTime"].is_null())
        {
            may_run(client, run, task).await?;
            bail!(
                "task {task} has not started yet: --follow waits for it, `lote inspect task {run} {task}` says why"
            );
        }
        written
    }
}

/// Tells the user the files to which a task's output is redirected.
fn say_where(id: &str, task: &Value) {
    if let Ok(to) = serde_json::from_value::<OutputTo>(task[OutputTo::MEMBER].clone()) {
        eprintln!("lote: task {id}: {}", to.said());
    }
}

/// Fails if the job has ended or is ending, so that the task will never start.
async fn may_run(client: &Client, job: &str, task: &str) -> anyhow::Result<()> {
    let job = client.get(&format!("/jobs/{}", part(job))).await;
    let is_over =
        |job: Value| ["terminating", "completed", "deleting"].iter().any(|state| job["state"] == *state);
    ensure!(!job.is_ok_and(is_over), "task {task} never ran, and its job is over");
    Ok(())
}

/// Whether the process of a cancelled task may still be running. Coordinators of release 430dd06 do not report this.
async fn may_write(client: &Client, job: &str, task: &str) -> bool {
    let path = format!("/lote/inspect/tasks/{}/{}", part(job), part(task));
    let found = client.get_patiently(&path).await.map(serde_json::from_value);
    matches!(found, Ok(Ok(TaskDetails { end_confirmed: Some(false), .. })))
}

/// Waits until a task has started or ended, and prints why it waits. Returns the task.
pub async fn started(client: &Client, job: &str, task: &str) -> anyhow::Result<Value> {
    until(client, job, task, |state| ["running", "completed"].contains(&state)).await
}

/// Waits until a task has ended, and returns it.
pub async fn ended(client: &Client, job: &str, task: &str) -> anyhow::Result<Value> {
    until(client, job, task, |state| state == "completed").await
}

async fn until(
    client: &Client,
    job: &str,
    task: &str,
    is_reached: impl Fn(&str) -> bool,
) -> anyhow::Result<Value> {
    let path = format!("/jobs/{}/tasks/{}", part(job), part(task));
    let (mut news, mut waiting) = (News::of(client, job), Waiting::default());
    loop {
        let found = client.get_patiently(&path).await?;
        if found["state"].as_str().is_some_and(&is_reached) {
            return Ok(found);
        }
        waiting.say_why(client, (job, task), &found).await?;
        news.wait(LOOK_EVERY).await;
    }
}

/// Copies a task's stdout and stderr to ours until the task is completed. Returns the task.
pub async fn print(client: &Client, job: &str, task: &str) -> anyhow::Result<Value> {
    let file = |name: &str| format!("/jobs/{}/tasks/{}/files/{name}", part(job), part(task));
    let (mut stdout, mut stderr) = (std::io::stdout(), std::io::stderr());
    let mut streams =
        [Stream::new(file("stdout.txt"), &mut stdout), Stream::new(file("stderr.txt"), &mut stderr)];
    let (task, failed) = follow(client, job, task, &mut streams).await?;
    match failed {
        // A task that never started has no files.
        Some(error) if !["FileNotFound", "TaskFilesUnavailable"].contains(&code_of(&error)) => Err(error),
        Some(error)
            if code_of(&error) == "TaskFilesUnavailable" && !task["executionInfo"]["exitCode"].is_null() =>
        {
            eprintln!("lote: the end of the output may be missing: {error}");
            Ok(task)
        }
        _ => Ok(task),
    }
}

/// A file of a task, and how much of it has been printed.
struct Stream<'a> {
    path: String,
    written: u64,
    out: &'a mut dyn Write,
}

impl Stream<'_> {
    fn new(path: String, out: &mut dyn Write) -> Stream<'_> {
        Stream { path, written: 0, out }
    }

    async fn go_on(&mut self, client: &Client) -> anyhow::Result<()> {
        match client.get_after(&self.path, &mut self.written, &mut self.out).await {
            // The file has not grown since the last read.
            Err(error) if code_of(&error) == "InvalidRange" => Ok(()),
            result => result,
        }
    }
}

/// Prints output until the task is completed. Returns the task, and the error if the last read failed.
async fn follow(
    client: &Client,
    job: &str,
    task: &str,
    streams: &mut [Stream<'_>],
) -> anyhow::Result<(Value, Option<anyhow::Error>)> {
    let path = format!("/jobs/{}/tasks/{}", part(job), part(task));
    let (mut run, mut last_reads, mut news) = (Value::Null, 0, News::of(client, job));
    let mut waiting = Waiting::default();
    let mut ended: Option<Instant> = None;
    loop {
        // Read the state before the files, so that the last read comes after the task's confirmed end.
        let found = client.get_patiently(&path).await?;
        let mut is_completed = found["state"] == "completed";
        if is_completed && found["executionInfo"]["failureInfo"]["code"] == "TaskEnded" {
            let is_late = ended.get_or_insert_with(Instant::now).elapsed() >= LAST_WORDS;
            is_completed = is_late || !may_write(client, job, task).await;
        }
        let started = &found["executionInfo"]["startTime"];
        if *started != run {
            // Each attempt starts with new files.
            run = started.clone();
            streams.iter_mut().for_each(|stream| stream.written = 0);
        }
        waiting.say_why(client, (job, task), &found).await?;
        let mut failed = None;
        // A waiting task may still have the files of its previous attempt, so they are not read.
        if is_completed || ended.is_some() || found["state"] == "running" {
            for stream in &mut *streams {
                match stream.go_on(client).await {
                    // Writing the output locally failed.
                    Err(error) if error.is::<std::io::Error>() => return Err(error),
                    Err(error) if is_completed => failed = Some(error),
                    // The task has not started, or its node is briefly unreachable.
                    Err(error) => tracing::debug!(%error, "could not read the task's output yet"),
                    Ok(()) => {}
                }
            }
        }
        if is_completed {
            last_reads += 1;
            match &failed {
                Some(error) if last_reads < LAST_READS_MAX && may_come_back(client, &found, error).await => {}
                _ => return Ok((found, failed)),
            }
        }
        news.wait(LOOK_EVERY).await;
    }
}

/// Whether the files of a completed task may be readable in a moment: the coordinator was lost, or the node exists but did not answer.
async fn may_come_back(client: &Client, task: &Value, error: &anyhow::Error) -> bool {
    if code_of(error) != "TaskFilesUnavailable" {
        return is_passing(error) && code_of(error) != "InternalError";
    }
    let (Some(pool), Some(node)) = (task["nodeInfo"]["poolId"].as_str(), task["nodeInfo"]["nodeId"].as_str())
    else {
        return false;
    };
    let node = client.get_patiently(&format!("/pools/{}/nodes/{}", part(pool), part(node))).await;
    node.is_ok_and(|node| node["state"] == "idle" || node["state"] == "running")
}

/// Tracks a waiting task in order to print why it waits.
struct Waiting {
    since: Instant,
    said: String,
}

impl Default for Waiting {
    fn default() -> Waiting {
        Waiting { since: Instant::now(), said: String::new() }
    }
}

impl Waiting {
    /// Prints why the task waits, and fails if it will never run.
    async fn say_why(
        &mut self,
        client: &Client,
        (job, task): (&str, &str),
        found: &Value,
    ) -> anyhow::Result<()> {
        if found["state"] == "active" && self.since.elapsed() < SAY_WHY_AFTER {
            return Ok(());
        }
        self.since = Instant::now();
        if found["state"] == "active" {
            may_run(client, job, task).await?;
            if let Some(why) = why_it_waits(client, job).await.filter(|why| *why != self.said) {
                eprintln!("lote: it waits: {why}");
                self.said = why;
            }
        }
        Ok(())
    }
}

/// Waits for the events of a job's tasks. Older coordinators do not provide events.
struct News<'a> {
    client: &'a Client,
    job: String,
    after: Option<String>,
    asked: Option<Pin<Box<dyn Future<Output = anyhow::Result<Value>> + 'a>>>,
}

impl<'a> News<'a> {
    fn of(client: &'a Client, job: &str) -> News<'a> {
        News { client, job: job.to_owned(), after: None, asked: None }
    }

    /// Waits until a task starts or ends, for at most `most`.
    async fn wait(&mut self, most: Duration) {
        let (client, after) = (self.client, &self.after);
        let asked = self.asked.get_or_insert_with(|| {
            let after = after.as_ref().map_or_else(String::new, |after| format!("&after={after}"));
            let path = format!("/lote/events?wait={NEWS_WAIT_S}&job={}{after}", self.job);
            Box::pin(async move { client.get(&path).await })
        });
        let Ok(news) = tokio::time::timeout(most, asked).await else { return };
        self.asked = None;
        match news {
            Ok(news) => self.after = news["next"].as_str().map(str::to_owned).or(self.after.take()),
            Err(_) => tokio::time::sleep(most).await,
        }
    }
}
