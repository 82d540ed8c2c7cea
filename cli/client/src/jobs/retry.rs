//! Asks the cluster to run tasks again.

use crate::identity::run_as_submitter::VouchedSubmitter;
use crate::identity::sign_in::LoginEnded;
use crate::reporting::api_error;
use crate::{Client, has_code, known_code};
use anyhow::anyhow;
use lote_api::errors::Code;
use lote_api::job_control::retry::{RetryRequest, RetryResponse};
use lote_api::routes;
use lote_terminal::output;

/// Error codes whose detail is a complete message.
const CODES_WITH_FULL_DETAIL: [Code; 3] =
    [Code::TaskNotFound, Code::TaskNotCompleted, Code::OperationInvalidForCurrentState];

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
    has_code(error, Code::AuthenticationFailed) || error.is::<LoginEnded>()
}

async fn post(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    request: &RetryRequest,
) -> anyhow::Result<RetryResponse> {
    let retry =
        routes::RETRY_JOB.at([&request.job]).creating(request.id.as_deref().unwrap_or_default());
    let retry = crate::identity::run_as_submitter::vouched_request(retry, person, request).await?;

    client.ask(retry).await.map_err(|error| match known_code(&error) {
        Some(code)
            if CODES_WITH_FULL_DETAIL.contains(&code)
                && !api_error::error_detail(&error).is_empty() =>
        {
            anyhow!(output::plain(api_error::error_detail(&error)))
        }
        _ => error,
    })
}
