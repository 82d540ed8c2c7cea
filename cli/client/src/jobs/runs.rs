//! A job with its retries. The Azure Batch API shows each retry as a job of its own, so commands
//! look up where a task ran last.

use crate::{Client, code_of, part};
use anyhow::Context;
use lote_api::retry::Runs;
use lote_api::tasks::{TaskPage, TaskRow};
use lote_terminal::output::cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Fetches a job's runs. An older coordinator or an unknown job yields no retries; the caller's
/// next request reports a missing job.
pub async fn of(client: &Client, job: &str) -> anyhow::Result<Runs> {
    match client.get(&format!("/lote/jobs/{}/runs", part(job))).await {
        Err(error) if ["InvalidUri", "JobNotFound"].contains(&code_of(&error)) => {
            Ok(Runs::default())
        }
        answer => serde_json::from_value(answer?).context("reading the job's retries"),
    }
}

/// Lists the latest run of each of a job's tasks, ordered by task number.
pub async fn rows(client: &Client, job: &str) -> anyhow::Result<Vec<TaskRow>> {
    let mut rows = Vec::new();
    let mut query = Some(String::new());
    while let Some(position) = query {
        let answer = client.get(&format!("/lote/jobs/{}/table{position}", part(job))).await?;
        let page: TaskPage = serde_json::from_value(answer).context("reading the job's tasks")?;
        rows.extend(page.tasks);
        query = page.next.map(|after| format!("?after={after}"));
    }

    rows.sort_by(|one, other| by_number(&one.id, &other.id));
    Ok(rows)
}

/// Returns the id of the job or retry in which a task last ran.
pub async fn of_task(client: &Client, job: &str, task: &str) -> anyhow::Result<String> {
    for retry in of(client, job).await?.retries.into_iter().rev() {
        match client.get(&format!("/jobs/{}/tasks/{}?$select=id", part(&retry), part(task))).await {
            Err(error) if ["TaskNotFound", "JobNotFound"].contains(&code_of(&error)) => {}
            found => return found.map(|_| retry),
        }
    }
    Ok(job.to_owned())
}

/// Maps each task of a job to the run (the original job or a retry) in which the task last ran.
#[derive(Debug)]
pub struct Latest {
    /// The job and its retries.
    runs: Vec<String>,
    /// Maps the lower-case id of each retried task to an index into `runs`.
    retried: BTreeMap<String, usize>,
}

impl Latest {
    pub async fn of(client: &Client, job: &str) -> anyhow::Result<Latest> {
        let runs: Vec<String> =
            [job.to_owned()].into_iter().chain(of(client, job).await?.retries).collect();

        let mut retried = BTreeMap::new();
        for (place, retry) in runs.iter().enumerate().skip(1) {
            let tasks =
                client.list(&format!("/jobs/{}/tasks?$select=id", part(retry)), usize::MAX).await?;
            retried.extend(tasks.iter().map(|task| (cell(&task["id"]).to_lowercase(), place)));
        }

        Ok(Latest { runs, retried })
    }

    pub fn runs(&self) -> &[String] {
        &self.runs
    }

    pub fn run(&self, task: &str) -> &str {
        &self.runs[self.retried.get(&task.to_lowercase()).copied().unwrap_or(0)]
    }

    /// Up to `most` tasks as the Azure Batch API lists them for `query`, each from its latest run.
    pub async fn tasks(
        &self,
        client: &Client,
        query: &str,
        most: usize,
    ) -> anyhow::Result<Vec<serde_json::Value>> {
        let mut all = Vec::new();
        for run in &self.runs {
            let path = format!("/jobs/{}/tasks{query}", part(run));
            let tasks = client.list(&path, most.saturating_add(self.retried.len())).await?;
            all.extend(tasks.into_iter().filter(|task| self.run(&cell(&task["id"])) == run));
        }

        all.truncate(most);
        Ok(all)
    }
}

/// Natural order: numeric ids by value (1, 2, 10), then names.
pub fn by_number(one: &str, other: &str) -> Ordering {
    match (one.parse::<u64>(), other.parse::<u64>()) {
        (Ok(first), Ok(second)) => first.cmp(&second),
        (Ok(_), Err(_)) => Ordering::Less,
        (Err(_), Ok(_)) => Ordering::Greater,
        (Err(_), Err(_)) => Ordering::Equal,
    }
    .then_with(|| one.cmp(other))
}
