//! Follows one task: waits for its start or its end, and prints its output.

use anyhow::{bail, ensure};
use futures::future::LocalBoxFuture;
use lote_api::events::EventPage;
use lote_api::inspect::TaskDetails;
use lote_client::jobs::why_it_waits;
use lote_client::{Client, code_of, is_passing, part};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// How long a task may wait before the command prints the reason.
const SAY_WHY_AFTER: Duration = Duration::from_secs(3);
/// Timeout of one long poll for events.
const NEWS_WAIT_S: u32 = 20;
/// How long a cancelled task may still write output.
const LAST_WORDS: Duration = Duration::from_millis(lote_types::spec::slurm::GRACE_MS + 5_000);
/// Maximum number of tries for the final read of a completed task's output. The task's worker may
/// be looking for a new leader.
const LAST_READS_MAX: u32 = 100;

/// Fails if the job has ended or is ending, so that the task will never start.
pub async fn may_run(client: &Client, job: &str, task: &str) -> anyhow::Result<()> {
    let job = client.get(&format!("/jobs/{}", part(job))).await;
    let is_over = |job: Value| {
        ["terminating", "completed", "deleting"].iter().any(|state| job["state"] == *state)
    };
    ensure!(!job.is_ok_and(is_over), "task {task} never ran, and its job is over");
    Ok(())
}

/// Whether the process of a cancelled task may still be running. Coordinators of release 430dd06 do
/// not report this.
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
    let mut news = TaskEvents::of(client, job);
    let mut waiting = Waiting::default();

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
    let mut stdout = std::io::stdout();
    let mut stderr = std::io::stderr();
    let mut streams = [
        FollowedFile::new(file("stdout.txt"), &mut stdout),
        FollowedFile::new(file("stderr.txt"), &mut stderr),
    ];

    let (task, failed) = follow(client, job, task, &mut streams).await?;
    match failed {
        // A task that never started has no files.
        Some(error) if !["FileNotFound", "TaskFilesUnavailable"].contains(&code_of(&error)) => {
            Err(error)
        }
        Some(error)
            if code_of(&error) == "TaskFilesUnavailable"
                && !task["executionInfo"]["exitCode"].is_null() =>
        {
            eprintln!("lote: the end of the output may be missing: {error}");
            Ok(task)
        }
        _ => Ok(task),
    }
}

/// A file of a task, and how much of it has been printed.
pub struct FollowedFile<'a> {
    path: String,
    written: u64,
    out: &'a mut dyn Write,
}

impl FollowedFile<'_> {
    pub fn new(path: String, out: &mut dyn Write) -> FollowedFile<'_> {
        FollowedFile { path, written: 0, out }
    }

    async fn go_on(&mut self, client: &Client) -> anyhow::Result<()> {
        match client.get_after(&self.path, &mut self.written, &mut self.out).await {
            // The file has not grown since the last read.
            Err(error) if code_of(&error) == "InvalidRange" => Ok(()),
            result => result,
        }
    }
}

/// Prints output until the task is completed. Returns the task, and the error if the last read
/// failed.
pub async fn follow(
    client: &Client,
    job: &str,
    task: &str,
    streams: &mut [FollowedFile<'_>],
) -> anyhow::Result<(Value, Option<anyhow::Error>)> {
    let path = format!("/jobs/{}/tasks/{}", part(job), part(task));
    let mut run = Value::Null;
    let mut last_reads = 0;
    let mut news = TaskEvents::of(client, job);
    let mut waiting = Waiting::default();
    let mut ended: Option<Instant> = None;

    loop {
        // Read the state before the files, so that the last read comes after the task's confirmed
        // end.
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
                Some(error)
                    if last_reads < LAST_READS_MAX
                        && may_come_back(client, &found, error).await => {}
                _ => return Ok((found, failed)),
            }
        }

        news.wait(LOOK_EVERY).await;
    }
}

/// Whether the files of a completed task may be readable in a moment: the coordinator was lost, or
/// the node exists but did not answer.
async fn may_come_back(client: &Client, task: &Value, error: &anyhow::Error) -> bool {
    if code_of(error) != "TaskFilesUnavailable" {
        return is_passing(error) && code_of(error) != "InternalError";
    }

    let (Some(pool), Some(node)) =
        (task["nodeInfo"]["poolId"].as_str(), task["nodeInfo"]["nodeId"].as_str())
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
struct TaskEvents<'a> {
    client: &'a Client,
    job: String,
    after: Option<String>,
    asked: Option<LocalBoxFuture<'a, anyhow::Result<EventPage<IgnoredAny>>>>,
}

impl<'a> TaskEvents<'a> {
    fn of(client: &'a Client, job: &str) -> TaskEvents<'a> {
        TaskEvents { client, job: job.to_owned(), after: None, asked: None }
    }

    /// Waits until a task starts or ends, for at most `most`.
    async fn wait(&mut self, most: Duration) {
        let client = self.client;
        let after = &self.after;
        let asked = self.asked.get_or_insert_with(|| {
            let after = after.as_ref().map_or_else(String::new, |after| format!("&after={after}"));
            let path = format!("/lote/events?wait={NEWS_WAIT_S}&job={}{after}", self.job);
            Box::pin(async move { client.fetch(&path).await })
        });

        let Ok(news) = tokio::time::timeout(most, asked).await else { return };
        self.asked = None;
        match news {
            Ok(news) => self.after = news.next.or(self.after.take()),
            Err(_) => tokio::time::sleep(most).await,
        }
    }
}

/// Cancels the job, if it was created.
pub async fn end(client: &Client, job: &str) -> anyhow::Result<()> {
    match client.post_repeatable(&format!("/jobs/{}/terminate", part(job)), &json!({})).await {
        Err(error)
            if !["JobNotFound", "JobCompleted", "JobTerminating"].contains(&code_of(&error)) =>
        {
            Err(error.context(format!("ending the job `{job}`, which may run on")))
        }
        _ => Ok(()),
    }
}

/// The exit code of a completed task, or why it has none. Prints the reason of a failure that the
/// code does not explain.
pub fn code_of_task(task: &Value) -> anyhow::Result<ExitCode> {
    let info = &task["executionInfo"];
    let reason = info["failureInfo"]["message"].as_str();
    if let Some(code) = info["exitCode"].as_i64() {
        if let Some(reason) = reason.filter(|_| info["failureInfo"]["code"] != "FailureExitCode") {
            eprintln!("lote: {reason}");
        }

        // Report a failure if the command's output files could not be uploaded.
        let lacks_files =
            info["failureInfo"]["code"].as_str().is_some_and(|why| why.starts_with("FileUpload"));
        return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1).max(lacks_files.into())));
    }

    if info["result"] == "failure" {
        bail!("{}", reason.unwrap_or("it did not start"));
    }
    Ok(ExitCode::SUCCESS)
}
