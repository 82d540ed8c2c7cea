//! Answers a host's requests about the results of tasks that run in a snapshot.

use super::{Server, refused};
use lote_core::state::RefusalCode;
use lote_core::state::blobs::BlobAction;
use lote_core::state::folders::ResultSlot;
use lote_shared::chunks::Manifest;
use lote_shared::protocol::data::{Error, Response};
use lote_types::model::{AccountId, Producer};
use lote_types::protocol::results::{ResultFacts, ResultKind, ResultTicket};

impl Server<'_> {
    pub(super) async fn store_result(
        &mut self,
        producer: Producer,
        ticket: Option<&ResultTicket>,
        manifest: Manifest,
        facts: ResultFacts,
    ) -> Result<Response, Error> {
        self.secure(manifest).await?;
        let (account, actions) =
            self.ask_slot(producer, ticket, |slot| slot.store(manifest, facts)).await?;
        self.propose_in_order(account, actions.map_err(refused)?).await
    }

    /// Refuses a result before its upload takes room on this coordinator's disk.
    pub(super) async fn check_room(
        &self,
        ticket: &ResultTicket,
        bytes: u64,
    ) -> Result<Response, Error> {
        let look = |slot: ResultSlot| {
            (slot.preparation(), bytes.saturating_sub(slot.stored_bytes()), slot.container)
        };
        let (account, (preparation, new_bytes, container)) =
            self.ask_slot(ticket.producer, Some(ticket), look).await?;
        self.propose_in_order(account, preparation).await?;

        if let Some(quota) = &self.api.storage.quota {
            let reserved = quota.reserve_blob((account, &container, ""), new_bytes).await;
            reserved.map_err(|refusal| Error::Denied(refusal.detail))?;
        }
        Ok(Response::Kept)
    }

    pub(super) async fn note_unsent(
        &self,
        ticket: &ResultTicket,
        kind: ResultKind,
        reason: &str,
    ) -> Result<Response, Error> {
        let (account, actions) = self
            .ask_slot(ticket.producer, Some(ticket), |slot| slot.note_unsent(kind, reason))
            .await?;
        self.propose_in_order(account, actions).await
    }

    async fn ask_slot<T>(
        &self,
        producer: Producer,
        ticket: Option<&ResultTicket>,
        ask: impl FnOnce(ResultSlot) -> T,
    ) -> Result<(AccountId, T), Error> {
        let (peer, engine) =
            self.caller.peer.zip(self.api.storage.backend.engine()).ok_or(Error::Fenced)?;
        self.linearize().await?;
        engine.read(|cluster| {
            let slot =
                cluster.result_slot(producer, ticket, &peer.to_string()).ok_or(Error::Fenced)?;
            Ok((slot.account, ask(slot)))
        })
    }

    async fn propose_in_order(
        &self,
        account: AccountId,
        actions: Vec<BlobAction>,
    ) -> Result<Response, Error> {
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
        Ok(Response::Kept)
    }
}
