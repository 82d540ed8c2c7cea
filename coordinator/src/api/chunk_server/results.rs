//! Answers a host's requests about the results of tasks that run in a snapshot, and stores the logs
//! and files that are to outlive a node.

use super::{ChunkServer, refusal_error};
use lote_core::state::blobs::BlobAction;
use lote_core::state::jobs::results::{ResultSlot, UnstoredTasks};
use lote_core::state::{Cluster, RefusalCode};
use lote_shared::chunks::Manifest;
use lote_shared::protocol_io::data::{DataResponse, Error};
use lote_types::model::{AccountId, NodeKey, Producer};
use lote_types::protocol::log_ends::LogEnds;
use lote_types::protocol::output_archives::{
    ArchivedTask, MissingOutput, OutputPart, OutputQuery, TASKS_MAX,
};
use lote_types::protocol::snapshot_results::{ResultKind, ResultMetadata, ResultTicket};

impl ChunkServer<'_> {
    pub(super) async fn store_result(
        &mut self,
        producer: Producer,
        ticket: Option<&ResultTicket>,
        manifest: Manifest,
        details: ResultMetadata,
    ) -> Result<DataResponse, Error> {
        self.make_durable(manifest).await?;
        let (account, actions) =
            self.read_slot(producer, ticket, |slot| slot.store(manifest, details)).await?;
        self.propose_in_order(account, actions.map_err(refusal_error)?).await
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

    pub(super) async fn store_logs(
        &mut self,
        producer: Producer,
        manifest: Manifest,
        ends: LogEnds,
    ) -> Result<DataResponse, Error> {
        if !ends.describes(manifest.length) {
            return Err(Error::Invalid(
                "the task's logs are too long, or their declared lengths do not match the uploaded \
                 data".into(),
            ));
        }
        self.make_durable(manifest).await?;

        let storing =
            |cluster: &Cluster, peer: &str| cluster.store_logs(producer, peer, manifest, ends);
        let (account, actions) = self.read_for_host(storing).await?;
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

    pub(super) async fn store_archive(
        &mut self,
        node: NodeKey,
        part: OutputPart,
        manifest: Manifest,
        tasks: &[ArchivedTask],
    ) -> Result<DataResponse, Error> {
        check_task_count(tasks.len())?;
        self.make_durable(manifest).await?;

        let storing = |cluster: &Cluster, peer: &str| {
            Some(cluster.store_archive(node, peer, part, manifest, tasks))
        };
        match self.read_for_host(storing).await? {
            Some((account, actions)) => self.propose_in_order(account, actions).await,
            // The output of deleted tasks is not needed any more.
            None => Ok(DataResponse::Kept),
        }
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
