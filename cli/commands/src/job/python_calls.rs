//! `lote job calls`: the requests of `lote.Executor`. Only the Python module of the same build uses
//! these commands.

use anyhow::{Context, bail};
use lote_api::routes;
use lote_api::task_details::python_calls::LoanRequest;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client};
use lote_jobs::follow::endless_wait::report_wait;
use lote_jobs::shell::forward;
use lote_terminal::{Output, outln};
use std::io::Write;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long `connect` waits for a task to listen. Some tasks never do.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Args)]
pub struct CallsArguments {
    /// Id of the job
    job: String,
    #[command(subcommand)]
    request: CallsRequest,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Subcommand)]
enum CallsRequest {
    /// Print the states of the job's tasks as JSON.
    States,
    /// Report that this task waits for the job, and fail if that wait would never end.
    Await {
        /// Ids of further jobs that the task waits for
        others: Vec<String>,
    },
    /// End the loans of a warm task, take new ones, and print its loans as JSON.
    Borrow {
        /// Id of the warm task
        task: String,
        /// The request as JSON
        request: String,
    },
    /// Wait until an attempt listens, print its port, and connect standard input and output to it.
    Connect {
        /// Id of the task
        task: String,
        /// Number of the attempt
        attempt: u32,
    },
}

pub async fn main(CallsArguments { job, request, common }: &CallsArguments) -> anyhow::Result<()> {
    let client = client(common)?;
    match request {
        CallsRequest::States => {
            outln!("{}", client.call(routes::CALL_STATES.at([job])).await?.json()?);
        }
        CallsRequest::Await { others } => {
            report_wait(&client, std::iter::once(job).chain(others).cloned().collect()).await?;
        }
        CallsRequest::Borrow { task, request } => {
            let request: LoanRequest =
                serde_json::from_str(request).context("the request is not valid")?;
            let loans = client.call(routes::CHANGE_LOANS.at([job, task]).body(&request)?).await?;
            outln!("{}", loans.json()?);
        }
        CallsRequest::Connect { task, attempt } => {
            let port = wait_for_port(&client, job, task, *attempt).await?;
            // The handshake covers the port, so that no one can relay it from another.
            outln!("{port:05}");
            Output::Stdout.flush()?;
            forward::relay_stdio(&client, job, task, port).await?;
        }
    }
    Ok(())
}

async fn wait_for_port(
    client: &Client,
    job: &str,
    task: &str,
    attempt: u32,
) -> anyhow::Result<u16> {
    let began = Instant::now();
    let request = routes::CALL_PORT.at([job, task, &attempt.to_string()]);

    while began.elapsed() < LISTEN_TIMEOUT {
        if let Some(port) = client.ask(request.clone()).await? {
            return Ok(port);
        }
        sleep((began.elapsed() / 5).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
    bail!("task {task} does not listen for further calls")
}
