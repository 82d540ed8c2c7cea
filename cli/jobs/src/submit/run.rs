//! `lote run`: runs a command on a pool as if it were local. It forwards input, output and the exit
//! code, and a signal that ends `lote` also ends the command.

use super::{Submit, dry_run, input, make, named, new_name, script_options};
use crate::files::collect;
use crate::follow;
use crate::follow::task::{code_of_task, end};
use anyhow::{bail, ensure};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_client::Client;
use lote_client::interrupts::Interrupts;
use lote_client::options::client;
use lote_shared::clock;
use serde_json::Value;
use std::ops::ControlFlow;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;

pub async fn main(mut submit: Submit) -> anyhow::Result<ExitCode> {
    ensure!(!submit.is_many(), "`lote run` is for one task; `lote job submit --wait` follows many");
    if !submit.stdin && !submit.no_stdin {
        submit.stdin = submit.program().is_some_and(|program| input::is_for(program));
    }

    submit.take_input()?;
    script_options::pass_over(&mut submit, "`lote run`");
    if submit.dry_run {
        return dry_run::print(&submit).await;
    }

    let begun = clock::wall();
    let client = client(&submit.common)?;
    submit.resolve_jobs(&client).await?;
    let task = match attend(&client, &mut submit, |_| {}).await? {
        ControlFlow::Continue(task) => task,
        ControlFlow::Break(code) => return Ok(code),
    };

    let job = submit.id.as_deref().unwrap_or_default();
    collect::all(&client, job, &submit.collect, Path::new("."), Some(begun)).await?;
    follow::used::tell(&client, job).await;
    code_of_task(&task)
}

/// Creates the job, and prints its task's output until the task ends. Returns the task, or the exit
/// code for an interrupting signal. For a job from Slurm's commands, `begins` is called when the
/// task has started.
pub async fn attend(
    client: &Client,
    submit: &mut Submit,
    begins: impl FnOnce(&Submit),
) -> anyhow::Result<ControlFlow<ExitCode, Value>> {
    let (job, mut ends) = match begin(client, submit).await? {
        ControlFlow::Continue(begun) => begun,
        ControlFlow::Break(code) => return Ok(ControlFlow::Break(code)),
    };
    begins(submit);

    let mut printed = pin!(async {
        let task = follow::task::print(client, &job, "1").await?;
        crate::folder::pull::finish(client, &job, submit.batch.is_some()).await.map(|()| task)
    });
    tokio::select! {
        task = &mut printed => Ok(ControlFlow::Continue(task?)),
        code = ends.next() => {
            end(client, &job).await?;
            // Print the command's last output, unless the user interrupts again.
            tokio::select! {
                _ = printed => {}
                _ = ends.next() => {}
            }
            Ok(ControlFlow::Break(ExitCode::from(code)))
        }
    }
}

/// Creates the job, and waits for its start if it has a terminal or is from Slurm's commands.
/// Returns the job's id and the signal listener, or an exit code if a signal arrived first.
pub async fn begin(
    client: &Client,
    submit: &mut Submit,
) -> anyhow::Result<ControlFlow<ExitCode, (String, Interrupts)>> {
    ensure!(!submit.resume, "--resume is an option of `lote job submit`");
    let job = submit
        .id
        .get_or_insert_with(|| submit.name.as_deref().map_or_else(new_name, named))
        .clone();
    submit.wait = true;

    // Catch signals from here on, because there may be a job to cancel.
    let mut ends = Interrupts::listen()?;
    let query = JobFilter { ids: vec![job.clone()], ..JobFilter::default() }.with(TaskDetail::Open);
    let started = async {
        make(client, submit).await?;

        if let Some(patience) = submit.batch.as_ref().and_then(|batch| batch.patience)
            && tokio::time::timeout(patience, follow::task::started(client, &job, "1"))
                .await
                .is_err()
            && client
                .jobs(query.clone())
                .await?
                .into_jobs()
                .any(|job| !job.waiting.is_empty() && job.starting.is_empty())
        {
            end(client, &job).await?;
            bail!(
                "Unable to allocate resources: the job cannot start within {} s (--immediate)",
                patience.as_secs()
            );
        }

        if submit.terminal.is_some() || submit.batch.is_some() {
            follow::task::started(client, &job, "1").await?;
        }

        // Wait for the real start: a multi-node task counts as running while its machines are still
        // connecting.
        if submit
            .batch
            .as_ref()
            .is_some_and(|batch| batch.order.nodes > 1 || batch.divisible.is_some())
            || submit.wants.ranks.is_some()
        {
            client.jobs_once_started(query, |_, _| true).await?;
        }
        Ok(())
    };

    tokio::select! {
        started = started => started?,
        code = ends.next() => {
            end(client, &job).await?;
            return Ok(ControlFlow::Break(ExitCode::from(code)));
        }
    }
    Ok(ControlFlow::Continue((job, ends)))
}
