//! The Blob interface reaches the replicated state through this trait, so tests of the interface
//! need no cluster.

use crate::auth::bearer::{self, Bearer};
use crate::engine::{Engine, Unavailable};
use async_trait::async_trait;
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::blobs::{BlobAction, BlobCatalog};
use lote_core::state::persistence::keys;
use lote_core::state::{Action, Reply, cluster_version};
use lote_types::model::{AccountId, Producer, Timestamp};

/// An account and the keys that sign for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountAccess {
    pub id: AccountId,
    pub name: String,
    pub keys: Vec<Vec<u8>>,
}

#[async_trait]
pub trait Backend: Send + Sync + 'static {
    fn account(&self, name: &str) -> Option<AccountAccess>;

    fn account_name(&self, id: AccountId) -> Option<String>;

    /// Returns the holder of a bearer token, if the token is valid.
    fn bearer(&self, token: &str, now: Timestamp) -> Option<Bearer>;

    /// Returns the rights of the access token with this number.
    fn access(&self, account: AccountId, number: u64, now: Timestamp) -> Option<Rights>;

    /// Calls `reader` with the blob records. Keep `reader` short, because no log entry is applied
    /// while it runs.
    fn look(&self, reader: &mut dyn FnMut(&BlobCatalog));

    /// Waits until reads see every write acknowledged before this call.
    async fn linearize(&self) -> Result<(), Unavailable>;

    /// Like [`Backend::linearize`], but also waits for unacknowledged writes in any member's Raft
    /// log. A write that is not applied when this returns never will be.
    async fn settle(&self) -> Result<(), Unavailable>;

    /// Proposes an action, and waits until it is durable and applied.
    async fn propose(&self, account: AccountId, action: BlobAction) -> Result<Reply, Unavailable>;

    /// Like [`Backend::propose`], for the output of an attempt on the host `peer`. Fails with
    /// `Fenced` if the attempt is no longer current.
    async fn propose_output(
        &self,
        account: AccountId,
        producer: Producer,
        peer: String,
        put: BlobAction,
    ) -> Result<Reply, Unavailable>;

    /// The whole state, for the results of tasks. A backend without jobs has none.
    fn engine(&self) -> Option<&Engine> {
        None
    }
}

impl dyn Backend {
    /// Like [`Backend::look`], but returns the closure's result.
    pub fn read<T>(&self, reader: impl FnOnce(&BlobCatalog) -> T) -> Option<T> {
        let mut reader = Some(reader);
        let mut result = None;
        self.look(&mut |blobs| result = reader.take().map(|reader| reader(blobs)));
        result
    }
}

/// The production backend.
#[async_trait]
impl Backend for Engine {
    fn engine(&self) -> Option<&Engine> {
        Some(self)
    }

    fn account(&self, name: &str) -> Option<AccountAccess> {
        Engine::read(self, |cluster| {
            let (id, record) = cluster.account_by_name(name)?;
            Some(AccountAccess { id, name: record.name.clone(), keys: record.keys.clone() })
        })
    }

    fn account_name(&self, id: AccountId) -> Option<String> {
        Engine::read(self, |cluster| cluster.account(id).map(|record| record.name.clone()))
    }

    fn bearer(&self, token: &str, now: Timestamp) -> Option<Bearer> {
        Engine::read(self, |cluster| Bearer::check(token, cluster, now))
    }

    fn access(&self, account: AccountId, number: u64, now: Timestamp) -> Option<Rights> {
        Engine::read(self, |cluster| bearer::token_rights(cluster, account, number, now))
    }

    fn look(&self, reader: &mut dyn FnMut(&BlobCatalog)) {
        Engine::read(self, |cluster| reader(cluster.blobs()));
    }

    async fn linearize(&self) -> Result<(), Unavailable> {
        Engine::linearize(self).await
    }

    async fn settle(&self) -> Result<(), Unavailable> {
        // Propose a no-op. Once it is applied, every earlier entry in any member's log is either
        // applied or superseded.
        let no_op = Action::VersionRaise { to: cluster_version::OLDEST, witnesses: Vec::new() };
        Engine::propose(self, keys::CLUSTER, no_op).await.map(drop)
    }

    async fn propose(&self, account: AccountId, action: BlobAction) -> Result<Reply, Unavailable> {
        Engine::propose(self, account, Action::Blob(Box::new(action))).await
    }

    async fn propose_output(
        &self,
        account: AccountId,
        producer: Producer,
        peer: String,
        put: BlobAction,
    ) -> Result<Reply, Unavailable> {
        let put = Box::new(put);
        Engine::propose(self, account, Action::Output { producer, peer, put }).await
    }
}
