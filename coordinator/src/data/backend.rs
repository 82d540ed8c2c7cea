//! What the interface needs of the replicated state. A trait, so that the interface can be tested without a cluster.

use crate::auth::bearer::{self, Bearer};
use crate::engine::{Engine, Unavailable};
use crate::state::ClusterVersion;
use crate::state::access::Rights;
use crate::state::blobs::{BlobAction, Blobs};
use crate::state::{Action, Reply, keys, version};
use async_trait::async_trait;
use lote_shared::model::{AccountId, Producer, Timestamp};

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

    fn version(&self) -> ClusterVersion;

    /// Whose bearer token this is, if it is good.
    fn bearer(&self, token: &str, now: Timestamp) -> Option<Bearer>;

    /// What the access token of this number is good for.
    fn access(&self, account: AccountId, number: u64, now: Timestamp) -> Option<Rights>;

    /// Looks at the records. Keep it short: applying waits meanwhile.
    fn look(&self, look: &mut dyn FnMut(&Blobs));

    /// Waits until reads see every write acknowledged before this call.
    async fn linearize(&self) -> Result<(), Unavailable>;

    /// As [`Backend::linearize`], also for writes that are in a log and were not acknowledged: what is not applied when this
    /// returns never will be.
    async fn settle(&self) -> Result<(), Unavailable>;

    /// Has an action made durable and applied.
    async fn propose(&self, account: AccountId, action: BlobAction) -> Result<Reply, Unavailable>;

    /// As [`Backend::propose`] for what an attempt on the host `peer` wrote; refused as `Fenced` if that was given up.
    async fn propose_output(
        &self,
        account: AccountId,
        producer: Producer,
        peer: String,
        put: BlobAction,
    ) -> Result<Reply, Unavailable>;
}

impl dyn Backend {
    /// As [`Backend::look`], with a result.
    pub fn read<T>(&self, look: impl FnOnce(&Blobs) -> T) -> Option<T> {
        let mut look = Some(look);
        let mut found = None;
        self.look(&mut |blobs| found = look.take().map(|look| look(blobs)));
        found
    }
}

/// The engine as it is.
#[async_trait]
impl Backend for Engine {
    fn account(&self, name: &str) -> Option<AccountAccess> {
        Engine::read(self, |cluster| {
            let (id, record) = cluster.account_by_name(name)?;
            Some(AccountAccess { id, name: record.name.clone(), keys: record.keys.clone() })
        })
    }

    fn version(&self) -> ClusterVersion {
        Engine::version(self)
    }

    fn account_name(&self, id: AccountId) -> Option<String> {
        Engine::read(self, |cluster| cluster.account(id).map(|record| record.name.clone()))
    }

    fn bearer(&self, token: &str, now: Timestamp) -> Option<Bearer> {
        Engine::read(self, |cluster| Bearer::check(token, cluster, now))
    }

    fn access(&self, account: AccountId, number: u64, now: Timestamp) -> Option<Rights> {
        Engine::read(self, |cluster| bearer::rights_of(cluster, account, number, now))
    }

    fn look(&self, look: &mut dyn FnMut(&Blobs)) {
        Engine::read(self, |cluster| look(cluster.blobs()));
    }

    async fn linearize(&self) -> Result<(), Unavailable> {
        Engine::linearize(self).await
    }

    async fn settle(&self) -> Result<(), Unavailable> {
        // An entry that changes nothing. Whatever any log has before it is applied when it is, or has given way to it.
        let nothing = Action::VersionRaise { to: version::OLDEST, witnesses: Vec::new() };
        Engine::propose(self, keys::CLUSTER, nothing).await.map(drop)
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
