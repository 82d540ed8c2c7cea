//! `lote job cancel`, `delete`, `hold` and `release`: acts on one or more jobs, and reports the
//! outcome for each.

use crate::job::list::{CALLS_AT_ONCE, Filter, newest};
use anyhow::{Context, bail};
use futures::{StreamExt, stream};
use lote_api::jobs::{JobSummary, RELEASE_RESTORED_PATH, ReleasedJobs, SHOWN_MAX};
use lote_api::views::JobStatus;
use lote_client::jobs::reference;
use lote_client::jobs::runs::Latest;
use lote_client::options::{ClientOptions, client};
use lote_client::{Client, code_of, part, refused};
use lote_jobs::files;
use lote_terminal::output::{self, Output};
use lote_types::spec::StartChange;
use serde_json::{Value, json};
use std::process::ExitCode;

/// A job in one of these states can be cancelled.
const OPEN: [JobStatus; 4] =
    [JobStatus::Running, JobStatus::Waiting, JobStatus::Idle, JobStatus::Disabled];

#[derive(Debug, clap::Args)]
pub struct Cancel {
    /// Id of the job, @NUMBER or @last
    #[arg(required_unless_present_any = ["all", "mine"])]
    job: Option<String>,
    /// Only these tasks of the job, by number or id; or more jobs
    tasks: Vec<String>,
    /// End every job that is not over
    #[arg(long, conflicts_with = "job")]
    all: bool,
    /// End every job of yours that is not over
    #[arg(long, conflicts_with_all = ["job", "all"])]
    mine: bool,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct Jobs {
    /// Ids of the jobs, @NUMBER or @last
    #[arg(required = true)]
    job: Vec<String>,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct Release {
    /// Ids of the jobs, @NUMBER or @last
    #[arg(required_unless_present = "restored")]
    job: Vec<String>,
    /// Release all jobs and results that are held since `lote restore`; for operators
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
        let path = format!("/jobs/{}", part(job));
        match self {
            JobAction::Cancel => {
                let mut outcome = "had ended already";
                for run in [job.to_owned()]
                    .into_iter()
                    .chain(lote_client::jobs::runs::of(client, job).await?.retries)
                {
                    match client.post(&format!("/jobs/{}/terminate", part(&run)), &json!({})).await
                    {
                        Err(error)
                            if ["JobCompleted", "JobBeingTerminated"]
                                .contains(&code_of(&error)) => {}
                        ends => outcome = ends.map(|_| "ends")?,
                    }
                }

                Ok(outcome.to_owned())
            }
            JobAction::Delete => {
                let found = client.get(&path).await.unwrap_or_default();
                let details = lote_client::jobs::details(client, job).await.ok();
                client.delete(&path).await?;

                if let Some(container) = files::of_job(&found) {
                    let cleaned = files::clean_up(client, container).await;
                    cleaned.context("removing the files that were sent with the job")?;
                }

                if let Some(JobSummary { results_wait: true, number, .. }) =
                    details.and_then(|details| details.with_retries)
                {
                    eprintln!(
                        "lote: results of job {job} have not come back. Stored ones stay for \
                         seven days: `lote job pull {number}` takes `--to FOLDER` or `--discard`"
                    );
                }

                Ok("is being removed".to_owned())
            }
            JobAction::Hold => {
                lote_client::jobs::start::change(client, job, &StartChange::Hold(Vec::new()))
                    .await?;
                Ok("starts no more tasks; `lote job release` lets it continue".to_owned())
            }
            JobAction::Release => Ok(lote_client::jobs::start::released(
                &lote_client::jobs::start::change(client, job, &StartChange::Proceed).await?,
            )),
        }
    }

    /// The action's name in JSON output.
    fn name(self) -> &'static str {
        match self {
            JobAction::Cancel => "cancelled",
            JobAction::Delete => "deleting",
            JobAction::Hold => "held",
            JobAction::Release => "released",
        }
    }
}

pub async fn cancel(cancel: &Cancel) -> anyhow::Result<ExitCode> {
    let client = client(&cancel.common)?;
    let output = cancel.common.output;

    let Some(job) = &cancel.job else {
        let (open, more) =
            newest(&client, &Filter { mine: cancel.mine, ..Filter::of(&OPEN) }, SHOWN_MAX).await?;
        let names: Vec<String> = open.into_iter().map(|job| job.job).collect();
        if names.is_empty() && output == Output::Text {
            println!("no job is left to end");
        }

        let code = each(&client, output, JobAction::Cancel, &names).await?;
        if more > 0 {
            bail!("{more} more jobs are not over; the same command ends them too");
        }
        return Ok(code);
    };

    let job = &reference::exact(&client, job).await?;
    let Some(first) = cancel.tasks.first() else {
        return one(&client, output, JobAction::Cancel, job).await;
    };

    if !first.starts_with('@') && is_task(&client, job, first).await? {
        return tasks(&client, output, job, &cancel.tasks).await;
    }
    let jobs: Vec<String> = [job].into_iter().chain(&cancel.tasks).cloned().collect();
    each(&client, output, JobAction::Cancel, &jobs).await
}

pub async fn release(Release { job, restored, common }: Release) -> anyhow::Result<ExitCode> {
    if !restored {
        return main(JobAction::Release, &Jobs { job, common }).await;
    }

    let answer = client(&common)?.post(RELEASE_RESTORED_PATH, &json!({})).await?;
    let answer: ReleasedJobs =
        serde_json::from_slice(&answer).context("reading the released jobs")?;

    let lines: Vec<String> =
        answer.released.iter().map(|job| format!("job {job} is released")).collect();
    let text = if lines.is_empty() {
        "no job is held since a restore".to_owned()
    } else {
        lines.join("\n")
    };
    output::say(common.output, &json!(answer), &text)?;
    Ok(ExitCode::SUCCESS)
}

pub async fn main(deed: JobAction, jobs: &Jobs) -> anyhow::Result<ExitCode> {
    let client = client(&jobs.common)?;
    match jobs.job.as_slice() {
        [job] => {
            one(&client, jobs.common.output, deed, &reference::exact(&client, job).await?).await
        }
        several => each(&client, jobs.common.output, deed, several).await,
    }
}

async fn one(
    client: &Client,
    output: Output,
    deed: JobAction,
    job: &str,
) -> anyhow::Result<ExitCode> {
    let outcome = deed.apply(client, job).await?;
    output::say(output, &json!({ deed.name(): job }), &format!("job {job} {outcome}"))?;
    Ok(ExitCode::SUCCESS)
}

/// Applies the action to each job, and continues after a failure.
async fn each(
    client: &Client,
    output: Output,
    deed: JobAction,
    jobs: &[String],
) -> anyhow::Result<ExitCode> {
    let calls = stream::iter(jobs).map(|word| async move {
        match reference::exact(client, word).await {
            Ok(job) => (job.clone(), deed.apply(client, &job).await),
            Err(error) => (word.clone(), Err(error)),
        }
    });

    let mut answers = calls.buffered(CALLS_AT_ONCE);
    let mut done = Vec::new();
    let mut code = ExitCode::SUCCESS;
    while let Some((job, answer)) = answers.next().await {
        match answer {
            Ok(outcome) => {
                done.push(job.clone());
                if output == Output::Text {
                    println!("job {job} {outcome}");
                }
            }
            Err(error) => {
                code = ExitCode::FAILURE;
                match code_of(&error) {
                    "JobNotFound" => eprintln!("lote: there is no job {job}"),
                    _ => eprintln!("lote: job {job}: {}", refused::text(&error)),
                }
            }
        }
    }

    if output == Output::Json {
        output::say(output, &json!({ deed.name(): done }), "")?;
    }
    Ok(code)
}

/// Whether a word after a job's id names one of its tasks rather than another job.
async fn is_task(client: &Client, job: &str, word: &str) -> anyhow::Result<bool> {
    let found = |answer: anyhow::Result<Value>| match answer {
        Err(error) if ["TaskNotFound", "JobNotFound"].contains(&code_of(&error)) => Ok(false),
        found => found.map(|_| true),
    };

    let run = lote_client::jobs::runs::of_task(client, job, word).await?;
    if found(client.get(&format!("/jobs/{}/tasks/{}", part(&run), part(word))).await)? {
        return Ok(true);
    }

    if !found(client.get(&format!("/jobs/{}", part(word))).await)? {
        bail!(
            "`{word}` is neither a task of the job `{job}` nor a job; `lote job tasks {job}` and \
             `lote job list` show them"
        );
    }
    Ok(false)
}

async fn tasks(
    client: &Client,
    output: Output,
    job: &str,
    tasks: &[String],
) -> anyhow::Result<ExitCode> {
    let latest = &Latest::of(client, job).await?;
    let calls = stream::iter(tasks).map(|task| async move {
        let path = format!("/jobs/{}/tasks/{}/terminate", part(latest.run(task)), part(task));
        (task, client.post(&path, &json!({})).await)
    });

    let mut answers = calls.buffered(CALLS_AT_ONCE);
    let mut ended = Vec::new();
    let mut code = ExitCode::SUCCESS;
    while let Some((task, answer)) = answers.next().await {
        match answer.as_ref().err().map(code_of) {
            None => ended.push(task),
            Some("TaskCompleted") => {
                ended.push(task);
                eprintln!("lote: task {task} had ended already");
            }
            Some("TaskNotFound") => {
                code = ExitCode::FAILURE;
                eprintln!("lote: job {job} has no task {task}");
            }
            Some(_) => drop(answer.with_context(|| format!("ending task {task}"))?),
        }
    }

    let text = format!("{} task(s) of job {job} end", ended.len());
    output::say(output, &json!({ "cancelled": ended }), &text)?;
    Ok(code)
}
