//! The Azure Blob interface (`blob-wire.md`): containers, block blobs and append blobs.
//!
//! ```text
//! request ─► target ─► operation ─► credentials ─► handler ─► response
//!            (account, container, blob)              ├─ bytes: chunk store
//!                                                    └─ records: engine
//! ```
//!
//! This module owns no state. A write is acknowledged when its chunks are on stable storage (on two
//! coordinators, if the cluster has two) and its action is committed. An aborted request leaves
//! unreferenced chunks for garbage collection. Bodies are streamed both ways: an upload holds about
//! three chunks in memory, a download one. All uploads together hold at most [`UPLOAD_MEMORY_MIB`];
//! a further upload waits, and has to be retried if the wait times out.
//!
//! These features return 501 `NotImplemented`: page blobs, snapshots and versions, queries,
//! statistics, customer-provided keys. Encryption scopes are refused too. Tiers and service
//! properties are stored but have no effect.

mod append;
mod blob_batch;
pub(crate) mod blobs;
pub(crate) mod blocks;
mod body;
mod checksums;
mod containers;
mod copy;
mod delegation_key;
pub(crate) mod error;
mod lease;
pub mod multipart;
pub(crate) mod operation;
pub(crate) mod owned_containers;
pub(crate) mod policies;
mod range;
pub(crate) mod request_context;
pub mod reserved_containers;
pub(crate) mod resolve_target;
mod respond;
mod search;
mod service_properties;
pub mod structured_body;
mod tag_expression;
pub(crate) mod tier_and_tags;
mod unsupported_headers;
pub(crate) mod xml;

use crate::auth::own_clock::{OwnClock, WRONG_CLOCK_REASON};
use crate::chunks::blob_address;
use crate::chunks::storage::FileStorage;
use crate::engine::Unavailable;
use actix_web::web::{Data, Payload, ServiceConfig, to};
use actix_web::{HttpRequest, HttpResponse};
use error::{Code, Error};
use lote_core::state::blobs::{AccessPolicy, BlobAction, BlobCatalog, owners};
use lote_shared::keyed_lock::KeyedLock;
use lote_types::model::{AccountId, Owner};
use operation::BlobOperation;
use request_context::BlobCall;
pub(crate) use request_context::BlobRequestHead;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Shared state of the Blob interface; cheap to clone.
#[derive(Clone)]
pub struct BlobApi {
    pub storage: FileStorage,
    /// The account to use when a request names no account.
    pub default_account: String,
    pub own_clock: OwnClock,
    /// The memory budget for uploads, in MiB. An upload waits while the budget is used up.
    upload_memory: Arc<Semaphore>,
    /// Serialises the appends to each blob.
    append_locks: Arc<KeyedLock<(AccountId, String, String)>>,
}

/// The total memory budget of all uploads in progress, in MiB.
const UPLOAD_MEMORY_MIB: usize = 256;

/// The blob that is being written.
#[derive(Clone, Copy)]
pub(crate) struct BlobTarget<'a> {
    account: AccountId,
    container: &'a str,
    blob: &'a str,
}

impl BlobApi {
    pub fn new(storage: FileStorage, default_account: &str) -> BlobApi {
        BlobApi {
            storage,
            default_account: default_account.to_owned(),
            own_clock: OwnClock::default(),
            upload_memory: Arc::new(Semaphore::new(UPLOAD_MEMORY_MIB)),
            append_locks: Arc::default(),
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
        let Some(container) = container else { return Ok(None) };
        let Some(name) = name else { return Ok(None) };

        // Catch up with the leader, so that a removed policy is invalid at every coordinator.
        self.storage.backend.linearize().await?;

        let find = |blobs: &BlobCatalog| {
            let container = blobs.container(account, container).ok()?;
            if container
                .owner()
                .is_some_and(|owner| owned_containers::owner_policy_name(&owner) == name)
            {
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
        (account, container, blob): (AccountId, &str, &str),
        (payload, length): (Payload, Option<u64>),
        content_type: Option<String>,
    ) -> Result<(), String> {
        let mut body = body::BodyStream::new(payload);
        let _hold = self.storage.chunks.hold();
        let target = BlobTarget { account, container, blob };
        let result = blobs::put_file(self, target, &mut body, length, content_type).await;
        if result.is_err() {
            body.drain().await;
        }
        result.map_err(error_message)
    }

    /// Stages a part of a blob, without checking rights. [`BlobApi::commit_parts`] joins the parts.
    pub async fn put_part(
        &self,
        (account, container, blob): (AccountId, &str, &str),
        id: String,
        (payload, length): (Payload, Option<u64>),
    ) -> Result<(), String> {
        let mut body = body::BodyStream::new(payload);
        let _hold = self.storage.chunks.hold();
        let target = BlobTarget { account, container, blob };
        let result = blocks::put_part(self, target, id, &mut body, length).await;
        if result.is_err() {
            body.drain().await;
        }
        result.map_err(error_message)
    }

    pub async fn commit_parts(
        &self,
        (account, container, blob): (AccountId, &str, &str),
        ids: Vec<String>,
        content_type: Option<String>,
    ) -> Result<(), String> {
        let _hold = self.storage.chunks.hold();
        let target = BlobTarget { account, container, blob };
        blocks::commit_parts(self, target, ids, content_type).await.map_err(error_message)
    }

    /// Creates an empty container for a person or for the account itself, without checking rights.
    pub async fn make_container(
        &self,
        account: AccountId,
        name: &str,
        owner: Option<&Owner>,
    ) -> Result<(), String> {
        if !blob_address::is_container_name(name) {
            return Err(format!(
                "`{name}` is not a valid container name: use 3 to 63 lowercase letters, digits and \
                 single hyphens"
            ));
        }
        if owner.is_some() {
            reserved_containers::check_new(name, None)?;
        }

        let metadata = owners::with_owner(Vec::new(), owner);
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

fn error_message(error: Error) -> String {
    format!("{} {}", error.code.sentence(), super::as_sentence(&error.detail)).trim().to_owned()
}

/// Registers the Blob interface for every path of the application.
pub fn service(cfg: &mut ServiceConfig, state: BlobApi) {
    cfg.app_data(Data::new(state)).default_service(to(handle));
}

async fn handle(request: HttpRequest, payload: Payload, api: Data<BlobApi>) -> HttpResponse {
    let mut body = body::BodyStream::new(payload);
    let common_headers = respond::CommonHeaders::for_request(&request);
    let result = dispatch(&request, &mut body, &api).await.map_err(|error| match error.code {
        Code::AuthenticationFailed if api.own_clock.is_wrong() => {
            Error::new(Code::ServerBusy).because(WRONG_CLOCK_REASON)
        }
        _ => error,
    });

    match result {
        Ok(response) => common_headers.finish(response),
        Err(error) => {
            // Drain the body, or a client that is still sending would see a broken connection
            // instead of the response.
            body.drain().await;
            common_headers.refuse(&request, &error, (api.storage.clock)())
        }
    }
}

async fn dispatch(
    request: &HttpRequest,
    body: &mut body::BodyStream,
    api: &BlobApi,
) -> Result<HttpResponse, Error> {
    let (operation, call) = BlobCall::open(BlobRequestHead::from_request(request), api).await?;
    let is_structured = call.is_structured(operation)?;
    if is_structured && operation != BlobOperation::GetBlob {
        body.enable_decoding();
    }

    // Protect a write's chunks, new or existing, from garbage collection until the write has
    // committed or failed.
    let _hold = (!request.method().is_safe()).then(|| api.storage.chunks.hold());
    if request.method().is_safe() {
        call.check_read_lease().await?;
    }

    let mut response = match operation {
        BlobOperation::ListContainers => containers::list(&call).await,
        BlobOperation::AccountInfo => containers::account_info(),
        BlobOperation::CreateContainer => containers::create(&call).await,
        BlobOperation::DeleteContainer => containers::delete(&call).await,
        BlobOperation::ContainerProperties => containers::properties(&call).await,
        BlobOperation::SetContainerMetadata => containers::set_metadata(&call).await,
        BlobOperation::ListBlobs => containers::list_blobs(&call).await,
        BlobOperation::PutBlob => blobs::put(&call, body).await,
        BlobOperation::GetBlob => blobs::get(&call).await,
        BlobOperation::BlobProperties => blobs::properties(&call).await,
        BlobOperation::DeleteBlob => blobs::delete(&call).await,
        BlobOperation::SetBlobMetadata => tier_and_tags::set_metadata(&call).await,
        BlobOperation::GetBlobTags => tier_and_tags::tags(&call).await,
        BlobOperation::SetBlobTags => tier_and_tags::set_tags(&call, body).await,
        BlobOperation::SetBlobTier => tier_and_tags::set_tier(&call).await,
        BlobOperation::SetBlobProperties => blobs::set_properties(&call).await,
        BlobOperation::PutBlock => blocks::put(&call, body).await,
        BlobOperation::PutBlockList => blocks::commit(&call, body).await,
        BlobOperation::GetBlockList => blocks::list(&call).await,
        BlobOperation::PutAppendBlob => append::create(&call, body).await,
        BlobOperation::AppendBlock => append::append(&call, body).await,
        BlobOperation::AppendBlockFromUrl => append::append_from_url(&call).await,
        BlobOperation::CopyBlob | BlobOperation::CopyBlobFromUrl => copy::copy(&call).await,
        BlobOperation::AbortCopy => Err(error::Code::NoPendingCopyOperation.into()),
        BlobOperation::PutBlobFromUrl => copy::put(&call).await,
        BlobOperation::PutBlockFromUrl => blocks::put_from_url(&call).await,
        BlobOperation::ServiceProperties => service_properties::get(&call).await,
        BlobOperation::SetServiceProperties => service_properties::set(&call, body).await,
        BlobOperation::FindBlobs => search::run(&call).await,
        BlobOperation::GetContainerAcl => policies::get(&call).await,
        BlobOperation::SetContainerAcl => policies::set(&call, body).await,
        BlobOperation::Batch => blob_batch::run(&call, body).await,
        BlobOperation::UserDelegationKey => delegation_key::create(&call, body).await,
        BlobOperation::LeaseContainer | BlobOperation::LeaseBlob => lease::change(&call).await,
    }?;

    if is_structured {
        respond::set_header(
            response.headers_mut(),
            structured_body::HEADER,
            structured_body::VALUE,
        );
    }
    Ok(response)
}

#[cfg(test)]
pub(crate) mod tests;
