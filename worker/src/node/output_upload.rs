//! Stores the output of a node's ended tasks in the cluster: first their files, then their logs.
//! The coordinators say what is missing, so a repeated upload continues where the last one ended.

use crate::context::HostContext;
use crate::node_files::Packs;
use crate::node_files::output_archive::{self, WrittenArchive};
use crate::transfer::Error;
use futures::{StreamExt, stream};
use lote_shared::protocol_io::data::CommitTarget;
use lote_types::model::{NodeKey, TaskKey};
use lote_types::protocol::output_archives::{MissingOutput, OutputQuery, TASKS_MAX};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const CONCURRENT_JOBS_MAX: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct OutputUpload {
    pub host: Arc<HostContext>,
    pub packs: Arc<Packs>,
    pub node: NodeKey,
    pub tasks: Vec<TaskKey>,
    /// See [`OutputQuery::is_final`].
    pub is_final: bool,
}

impl OutputUpload {
    /// Repeats the upload after a failure that may pass, as long as `may_retry` allows. The error
    /// is a reason for the user.
    pub async fn run(self, mut may_retry: impl FnMut() -> bool) -> Result<(), String> {
        loop {
            match self.store_missing().await {
                Ok(()) => return Ok(()),
                Err(error) if error.is_transient() && may_retry() => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(Error::Denied(_, reason)) => return Err(reason),
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// Stores as much as it can, even after a failure.
    async fn store_missing(&self) -> Result<(), Error> {
        if self.tasks.is_empty() {
            return Ok(());
        }
        self.check_preconditions()?;

        let mut failures = Vec::new();
        for is_about_logs in [false, true] {
            for tasks in self.tasks.chunks(TASKS_MAX) {
                let query = OutputQuery {
                    node: self.node,
                    tasks: tasks.to_vec(),
                    is_about_logs,
                    is_final: self.is_final,
                };
                let jobs = self.host.store.missing_output(query).await?;

                let uploads = stream::iter(jobs).map(|missing| self.store_job(missing));
                let results: Vec<_> = uploads.buffer_unordered(CONCURRENT_JOBS_MAX).collect().await;
                failures.extend(results.into_iter().filter_map(Result::err));
            }
        }
        failures.into_iter().max_by_key(Error::is_transient).map_or(Ok(()), Err)
    }

    fn check_preconditions(&self) -> Result<(), Error> {
        let leader_protocol = self.host.leader_protocol.load(Ordering::Relaxed);
        if self.host.disk.has_fault() {
            Err(Error::Refused("the worker's disk has a fault".to_owned()))
        } else if leader_protocol == 0 {
            Err(Error::Away("the worker has no connection to the leader".to_owned()))
        } else {
            Ok(())
        }
    }

    async fn store_job(&self, mut missing: MissingOutput) -> Result<(), Error> {
        let node = self.node;
        let part = missing.part;
        let mut failure = None;

        while !missing.tasks.is_empty() {
            let packs = Arc::clone(&self.packs);
            let remaining = missing.clone();
            let write = move |out: &mut dyn Write| output_archive::write(&packs, &remaining, out);
            let target = move |written: &WrittenArchive| CommitTarget::OutputArchive {
                node,
                part,
                tasks: written.tasks.clone(),
            };

            let (_, written) = self.host.store.stream_result(write, target).await?;
            missing.tasks.drain(..written.tried_count);
            failure = failure.or(written.failure);
        }
        failure.map_or(Ok(()), |reason| Err(Error::Refused(reason)))
    }
}
