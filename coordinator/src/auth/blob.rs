//! Authorization of blob requests: SharedKey and shared access signatures (`blob-wire.md` §3–§6).
//! All functions are pure: keys, time and addresses are arguments.
//!
//! [`authorise`] derives a [`BlobAccess`] from the `Authorization` header or from the query;
//! [`BlobAccess::check`] then decides whether that access covers an operation. A signature's
//! permissions are decided without reading the state, with one exception: `c` allows only new
//! blobs, which the state machine checks when it applies the write ([`AccessVerdict::OnlyIfNew`]).

pub mod delegation;
pub mod sas;
pub mod shared_key;

use super::bearer::Bearer;
use super::{DateError, check_date, query_pairs};
use crate::api::blob::reserved_containers;
use actix_web::http::header::HeaderMap;
use lote_core::state::accounts::access_tokens::Rights;
use lote_core::state::blobs::AccessPolicy;
use lote_types::model::{AccountId, Timestamp};
use std::net::IpAddr;

/// The parts of a request that authorization needs, as received.
#[derive(Debug, Clone, Copy)]
pub struct BlobSignedRequest<'a> {
    pub method: &'a str,
    /// Raw path, percent-encoding untouched.
    pub path: &'a str,
    /// Raw query, without `?`.
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    /// The account's name, percent-decoded.
    pub account: &'a str,
    /// The container's name, percent-decoded.
    pub container: Option<&'a str>,
    /// The blob's name, percent-decoded.
    pub blob: Option<&'a str>,
    pub secure: bool,
    pub peer: Option<IpAddr>,
}

/// Why a request is refused. The status is 403 unless noted otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// `AuthenticationFailed`.
    #[error("{0}")]
    Failed(String),
    /// `NoAuthenticationInformation` (401): neither a header nor a signature.
    #[error("the request has neither an Authorization header nor a shared access signature")]
    Missing,
    /// `AuthorizationPermissionMismatch`.
    #[error("the signature does not allow this operation")]
    Permission,
    /// `AuthorizationPermissionMismatch`: a task may not use this container.
    #[error(
        "this job's tasks may not use the container `{0}`; they may use only the containers that \
         are listed in the pool's `lote-containers` metadata (set with `lote pool create \
         --containers`). Without such a list, the identity of a new pool opens the containers \
         that belong neither to a user nor to Lote, but not for the jobs of signed-in users"
    )]
    Container(String),
    /// `AuthorizationPermissionMismatch`: the container belongs to another person, or its name is
    /// reserved.
    #[error("{0}")]
    Others(String),
    /// `AuthorizationFailure`.
    #[error("this operation needs the account key or an account-level shared access signature")]
    AccountOnly,
    /// `AuthorizationResourceTypeMismatch`.
    #[error("the signature does not cover this kind of resource")]
    ResourceType,
    /// `AuthorizationServiceMismatch`.
    #[error("the signature does not cover the blob service")]
    Service,
    /// `AuthorizationProtocolMismatch`.
    #[error("the signature allows https only")]
    Protocol,
    /// `AuthorizationSourceIPMismatch`.
    #[error("the signature does not allow this source address")]
    SourceAddress,
}

/// The kind of resource that an operation works on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Service,
    Container,
    Blob,
}

/// The permissions that an operation requires of a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredPermissions {
    pub level: Level,
    /// The signature needs any one of these permission letters. If the string is empty, no letter
    /// grants access.
    pub letters: &'static str,
    /// Whether the create permission (`c`) is also enough, provided that the blob does not exist
    /// yet.
    pub create_if_new: bool,
    /// Whether only the account's key or an account SAS is accepted.
    pub account_only: bool,
}

/// The access that an authenticated request has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlobAccess {
    /// Signed with an account key: full access.
    Owner,
    /// Sent by a person: full access to the container that the request names.
    Container,
    Signature(sas::SasGrant),
}

/// Whether an operation is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessVerdict {
    Allowed,
    /// Only if the blob does not exist when the write is applied.
    OnlyIfNew,
}

impl BlobAccess {
    /// Returns the access of an account SAS with these permissions and resource types.
    pub fn limited(permissions: &str, resource_types: &str) -> BlobAccess {
        let scope = sas::Scope::Account { resource_types: resource_types.to_owned() };
        let permissions = permissions.to_owned();
        BlobAccess::Signature(sas::SasGrant { permissions, scope, overrides: Default::default() })
    }

    /// Returns the access of a task to a container that it may change.
    pub(crate) fn for_writing_task() -> BlobAccess {
        BlobAccess::limited("racwdlf", "co")
    }

    pub fn check(&self, required: RequiredPermissions) -> Result<AccessVerdict, Denied> {
        match self {
            BlobAccess::Owner | BlobAccess::Container => Ok(AccessVerdict::Allowed),
            BlobAccess::Signature(grant) => grant.check(required),
        }
    }

    /// Whether the caller may see blob tags. Both the permission to read tags (`t`) and the
    /// permission to search by tags (`f`) reveal them.
    pub(crate) fn sees_tags(&self) -> bool {
        match self {
            BlobAccess::Owner | BlobAccess::Container => true,
            BlobAccess::Signature(grant) => grant.permissions.contains(['t', 'f']),
        }
    }

    /// `rsc*` overrides of response headers.
    pub fn overrides(&self) -> Option<&sas::Overrides> {
        match self {
            BlobAccess::Owner | BlobAccess::Container => None,
            BlobAccess::Signature(grant) => Some(&grant.overrides),
        }
    }
}

/// The account that the `Authorization` header names.
pub(crate) fn claimed_account(headers: &HeaderMap) -> Option<&str> {
    let (_, rest) = headers.get("authorization")?.to_str().ok()?.split_once(' ')?;
    let (account, _) = rest.trim().split_once(':')?;
    Some(account)
}

/// The bearer token of a request, if it carries one.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get("authorization")?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Whether these rights exclude a container although they cover its account. Lote fills its own
/// containers without the user asking, so a token for a dashboard must not read them.
pub fn is_closed_to(rights: &Rights, container: &str) -> bool {
    *rights == Rights::Read && reserved_containers::may_hold_secrets(container)
}

/// Returns the access that a token's holder has to the container. `bearer` is `None` if the token
/// is invalid.
pub(crate) fn bearer_access(
    bearer: Option<&Bearer>,
    account: AccountId,
    container: Option<&str>,
) -> Result<BlobAccess, Denied> {
    let Some(bearer) = bearer.filter(|bearer| bearer.account == account) else {
        let reason = "the bearer token does not belong to this account, has expired or was revoked";
        return Err(Denied::Failed(reason.to_owned()));
    };

    let grant = |permissions, resource_types| Ok(BlobAccess::limited(permissions, resource_types));
    match &bearer.rights {
        Rights::All => Ok(BlobAccess::Owner),
        Rights::Person(_) => Err(Denied::AccountOnly),
        rights if container.is_some_and(|name| is_closed_to(rights, name)) => Err(Denied::Others(
            "A read-only token cannot read Lote's own containers, which may hold users' secrets. \
             Use a token with full access."
                .to_owned(),
        )),
        Rights::Read => grant("rlf", "sco"),
        Rights::Job(_) => {
            let Some(container) = container else {
                let reason = "A task's token works only inside containers. It cannot list or \
                              search all containers, or get a user delegation key.";
                return Err(Denied::Others(reason.to_owned()));
            };
            match bearer.containers.iter().find(|allowed| allowed.name == container) {
                None => Err(Denied::Container(container.to_owned())),
                Some(allowed) if allowed.read_only => grant("rlf", "co"),
                Some(_) => Ok(BlobAccess::for_writing_task()),
            }
        }
    }
}

/// Returns the number of the access token behind a URL's user delegation key. `None`: the request
/// uses no delegation key.
pub(crate) fn delegating_token(request: &BlobSignedRequest) -> Option<Result<u64, Denied>> {
    if request.headers.contains_key("authorization") {
        return None;
    }
    sas::delegating_token(&query_pairs_literal(request.query))
}

/// Returns the name of the stored access policy that the request's signature refers to. Verifies
/// the signature against `keys` first, so that unauthenticated callers cannot trigger a policy
/// lookup.
pub(crate) fn named_policy(
    request: &BlobSignedRequest,
    keys: &[Vec<u8>],
) -> Result<Option<String>, Denied> {
    let query = query_pairs_literal(request.query);
    let value =
        |name: &str| query.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str());
    let is_signed = !request.headers.contains_key("authorization") && value("sig").is_some();
    match value("si").filter(|name| is_signed && !name.is_empty()) {
        Some(name) => sas::check_signature(request, &query, keys).map(|_| Some(name.to_owned())),
        None => Ok(None),
    }
}

/// Whether one of `keys` made the query's signature, even if it has expired; `None` if the query
/// has no signature.
pub(crate) fn is_signed_with(request: &BlobSignedRequest, keys: &[Vec<u8>]) -> Option<bool> {
    let query = query_pairs_literal(request.query);
    let has_signature = query.iter().any(|(name, _)| name == "sig");
    has_signature.then(|| sas::check_signature(request, &query, keys).is_ok())
}

/// Checks a request's credentials against the account's keys; any of the keys is accepted. `policy`
/// is the [`named_policy`], if the container has that policy.
pub fn authorise(
    request: &BlobSignedRequest,
    keys: &[Vec<u8>],
    policy: Option<&AccessPolicy>,
    now: Timestamp,
) -> Result<BlobAccess, Denied> {
    if request.headers.contains_key("authorization") {
        let date = header(request.headers, "x-ms-date").or_else(|| header(request.headers, "date"));
        check_date(date, now).map_err(|error| match error {
            DateError::Missing => {
                Denied::Failed("the request has neither x-ms-date nor Date".to_owned())
            }
            other => Denied::Failed(other.to_string()),
        })?;
        shared_key::verify(request, keys)?;
        return Ok(BlobAccess::Owner);
    }

    let query = query_pairs_literal(request.query);
    if query.iter().any(|(name, _)| name == "sig") {
        return sas::verify(request, &query, keys, policy, now).map(BlobAccess::Signature);
    }
    Err(Denied::Missing)
}

pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Percent-decodes the query's names and values, but keeps `+`, which is a base64 character in
/// signatures and block ids.
pub fn query_pairs_literal(query: &str) -> Vec<(String, String)> {
    if query.contains('+') { query_pairs(&query.replace('+', "%2B")) } else { query_pairs(query) }
}

#[cfg(test)]
mod tests;
