//! Waits for a job with a progress bar, and reports its outcome.

use super::{failures, used};
use crate::folder::pull;
use anyhow::{Context, bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::inspect::JobDetails;
use lote_api::jobs::{JobSummary, TaskCounts};
use lote_api::retry::Runs;
use lote_api::states::Reported;
use lote_client::jobs::{details, why_it_waits};
use lote_client::options::show;
use lote_client::{Client, code_of, hints, part, refused};
use lote_terminal::output::Output;
use lote_types::model::JobState;
use serde::Deserialize;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

/// The first poll interval is short, because most single tasks end quickly.
const LOOK_FIRST: Duration = Duration::from_millis(20);
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// After this many polls without a running task, the command prints why the job waits.
const SAY_WHY_AFTER: u32 = 10;
/// The exit code that shells report after Ctrl-C.
const INTERRUPTED: u8 = 130;

/// The outcome of following a job.
enum Followed {
    Succeeded,
    Failed,
    /// The user pressed Ctrl-C; the job keeps running.
    Left,
}

pub async fn wait(client: &Client, job: &str, output: Output) -> anyhow::Result<ExitCode> {
    Ok(match watch(client, job, output).await? {
        Followed::Succeeded => ExitCode::SUCCESS,
        Followed::Failed => ExitCode::FAILURE,
        Followed::Left => ExitCode::from(INTERRUPTED),
    })
}

/// Waits for each job. An error with one job does not stop the wait for the others.
pub async fn wait_for_all(
    client: &Client,
    jobs: &[String],
    output: Output,
) -> anyhow::Result<ExitCode> {
    if let [job] = jobs {
        return wait(client, job, output).await;
    }

    let mut code = ExitCode::SUCCESS;
    for job in jobs {
        match watch(client, job, output).await {
            Ok(Followed::Succeeded) => {}
            Ok(Followed::Failed) => code = ExitCode::FAILURE,
            Ok(Followed::Left) => return Ok(ExitCode::from(INTERRUPTED)),
            Err(error) => {
                eprintln!("lote: job {job}: {}", refused::text(&error));
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

async fn watch(client: &Client, job: &str, output: Output) -> anyhow::Result<Followed> {
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos}/{len} tasks completed{msg}")?);

    let ended = async {
        let counts = follow(client, job, &bar).await;
        // Pull the results even if the job was cancelled; skip them only after a transient error.
        if !counts.as_ref().is_err_and(lote_client::is_passing) {
            pull::finish(client, job, false).await?;
        }
        counts
    };
    let counts = tokio::select! {
        counts = ended => counts?,
        _ = tokio::signal::ctrl_c() => {
            bar.finish_and_clear();
            eprintln!("lote: the job runs on; `lote job wait {job}` follows it, `lote job cancel {job}` ends it");
            return Ok(Followed::Left);
        }
    };

    let failed = counts.failed;
    let groups = if failed > 0 { failures::groups(client, job).await? } else { Vec::new() };
    match output {
        Output::Json => {
            let failed =
                if failed > 0 { failures::json(client, job, &groups).await? } else { json!([]) };
            show(&json!({ "job": job, "taskCounts": batch_counts(counts), "failed": failed }))?
        }
        Output::Text => {
            println!("job {job}: {} succeeded, {failed} failed", counts.succeeded);
            used::tell(client, job).await;

            if !groups.is_empty() {
                println!("{}", failures::text(&groups));
                let next = if groups
                    .iter()
                    .all(|group| group.code == lote_types::model::FailureInfo::SKIPPED)
                {
                    "tasks of an earlier job failed; `lote job retry` of the first job that failed \
                     runs those tasks and then these"
                        .to_owned()
                } else {
                    format!(
                        "`lote job cat {job} TASK --stderr` shows what one wrote, `lote inspect \
                         task {job} TASK` tells of each attempt, `lote job retry {job}` runs them \
                         again"
                    )
                };
                println!("{}", hints::next_step(next, &format!("tasks/{job}")));
            }
        }
    }

    Ok(if failed > 0 { Followed::Failed } else { Followed::Succeeded })
}

/// The progress of a job, including its retries.
struct Progress {
    /// The id of the job, or of its current retry.
    run: String,
    state: Reported<JobState>,
    terminate_reason: Option<String>,
    counts: TaskCounts,
}

async fn progress(client: &Client, job: &str) -> anyhow::Result<Progress> {
    match client.get_patiently(&format!("/lote/jobs/{}/runs", part(job))).await {
        // Coordinators of earlier releases lack this route.
        Err(error) if code_of(&error) == "InvalidUri" => {}
        answer => {
            let Runs {
                current, state, terminate_reason, active, running, succeeded, failed, ..
            } = serde_json::from_value(answer?)?;
            let counts = TaskCounts { active, running, succeeded, failed };
            return Ok(Progress { run: current, state, terminate_reason, counts });
        }
    }

    // Read the job before its tasks, because the job may end with its last task at any moment.
    let found = client.get_patiently(&format!("/jobs/{}", part(job))).await?;
    let counts = client.get_patiently(&format!("/jobs/{}/taskcounts", part(job))).await?;

    let counts = TaskCounts::deserialize(&counts["taskCounts"])?;
    let terminate_reason = found["executionInfo"]["terminateReason"].as_str().map(str::to_owned);
    Ok(Progress {
        run: job.to_owned(),
        state: Reported::deserialize(&found["state"])?,
        terminate_reason,
        counts,
    })
}

/// Shows a job's progress until all of its tasks are completed, and returns their counts.
async fn follow(client: &Client, job: &str, bar: &ProgressBar) -> anyhow::Result<TaskCounts> {
    let mut still = 0;
    let mut pause = LOOK_FIRST / 2;
    let mut said = String::new();
    loop {
        let Progress { run, state, terminate_reason, counts } =
            progress(client, job).await.context("looking how far it is")?;
        let completed = counts.succeeded + counts.failed;
        let all = counts.active + counts.running + completed;
        ensure!(all > 0, "the job `{job}` has no tasks");

        bar.set_length(all);
        bar.set_message(match counts.failed {
            0 => format!(", {} running", counts.running),
            failed => format!(", {} running, {failed} failed", counts.running),
        });

        if completed == all {
            bar.finish_and_clear();
            // Deleting a job removes its waiting tasks first, so a job that is being deleted can
            // look complete.
            let now = client.get(&format!("/jobs/{job}")).await;
            ensure!(
                !now.is_ok_and(|now| now["state"] == "deleting"),
                "the job `{job}` is being deleted"
            );
            return Ok(counts);
        }

        if state == JobState::Disabled && !awaits(client, &run).await {
            // The job's dependency may have ended a moment ago, so the state is read again.
            let now = client.get(&format!("/jobs/{run}")).await.unwrap_or_default();
            if now["state"] != "disabled" {
                continue;
            }

            bar.finish_and_clear();
            bail!(
                "the job `{job}` is held, {completed} of its {all} tasks are completed; `lote job \
                 release {job}` lets it continue"
            );
        }

        if matches!(
            state.known(),
            Some(JobState::Completed | JobState::Terminating | JobState::Deleting)
        ) {
            bar.finish_and_clear();
            let how = match terminate_reason.as_deref() {
                Some("JobDependencyFailed") => why_skipped(client, &run).await,
                Some("UserTerminate") => "was cancelled".to_owned(),
                Some("MaxWallClockTimeExpiry") => "has reached its time limit".to_owned(),
                Some(reason) => format!("is {state} ({reason})"),
                None => format!("is {state}"),
            };
            bail!("the job `{job}` {how}, {completed} of its {all} tasks are completed");
        }

        let has_moved = bar.position() != completed;
        let stands_still = counts.running == 0 && !has_moved;
        still = if stands_still { still + 1 } else { 0 };
        bar.set_position(completed);

        if still > 0
            && still % SAY_WHY_AFTER == 0
            && let Some(why) = why_it_waits(client, &run).await.filter(|why| *why != said)
        {
            bar.suspend(|| eprintln!("lote: nothing runs: {why}"));
            said = why;
        }

        pause = if has_moved {
            // Poll again at the estimated end.
            bar.eta().clamp(LOOK_FIRST, LOOK_EVERY)
        } else {
            LOOK_EVERY.min(pause * 2)
        };
        tokio::time::sleep(pause).await;
    }
}

/// Names the ended jobs that a skipped job waited for, with their states.
async fn why_skipped(client: &Client, job: &str) -> String {
    let found = details(client, job).await.unwrap_or_default();
    let named = |other: &JobSummary| format!("job `{}` ({})", other.job, other.word());
    let ended: Vec<String> = found.skipped_by.iter().flatten().map(named).collect();
    let others = if ended.is_empty() { "a job".to_owned() } else { ended.join(" and ") };
    // Scripts written for earlier releases match the end of this sentence.
    format!("was skipped because {others} did not end as --after has it")
}

/// Whether a disabled job will start automatically, after its dependencies or at its begin time.
async fn awaits(client: &Client, job: &str) -> bool {
    let found = client.get_patiently(&format!("/lote/inspect/jobs/{job}")).await;
    let Ok(Ok(found)) = found.map(JobDetails::deserialize) else { return false };
    // Coordinators of earlier releases report only `awaits`.
    found.start.map_or(!found.awaits.is_empty(), |start| !start.hold.is_whole())
}

/// Task counts in the format of the Batch API.
pub fn batch_counts(counts: TaskCounts) -> Value {
    let mut shown = json!(counts);
    shown["completed"] = json!(counts.succeeded + counts.failed);
    shown
}
