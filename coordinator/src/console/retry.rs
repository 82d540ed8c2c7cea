//! Retries tasks of a job from the console. A browser cannot prove a Unix identity, so tasks that ran as a user need `lote job retry`.

use super::PageRequest;
use crate::api::again;
use crate::api::batch::errors::Error;
use crate::auth::rights::Right;
use lote_api::retry::{Retried, Retry, Which};

pub async fn run_again(ask: &PageRequest, job: &str, which: Which) -> Result<Retried, Error> {
    ask.check(Right::Change, job)?;
    let request = Retry { job: job.to_owned(), which, ..Retry::default() };
    again::retry(&ask.console.api, &ask.visitor.caller, &request, None).await
}
