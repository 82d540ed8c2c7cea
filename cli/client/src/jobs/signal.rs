//! Sends a signal to running tasks.

use crate::{Client, code_of, part};
use futures::{StreamExt, stream};
use lote_api::running::{self, Signalled, signal_path};
use lote_api::views::{JobView, TaskView};
use lote_types::model::signal_number;
use serde_json::json;

const TASKS_AT_ONCE: usize = 16;

pub fn parse(text: &str) -> Result<u8, String> {
    let number = signal_number(text).and_then(|number| number.try_into().ok());
    number
        .ok_or_else(|| format!("there is no signal `{text}`; `kill -l` names the signals 1 to 31"))
}

/// Sends the signal to the tasks. Returns how many tasks got the signal. A failure for one task
/// does not stop the others.
pub async fn send<'a>(
    client: &Client,
    tasks: impl Iterator<Item = (&'a JobView, &'a TaskView)>,
    signal: running::Signal,
) -> anyhow::Result<usize> {
    let one = async |(job, task): (&JobView, &TaskView)| {
        let path = signal_path(&part(task.retry.as_ref().unwrap_or(&job.id)), &part(&task.task));
        match client.post(&path, &json!(signal)).await {
            Err(error) if code_of(&error) == "TaskCompleted" => Ok(0),
            answer => Ok(usize::from(serde_json::from_slice::<Signalled>(&answer?)?.is_sent)),
        }
    };

    let results: Vec<anyhow::Result<usize>> =
        stream::iter(tasks).map(one).buffered(TASKS_AT_ONCE).collect().await;
    results.into_iter().sum()
}
