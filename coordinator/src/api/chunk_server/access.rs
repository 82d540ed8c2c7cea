//! Authorizes a URL of Lote's own storage that did not arrive over HTTP.

use crate::api::blob::operation::BlobOperation;
use crate::api::blob::resolve_target::{ResolvedTarget, TargetError};
use crate::api::blob::{BlobApi, BlobRequestHead};
use crate::auth::blob::{AccessVerdict, Denied};
use crate::chunks::blob_address::{self, UrlParts};
use crate::chunks::identity_url::REFUSED_PARAMETER;
use actix_web::http::header::HeaderMap;
use lote_shared::protocol_io::data::Error;
use lote_types::model::AccountId;
use std::net::IpAddr;

/// The container or blob that an authorized URL names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorizedTarget {
    pub account: AccountId,
    pub container: String,
    /// The blob's name; empty if the URL names a container.
    pub blob: String,
    /// Whether the write is allowed only if the blob is new.
    pub only_if_new: bool,
}

/// Checks the signature in the URL's query for one operation. `peer` is where the caller connects
/// from, for signatures that are bound to addresses. The connection between members is encrypted
/// and counts as https.
pub(crate) async fn authorize(
    api: &BlobApi,
    url: &str,
    operation: BlobOperation,
    peer: Option<IpAddr>,
) -> Result<AuthorizedTarget, Error> {
    let parts = blob_address::split(url).ok_or(Error::NotOurs)?;
    let query = parts.query;
    let target = resolve(api, parts, peer).await?;
    let level = target.level();
    let ResolvedTarget { account, container, blob, access, .. } = target;

    let denied = |denied: Denied| Error::Denied(denied.to_string());
    if query.split('&').any(|parameter| parameter == REFUSED_PARAMETER) {
        return Err(denied(Denied::Container(container.unwrap_or_default())));
    }

    let access = access.map_err(denied)?;
    let needs = operation.required_permissions(level);
    let verdict = access.check(needs).map_err(denied)?;
    if level != needs.level
        || container.as_deref().is_some_and(|name| !blob_address::is_container_name(name))
        || blob.as_deref().is_some_and(|name| !blob_address::is_blob_name(name))
    {
        return Err(Error::Invalid(
            "the URL does not refer to a container or blob that is valid for this operation".into(),
        ));
    }

    Ok(AuthorizedTarget {
        account: account.id,
        container: container.unwrap_or_default(),
        blob: blob.unwrap_or_default(),
        only_if_new: verdict == AccessVerdict::OnlyIfNew,
    })
}

/// Returns the account, the container and the blob that a URL names, without checking any right.
pub(super) async fn locate_blob(
    api: &BlobApi,
    url: &str,
) -> Result<(AccountId, String, String), Error> {
    let parts = blob_address::split(url).ok_or(Error::NotOurs)?;
    let ResolvedTarget { account, container, blob, .. } = resolve(api, parts, None).await?;
    let (container, blob) = container.zip(blob).ok_or(Error::BlobNotFound)?;
    Ok((account.id, container, blob))
}

async fn resolve(
    api: &BlobApi,
    UrlParts { host, path, query, .. }: UrlParts<'_>,
    peer: Option<IpAddr>,
) -> Result<ResolvedTarget, Error> {
    let headers = HeaderMap::new();
    let head = BlobRequestHead {
        method: "GET",
        path,
        query,
        headers: &headers,
        host: Some(host),
        secure: true,
        peer,
    };

    ResolvedTarget::resolve(head, api).await.map_err(|error| match error {
        TargetError::NotText => Error::Invalid(error.to_string()),
        TargetError::NoAccount(_) => Error::NotOurs,
        TargetError::Unavailable(unavailable) => Error::Busy(unavailable.to_string()),
    })
}
