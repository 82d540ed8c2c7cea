//! `scancel`: ends jobs, tasks of arrays and steps, or sends them a signal.

use crate::formats::job_rows::{JobRow, RowScope};
use crate::formats::job_states::SlurmState;
use crate::formats::user_names;
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use crate::selection::{JobSelection, StepId};
use anyhow::{anyhow, bail, ensure};
use lote_api::errors::Code;
use lote_api::job_control::task_ranges::TaskRanges;
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::routes;
use lote_api::task_details::running_tasks::SignalRequest;
use lote_client::jobs::signal;
use lote_client::{Client, has_any_code};
use lote_files::snapshot::cancelled_files;
use lote_jobs::submit::options::getopt::ValueKind::{Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, ignored, refused, works};
use lote_terminal::errln;
use lote_types::model::SignalTarget;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand =
    SlurmCommand { name: "scancel", options: OPTIONS, operands: "[JOB[.STEP]…]" };

const OPTIONS: &[OptionSpec] = &[
    works("account", 'A', Value, "selects only the jobs of this account"),
    works("batch", 'b', Nothing, "sends the signal only to the batch script's shell"),
    ignored("clusters", 'M', Value, "there is only one cluster"),
    ignored(
        "ctld",
        ' ',
        Nothing,
        "requests are always sent to a coordinator, Lote's equivalent of slurmctld",
    ),
    works("full", 'f', Nothing, "sends the signal to all processes of the job"),
    works("help", ' ', Nothing, "lists the supported options"),
    ignored("hurry", 'H', Nothing, "there are no burst buffers, and a job's files are always kept"),
    refused("interactive", 'i', Nothing, "list the jobs with squeue, and cancel them by number"),
    works("jobname", 'n', Value, "selects only jobs with this name"),
    works("me", ' ', Nothing, "selects only your own jobs"),
    lote_jobs::submit::options::getopt::alias("name", "jobname", Value),
    works("nodelist", 'w', Value, "selects only jobs on these hosts"),
    works("partition", 'p', Value, "selects only jobs in this partition"),
    works("qos", 'q', Value, "selects only jobs with this QOS"),
    works("quiet", 'Q', Nothing, "does not report jobs that have already ended"),
    refused("reservation", 'R', Value, "there are no named reservations"),
    ignored("sibling", ' ', Value, "there is only one cluster"),
    works("signal", 's', Value, "sends this signal to the job's steps; `KILL` cancels the job"),
    works("state", 't', Value, "selects only jobs in this state"),
    works("usage", ' ', Nothing, "lists the supported options"),
    works("user", 'u', Value, "selects only the jobs of this user"),
    works("verbose", 'v', Nothing, "prints each job that is cancelled"),
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with"),
    works("wckey", ' ', Value, "selects only jobs with this WCKey"),
];

const KILL: u8 = 9;
/// Maximum number of job or task numbers in the body of one request.
const NUMBERS_PER_REQUEST: usize = 50_000;

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, async |invocation| run(&invocation).await.map(|()| String::new()))
}

async fn run(invocation: &SlurmInvocation) -> anyhow::Result<()> {
    let signal = invocation
        .get("signal")
        .map_or(Ok(KILL), signal::parse)
        .map_err(|reason| anyhow!("Unknown job signal: {reason}"))?;

    let mut selection =
        JobSelection::from_invocation(invocation, invocation.operands.iter().map(String::as_str))?;
    // An option with an empty value, as from a variable that is not set, must not select every job.
    let has_condition = invocation.has("me")
        || selection.filter != QueueFilter::default()
        || selection.has_row_condition();
    ensure!(has_condition || !selection.ids.is_empty(), "No job identification provided");

    let client = invocation::client()?;
    if invocation.has("me") {
        selection.filter.users = vec![user_names::caller_name(&client)];
    }
    crate::own_jobs::widen(&mut selection.filter);

    let steps: Vec<_> = selection.ids.extract_if(.., |id| id.step.is_some()).collect();
    let mut results = Vec::new();
    for id in &steps {
        let target = match id.step {
            Some(StepId::Number(step)) => SignalTarget::Step(step),
            Some(StepId::Batch) => SignalTarget::Main,
            _ => bail!("invalid step id for job {}; specify `batch` or a step number", id.job),
        };
        let mut step_selection = selection.clone();
        step_selection.ids = vec![id.clone()];
        results.push(
            send_signal(&client, invocation, step_selection, SignalRequest { signal, to: target })
                .await,
        );
    }

    if steps.is_empty() || !selection.ids.is_empty() {
        let target = match (invocation.has("full"), invocation.has("batch")) {
            (true, _) => SignalTarget::All,
            (_, true) => SignalTarget::Main,
            _ => SignalTarget::Steps,
        };
        results.push(match signal {
            KILL => cancel(&client, invocation, selection).await,
            _ => {
                send_signal(&client, invocation, selection, SignalRequest { signal, to: target })
                    .await
            }
        });
    }
    results.into_iter().collect()
}

async fn send_signal(
    client: &Client,
    invocation: &SlurmInvocation,
    mut selection: JobSelection,
    signal: SignalRequest,
) -> anyhow::Result<()> {
    selection.filter.open = true;
    let rows = selection.fetch_rows_once_started(client, TaskDetail::Open).await?;
    let running: Vec<&JobRow> =
        rows.iter().filter(|row| row.state == SlurmState::Running).collect();
    for row in running.iter().filter(|_| invocation.has("verbose")) {
        errln!("scancel: Signal {} to job {}", signal.signal, row.id());
    }

    let tasks = running.iter().flat_map(|row| {
        let tasks = if row.part == RowScope::WholeJob {
            &row.job.tasks[..]
        } else {
            std::slice::from_ref(&row.task)
        };
        tasks
            .iter()
            .filter(|task| SlurmState::from_task(task).0 == SlurmState::Running)
            .map(|task| (&**row.job, task))
    });
    let sent_count = signal::send(client, tasks, signal).await?;

    for id in selection.ids.iter().filter(|id| !running.iter().any(|row| id.matches(row))) {
        let is_pending = rows.iter().any(|row| id.matches(row) && row.state == SlurmState::Pending);
        ensure!(
            !is_pending,
            "Kill job error on job id {}: Job is pending execution; omit --signal to cancel it",
            id.job
        );
        ensure!(
            invocation.has("quiet"),
            "Kill job error on job id {}: Invalid job id specified",
            id.job
        );
    }

    match (signal.to, running.first()) {
        _ if sent_count > 0 || invocation.has("quiet") => {}
        (SignalTarget::Step(step), Some(row)) => {
            bail!("Kill job error on job step id {}.{step}: Invalid job id specified", row.id())
        }
        (SignalTarget::Steps, Some(_)) => errln!(
            "scancel: warning: no step is running, so no process got the signal; use --batch or \
             --full to signal the script"
        ),
        _ => {}
    }
    Ok(())
}

async fn cancel(
    client: &Client,
    invocation: &SlurmInvocation,
    mut selection: JobSelection,
) -> anyhow::Result<()> {
    selection.resolve(client).await?;
    if !selection.has_row_condition()
        && selection.ids.iter().all(|id| id.tasks.is_empty())
        && !invocation.has("verbose")
    {
        return cancel_jobs(client, selection.filter).await;
    }

    selection.filter.open = true;
    let rows = selection.fetch_jobs(client, TaskDetail::Open).await?.into_rows(true);
    let selected: Vec<&JobRow> =
        rows.iter().filter(|row| row.state.is_open() && selection.matches(row)).collect();

    for row in selected.iter().filter(|_| invocation.has("verbose")) {
        errln!("scancel: Terminating job {}", row.id());
    }
    cancel_rows(client, &rows, &selected).await
}

/// Whether the error says that the target has already ended, which counts as success.
fn is_already_ended(error: &anyhow::Error) -> bool {
    has_any_code(error, &[Code::JobNotFound, Code::JobBeingDeleted])
}

/// Asks the coordinator to cancel all jobs that match the filter.
async fn cancel_jobs(client: &Client, filter: QueueFilter) -> anyhow::Result<()> {
    let response = client.cancel(filter).await?;
    cancelled_files::wait_for(client, &response.with_pending_files).await;

    let mut lines = response.reasons;
    let unnamed = response.refused.saturating_sub(lines.len() as u64);
    if unnamed > 0 {
        lines.push(format!("{unnamed} more jobs were not cancelled"));
    }
    if lines.is_empty() { Ok(()) } else { Err(anyhow!(lines.join("\nscancel: error: "))) }
}

/// Cancels a whole job if all of its remaining tasks are selected, and single tasks otherwise. Rows
/// are grouped by job.
async fn cancel_rows(client: &Client, rows: &[JobRow], selected: &[&JobRow]) -> anyhow::Result<()> {
    let mut numbers = Vec::new();
    for tasks in selected.chunk_by(|left, right| left.job.number == right.job.number) {
        let job = &tasks[0].job;
        let job_rows = rows[rows.partition_point(|row| row.job.number < job.number)..].iter();
        let job_rows = job_rows.take_while(|row| row.job.number == job.number);
        if job_rows.filter(|row| row.state.is_open()).count() == tasks.len() {
            numbers.push(job.number);
            continue;
        }

        for tasks in tasks.chunks(NUMBERS_PER_REQUEST) {
            cancel_array_tasks(client, &job.id, tasks).await?;
        }
    }

    for numbers in numbers.chunks(NUMBERS_PER_REQUEST) {
        cancel_jobs(client, QueueFilter { numbers: numbers.to_vec(), ..QueueFilter::default() })
            .await?;
    }
    Ok(())
}

async fn cancel_array_tasks(client: &Client, job: &str, rows: &[&JobRow]) -> anyhow::Result<()> {
    let index_of = |row: &&JobRow| match row.part {
        RowScope::ArrayTask(index) => Some(index),
        _ => None,
    };
    let ranges: TaskRanges = rows.iter().filter_map(index_of).collect();

    match client.ask(routes::CANCEL_TASKS.at([job]).body(&ranges)?).await {
        Err(error) if !is_already_ended(&error) => Err(error),
        _ => Ok(()),
    }
}
