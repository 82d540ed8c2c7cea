//! The Azure Blob interface (`blob-wire.md`): containers, block blobs and append blobs.
//!
//! ```text
//!   request ─► address (account, container, blob) ─► operation ─► credentials ─► handler ─► response
//!                                                                                 │  bytes: chunk store
//!                                                                                 └─ records: engine
//! ```
//!
//! This module owns no state. A write is acknowledged when its chunks are on stable storage (on two
//! coordinators, if the cluster has two) and its action is committed. An aborted request leaves
//! unreferenced chunks for garbage collection. Bodies are streamed both ways: an upload holds about
//! three chunks in memory, a download one. All uploads together hold at most [`ROOM_MIB`]; a
//! further upload waits, and has to be retried if the wait times out.
//!
//! These features return 501 `NotImplemented`: page blobs, snapshots and versions, queries,
//! statistics, customer-provided keys. Encryption scopes of writes are ignored. Tiers and service
//! properties are stored but have no effect.

mod append;
mod batch;
pub(crate) mod blobs;
pub(crate) mod blocks;
mod body;
pub(crate) mod call;
mod conditions;
mod containers;
mod copy;
mod delegation;
pub(crate) mod error;
mod labels;
mod lease;
pub mod multipart;
pub(crate) mod named;
pub(crate) mod operation;
pub(crate) mod people;
pub(crate) mod policies;
mod range;
pub mod reserved;
mod respond;
mod search;
mod service;
pub mod structured;
mod sums;
mod unusable;
pub(crate) mod xml;

use crate::data::address;
use crate::data::storage::Storage;
use crate::engine::Unavailable;
use actix_web::web::{Data, Payload, ServiceConfig, to};
use actix_web::{HttpRequest, HttpResponse};
use call::Call;
pub(crate) use call::Head;
use error::Error;
use lote_core::state::blobs::{AccessPolicy, BlobAction, Blobs, owners};
use lote_shared::turns::Turns;
use lote_types::model::{AccountId, Owner};
use operation::Operation;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Shared state of the Blob interface; cheap to clone.
#[derive(Clone)]
pub struct BlobApi {
    pub storage: Storage,
    /// The account to use when a request names no account.
    pub default_account: String,
    /// The memory budget for uploads, in MiB. An upload waits while the budget is used up.
    room: Arc<Semaphore>,
    /// Serialises the appends to each blob.
    appending: Arc<Turns<(AccountId, String, String)>>,
}

/// The total memory budget of all uploads in progress, in MiB.
const ROOM_MIB: usize = 256;

impl BlobApi {
    pub fn new(storage: Storage, default_account: &str) -> BlobApi {
        BlobApi {
            storage,
            default_account: default_account.to_owned(),
            room: Arc::new(Semaphore::new(ROOM_MIB)),
            appending: Arc::default(),
        }
    }

    /// The stored access policy of this name ([`crate::auth::blob::named_policy`]), if the
    /// container has it.
    pub async fn policy(
        &self,
        account: AccountId,
        container: Option<&str>,
        name: Option<String>,
    ) -> Result<Option<AccessPolicy>, Unavailable> {
        let (Some(container), Some(name)) = (container, name) else { return Ok(None) };

        // Catch up with the leader, so that a removed policy is invalid at every coordinator.
        self.storage.backend.linearize().await?;

        let find = |blobs: &Blobs| {
            let container = blobs.container(account, container).ok()?;
            if container.owner().is_some_and(|owner| people::policy_of(&owner) == name) {
                return Some(AccessPolicy {
                    id: name.clone(),
                    start: None,
                    expiry: None,
                    permissions: None,
                });
            }
            container.policies.iter().find(|policy| policy.id == name).cloned()
        };
        Ok(self.storage.backend.read(find).flatten())
    }

    /// Creates or replaces a blob. The caller must have checked the right to do so. The error is a
    /// message for the user.
    pub async fn put_file(
        &self,
        to: (AccountId, &str, &str),
        (payload, length): (Payload, Option<u64>),
        content_type: Option<String>,
    ) -> Result<(), String> {
        let mut body = body::Body::new(payload);
        let _hold = self.storage.chunks.hold();
        let put = blobs::put_file(self, to, (&mut body, length), content_type).await;
        if put.is_err() {
            body.drain().await;
        }
        put.map_err(in_words)
    }

    /// Stages a part of a blob, without checking rights. [`BlobApi::commit_parts`] joins the parts.
    pub async fn put_part(
        &self,
        to: (AccountId, &str, &str),
        id: String,
        (payload, length): (Payload, Option<u64>),
    ) -> Result<(), String> {
        let mut body = body::Body::new(payload);
        let _hold = self.storage.chunks.hold();
        let put = blocks::put_for(self, to, id, (&mut body, length)).await;
        if put.is_err() {
            body.drain().await;
        }
        put.map_err(in_words)
    }

    pub async fn commit_parts(
        &self,
        to: (AccountId, &str, &str),
        ids: Vec<String>,
        content_type: Option<String>,
    ) -> Result<(), String> {
        let _hold = self.storage.chunks.hold();
        blocks::commit_for(self, to, ids, content_type).await.map_err(in_words)
    }

    /// Creates an empty container for a person or for the account itself, without checking rights.
    pub async fn make_container(
        &self,
        account: AccountId,
        name: &str,
        owner: Option<&Owner>,
    ) -> Result<(), String> {
        if !address::is_container_name(name) {
            return Err(format!(
                "`{name}` is no name of a container: 3 to 63 small letters, digits and single \
                 hyphens"
            ));
        }
        if owner.is_some() {
            reserved::check_new(name, None)?;
        }

        let metadata = owners::own(Vec::new(), owner);
        let action = BlobAction::ContainerCreate { name: name.to_owned(), metadata };
        let reply = self
            .storage
            .backend
            .propose(account, action)
            .await
            .map_err(|error| error.to_string())?;
        reply.map(|_| ()).map_err(|refusal| Error::from(refusal).code.sentence().to_owned())
    }
}

fn in_words(error: Error) -> String {
    format!("{} {}", error.code.sentence(), error.detail).trim().to_owned()
}

/// Registers the Blob interface for every path of the application.
pub fn service(cfg: &mut ServiceConfig, state: BlobApi) {
    cfg.app_data(Data::new(state)).default_service(to(handle));
}

async fn handle(request: HttpRequest, payload: Payload, api: Data<BlobApi>) -> HttpResponse {
    let mut body = body::Body::new(payload);
    let common = respond::Common::of(&request);
    let result = respond_to(&request, &mut body, &api).await;
    match result {
        Ok(response) => common.finish(response),
        Err(error) => {
            // Drain the body, or a client that is still sending would see a broken connection
            // instead of the response.
            body.drain().await;
            common.refuse(&request, &error, (api.storage.clock)())
        }
    }
}

async fn respond_to(
    request: &HttpRequest,
    body: &mut body::Body,
    api: &BlobApi,
) -> Result<HttpResponse, Error> {
    let (operation, call) = Call::open(Head::of(request), api).await?;
    let is_structured = call.is_structured(operation)?;
    if is_structured && operation != Operation::GetBlob {
        body.decode();
    }

    // Protect a write's chunks, new or existing, from garbage collection until the write has
    // committed or failed.
    let _hold = (!request.method().is_safe()).then(|| api.storage.chunks.hold());
    if request.method().is_safe() {
        call.check_lease_of_read().await?;
    }

    let mut response = match operation {
        Operation::ListContainers => containers::list(&call).await,
        Operation::AccountInfo => containers::account_info(),
        Operation::CreateContainer => containers::create(&call).await,
        Operation::DeleteContainer => containers::delete(&call).await,
        Operation::ContainerProperties => containers::properties(&call).await,
        Operation::SetContainerMetadata => containers::set_metadata(&call).await,
        Operation::ListBlobs => containers::list_blobs(&call).await,
        Operation::PutBlob => blobs::put(&call, body).await,
        Operation::GetBlob => blobs::get(&call).await,
        Operation::BlobProperties => blobs::properties(&call).await,
        Operation::DeleteBlob => blobs::delete(&call).await,
        Operation::SetBlobMetadata => labels::set_metadata(&call).await,
        Operation::GetBlobTags => labels::tags(&call).await,
        Operation::SetBlobTags => labels::set_tags(&call, body).await,
        Operation::SetBlobTier => labels::set_tier(&call).await,
        Operation::SetBlobProperties => blobs::set_properties(&call).await,
        Operation::PutBlock => blocks::put(&call, body).await,
        Operation::PutBlockList => blocks::commit(&call, body).await,
        Operation::GetBlockList => blocks::list(&call).await,
        Operation::PutAppendBlob => append::create(&call, body).await,
        Operation::AppendBlock => append::append(&call, body).await,
        Operation::AppendBlockFromUrl => append::append_from_url(&call).await,
        Operation::CopyBlob | Operation::CopyBlobFromUrl => copy::copy(&call).await,
        Operation::AbortCopy => Err(error::Code::NoPendingCopyOperation.into()),
        Operation::PutBlobFromUrl => copy::put(&call).await,
        Operation::PutBlockFromUrl => blocks::put_from_url(&call).await,
        Operation::ServiceProperties => service::get(&call).await,
        Operation::SetServiceProperties => service::set(&call, body).await,
        Operation::FindBlobs => search::run(&call).await,
        Operation::GetContainerAcl => policies::get(&call).await,
        Operation::SetContainerAcl => policies::set(&call, body).await,
        Operation::Batch => batch::run(&call, body).await,
        Operation::UserDelegationKey => delegation::make(&call, body).await,
        Operation::LeaseContainer | Operation::LeaseBlob => lease::change(&call).await,
    }?;

    if is_structured {
        respond::set(response.headers_mut(), structured::HEADER, structured::VALUE);
    }
    Ok(response)
}

#[cfg(test)]
pub(crate) use tests::rig as test_rig;

#[cfg(test)]
mod tests;
