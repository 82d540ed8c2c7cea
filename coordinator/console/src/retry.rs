//! Retries tasks of a job from the console. A browser cannot prove a Unix identity, so tasks that ran as a user need `lote job retry`.

use super::PageRequest;
use lote_api::retry::{Retried, Retry, Which};
use lote_coordinator::api::batch::errors::Error;
use lote_coordinator::api::retries;
use lote_coordinator::auth::rights::Right;

pub async fn run_again(ask: &PageRequest, job: &str, which: Which) -> Result<Retried, Error> {
    ask.check(Right::Change, job)?;
    let request = Retry { job: job.to_owned(), which, ..Retry::default() };
    retries::retry(&ask.console.api, &ask.visitor.caller, &request, None).await
}
