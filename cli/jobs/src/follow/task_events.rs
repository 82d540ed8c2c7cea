//! Lets a command that polls a job notice at once that a task has started or ended.

use futures::future::LocalBoxFuture;
use lote_api::job_status::events::EventPage;
use lote_api::routes;
use lote_client::Client;
use serde::de::IgnoredAny;
use std::time::Duration;

/// How long the coordinator holds a request while there is no event.
const LONG_POLL_TIMEOUT_S: u32 = 20;
/// No job has this id, so a request for its events only finds the latest position.
const NO_JOB: &str = ".";

/// Waits for the events of a job's tasks.
pub(super) struct TaskEventPoller<'a> {
    client: &'a Client,
    job: String,
    has_position: bool,
    cursor: Option<String>,
    pending_request: Option<LocalBoxFuture<'a, anyhow::Result<EventPage<IgnoredAny>>>>,
}

impl<'a> TaskEventPoller<'a> {
    pub fn new(client: &'a Client, job: &str) -> TaskEventPoller<'a> {
        let job = job.to_owned();
        TaskEventPoller { client, job, has_position: false, cursor: None, pending_request: None }
    }

    pub fn job(&self) -> &str {
        &self.job
    }

    /// Waits until a task starts or ends, for at most `timeout`. The first call skips the past
    /// events, of which a large job has thousands, and returns at once.
    pub async fn wait(&mut self, timeout: Duration) {
        let client = self.client;
        let request = self.pending_request.get_or_insert_with(|| {
            let (job, wait_s) =
                if self.has_position { (&*self.job, LONG_POLL_TIMEOUT_S) } else { (NO_JOB, 0) };
            let request = routes::EVENTS
                .request()
                .query("wait", &wait_s)
                .query("job", &job)
                .optional_query("after", self.cursor.as_deref());
            Box::pin(async move {
                let page: EventPage<IgnoredAny> =
                    serde_json::from_value(client.call(request).await?.json()?)?;
                anyhow::Ok(page)
            })
        });

        let Ok(events) = tokio::time::timeout(timeout, request).await else { return };
        self.pending_request = None;
        match events {
            Ok(events) => {
                self.has_position = true;
                self.cursor = events.next.or(self.cursor.take());
            }
            Err(_) => tokio::time::sleep(timeout).await,
        }
    }
}
