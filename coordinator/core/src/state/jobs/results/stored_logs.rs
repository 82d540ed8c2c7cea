//! The ends of logs that workers store next to the results: which are stored, when they are read in
//! place of the node's files, and when they expire.

use super::container_layout::{
    FACTS_KEY, LOG_ENDS_PREFIX, blob_prefix, container_name, find_blob, metadata_item, put_action,
    read_metadata,
};
use crate::state::blobs::{BlobAction, BlobRecord};
use crate::state::stored_formats::since;
use crate::state::{Cluster, JobRecord};
use lote_types::content::Manifest;
use lote_types::model::{
    AccountId, AttemptRef, JobKey, LogsToStore, NodeKey, NodeState, PoolKey, Producer, TaskKey,
    TaskState, Timestamp,
};
use lote_types::protocol::log_ends::LogEnds;
use serde::{Deserialize, Serialize};

const ORIGIN_KEY: &str = "Origin";

/// The stored ends of one attempt's logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredLogs {
    pub content: Manifest,
    pub ends: LogEnds,
    pub stored: Timestamp,
}

/// The node that has the whole logs. The logs of temporary workers name none.
#[derive(Debug, Serialize, Deserialize)]
struct LogOrigin {
    pool: PoolKey,
    node: NodeKey,
}

/// The name has the task's key, so that a task never gets the logs of a deleted one of its id.
fn blob_name(job: &JobRecord, attempt: AttemptRef) -> String {
    let job_prefix = blob_prefix(LOG_ENDS_PREFIX, job.key, None);
    format!("{job_prefix}{}/{}", attempt.task.0, attempt.attempt.0)
}

impl Cluster {
    /// Which logs of the job's attempts on this node are to outlive the node. Programs for Azure
    /// expect a task's files to go with its node, and a pool of machines is never resized.
    pub(crate) fn logs_to_store(&self, job: JobKey, node: NodeKey) -> LogsToStore {
        let is_native = self.job(job).is_some_and(|job| job.spec.faults.is_native());
        let Some(pool) = self.node(node).and_then(|node| self.pools.get(&node.pool)) else {
            return LogsToStore::Nothing;
        };

        if !is_native || pool.record.spec.follows_machines || self.version() < since::STORED_LOGS {
            LogsToStore::Nothing
        } else if pool.scaling.is_enabled() {
            LogsToStore::All
        } else {
            LogsToStore::Failures
        }
    }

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

        let job = self.job(run.job)?;
        let container = container_name(self.exact_owner(job.key).as_ref());
        let mut metadata = vec![metadata_item(FACTS_KEY, &ends)];
        if self.temporary_host(host.key).is_none() {
            let origin = LogOrigin { pool: node.pool, node: node.key };
            metadata.push(metadata_item(ORIGIN_KEY, &origin));
        }

        let mut actions = Vec::from_iter(self.results_container_creation(job));
        actions.push(put_action(&container, blob_name(job, producer.attempt), content, metadata));
        Some((job.account, actions))
    }

    /// The logs to read if the attempt's node does not answer. `None` while that node works,
    /// because a reader that tries again then gets the whole logs instead of their ends.
    pub fn stored_logs(&self, attempt: AttemptRef) -> Option<StoredLogs> {
        let job = self.job(self.task(attempt.task)?.job)?;
        let blob = find_blob(self.owners_results_container(job)?, &blob_name(job, attempt))?;
        if self.is_pool_of_logs_deleted(blob) || self.does_node_of_logs_work(blob) {
            return None;
        }

        let ends = read_metadata(blob, FACTS_KEY)?;
        Some(StoredLogs { content: blob.content, ends, stored: blob.version.modified })
    }

    fn is_pool_of_logs_deleted(&self, blob: &BlobRecord) -> bool {
        let origin: Option<LogOrigin> = read_metadata(blob, ORIGIN_KEY);
        origin.is_some_and(|origin| self.pool(origin.pool).is_none())
    }

    fn does_node_of_logs_work(&self, blob: &BlobRecord) -> bool {
        let origin: Option<LogOrigin> = read_metadata(blob, ORIGIN_KEY);
        let node = origin.and_then(|origin| self.node(origin.node));
        node.is_some_and(|node| matches!(node.state, NodeState::Idle | NodeState::Running))
    }

    /// Whether the logs in this blob have lost their pool, or a node would have deleted them by
    /// now.
    pub(super) fn have_logs_expired(&self, blob_name: &str, blob: &BlobRecord) -> bool {
        if self.is_pool_of_logs_deleted(blob) {
            return true;
        }

        let key = blob_name.split('/').nth(2).and_then(|key| key.parse().ok());
        let Some(task) = key.and_then(|key| self.task(TaskKey(key))) else { return true };
        if task.state() != TaskState::Completed {
            return false;
        }

        let retention_ms = task.constraints.retention.as_limit_ms();
        task.ended.zip(retention_ms).is_some_and(|(ended, ms)| ended.plus_ms(ms) < self.age_clock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::*;
    use crate::state::{Action, Precondition};
    use lote_types::model::{DeallocationOption, FaultRules};
    use lote_types::spec::{AutoScale, JobSpec, PoolSpec};

    #[test]
    fn lotes_own_jobs_store_logs_in_pools_that_can_shrink() {
        let mut w = World::new();
        let settings = AutoScale { formula: "x=1".to_owned(), interval_ms: 300_000 };
        w.pool("fixed", 1, 1);
        w.pool_with(PoolSpec { auto_scale: Some(settings), ..pool_spec("scaled", 1, 1) });

        let faults = FaultRules { tries_other_hosts: true, ..FaultRules::default() };
        let native = w.job_with(JobSpec { faults, ..job_spec("native", "fixed") });
        let azure = w.job("azure", "fixed");
        let in_both_pools =
            |job| ["fixed", "scaled"].map(|pool| w.cluster.logs_to_store(job, w.nodes(pool)[0]));

        assert_eq!(in_both_pools(native), [LogsToStore::Failures, LogsToStore::All]);
        assert_eq!(in_both_pools(azure), [LogsToStore::Nothing; 2]);
    }

    #[test]
    fn stored_logs_are_read_from_the_end_of_their_node_to_the_end_of_their_pool() {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let task = w.task("j", "1");
        let attempt = w.run(node, task);

        let peer = &w.cluster.host(w.node(node).host).unwrap().peer;
        let producer = Producer { node, attempt };
        let storing = w.cluster.store_logs(producer, peer, Manifest::empty(), LogEnds::default());
        for action in storing.unwrap().1 {
            w.ok(Action::Blob(Box::new(action)));
        }
        w.exit(node, attempt, 1);

        let are_read_and_expired = |w: &World| {
            let container = w.cluster.owners_results_container(w.job_record("j")).unwrap();
            let (name, blob) = container.blobs_from(String::new(), "").next().unwrap();
            (w.cluster.stored_logs(attempt).is_some(), w.cluster.have_logs_expired(name, blob))
        };
        assert_eq!(are_read_and_expired(&w), (false, false));

        w.ok(Action::NodeRevoke { node, option: DeallocationOption::Requeue });
        w.obey();
        assert_eq!(are_read_and_expired(&w), (true, false));

        w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
        w.obey();
        assert_eq!(are_read_and_expired(&w), (false, true));
    }
}
