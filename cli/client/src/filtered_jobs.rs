//! Lists and cancels jobs by a filter, which the coordinator applies.

use crate::Client;
use futures::future::BoxFuture;
use lote_api::job_status::job_filter::{CancelRequest, CancelResponse, JobQuery, QueueFilter};
use lote_api::job_status::job_views::JobList;
use lote_api::routes;

/// How many times to poll for starting tasks. A worker reports a start up to 250 ms late, and the
/// machines of a multi-node task must first connect to each other.
const START_POLLS_MAX: usize = 60;
const START_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

impl Client {
    /// Like [`Client::jobs`], but waits briefly until the starting tasks that `is_relevant` selects
    /// are reported as started.
    pub async fn jobs_once_started(
        &self,
        query: JobQuery,
        is_relevant: impl Fn(&lote_api::job_status::job_views::JobView, u64) -> bool,
    ) -> anyhow::Result<JobList> {
        let mut list = self.jobs(query.clone()).await?;
        let starting = list.starting().filter(|(job, task)| is_relevant(job, *task));
        let awaited: std::collections::BTreeSet<_> =
            starting.map(|(job, task)| (job.number, task)).collect();

        for _ in 0..START_POLLS_MAX {
            if !list.starting().any(|(job, task)| awaited.contains(&(job.number, task))) {
                break;
            }
            tokio::time::sleep(START_POLL_INTERVAL).await;
            list = self.jobs(query.clone()).await?;
        }
        Ok(list)
    }

    /// Fetches all jobs that match a query, page by page.
    pub fn jobs(&self, mut query: JobQuery) -> BoxFuture<'_, anyhow::Result<JobList>> {
        Box::pin(async move {
            let mut list = JobList::default();
            loop {
                // Write `%` and `&` as JSON escapes, because they are special in a URL query. In
                // JSON they occur only inside strings.
                let text =
                    serde_json::to_string(&query)?.replace('%', "\\u0025").replace('&', "\\u0026");
                let page = self.call(routes::LIST_JOBS.request().query("query", &text)).await?;

                query.after = list.add(page.read_large()?);
                if query.after.is_none() {
                    return Ok(list);
                }
            }
        })
    }

    /// Cancels the jobs that match a filter and that the caller may change.
    pub async fn cancel(&self, filter: QueueFilter) -> anyhow::Result<CancelResponse> {
        let mut request = CancelRequest { filter, after: None };
        let mut totals = CancelResponse::default();
        // Retry only a filter by job numbers: a delayed duplicate of any other filter could cancel
        // newer jobs.
        let is_repeatable = !request.filter.numbers.is_empty() && request.filter.ids.is_empty();

        loop {
            let cancel = routes::CANCEL_JOBS.body(&request)?.repeatable_if(is_repeatable);
            let mut response = self.ask(cancel).await?;

            totals.cancelled += response.cancelled;
            totals.refused += response.refused;
            totals.reasons.append(&mut response.reasons);
            totals.with_pending_files.append(&mut response.with_pending_files);

            request.after = response.next;
            if request.after.is_none() {
                return Ok(totals);
            }
        }
    }
}
