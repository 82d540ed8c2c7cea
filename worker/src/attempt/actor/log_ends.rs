//! Stores the ends of an attempt's logs in the cluster, if the worker is temporary.

use super::AttemptActor;
use crate::disk::layout::TaskLayout;
use crate::node_files::open_below;
use crate::node_files::task_history::copy_log_end;
use crate::snapshots::blocking;
use crate::transfer::cluster_store::ClusterStore;
use crate::transfer::{Error, Retries, retrying};
use lote_shared::protocol_io::data::DataRequest;
use lote_types::model::{AttemptOutcome, Producer};
use lote_types::protocol::host::KillReason;
use lote_types::protocol::log_ends::{LogEnd, LogEnds};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

impl AttemptActor {
    /// Returns the work that stores the logs. It comes before the report of the attempt's end, so
    /// that the logs of every ended task can be read. A failure does not change the outcome.
    pub(super) fn store_log_ends(
        &self,
        outcome: &AttemptOutcome,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let has_logs = self.has_launched || matches!(outcome, AttemptOutcome::SetupFailed(_));
        let is_outdated = self.kill_reason == Some(KillReason::Fenced);
        let is_own_command = self.history_number().is_some();
        if self.host.temporary.is_none() || !has_logs || is_outdated || !is_own_command {
            return None;
        }

        let producer = self.producer()?;
        let store = self.host.folders.store.clone();
        let node_root = self.node.layout.root.clone();
        let directories = self.directories.clone();
        let retries = self.upload_retries();

        Some(async move {
            if let Err(error) = upload(&store, producer, node_root, directories, retries).await {
                tracing::warn!(
                    attempt = %producer.attempt,
                    %error,
                    "could not store the logs of a task; they will be lost when this worker exits"
                );
            }
        })
    }
}

async fn upload(
    store: &ClusterStore,
    producer: Producer,
    node_root: PathBuf,
    directories: TaskLayout,
    retries: Retries,
) -> Result<(), Error> {
    let (ends, content) =
        blocking(move || read_ends(&node_root, &directories)).await.map_err(Error::Read)?;
    let content = Arc::new(content);

    let send = || {
        let content = Arc::clone(&content);
        store.stream_result(
            move |writer| writer.write_all(&content),
            move |manifest| DataRequest::LogEnds { producer, manifest, ends },
        )
    };
    retrying(retries, send).await.map(drop)
}

fn read_ends(node_root: &Path, directories: &TaskLayout) -> io::Result<(LogEnds, Vec<u8>)> {
    let mut content = Vec::new();
    let mut copy = |path: PathBuf| match open_below(node_root, &path) {
        Ok(log) => copy_log_end(log, &mut content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LogEnd::default()),
        Err(error) => Err(error),
    };

    let stdout = copy(directories.stdout())?;
    let stderr = copy(directories.stderr())?;
    Ok((LogEnds { stdout, stderr }, content))
}
