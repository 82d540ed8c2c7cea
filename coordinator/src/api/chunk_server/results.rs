//! Answers a host's requests about the results of tasks that run in a snapshot, and stores the logs
//! and files that are to outlive a node.

use super::{ChunkServer, refusal_error};
use lote_core::state::blobs::BlobAction;
use lote_core::state::jobs::results::{ResultSlot, UnstoredTasks};
use lote_core::state::{Cluster, RefusalCode};
use lote_shared::chunks::Manifest;
use lote_shared::protocol_io::data::{CommitTarget, DataResponse, Error};
use lote_types::model::{AccountId, Producer};
use lote_types::protocol::output_archives::{MissingOutput, OutputPart, OutputQuery, TASKS_MAX};
use lote_types::protocol::snapshot_results::{ResultKind, ResultTicket};

impl ChunkServer<'_> {
    /// The checks of a commit that need neither its content nor the state.
    pub(super) fn check_result(
        &self,
        target: &CommitTarget,
        content: Manifest,
    ) -> Result<(), Error> {
        match target {
            CommitTarget::LogEnds { ends, .. } if !ends.describes(content.length) => {
                let reason = "the task's logs are too long, or their declared lengths do not match \
                              the uploaded data";
                Err(Error::Invalid(reason.into()))
            }
            CommitTarget::OutputArchive { tasks, .. } => check_task_count(tasks.len()),
            CommitTarget::Copy => self.check_may_copy(),
            _ => Ok(()),
        }
    }

    /// Proposes the records of durable content that is no blob of a user.
    pub(super) async fn record_result(
        &self,
        target: CommitTarget,
        content: Manifest,
    ) -> Result<(), Error> {
        let (account, actions) = match target {
            CommitTarget::Changes { producer, ticket, facts } => {
                let store = |slot: ResultSlot| slot.store(content, *facts);
                let (account, actions) = self.read_slot(producer, ticket.as_ref(), store).await?;
                (account, actions.map_err(refusal_error)?)
            }
            CommitTarget::LogEnds { producer, ends } => {
                let store = |cluster: &Cluster, peer: &str| {
                    cluster.store_logs(producer, peer, content, ends)
                };
                self.read_for_host(store).await?
            }
            CommitTarget::OutputArchive { node, part, tasks } => {
                let store = |cluster: &Cluster, peer: &str| {
                    Some(cluster.store_archive(node, peer, part, content, &tasks))
                };
                // The output of deleted tasks is not needed any more.
                let Some(records) = self.read_for_host(store).await? else { return Ok(()) };
                records
            }
            CommitTarget::Copy => return Ok(()),
            CommitTarget::Blob(_) => unreachable!("a blob is proposed with its conditions"),
        };
        self.propose_in_order(account, actions).await.map(drop)
    }

    /// Refuses a result before its upload takes room on this coordinator's disk.
    pub(super) async fn check_quota(
        &self,
        ticket: &ResultTicket,
        bytes: u64,
    ) -> Result<DataResponse, Error> {
        let inspect = |slot: ResultSlot| {
            (slot.preparation(), bytes.saturating_sub(slot.stored_bytes()), slot.container)
        };
        let (account, (preparation, new_bytes, container)) =
            self.read_slot(ticket.producer, Some(ticket), inspect).await?;
        self.propose_in_order(account, preparation).await?;

        if let Some(quota) = &self.api.storage.quota {
            let reserved = quota.reserve_blob((account, &container, ""), new_bytes).await;
            reserved.map_err(|refusal| Error::Denied(refusal.detail))?;
        }
        Ok(DataResponse::Kept)
    }

    pub(super) async fn record_unsent(
        &self,
        ticket: &ResultTicket,
        kind: ResultKind,
        reason: &str,
    ) -> Result<DataResponse, Error> {
        let (account, actions) = self
            .read_slot(ticket.producer, Some(ticket), |slot| slot.note_unsent(kind, reason))
            .await?;
        self.propose_in_order(account, actions).await
    }

    pub(super) async fn missing_output(&self, query: OutputQuery) -> Result<DataResponse, Error> {
        check_task_count(query.tasks.len())?;
        // Nothing is missing of a node that the cluster has forgotten.
        let find = |cluster: &Cluster, peer: &str| {
            Some(cluster.unstored_output(&query, peer).unwrap_or_default())
        };
        let jobs = self.read_for_host(find).await?;

        let engine = self.api.storage.backend.engine().ok_or(Error::Fenced)?.clone();
        let add_patterns = move || {
            let mut missing = Vec::new();
            for UnstoredTasks { account, part, tasks } in jobs {
                let mut patterns = Vec::new();
                if let (OutputPart::CollectedFiles, Some(first)) = (part, tasks.first()) {
                    let spec = engine.task_spec(account, first.attempt.task);
                    let spec = spec.map_err(|error| Error::Busy(error.to_string()))?;
                    patterns.extend(
                        spec.and_then(|it| it.process).into_iter().flat_map(|it| it.collected),
                    );
                }
                if part != OutputPart::CollectedFiles || !patterns.is_empty() {
                    missing.push(MissingOutput { part, patterns, tasks });
                }
            }
            Ok(DataResponse::MissingOutput(missing))
        };
        let reading = tokio::task::spawn_blocking(add_patterns);
        reading.await.map_err(|error| Error::Failed(error.to_string()))?
    }

    async fn read_slot<T>(
        &self,
        producer: Producer,
        ticket: Option<&ResultTicket>,
        reader: impl FnOnce(ResultSlot) -> T,
    ) -> Result<(AccountId, T), Error> {
        self.read_for_host(|cluster, peer| {
            let slot = cluster.result_slot(producer, ticket, peer)?;
            Some((slot.account, reader(slot)))
        })
        .await
    }

    /// Reads the current state for the calling host. `reader` gets the host's peer id, and returns
    /// `None` to refuse it.
    async fn read_for_host<T>(
        &self,
        reader: impl FnOnce(&Cluster, &str) -> Option<T>,
    ) -> Result<T, Error> {
        let (peer, engine) =
            self.caller.peer.zip(self.api.storage.backend.engine()).ok_or(Error::Fenced)?;
        self.linearize().await?;
        engine.read(|cluster| reader(cluster, &peer.to_string())).ok_or(Error::Fenced)
    }

    async fn propose_in_order(
        &self,
        account: AccountId,
        actions: Vec<BlobAction>,
    ) -> Result<DataResponse, Error> {
        for action in actions {
            let reply = self.api.storage.propose(account, action, None).await;
            let Err(refusal) = reply.map_err(|error| Error::Busy(error.to_string()))? else {
                continue;
            };
            match refusal.code {
                // Another request or a delivery has made the same change.
                RefusalCode::ContainerAlreadyExists | RefusalCode::BlobNotFound => {}
                RefusalCode::PersonalLimitReached => return Err(Error::Denied(refusal.detail)),
                _ => return Err(Error::Failed(refusal.to_string())),
            }
        }
        Ok(DataResponse::Kept)
    }
}

fn check_task_count(count: usize) -> Result<(), Error> {
    if count > TASKS_MAX {
        return Err(Error::Invalid(format!("a request can list at most {TASKS_MAX} tasks")));
    }
    Ok(())
}
