//! Sends a signal to running tasks.

use crate::{Client, has_code};
use futures::{StreamExt, stream};
use lote_api::errors::Code;
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_api::task_details::running_tasks;
use lote_api::task_details::task_views::TaskView;
use lote_types::model::signal_number;

const CONCURRENT_REQUESTS_MAX: usize = 16;

pub fn parse(text: &str) -> Result<u8, String> {
    let number = signal_number(text).and_then(|number| number.try_into().ok());
    number
        .ok_or_else(|| format!("there is no signal `{text}`; `kill -l` lists the signals 1 to 31"))
}

/// Sends the signal to the tasks. Returns how many tasks got the signal. A failure for one task
/// does not stop the others.
pub async fn send<'a>(
    client: &Client,
    tasks: impl Iterator<Item = (&'a JobView, &'a TaskView)>,
    signal: running_tasks::SignalRequest,
) -> anyhow::Result<usize> {
    let signal_task = async |(job, task): (&JobView, &TaskView)| {
        let run = task.retry.as_ref().unwrap_or(&job.id);
        match client.ask(routes::SIGNAL_TASK.at([run, &task.id]).body(&signal)?).await {
            Err(error) if has_code(&error, Code::TaskCompleted) => Ok(0),
            response => Ok(usize::from(response?.is_sent)),
        }
    };

    let results: Vec<anyhow::Result<usize>> =
        stream::iter(tasks).map(signal_task).buffered(CONCURRENT_REQUESTS_MAX).collect().await;
    results.into_iter().sum()
}
