//! Sends a submission to the cluster, and repeats the request until the cluster has answered it.

use super::after;
use anyhow::{Context, anyhow};
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::jobs::ArrayProgress;
use lote_api::submission::{PATH, Receipt, Submission};
use lote_client::outage::{EXPLAIN_AFTER, REPEAT_EVERY, repeating};
use lote_client::person::{Person, vouched_body};
use lote_client::refused::{self, NO_ROUTE};
use lote_client::{Client, code_of, is_passing, part};
use std::fmt;
use tokio::time::{sleep, timeout};

/// The error for a submission that the cluster did not confirm, so that the job may or may not
/// exist.
#[derive(Debug)]
pub struct Unconfirmed {
    job: String,
    /// The last failure.
    pub why: String,
}

impl std::error::Error for Unconfirmed {}

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unconfirmed { job, why } = self;
        write!(
            f,
            "it is not known whether the job `{job}` was submitted: {why}; look with `lote job \
             list` before you submit it again"
        )
    }
}

/// Submits the job. With `person`, the tasks run as that user instead of a user of the pool.
pub async fn all(
    client: &Client,
    person: Option<&Person>,
    submission: Submission,
    others: &[after::After],
) -> anyhow::Result<Receipt> {
    let id = submission.id.clone();
    let count = submission.tasks.count();
    let is_of_slurm = submission.process.slurm.is_some();
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} tasks added")?;
    let bar =
        if count > 1 { ProgressBar::new(count).with_style(style) } else { ProgressBar::hidden() };

    let mut receipt = Receipt::default();
    for request in submission.into_requests() {
        receipt = match one(client, person, &request).await {
            Ok(receipt) => receipt,
            Err(error) if !request.continues && !request.has_more => {
                return Err(after::explain(error, others));
            }
            Err(error) => {
                return Err(of_part(client, &request, after::explain(error, others)).await);
            }
        };

        let name = if is_of_slurm { "warning" } else { "lote" };
        receipt.warnings.iter().for_each(|warning| {
            bar.suspend(|| eprintln!("{name}: {}", lote_terminal::output::plain(warning)))
        });

        if request.dry_run {
            break;
        }
        bar.inc(request.tasks.count().saturating_sub(receipt.tasks_to_come));
    }

    // The cluster adds the rest of an array by itself, so the job is submitted even if no answer
    // comes any more.
    if receipt.tasks_to_come > 0
        && timeout(EXPLAIN_AFTER, follow_array(client, &id, &bar)).await.is_err()
    {
        let job = if is_of_slurm { receipt.number.to_string() } else { id.clone() };
        bar.suspend(|| {
            eprintln!(
                "lote: the job {job} is submitted; the cluster adds its other tasks even if this \
                 command ends"
            )
        });

        // Callers of `sbatch` wait for the job's number.
        if !is_of_slurm {
            follow_array(client, &id, &bar).await;
        }
    }

    bar.finish_and_clear();
    Ok(receipt)
}

/// Shows the progress until the cluster has added all tasks of the job's array.
async fn follow_array(client: &Client, job: &str, bar: &ProgressBar) {
    loop {
        sleep(REPEAT_EVERY).await;
        let answer = client.fetch(&format!("/lote/jobs/{}/array", part(job))).await;
        let Ok(ArrayProgress { tasks_to_come: left @ 1.. }) = answer else { return };
        bar.set_position(bar.length().unwrap_or(0).saturating_sub(left));
    }
}

/// Adds the job's outcome to the error, after one request of a multi-request submission has failed.
async fn of_part(client: &Client, request: &Submission, error: anyhow::Error) -> anyhow::Error {
    let id = &request.id;
    match error.downcast_ref::<Unconfirmed>() {
        Some(Unconfirmed { why, .. }) if request.has_more => {
            anyhow!(
                "the job `{id}` was not submitted whole: {why}; if `lote job list` still has it, \
                 `lote job delete {id}` removes it"
            )
        }
        None if request.continues => {
            // Delete the partial job now to free its id; the cluster would delete it only later.
            let _ = client.delete(&format!("/jobs/{}", part(id))).await;
            error.context(format!("the job `{id}` was not submitted"))
        }
        _ => error,
    }
}

/// Sends a submission that fits into one request. The caller shows the warnings of the receipt.
pub async fn one(
    client: &Client,
    person: Option<&Person>,
    request: &Submission,
) -> anyhow::Result<Receipt> {
    let body = vouched_body(person, request).await?;
    // The request's idempotency key keeps the cluster from creating the job twice.
    let post = || client.make_repeatable(PATH, &body, &request.id);
    match if request.dry_run { post().await } else { repeating(post).await } {
        Ok(answer) => serde_json::from_slice(&answer).context("reading the cluster's answer"),
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => Err(anyhow!(
            "the coordinator is older than this `lote` and cannot take its jobs; upgrade the \
             coordinator, or submit with the `lote` of the coordinator's build"
        )),
        Err(error) if !is_passing(&error) || request.dry_run => Err(error),
        Err(error) => {
            Err(Unconfirmed { job: request.id.clone(), why: refused::text(&error) }.into())
        }
    }
}
