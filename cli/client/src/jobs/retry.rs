//! Asks the cluster to run tasks again.

use crate::run_as_submitter::VouchedSubmitter;
use crate::sign_in::LoginEnded;
use crate::{Client, api_error, encode_segment, error_code};
use anyhow::{Context, anyhow};
use lote_api::retry::{RetryRequest, RetryResponse};
use lote_terminal::output;

/// Error codes whose detail is a complete message.
const CODES_WITH_FULL_DETAIL: [&str; 3] =
    ["TaskNotFound", "TaskNotCompleted", "OperationInvalidForCurrentState"];

/// Asks the cluster which tasks a retry would run.
pub async fn plan(client: &Client, request: &RetryRequest) -> anyhow::Result<RetryResponse> {
    post(client, None, &RetryRequest { dry_run: true, ..request.clone() }).await
}

/// Runs the tasks again. Tasks that ran as a person now run as the caller.
pub async fn run(
    client: &Client,
    request: &RetryRequest,
    plan: &RetryResponse,
) -> anyhow::Result<RetryResponse> {
    let person = match VouchedSubmitter::find(client).await {
        // Continue without a worker's proof of the caller's identity: only dependent jobs may need
        // that proof, and the answer lists the jobs that stay skipped.
        Err(_) if !plan.runs_as_person => return post(client, None, request).await,
        found => found?,
    };

    let user = Some(rustix::process::geteuid().as_raw());
    match post(client, person.as_ref(), &RetryRequest { user, ..request.clone() }).await {
        Err(error) if !plan.runs_as_person && is_identity_rejected(&error) => {
            post(client, None, request).await
        }
        response => response,
    }
}

/// Whether the cluster refused the proof of identity. After `lote login`, the client takes that for
/// the end of the login.
fn is_identity_rejected(error: &anyhow::Error) -> bool {
    error_code(error) == "AuthenticationFailed" || error.is::<LoginEnded>()
}

async fn post(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    request: &RetryRequest,
) -> anyhow::Result<RetryResponse> {
    let body = crate::run_as_submitter::vouched_body(person, request).await?;
    let path = format!("/lote/jobs/{}/retry", encode_segment(&request.job));
    let response = client.create(&path, &body, request.id.as_deref().unwrap_or_default()).await;

    let response = response.map_err(|error| match error_code(&error) {
        "InvalidUri" | "UnsupportedHttpVerb" => anyhow!(
            "the coordinator is older than this `lote` and cannot retry the job; upgrade the \
             coordinator, or use a `lote` of the same version as the coordinator"
        ),
        code if CODES_WITH_FULL_DETAIL.contains(&code)
            && !api_error::error_detail(&error).is_empty() =>
        {
            anyhow!(output::plain(api_error::error_detail(&error)))
        }
        _ => error,
    })?;

    serde_json::from_slice(&response).context("could not parse the cluster's response")
}
