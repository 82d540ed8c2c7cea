//! Keeps a command that runs inside a task from waiting for ever for jobs that need the task's own
//! resources. The command reports its wait, and the cluster judges it.

use futures::future::{LocalBoxFuture, join_all};
use lote_api::command_codes::CommandCode;
use lote_api::routes;
use lote_api::task_details::task_waits::{REPORT_INTERVAL_MS, WaitReport};
use lote_client::jobs::views;
use lote_client::reporting::error_report::{CodedMessage, command_error};
use lote_client::{Client, azure_routes};
use lote_terminal::note;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A silent coordinator must not delay the next report to the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports a wait as often as the cluster needs it.
pub struct EndlessWaitWatch {
    reported_at: Instant,
}

impl Default for EndlessWaitWatch {
    fn default() -> EndlessWaitWatch {
        EndlessWaitWatch { reported_at: Instant::now() }
    }
}

impl EndlessWaitWatch {
    /// Fails if the wait for `job` would never end.
    pub async fn poll(&mut self, client: &Client, job: &str) -> anyhow::Result<()> {
        if self.reported_at.elapsed() < Duration::from_millis(REPORT_INTERVAL_MS) {
            return Ok(());
        }
        self.reported_at = Instant::now();
        report_wait(client, vec![job.to_owned()]).await
    }
}

/// Tells all coordinators that this command's task waits for `jobs`, and fails if that wait would
/// never end. Does nothing outside a task.
pub fn report_wait(client: &Client, jobs: Vec<String>) -> LocalBoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move {
        let variables =
            ["AZ_BATCH_JOB_ID", "AZ_BATCH_TASK_ID", "AZ_BATCH_NODE_ID"].map(std::env::var);
        let [Ok(own_job), Ok(own_task), Ok(node)] = variables else { return Ok(()) };
        let report = WaitReport { node, jobs };
        let request =
            routes::REPORT_WAIT.at([own_job.as_str(), own_task.as_str()]).body(&report)?;

        // The task may belong to another cluster, and the caller's own requests report any outage.
        let coordinators = client.for_each_coordinator();
        let answers =
            coordinators.iter().map(|one| timeout(ANSWER_TIMEOUT, one.ask(request.clone())));
        let mut verdicts = join_all(answers).await.into_iter().flatten().flatten();
        if !verdicts.any(|verdict| verdict.is_endless) {
            return Ok(());
        }

        let message = format!(
            "the job `{}` can never start, because it needs resources that are held by tasks which \
             wait for jobs themselves, such as task {own_task} of job `{own_job}`, in which this \
             command runs; ask for fewer resources, or run fewer such tasks at once",
            report.jobs.first().map_or("", String::as_str)
        );
        Err(command_error(CommandCode::JobBlockedByWaiter, message))
    })
}

pub fn is_endless_wait(error: &anyhow::Error) -> bool {
    CodedMessage::from_error(error).code == CommandCode::JobBlockedByWaiter.as_str()
}

/// Passes on the result of waiting for a job that this command has submitted. If the wait was
/// endless, cancels the job, which would otherwise run after its command has failed.
pub async fn cancel_if_endless<T>(
    client: &Client,
    job: &str,
    waited: anyhow::Result<T>,
) -> anyhow::Result<T> {
    if waited.as_ref().is_err_and(is_endless_wait)
        && let Err(error) = cancel_current_run(client, job).await
    {
        note!("the job `{job}` could not be cancelled, and will start later: {error:#}");
    }
    waited
}

async fn cancel_current_run(client: &Client, job: &str) -> anyhow::Result<()> {
    let run = views::job(client, job).await?.current_run_id().to_owned();
    client.call(azure_routes::TERMINATE_RUN.at([&run]).repeatable_if(true)).await.map(drop)
}
