//! `lote job signal`: sends a signal to the running tasks of a job.

use crate::client::{Client, code_of, part};
use crate::common::{Common, client};
use crate::output;
use anyhow::{Context, ensure};
use futures::{StreamExt, stream};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_api::running::{self, Signalled, signal_path};
use lote_api::views::{JobView, TaskView};
use lote_shared::model::{SignalTarget, TaskState, signal_number};
use serde_json::json;

const TASKS_AT_ONCE: usize = 16;

#[derive(Debug, clap::Args)]
pub struct Signal {
    /// Id of the job
    job: String,
    /// Name or number of the signal, e.g. USR1
    #[arg(value_parser = parse)]
    signal: u8,
    /// Only these tasks
    #[arg(long, value_delimiter = ',')]
    task: Vec<String>,
    /// Signal only the task's main process, not its children
    #[arg(long)]
    main: bool,
    #[command(flatten)]
    common: Common,
}

pub fn parse(text: &str) -> Result<u8, String> {
    let number = signal_number(text).and_then(|number| number.try_into().ok());
    number.ok_or_else(|| format!("there is no signal `{text}`; `kill -l` names the signals 1 to 31"))
}

pub async fn main(options: &Signal) -> anyhow::Result<()> {
    let Signal { job: id, signal, task: named, common, .. } = options;
    let client = client(common)?;
    let query = JobFilter { ids: vec![id.clone()], ..JobFilter::default() }.with(TaskDetail::Open);
    let job = client.jobs_once_started(query, |_, _| true).await?.into_jobs().next();
    let job = job.with_context(|| format!("there is no job `{id}`; `lote job list` shows the jobs"))?;
    let running = job.tasks.iter().filter(|task| task.state == TaskState::Running);
    let tasks: Vec<_> = running.filter(|task| named.is_empty() || named.contains(&task.task)).collect();
    for name in named {
        ensure!(tasks.iter().any(|task| task.task == *name), "task {name} of job {id} does not run");
    }
    let to = if options.main { SignalTarget::Main } else { SignalTarget::All };
    let count =
        send(&client, tasks.into_iter().map(|task| (&job, task)), running::Signal { signal: *signal, to })
            .await?;
    ensure!(count > 0, "no task of job {id} runs; `lote job tasks {id}` shows their states");
    output::say(
        common.output,
        &json!({ "tasks": count }),
        &format!("{count} of the tasks of job {id} got the signal"),
    )
}

/// Sends the signal to the tasks. Returns how many tasks got the signal. A failure for one task does not stop the others.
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
