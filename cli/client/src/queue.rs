//! Lists and cancels jobs by a filter, which the coordinator applies.

use super::{Client, code_of};
use anyhow::{Context, anyhow};
use lote_api::filter::{CANCEL_PATH, Cancellation, Cancelled, JOBS_PATH, JobFilter, JobQuery};
use lote_api::views::JobList;

/// How many times to poll for starting tasks. A worker reports a start up to 250 ms late, and the
/// machines of a multi-node task must first connect to each other.
const START_LOOKS: usize = 60;
const START_LOOK_EVERY: std::time::Duration = std::time::Duration::from_millis(50);

impl Client {
    /// Like [`Client::jobs`], but waits briefly until the starting tasks that `matters` selects are
    /// reported as started.
    pub async fn jobs_once_started(
        &self,
        query: JobQuery,
        matters: impl Fn(&lote_api::views::JobView, u64) -> bool,
    ) -> anyhow::Result<JobList> {
        let mut list = self.jobs(query.clone()).await?;
        let first = list.starting().filter(|(job, task)| matters(job, *task));
        let awaited: std::collections::BTreeSet<_> =
            first.map(|(job, task)| (job.number, task)).collect();

        for _ in 0..START_LOOKS {
            if !list.starting().any(|(job, task)| awaited.contains(&(job.number, task))) {
                break;
            }
            tokio::time::sleep(START_LOOK_EVERY).await;
            list = self.jobs(query.clone()).await?;
        }
        Ok(list)
    }

    /// Fetches all jobs that match a query, page by page.
    pub async fn jobs(&self, mut query: JobQuery) -> anyhow::Result<JobList> {
        let mut list = JobList::default();
        loop {
            // Write `%` and `&` as JSON escapes, because they are special in a URL query. In JSON
            // they occur only inside strings.
            let text =
                serde_json::to_string(&query)?.replace('%', "\\u0025").replace('&', "\\u0026");
            let page =
                self.get_bytes(&format!("{JOBS_PATH}?query={text}")).await.map_err(of_older)?;

            query.after =
                list.add(serde_json::from_slice(&page).context("reading a page of jobs")?);
            if query.after.is_none() {
                return Ok(list);
            }
        }
    }

    /// Cancels the jobs that match a filter and that the caller may change.
    pub async fn cancel(&self, filter: JobFilter) -> anyhow::Result<Cancelled> {
        let mut request = Cancellation { filter, after: None };
        let mut all = Cancelled::default();
        // Retry only a filter by job numbers: a delayed duplicate of any other filter could cancel
        // newer jobs.
        let is_repeatable = !request.filter.numbers.is_empty() && request.filter.ids.is_empty();

        loop {
            let body = serde_json::to_value(&request)?;
            let answer = if is_repeatable {
                self.post_repeatable(CANCEL_PATH, &body).await
            } else {
                self.post(CANCEL_PATH, &body).await
            };
            let mut answer: Cancelled = serde_json::from_slice(&answer.map_err(of_older)?)?;

            all.cancelled += answer.cancelled;
            all.refused += answer.refused;
            all.reasons.append(&mut answer.reasons);

            request.after = answer.next;
            if request.after.is_none() {
                return Ok(all);
            }
        }
    }
}

pub(crate) fn of_older(error: anyhow::Error) -> anyhow::Error {
    match code_of(&error) {
        "InvalidUri" => {
            anyhow!(
                "the coordinator is of an earlier build than this command; upgrade the coordinator"
            )
        }
        _ => error,
    }
}
