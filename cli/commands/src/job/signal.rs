//! `lote job signal`: sends a signal to the running tasks of a job.

use anyhow::ensure;
use lote_api::errors::Code;
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::task_details::running_tasks;
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::signal::{parse, send};
use lote_client::jobs::{labels, reference};
use lote_client::reporting::error_report::cluster_error;
use lote_terminal::output;
use lote_types::model::{SignalTarget, TaskState};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct JobSignalArguments {
    /// Id of the job, @NUMBER or @last
    job: String,
    /// Name or number of the signal, e.g. USR1
    #[arg(value_parser = parse)]
    signal: u8,
    /// Signal only these tasks
    #[arg(long, value_delimiter = ',')]
    task: Vec<String>,
    /// Signal only the task's main process, not its children
    #[arg(long)]
    main: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: &JobSignalArguments) -> anyhow::Result<()> {
    let JobSignalArguments { job: id, signal, task: selected, common, .. } = arguments;
    let client = client(common)?;
    let id = &reference::resolve_exact(&client, id).await?;
    let label = labels::label(id);

    let query =
        QueueFilter { ids: vec![id.clone()], ..QueueFilter::default() }.with(TaskDetail::Open);
    let job = client.jobs_once_started(query, |_, _| true).await?.into_jobs().next();
    let job = job.ok_or_else(|| {
        let message = format!("there is no job `{id}`; `lote job list` shows the jobs");
        cluster_error(Code::JobNotFound, message)
    })?;

    let running = job.tasks.iter().filter(|task| task.state == TaskState::Running);
    let tasks: Vec<_> =
        running.filter(|task| selected.is_empty() || selected.contains(&task.id)).collect();
    for name in selected {
        ensure!(
            tasks.iter().any(|task| task.id == *name),
            "task {name} of job {label} is not running"
        );
    }

    let to = if arguments.main { SignalTarget::Main } else { SignalTarget::All };
    let count = send(
        &client,
        tasks.into_iter().map(|task| (&job, task)),
        running_tasks::SignalRequest { signal: *signal, to },
    )
    .await?;
    ensure!(
        count > 0,
        "no task of job {label} is running; `lote job tasks {id}` shows the state of each task"
    );

    let text = format!("sent the signal to {count} of the tasks of job {label}");
    output::print_result(common.output, &json!({ "tasks": count }), &text)
}
