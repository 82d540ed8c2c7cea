//! Recognises the jobs of `lote.Executor`, which cannot be retried.

use super::views::first_task;
use crate::Client;
use anyhow::Context;
use lote_api::actions::runs_python_call;

pub use lote_api::actions::outcomes::PYTHON_RETRY_ADVICE as RETRY_ADVICE;

/// Whether `lote.Executor` has submitted the job.
pub async fn is_executor_job(client: &Client, job: &str) -> anyhow::Result<bool> {
    let task = first_task(client, job).await.context("could not read the job's first task")?;
    Ok(task.is_some_and(|task| runs_python_call(&task.command)))
}
