//! The ends of the logs that temporary workers store next to the results, and when they expire.

use super::container_layout::{
    FACTS_KEY, LOG_ENDS_PREFIX, blob_prefix, container_name, find_blob, metadata_item, put_action,
    read_metadata,
};
use crate::state::blobs::BlobAction;
use crate::state::{Cluster, JobRecord};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, AttemptRef, Producer, TaskKey, TaskState, Timestamp};
use lote_types::protocol::log_ends::LogEnds;

/// The stored ends of one attempt's logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredLogs {
    pub content: Manifest,
    pub ends: LogEnds,
    pub stored: Timestamp,
}

/// The name has the task's key, so that a task never gets the logs of a deleted one of its id.
fn blob_name(job: &JobRecord, attempt: AttemptRef) -> String {
    let job_prefix = blob_prefix(LOG_ENDS_PREFIX, job.key, None);
    format!("{job_prefix}{}/{}", attempt.task.0, attempt.attempt.0)
}

impl Cluster {
    /// Returns the blob actions that store the logs, in order. `None` unless the attempt is its
    /// task's latest, and was given to the host `peer`.
    pub fn store_logs(
        &self,
        producer: Producer,
        peer: &str,
        content: Manifest,
        ends: LogEnds,
    ) -> Option<(AccountId, Vec<BlobAction>)> {
        let run = self.run(producer.attempt)?;
        let host = self.host(self.node(run.node?)?.host)?;
        if host.peer != peer {
            return None;
        }

        let job = self.job(run.job)?;
        let container = container_name(self.exact_owner(job.key).as_ref());
        let metadata = vec![metadata_item(FACTS_KEY, &ends)];

        let mut actions = Vec::from_iter(self.results_container_creation(job));
        actions.push(put_action(&container, blob_name(job, producer.attempt), content, metadata));
        Some((job.account, actions))
    }

    pub fn stored_logs(&self, attempt: AttemptRef) -> Option<StoredLogs> {
        let job = self.job(self.task(attempt.task)?.job)?;
        let blob = find_blob(self.owners_results_container(job)?, &blob_name(job, attempt))?;
        let ends = read_metadata(blob, FACTS_KEY)?;
        Some(StoredLogs { content: blob.content, ends, stored: blob.version.modified })
    }

    /// Whether a node would have deleted the logs in this blob by now.
    pub(super) fn have_logs_expired(&self, blob_name: &str) -> bool {
        let key = blob_name.split('/').nth(2).and_then(|key| key.parse().ok());
        let Some(task) = key.and_then(|key| self.task(TaskKey(key))) else { return true };
        if task.state() != TaskState::Completed {
            return false;
        }

        let retention_ms = task.constraints.retention.as_limit_ms();
        task.ended.zip(retention_ms).is_some_and(|(ended, ms)| ended.plus_ms(ms) < self.age_clock())
    }
}
