//! Stores the ends of an attempt's logs in the cluster, if the worker is temporary.

use super::AttemptActor;
use crate::spans::blocking;
use crate::temporary::handover::AttemptLogs;
use crate::transfer::cluster_store::ClusterStore;
use crate::transfer::{Error, Retries, retrying};
use lote_shared::protocol_io::data::CommitTarget;
use lote_types::model::{AttemptOutcome, Producer};
use lote_types::protocol::host::KillReason;
use std::sync::Arc;

impl AttemptActor {
    /// `None` if the attempt has no logs that the cluster should keep.
    pub(super) fn logs_to_store(&self, outcome: &AttemptOutcome) -> Option<AttemptLogs> {
        let has_logs =
            self.machine.has_launched() || matches!(outcome, AttemptOutcome::SetupFailed(_));
        let is_outdated = self.machine.kill_reason() == Some(KillReason::Fenced);
        let is_own_command = self.plan.history_number().is_some();
        if self.host.temporary.is_none() || !has_logs || is_outdated || !is_own_command {
            return None;
        }

        let node_root = self.plan.node.layout.root.clone();
        Some(AttemptLogs { node_root, directories: self.plan.directories.clone() })
    }

    /// Returns the work that stores the logs. It comes before the report of the attempt's end, so
    /// that the logs of every ended task can be read. A failure does not change the outcome.
    pub(super) fn store_log_ends(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let logs = self.logs_to_store(outcome)?;
        let producer = self.plan.producer()?;
        let store = self.host.folders.store.clone();
        let retries = self.upload_retries();

        Some(async move {
            let Err(error) = upload(&store, producer, logs, retries).await else { return };
            tracing::warn!(
                attempt = %producer.attempt,
                %error,
                "could not store the logs of a task; they are lost if this worker is killed"
            );
        })
    }
}

async fn upload(
    store: &ClusterStore,
    producer: Producer,
    logs: AttemptLogs,
    retries: Retries,
) -> Result<(), Error> {
    let (ends, content) = blocking(move || logs.read_ends()).await.map_err(Error::Read)?;
    let content = Arc::new(content);

    let send = || {
        let content = Arc::clone(&content);
        store.stream_result(
            move |writer| writer.write_all(&content),
            move |()| CommitTarget::LogEnds { producer, ends },
        )
    };
    retrying(retries, send).await.map(drop)
}
