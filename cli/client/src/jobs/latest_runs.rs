//! A job with its retries. The Azure Batch API shows each retry as a job of its own, so commands
//! look up where a task ran last.

use crate::batch_types::{BatchTask, ResourceId, WithJson};
use crate::{Client, encode_segment, has_any_code, has_code};
use lote_api::errors::Code;
use lote_api::job_control::retry::JobRuns;
use lote_api::routes;
use lote_api::task_details::task_table::TaskRow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Fetches a job's runs. An unknown job yields no retries; the caller's next request reports it.
pub async fn fetch(client: &Client, job: &str) -> anyhow::Result<JobRuns> {
    match client.ask(routes::JOB_RUNS.at([job])).await {
        Err(error) if has_code(&error, Code::JobNotFound) => Ok(JobRuns::default()),
        response => response,
    }
}

/// Lists the latest run of each of a job's tasks, ordered by task number.
pub async fn fetch_task_rows(client: &Client, job: &str) -> anyhow::Result<Vec<TaskRow>> {
    let mut rows = Vec::new();
    let mut next = Some(routes::TASK_TABLE.at([job]));
    while let Some(request) = next {
        let page = client.ask(request).await?;
        rows.extend(page.tasks);
        next = page.next.map(|after| routes::TASK_TABLE.at([job]).query("after", &after));
    }

    rows.sort_by(|one, other| compare_task_ids(&one.id, &other.id));
    Ok(rows)
}

/// Returns the id of the job or retry in which a task last ran.
pub async fn find_latest_run(client: &Client, job: &str, task: &str) -> anyhow::Result<String> {
    for retry in fetch(client, job).await?.retries.into_iter().rev() {
        match client
            .get(&format!(
                "/jobs/{}/tasks/{}?$select=id",
                encode_segment(&retry),
                encode_segment(task)
            ))
            .await
        {
            Err(error) if has_any_code(&error, &[Code::TaskNotFound, Code::JobNotFound]) => {}
            found => return found.map(|_| retry),
        }
    }
    Ok(job.to_owned())
}

/// Maps each task of a job to the run (the original job or a retry) in which the task last ran.
#[derive(Debug)]
pub struct LatestRuns {
    /// The job and its retries.
    runs: Vec<String>,
    /// Maps the lower-case id of each retried task to an index into `runs`.
    retried: BTreeMap<String, usize>,
}

impl LatestRuns {
    pub async fn fetch(client: &Client, job: &str) -> anyhow::Result<LatestRuns> {
        let runs: Vec<String> =
            [job.to_owned()].into_iter().chain(fetch(client, job).await?.retries).collect();

        let mut retried = BTreeMap::new();
        for (index, retry) in runs.iter().enumerate().skip(1) {
            let path = format!("/jobs/{}/tasks?$select=id", encode_segment(retry));
            let tasks: Vec<ResourceId> = client.fetch_list(&path, usize::MAX).await?;
            retried.extend(tasks.iter().map(|task| (task.id.to_lowercase(), index)));
        }

        Ok(LatestRuns { runs, retried })
    }

    pub fn runs(&self) -> &[String] {
        &self.runs
    }

    pub fn run(&self, task: &str) -> &str {
        &self.runs[self.retried.get(&task.to_lowercase()).copied().unwrap_or(0)]
    }

    /// Up to `limit` tasks as the Azure Batch API lists them for `query`, each from its latest run.
    pub async fn fetch_tasks(
        &self,
        client: &Client,
        query: &str,
        limit: usize,
    ) -> anyhow::Result<Vec<WithJson<BatchTask>>> {
        let mut all = Vec::new();
        for run in &self.runs {
            let path = format!("/jobs/{}/tasks{query}", encode_segment(run));
            let tasks: Vec<WithJson<BatchTask>> =
                client.fetch_list(&path, limit.saturating_add(self.retried.len())).await?;
            all.extend(tasks.into_iter().filter(|task| self.run(&task.id) == run));
        }

        all.truncate(limit);
        Ok(all)
    }
}

/// Natural order: numeric ids by value (1, 2, 10), then names.
pub fn compare_task_ids(left: &str, right: &str) -> Ordering {
    match (left.parse::<u64>(), right.parse::<u64>()) {
        (Ok(first), Ok(second)) => first.cmp(&second),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => Ordering::Equal,
    }
    .then_with(|| left.cmp(right))
}
