//! `scancel`: ends jobs, tasks of arrays and steps, or sends them a signal.

use crate::call::{self, Call, Command};
use crate::record::{Part, Row};
use crate::selection::{Selection, StepId};
use crate::state::State;
use crate::user;
use anyhow::{anyhow, bail, ensure};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_api::running::Signal;
use lote_client::jobs::runs::Latest;
use lote_client::jobs::signal;
use lote_client::{Client, code_of, part};
use lote_jobs::submit::getopt::Takes::{Nothing, Value};
use lote_jobs::submit::getopt::{OptionSpec, ignored, refused, works};
use lote_types::model::SignalTarget;
use serde_json::json;
use std::process::ExitCode;

pub const COMMAND: Command =
    Command { name: "scancel", options: OPTIONS, operands: "[JOB[.STEP]…]" };

const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "jobs of this account"),
    works("batch", 'b', Nothing, "the signal goes only to the script's shell"),
    ignored("clusters", 'M', Value, "there is one cluster"),
    ignored("ctld", ' ', Nothing, "requests always go to a coordinator"),
    works("full", 'f', Nothing, "the signal goes to all processes of the job"),
    works("help", ' ', Nothing, "names the options that work"),
    ignored("hurry", 'H', Nothing, "files are kept in any case"),
    refused("interactive", 'i', Nothing, "name the jobs, and look at them with squeue"),
    works("jobname", 'n', Value, "jobs with this name"),
    works("me", ' ', Nothing, "your jobs"),
    lote_jobs::submit::getopt::same("name", "jobname", Value),
    works("nodelist", 'w', Value, "jobs on these hosts"),
    works("partition", 'p', Value, "jobs of this partition"),
    works("qos", 'q', Value, "jobs with this QOS"),
    works("quiet", 'Q', Nothing, "says nothing of jobs that have ended"),
    refused("reservation", 'R', Value, "there are no named reservations"),
    ignored("sibling", ' ', Value, "there is one cluster"),
    works("signal", 's', Value, "sends this signal to the job's steps; `KILL` cancels the job"),
    works("state", 't', Value, "jobs in this state"),
    works("usage", ' ', Nothing, "names the options that work"),
    works("user", 'u', Value, "jobs of this user"),
    works("verbose", 'v', Nothing, "names the jobs that it ends"),
    works("version", 'V', Nothing, "the release of Slurm whose commands these are like"),
    works("wckey", ' ', Value, "jobs with this WCKey"),
];

const KILL: u8 = 9;
/// Maximum number of job numbers in the body of one request.
const NUMBERS_AT_ONCE: usize = 50_000;

pub fn main(words: &[String]) -> ExitCode {
    COMMAND.run(words, async |call| run(&call).await.map(|()| String::new()))
}

async fn run(call: &Call) -> anyhow::Result<()> {
    let signal = call
        .get("signal")
        .map_or(Ok(KILL), signal::parse)
        .map_err(|why| anyhow!("Unknown job signal: {why}"))?;

    let mut selection = Selection::of_call(call, call.operands.iter().map(String::as_str))?;
    // An option with an empty value, as from a variable that is not set, must not select every job.
    let has_condition =
        call.has("me") || selection.filter != JobFilter::default() || selection.has_row_condition();
    ensure!(has_condition || !selection.ids.is_empty(), "No job identification provided");

    let client = call::client()?;
    if call.has("me") {
        selection.filter.users = vec![user::me(&client)];
    }

    let steps: Vec<_> = selection.ids.extract_if(.., |id| id.step.is_some()).collect();
    let mut results = Vec::new();
    for id in &steps {
        let to = match id.step {
            Some(StepId::Number(step)) => SignalTarget::Step(step),
            Some(StepId::Batch) => SignalTarget::Main,
            _ => bail!("job {} has only the step `batch` and numbered ones", id.job),
        };
        let mut one = selection.clone();
        one.ids = vec![id.clone()];
        results.push(send(&client, call, one, Signal { signal, to }).await);
    }

    if steps.is_empty() || !selection.ids.is_empty() {
        let to = match (call.has("full"), call.has("batch")) {
            (true, _) => SignalTarget::All,
            (_, true) => SignalTarget::Main,
            _ => SignalTarget::Steps,
        };
        results.push(match signal {
            KILL => cancel(&client, call, selection).await,
            _ => send(&client, call, selection, Signal { signal, to }).await,
        });
    }
    results.into_iter().collect()
}

async fn send(
    client: &Client,
    call: &Call,
    mut selection: Selection,
    signal: Signal,
) -> anyhow::Result<()> {
    selection.filter.open = true;
    let rows = selection.rows_once_started(client, TaskDetail::Open).await?;
    let running: Vec<&Row> = rows.iter().filter(|row| row.state == State::Running).collect();
    for row in running.iter().filter(|_| call.has("verbose")) {
        eprintln!("scancel: Signal {} to job {}", signal.signal, row.id());
    }

    let tasks = running.iter().flat_map(|row| {
        let tasks = if row.part == Part::Whole {
            &row.job.tasks[..]
        } else {
            std::slice::from_ref(&row.task)
        };
        tasks
            .iter()
            .filter(|task| State::of_task(task).0 == State::Running)
            .map(|task| (&**row.job, task))
    });
    let sent = signal::send(client, tasks, signal).await?;

    for id in selection.ids.iter().filter(|id| !running.iter().any(|row| id.names(row))) {
        let waits = rows.iter().any(|row| id.names(row) && row.state == State::Pending);
        ensure!(
            !waits,
            "Kill job error on job id {}: Job is pending execution; without --signal it is \
             cancelled",
            id.job
        );
        ensure!(call.has("quiet"), "Kill job error on job id {}: Invalid job id specified", id.job);
    }

    match (signal.to, running.first()) {
        _ if sent > 0 || call.has("quiet") => {}
        (SignalTarget::Step(step), Some(row)) => {
            bail!("Kill job error on job step id {}.{step}: Invalid job id specified", row.id())
        }
        (SignalTarget::Steps, Some(_)) => eprintln!(
            "scancel: warning: no step runs, so no process got the signal; --batch and --full \
             reach the script"
        ),
        _ => {}
    }
    Ok(())
}

async fn cancel(client: &Client, call: &Call, mut selection: Selection) -> anyhow::Result<()> {
    selection.resolve(client).await?;
    if !selection.has_row_condition()
        && selection.ids.iter().all(|id| id.tasks.is_empty())
        && !call.has("verbose")
    {
        return end_jobs(client, selection.filter).await;
    }

    selection.filter.open = true;
    let rows = selection.queue(client, TaskDetail::Open).await?.rows(true);
    let meant: Vec<&Row> =
        rows.iter().filter(|row| row.state.is_open() && selection.passes(row)).collect();

    for row in meant.iter().filter(|_| call.has("verbose")) {
        eprintln!("scancel: Terminating job {}", row.id());
    }
    end(client, &rows, &meant).await
}

/// Whether the error says that the target has already ended, which counts as success.
fn is_over(error: &anyhow::Error) -> bool {
    const OVER: [&str; 7] = [
        "JobNotFound",
        "JobCompleted",
        "JobTerminating",
        "JobBeingTerminated",
        "JobBeingDeleted",
        "TaskNotFound",
        "TaskCompleted",
    ];
    OVER.contains(&code_of(error))
}

/// Asks the coordinator to cancel all jobs that match the filter.
async fn end_jobs(client: &Client, filter: JobFilter) -> anyhow::Result<()> {
    let answer = client.cancel(filter).await?;
    let mut lines = answer.reasons;
    let unnamed = answer.refused.saturating_sub(lines.len() as u64);
    if unnamed > 0 {
        lines.push(format!("{unnamed} more jobs were not cancelled"));
    }
    if lines.is_empty() { Ok(()) } else { Err(anyhow!(lines.join("\nscancel: error: "))) }
}

/// Cancels a whole job if all of its remaining tasks are selected, and single tasks otherwise. Rows
/// are grouped by job.
async fn end(client: &Client, rows: &[Row], meant: &[&Row]) -> anyhow::Result<()> {
    let mut numbers = Vec::new();
    for tasks in meant.chunk_by(|one, other| one.job.number == other.job.number) {
        let job = &tasks[0].job;
        let of_job = rows[rows.partition_point(|row| row.job.number < job.number)..].iter();
        let of_job = of_job.take_while(|row| row.job.number == job.number);
        if of_job.filter(|row| row.state.is_open()).count() == tasks.len() {
            numbers.push(job.number);
            continue;
        }

        let latest = Latest::of(client, &job.id).await?;
        for row in tasks {
            let Part::One(index) = row.part else { continue };
            let run = part(latest.run(&index.to_string()));
            done(client.post(&format!("/jobs/{run}/tasks/{index}/terminate"), &json!({})).await)?;
        }
    }

    for numbers in numbers.chunks(NUMBERS_AT_ONCE) {
        end_jobs(client, JobFilter { numbers: numbers.to_vec(), ..JobFilter::default() }).await?;
    }
    Ok(())
}

fn done(answer: anyhow::Result<Vec<u8>>) -> anyhow::Result<()> {
    match answer {
        Err(error) if !is_over(&error) => Err(error),
        _ => Ok(()),
    }
}
