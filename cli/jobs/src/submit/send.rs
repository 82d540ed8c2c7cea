//! Sends a submission to the cluster, and repeats the request until the cluster has answered it.

use super::options::start_conditions;
use anyhow::anyhow;
use futures::future::LocalBoxFuture;
use indicatif::{ProgressBar, ProgressStyle};
use lote_api::errors::Code;
use lote_api::job_control::submission::warnings;
use lote_api::job_control::submission::warnings::UNMATCHED_SHOWN_MAX;
use lote_api::job_control::submission::{Submission, SubmissionReceipt, UnmatchedInput};
use lote_api::job_status::jobs::ArrayProgress;
use lote_api::routes;
use lote_client::connection::outage_retry::{EXPLAIN_AFTER, RETRY_INTERVAL, with_retries};
use lote_client::identity::run_as_submitter::{VouchedSubmitter, vouched_request};
use lote_client::jobs::labels;
use lote_client::reporting::api_error;
use lote_client::{Client, azure_routes, has_code, is_transient};
use lote_terminal::{Output, note};
use std::fmt;
use tokio::time::{sleep, timeout};

/// The error for a submission that the cluster did not confirm, so that the job may or may not
/// exist.
#[derive(Debug)]
pub struct UnconfirmedSubmission {
    job: String,
    /// The last failure.
    pub why: String,
}

impl std::error::Error for UnconfirmedSubmission {}

impl fmt::Display for UnconfirmedSubmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UnconfirmedSubmission { job, why: reason } = self;
        write!(
            f,
            "it is not known whether the job `{job}` was submitted: {reason}; check `lote queue` \
             before you submit it again"
        )
    }
}

/// Like [`send_submission`], but explains why the next run of a resumed job exists already.
pub fn send_run<'a>(
    client: &'a Client,
    person: Option<&'a VouchedSubmitter>,
    submission: Submission,
    dependencies: &'a [start_conditions::AfterSpec],
) -> LocalBoxFuture<'a, anyhow::Result<SubmissionReceipt>> {
    Box::pin(async move {
        let resumed = submission.resumes.as_ref().map(|resume| resume.job.clone());
        match (send_submission(client, person, submission, dependencies).await, resumed) {
            (Err(error), Some(job)) if has_code(&error, Code::JobExists) => Err(anyhow!(
                "another command has just resumed the job `{job}`, so no tasks were added; run \
                 your command again"
            )),
            (receipt, _) => receipt,
        }
    })
}

/// Submits the job. With `person`, the tasks run as that user instead of a user of the pool.
pub(crate) async fn send_submission(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: Submission,
    dependencies: &[start_conditions::AfterSpec],
) -> anyhow::Result<SubmissionReceipt> {
    let id = submission.id.clone();
    let count = submission.tasks.count();
    let is_slurm_job = submission.process.slurm.is_some();
    let is_stored_job = submission.stored.is_some();
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} tasks added")?;
    let bar =
        if count > 1 { ProgressBar::new(count).with_style(style) } else { ProgressBar::hidden() };

    let mut receipt = SubmissionReceipt::default();
    let mut unmatched_inputs = Vec::new();
    for request in submission.into_requests() {
        receipt = match send_request(client, person, &request).await {
            Ok(receipt) => receipt,
            Err(error) if !request.continues && !request.has_more => {
                return Err(start_conditions::explain_refusal(error, dependencies));
            }
            Err(error) => {
                return Err(explain_partial_failure(
                    client,
                    &request,
                    start_conditions::explain_refusal(error, dependencies),
                )
                .await);
            }
        };

        let prefix = if is_slurm_job { "warning: " } else { "lote: " };
        for warning in &receipt.warnings {
            labels::look_up_mentioned(client, warning).await;
            bar.suspend(|| Output::Stderr.print_message(prefix, warning));
        }

        for input in &receipt.unmatched_inputs {
            if unmatched_inputs.len() <= UNMATCHED_SHOWN_MAX && !unmatched_inputs.contains(input) {
                unmatched_inputs.push(input.clone());
            }
        }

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
        let job = if is_slurm_job { receipt.number.to_string() } else { id.clone() };
        bar.suspend(|| {
            note!(
                "the job {job} has been submitted; the cluster will keep adding the remaining \
                 tasks even if you stop this command"
            )
        });

        // Callers of `sbatch` wait for the job's number.
        if !is_slurm_job {
            follow_array(client, &id, &bar).await;
        }
    }

    bar.finish_and_clear();
    warn_about_inputs(&unmatched_inputs, is_stored_job);
    Ok(receipt)
}

pub fn warn_about_inputs(unmatched: &[UnmatchedInput], is_stored_job: bool) {
    for warning in warnings::unmatched_inputs(unmatched, is_stored_job) {
        note!("warning: {warning}");
    }
}

/// Shows the progress until the cluster has added all tasks of the job's array.
async fn follow_array(client: &Client, job: &str, bar: &ProgressBar) {
    loop {
        sleep(RETRY_INTERVAL).await;
        let response = client.ask(routes::ARRAY_PROGRESS.at([job])).await;
        let Ok(ArrayProgress { tasks_to_come: remaining @ 1.. }) = response else { return };
        bar.set_position(bar.length().unwrap_or(0).saturating_sub(remaining));
    }
}

/// Adds the job's outcome to the error, after one request of a multi-request submission has failed.
async fn explain_partial_failure(
    client: &Client,
    request: &Submission,
    error: anyhow::Error,
) -> anyhow::Error {
    let id = &request.id;
    match error.downcast_ref::<UnconfirmedSubmission>() {
        Some(UnconfirmedSubmission { why: reason, .. }) if request.has_more => {
            anyhow!(
                "the job `{id}` was not submitted completely: {reason}; if `lote queue` still \
                 shows the job, remove it with `lote job delete {id}`"
            )
        }
        None if request.continues => {
            // Delete the partial job now to free its id; the cluster would delete it only later.
            let _ = client.call(azure_routes::DELETE_RUN.at([id])).await;
            error.context(format!("the job `{id}` was not submitted"))
        }
        _ => error,
    }
}

/// Sends a submission that fits into one request. The caller shows the warnings of the receipt.
pub fn send_request<'a>(
    client: &'a Client,
    person: Option<&'a VouchedSubmitter>,
    request: &'a Submission,
) -> LocalBoxFuture<'a, anyhow::Result<SubmissionReceipt>> {
    Box::pin(async move {
        let submit =
            vouched_request(routes::SUBMIT.request().creating(&request.id), person, request)
                .await?;
        // The request's idempotency key keeps the cluster from creating the job twice.
        let post = || client.call(submit.clone());
        match if request.dry_run { post().await } else { with_retries(post).await } {
            Ok(response) => response.read(),
            Err(error) if !is_transient(&error) || request.dry_run => Err(error),
            Err(error) => Err(UnconfirmedSubmission {
                job: request.id.clone(),
                why: api_error::format_error(&error),
            }
            .into()),
        }
    })
}
