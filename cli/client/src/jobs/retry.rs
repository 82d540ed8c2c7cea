//! Asks the cluster to run tasks again.

use crate::pass::LoginEnded;
use crate::person::Person;
use crate::{Client, code_of, part, refused};
use anyhow::{Context, anyhow};
use lote_api::retry::{Retried, Retry as Request};
use lote_terminal::output;

/// Error codes whose detail is a complete message.
const TOLD_IN_FULL: [&str; 3] =
    ["TaskNotFound", "TaskNotCompleted", "OperationInvalidForCurrentState"];

/// Asks the cluster which tasks a retry would run.
pub async fn plan(client: &Client, request: &Request) -> anyhow::Result<Retried> {
    post(client, None, &Request { dry_run: true, ..request.clone() }).await
}

/// Runs the tasks again. Tasks that ran as a person now run as the caller.
pub async fn run(client: &Client, request: &Request, plan: &Retried) -> anyhow::Result<Retried> {
    let person = match Person::find(client).await {
        // Continue without a worker's proof of the caller's identity: only dependent jobs may need
        // that proof, and the answer lists the jobs that stay skipped.
        Err(_) if !plan.runs_as_person => return post(client, None, request).await,
        found => found?,
    };

    let user = Some(rustix::process::geteuid().as_raw());
    match post(client, person.as_ref(), &Request { user, ..request.clone() }).await {
        Err(error) if !plan.runs_as_person && is_not_accepted(&error) => {
            post(client, None, request).await
        }
        answer => answer,
    }
}

/// Whether the cluster refused the proof of identity. After `lote login`, the client takes that for
/// the end of the login.
fn is_not_accepted(error: &anyhow::Error) -> bool {
    code_of(error) == "AuthenticationFailed" || error.is::<LoginEnded>()
}

async fn post(
    client: &Client,
    person: Option<&Person>,
    request: &Request,
) -> anyhow::Result<Retried> {
    let body = crate::person::vouched_body(person, request).await?;
    let path = format!("/lote/jobs/{}/retry", part(&request.job));
    let answer = client.make(&path, &body, request.id.as_deref().unwrap_or_default()).await;

    let answer = answer.map_err(|error| match code_of(&error) {
        "InvalidUri" | "UnsupportedHttpVerb" => anyhow!(
            "the coordinator is older than this `lote` and cannot make the retry; upgrade the \
             coordinator, or use the `lote` of its build"
        ),
        code if TOLD_IN_FULL.contains(&code) && !refused::detail_of(&error).is_empty() => {
            anyhow!(output::plain(refused::detail_of(&error)))
        }
        _ => error,
    })?;

    serde_json::from_slice(&answer).context("reading the cluster's answer")
}
