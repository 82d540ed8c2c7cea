//! The ends of logs that a temporary worker stores after each attempt, because it may vanish
//! without notice.

use super::container_layout::{
    FACTS_KEY, LOG_ENDS_PREFIX, blob_prefix, container_name, find_blob, metadata_item, put_action,
    read_metadata,
};
use crate::state::blobs::BlobAction;
use crate::state::{Cluster, JobRecord};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, AttemptRef, Producer, Timestamp};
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
        let node = self.node(run.node?)?;
        let host = self.host(node.host)?;
        if host.peer != peer {
            return None;
        }

        // The account's container has no storage limit.
        let job = self.job(run.job)?;
        let name = blob_name(job, producer.attempt);
        let metadata = vec![metadata_item(FACTS_KEY, &ends)];
        let mut actions = Vec::from_iter(self.container_creation(job.account, None));
        actions.push(put_action(&container_name(None), name, content, metadata));
        Some((job.account, actions))
    }

    /// The logs to read if the attempt's node does not answer.
    pub fn stored_logs(&self, attempt: AttemptRef) -> Option<StoredLogs> {
        let job = self.job(self.task(attempt.task)?.job)?;
        let name = blob_name(job, attempt);
        let blob = self.output_containers(job).find_map(|container| find_blob(container, &name))?;

        let ends = read_metadata(blob, FACTS_KEY)?;
        Some(StoredLogs { content: blob.content, ends, stored: blob.version.modified })
    }
}
