//! Operations on the account and on containers.

use super::blobs::outcome_version;
use super::error::{Code, Error};
use super::lease;
use super::request_context::BlobCall;
use super::respond::{self, BlobInfo};
use super::xml::{self, BlobListQuery, ContainerEntry};
use crate::auth::rights::Right;
use crate::chunks::container_rights;
use crate::chunks::lost_files::LossReport;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_api::file_storage::storage::INCLUDE_ONLY_INTACT;
use lote_core::state::CommandOutcome;
use lote_core::state::blobs::{BlobAction, BlobContainer, BlobListEntry, owners};
use lote_core::state::reply::RecordVersion;
use std::sync::Arc;

/// Maximum number of entries per page.
const PAGE_MAX: usize = 5_000;

pub fn account_info() -> Result<HttpResponse, Error> {
    let mut response = HttpResponse::Ok().finish();
    let headers = response.headers_mut();
    respond::set_header(headers, "x-ms-sku-name", "Standard_LRS");
    respond::set_header(headers, "x-ms-account-kind", "StorageV2");
    respond::set_header(headers, "x-ms-is-hns-enabled", "false");
    Ok(response)
}

pub async fn create(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let metadata = owners::with_owner(call.metadata()?, call.person());
    let action = BlobAction::ContainerCreate { name: call.container.clone(), metadata };
    outcome_response(StatusCode::CREATED, call.propose(action).await?)
}

pub async fn delete(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let condition = call.condition()?;
    let action = BlobAction::ContainerDelete { name: call.container.clone(), condition };
    outcome_response(StatusCode::ACCEPTED, call.propose(action).await?)
}

pub async fn set_metadata(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let name = call.container.clone();
    let mut condition = call.condition()?;
    let metadata = call.metadata()?;
    let (version, owner) = find(call, |container| container.owner()).await?;

    if owner.is_some() && condition.if_match.is_none() {
        // Require the version that was checked: the container may be recreated under the same name
        // by another owner.
        condition.if_match = Some(vec![version.etag_text()]);
    }

    let metadata = owners::with_owner(metadata, owner.as_ref());
    let action = BlobAction::ContainerMetadata { name, condition, metadata };
    outcome_response(StatusCode::OK, call.propose(action).await?)
}

pub fn outcome_response(
    status: StatusCode,
    outcome: CommandOutcome,
) -> Result<HttpResponse, Error> {
    Ok(respond::changed_response(status, outcome_version(&outcome)))
}

/// Returns the container's version and the result of calling `reader` on the container.
pub async fn find<T>(
    call: &BlobCall<'_>,
    reader: impl FnOnce(&BlobContainer) -> T,
) -> Result<(RecordVersion, T), Error> {
    call.api.storage.backend.linearize().await?;
    let result = call.api.storage.backend.read(|blobs| {
        let container = blobs.container(call.account.id, &call.container)?;
        Ok::<_, Error>((container.version, reader(container)))
    });
    result.unwrap_or_else(|| Err(Code::InternalError.into()))
}

pub async fn properties(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let (version, (metadata, lease)) =
        find(call, |container| (owners::user_metadata(&container.metadata), container.lease))
            .await?;

    let mut response = HttpResponse::Ok().finish();
    let headers = response.headers_mut();
    respond::set_version_headers(headers, version);
    respond::set_metadata_headers(headers, &metadata);

    let fixed_headers = [
        ("x-ms-has-immutability-policy", "false"),
        ("x-ms-has-legal-hold", "false"),
        ("x-ms-immutable-storage-with-versioning-enabled", "false"),
        ("x-ms-default-encryption-scope", "$account-encryption-key"),
        ("x-ms-deny-encryption-scope-override", "false"),
    ];
    fixed_headers.into_iter().for_each(|(name, value)| respond::set_header(headers, name, value));
    lease::headers(headers, lease.as_ref());
    Ok(response)
}

pub async fn list(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let query = list_query(call)?;
    let (prefix, marker, max) = page_parameters(&query)?;

    call.api.storage.backend.linearize().await?;
    let result = call.api.storage.backend.read(|blobs| {
        let page = blobs.list_containers(call.account.id, prefix, &marker, max);
        let entry = |container: &&BlobContainer| ContainerEntry {
            name: container.name.to_string(),
            version: container.version,
            metadata: owners::user_metadata(&container.metadata),
            lease: container.lease,
        };
        let is_visible = |container: &&&BlobContainer| {
            call.person()
                .is_none_or(|person| container_rights::allows(container, Right::Read, person))
        };
        (page.items.iter().filter(is_visible).map(entry).collect::<Vec<_>>(), page.next)
    });

    let (entries, next) = result.ok_or(Code::InternalError)?;
    let next = next.map(|name| URL_SAFE_NO_PAD.encode(name)).unwrap_or_default();
    Ok(xml_response(xml::containers(&call.account_url(), &query, &entries, &next)))
}

pub async fn list_blobs(call: &BlobCall<'_>) -> Result<HttpResponse, Error> {
    let query = list_query(call)?;
    let (prefix, marker, max) = page_parameters(&query)?;
    // Clients also send `startFrom` with the marker of a later page, so take the later position.
    let marker = marker.max(call.query_text("startFrom").unwrap_or_default());
    let omitted = losses_to_omit(call);

    call.api.storage.backend.linearize().await?;
    let result = call.api.storage.backend.read(|blobs| {
        let delimiter = query.delimiter.as_deref();
        let page =
            blobs.list_blobs(call.account.id, &call.container, prefix, delimiter, &marker, max)?;
        let entry = |item: &BlobListEntry| match item {
            BlobListEntry::Blob(name, blob) => {
                ((*name).to_owned(), Some(BlobInfo::from_blob(blob)))
            }
            BlobListEntry::Prefix(name) => ((*name).to_owned(), None),
        };
        let listed = page.items.iter().filter(|item| match item {
            BlobListEntry::Blob(_, blob) => omitted.is_blob_intact(blob),
            BlobListEntry::Prefix(_) => true,
        });
        Ok::<_, Error>((listed.map(entry).collect::<Vec<_>>(), page.next))
    });

    let (entries, next) = result.unwrap_or_else(|| Err(Code::InternalError.into()))?;
    let next = next.map(|name| URL_SAFE_NO_PAD.encode(name)).unwrap_or_default();
    Ok(xml_response(xml::blobs(&call.account_url(), &call.container, &query, &entries, &next)))
}

/// The lost content that a listing leaves out: none, unless the client asks for that.
pub(super) fn losses_to_omit(call: &BlobCall) -> Arc<LossReport> {
    if call.query("include") == Some(INCLUDE_ONLY_INTACT) {
        call.api.storage.losses.get()
    } else {
        Arc::default()
    }
}

pub fn list_query(call: &BlobCall) -> Result<BlobListQuery, Error> {
    let max_results = match call.query("maxresults").filter(|text| !text.is_empty()) {
        None => None,
        Some(text) => match text.parse::<usize>() {
            Ok(0) => return Err(Code::OutOfRangeQueryParameterValue.into()),
            Ok(max) => Some(max),
            Err(_) => {
                return Err(Error::new(Code::InvalidQueryParameterValue)
                    .because("The parameter maxresults is not a number."));
            }
        },
    };

    let include = call.query("include").unwrap_or_default();
    let include: Vec<String> =
        include.split(',').map(|value| value.trim().to_ascii_lowercase()).collect();
    if include.iter().any(|value| value == "uncommittedblobs") {
        return Err(Error::not_implemented("listing uncommitted blobs"));
    }

    // Refuse this option: clients use it to detect whether the account has a hierarchical
    // namespace.
    if include.iter().any(|value| value == "permissions") {
        let reason = "The parameter include=permissions is supported only for accounts with a \
                      hierarchical namespace.";
        return Err(Error::new(Code::InvalidQueryParameterValue).because(reason));
    }

    // Other `include` values (snapshots, versions …) add nothing, because no blob has such data.
    let includes = |value: &str| include.iter().any(|included| included == value);
    Ok(BlobListQuery {
        prefix: call.query_text("prefix"),
        marker: call.query("marker").filter(|marker| !marker.is_empty()).map(str::to_owned),
        delimiter: call.query_text("delimiter"),
        max_results,
        with_metadata: includes("metadata"),
        with_copy: includes("copy"),
        // If the caller may not see tags, omit them instead of refusing: releases without tags
        // accepted such a request.
        with_tags: includes("tags") && call.may_see_tags(),
    })
}

/// Returns the prefix, the name to start at, and the page size.
pub fn page_parameters(query: &BlobListQuery) -> Result<(&str, String, usize), Error> {
    let start = match &query.marker {
        None => String::new(),
        Some(marker) => URL_SAFE_NO_PAD
            .decode(marker)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .ok_or_else(|| {
                Error::new(Code::InvalidQueryParameterValue)
                    .because("The marker was not issued by this server.")
            })?,
    };

    let max = query.max_results.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    Ok((query.prefix.as_deref().unwrap_or_default(), start, max))
}

pub fn xml_response(body: Vec<u8>) -> HttpResponse {
    HttpResponse::Ok().content_type("application/xml").body(body)
}
