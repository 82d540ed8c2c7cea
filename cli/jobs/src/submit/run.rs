//! `lote run`: runs a command on a pool as if it were local. It forwards input, output and the exit
//! code, and a signal that ends `lote` also ends the command.

use super::stdin;
use super::submitter::{self, Submitter};
use super::{DirectiveUse, LocalJob, SubmitArguments, generate_id};
use crate::follow;
use crate::follow::endless_wait::cancel_if_endless;
use crate::follow::task::{CLOSED_PIPE_EXIT_CODE, cancel_job, task_exit_code};
use anyhow::{bail, ensure};
use futures::future::LocalBoxFuture;
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::task_details::task_views::TaskView;
use lote_client::Client;
use lote_client::common_options::client;
use lote_client::interrupts::Interrupts;
use lote_files::sent_files::collect;
use lote_files::sent_files::origin_record::CollectRecord;
use lote_shared::clock;
use lote_terminal::{Output, note};
use lote_types::model::EndCause;
use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

/// The error for a job that did not start within the time of Slurm's `--immediate`.
#[derive(Debug)]
pub struct NotStartedInTime(Duration);

impl std::error::Error for NotStartedInTime {}

impl fmt::Display for NotStartedInTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Unable to allocate resources: the job cannot start within {} s (--immediate)",
            self.0.as_secs()
        )
    }
}

pub async fn main(
    mut arguments: SubmitArguments,
    stored: &dyn Submitter,
) -> anyhow::Result<ExitCode> {
    if !arguments.stdin && !arguments.no_stdin {
        arguments.stdin = arguments.program().is_some_and(|program| stdin::should_forward(program));
    }

    let mut job = arguments.into_local_job()?;
    ensure!(
        !job.tasks.is_sweep(),
        "`lote run` is for one task; use `lote submit --wait` for several tasks"
    );
    job.read_sources(DirectiveUse::Ignore("`lote run`"))?;
    let submitter = submitter::choose(&job, stored);
    if job.settings.dry_run {
        return submitter.preview(&mut job).await;
    }

    let started_at = clock::wall();
    let client = client(&job.common)?;
    job.resolve_references(&client).await?;
    let task = match run_attached(&client, submitter, &mut job, &|_| {}).await? {
        ControlFlow::Continue(task) => task,
        ControlFlow::Break(code) => return Ok(code),
    };

    let id = job.id.as_deref().unwrap_or_default();
    CollectRecord::remember(&client, id, &job.collect).await;
    collect::collect_files(&client, id, &job.collect, Path::new("."), Some(started_at)).await?;

    let exit_code = task_exit_code(&task);
    let has_failed = !exit_code.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS);
    explain_end(&job, id, &task);
    let lacks_results = !job.store.is_empty()
        && follow::stored_files::report(&client, id, submitter, has_failed).await;
    follow::usage_summary::print(&client, id).await;
    follow::full_disk::explain(&client, id, &task).await;

    if lacks_results && !has_failed { Ok(ExitCode::FAILURE) } else { exit_code }
}

fn explain_end(job: &LocalJob, id: &str, task: &TaskView) {
    let message = task.failure_message().unwrap_or_default();
    let cause = EndCause::from_failure(task.failure_code(), message);

    if job.settings.retries != 0 && cause == Some(EndCause::TimeLimit) {
        note!("the task reached its time limit; {}", follow::failures::time_limit_advice(id));
    }
    if job.is_stored && task.exit_code == Some(CLOSED_PIPE_EXIT_CODE.into()) {
        note!("{}", follow::failures::CLOSED_PIPE_HINT);
    }
}

/// Creates the job, and prints its task's output until the task ends. Returns the task, or the exit
/// code for an interrupting signal or a closed pipe. For a job from Slurm's commands, `on_start` is
/// called when the task has started.
pub fn run_attached<'a>(
    client: &'a Client,
    submitter: &'a dyn Submitter,
    job: &'a mut LocalJob,
    on_start: &'a dyn Fn(&LocalJob),
) -> LocalBoxFuture<'a, anyhow::Result<ControlFlow<ExitCode, TaskView>>> {
    Box::pin(async move {
        let (id, mut interrupts) = match submit_and_await_start(client, submitter, job).await? {
            ControlFlow::Continue(started) => started,
            ControlFlow::Break(code) => return Ok(ControlFlow::Break(code)),
        };
        on_start(job);

        let mut printing = pin!(async {
            let output = follow::task::print_output(client, &id, "1");
            let task = if job.slurm.is_none() && job.wants.gpus.is_none() {
                follow::gpu_note::print_during(client, &id, output).await?
            } else {
                output.await?
            };

            let pulled =
                lote_files::snapshot::pull::pull_and_report(client, &id, job.slurm.is_some());
            pulled.await.map(|()| task)
        });
        tokio::select! {
            task = &mut printing => {
                if task.as_ref().is_err_and(Output::is_closed_pipe) {
                    note!(
                        "the output was closed, but the job keeps running; `lote cancel {id}` \
                         stops it"
                    );
                    return Ok(ControlFlow::Break(ExitCode::from(CLOSED_PIPE_EXIT_CODE)));
                }
                Ok(ControlFlow::Continue(cancel_if_endless(client, &id, task).await?))
            }
            code = interrupts.next() => {
                cancel_job(client, &id).await?;
                // Print the command's last output, unless the user interrupts again.
                tokio::select! {
                    _ = printing => {}
                    _ = interrupts.next() => {}
                }
                Ok(ControlFlow::Break(ExitCode::from(code)))
            }
        }
    })
}

/// Creates the job, and waits for its start if it has a terminal or is from Slurm's commands.
/// Returns the job's id and the signal listener, or an exit code if a signal arrived first.
pub async fn submit_and_await_start(
    client: &Client,
    submitter: &dyn Submitter,
    job: &mut LocalJob,
) -> anyhow::Result<ControlFlow<ExitCode, (String, Interrupts)>> {
    ensure!(!job.resumes, "--resume works only with `lote submit`");
    let name = job.settings.name.as_deref().filter(|_| job.slurm.is_none());
    let id = job.id.get_or_insert_with(|| generate_id(name)).clone();
    job.waits = true;

    // Catch signals from here on, because there may be a job to cancel.
    let mut interrupts = Interrupts::listen()?;
    let started = async {
        submitter.create(client, job).await?;
        let started = await_start(client, job, &id).await;
        cancel_if_endless(client, &id, started).await
    };
    tokio::select! {
        started = started => started?,
        code = interrupts.next() => {
            cancel_job(client, &id).await?;
            return Ok(ControlFlow::Break(ExitCode::from(code)));
        }
    }
    Ok(ControlFlow::Continue((id, interrupts)))
}

async fn await_start(client: &Client, job: &LocalJob, id: &str) -> anyhow::Result<()> {
    let slurm = job.slurm.as_ref();
    let started = || follow::task::wait_until_started(client, id, "1");
    let ids = vec![id.to_owned()];
    let query = QueueFilter { ids, ..QueueFilter::default() }.with(TaskDetail::Open);

    if let Some(patience) = slurm.and_then(|slurm| slurm.patience)
        && tokio::time::timeout(patience, started()).await.is_err()
    {
        let mut jobs = client.jobs(query.clone()).await?.into_jobs();
        if jobs.any(|listed| !listed.waiting.is_empty() && listed.starting.is_empty()) {
            cancel_job(client, id).await?;
            bail!(NotStartedInTime(patience));
        }
    }

    if job.terminal.is_some() || slurm.is_some() {
        started().await?;
    }

    // A multi-node task counts as running while its machines are still connecting.
    let may_span_machines = job.wants.ranks.is_some()
        || slurm.is_some_and(|slurm| slurm.order.nodes > 1 || slurm.divisible.is_some());
    if may_span_machines {
        client.jobs_once_started(query, |_, _| true).await?;
    }
    Ok(())
}
