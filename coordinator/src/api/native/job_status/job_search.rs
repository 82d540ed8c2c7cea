//! Searches jobs by a part of their name, id or command, for `lote queue --search` and the console.
//!
//! A search compares only the text that the caller is shown, so its result reveals nothing more.

use super::job_names;
use super::jobs::{JobListOrder, find};
use crate::api::batch::BatchCaller;
use crate::api::error::Error;
use crate::engine::Engine;
use lote_api::job_status::job_names::name_contains;
use lote_core::state::{Cluster, JobRecord};
use lote_types::model::JobKey;

/// The number of candidates that are collected at a time.
const CANDIDATES_MAX: usize = 256;

/// Returns up to `limit` jobs that pass `filter` and contain `text`, the newest first.
/// `shown_command` gives a job's command as the caller is shown it; it may read from disk.
pub async fn search(
    engine: &Engine,
    caller: &BatchCaller,
    text: &str,
    filter: impl Fn(&Cluster, &JobRecord) -> bool,
    shown_command: impl Fn(JobKey) -> Result<Option<String>, Error>,
    limit: usize,
) -> Result<Vec<JobKey>, Error> {
    let text = text.to_lowercase();
    let is_in_name = |key: JobKey| {
        engine.read(|cluster| {
            cluster.job(key).is_some_and(|job| {
                let label = job_names::label(cluster, caller, job);
                name_contains(job.id.as_str(), label.name.as_deref(), &text)
            })
        })
    };
    let is_in_command = |command: String| command.to_lowercase().contains(&text);

    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let from = (JobListOrder::Newest, cursor);
        let (candidates, next) =
            find(engine, caller.account, from, &filter, CANDIDATES_MAX, usize::MAX).await;

        for key in candidates {
            if is_in_name(key) || shown_command(key)?.is_some_and(is_in_command) {
                found.push(key);
            }
            if found.len() >= limit {
                return Ok(found);
            }
            tokio::task::yield_now().await;
        }

        if next.is_none() {
            return Ok(found);
        }
        cursor = next;
    }
}
