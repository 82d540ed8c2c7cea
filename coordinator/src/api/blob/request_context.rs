//! [`BlobCall`]: a parsed and authorized request.

use super::error::{Code, Error};
use super::operation::{BlobOperation, RequestShape};
use super::resolve_target::ResolvedTarget;
use super::tag_expression::TagExpression;
use super::tier_and_tags::TierAndTags;
use super::{BlobApi, respond, structured_body, unsupported_headers, xml};
use crate::api::is_secure;
use crate::audit;
use crate::auth::blob::sas::Overrides;
use crate::auth::blob::{self as auth, AccessVerdict, BlobAccess};
use crate::auth::query_pairs;
use crate::auth::rights::Right;
use crate::chunks::state_backend::AccountAccess;
use crate::chunks::{blob_address, container_rights};
use actix_web::HttpRequest;
use actix_web::http::header::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::state::accounts::audit::AuditActor;
use lote_core::state::blobs::{BlobAction, Headers, Metadata};
use lote_core::state::reply::RecordVersion;
use lote_core::state::{CommandOutcome, Precondition, Refusal, RefusalCode, Reply};
use lote_types::model::{Owner, Timestamp};
use std::net::IpAddr;

/// Maximum total length of metadata names and values.
pub const METADATA_MAX: usize = 8 * 1024;
/// Maximum length of a header that is stored with a blob.
pub const HEADER_MAX: usize = 1024;

/// The request line and headers of a request, or of one part of a batch.
#[derive(Clone, Copy)]
pub struct BlobRequestHead<'a> {
    pub method: &'a str,
    /// Raw path, percent-encoding untouched.
    pub path: &'a str,
    /// Raw query, without `?`.
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    pub host: Option<&'a str>,
    pub secure: bool,
    pub peer: Option<IpAddr>,
}

impl<'a> BlobRequestHead<'a> {
    pub fn from_request(request: &'a HttpRequest) -> BlobRequestHead<'a> {
        BlobRequestHead {
            method: request.method().as_str(),
            path: request.uri().path(),
            query: request.query_string(),
            headers: request.headers(),
            host: header_text(request.headers(), "host").or(request.uri().host()),
            secure: is_secure(request),
            peer: request.peer_addr().map(|address| address.ip()),
        }
    }
}

/// Listings use the names of metadata as XML elements, so only identifiers are allowed.
pub(super) fn is_metadata_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

pub struct BlobCall<'a> {
    pub api: &'a BlobApi,
    pub head: BlobRequestHead<'a>,
    pub account: AccountAccess,
    /// The container's name; empty if the request addresses the service itself.
    pub container: String,
    /// The blob's name; empty if the request addresses a container or the service.
    pub blob: String,
    verdict: AccessVerdict,
    access: BlobAccess,
    /// The number of the caller's access token; 0 without a token.
    pub token: u64,
    /// The caller's identity in the audit log.
    pub agent: AuditActor,
    person: Option<Owner>,
    query: Vec<(String, String)>,
    /// The blob's ETag at the time when its tags met the request's tag condition.
    tags_etag: Option<String>,
}

impl<'a> BlobCall<'a> {
    /// Identifies the requested operation and authorizes the caller.
    pub async fn open(
        head: BlobRequestHead<'a>,
        api: &'a BlobApi,
    ) -> Result<(BlobOperation, BlobCall<'a>), Error> {
        let headers = head.headers;
        let target = ResolvedTarget::resolve(head, api).await?;
        let level = target.level();
        let ResolvedTarget { account, container, blob, access, token, agent, person } = target;
        let access = access?;

        let query = auth::query_pairs_literal(head.query);
        let find = |name: &str| query.iter().find(|(key, _)| key == name).map(|(_, v)| v.as_str());
        let operation = BlobOperation::from_shape(RequestShape {
            method: head.method,
            level,
            restype: find("restype"),
            comp: find("comp"),
            blob_type: header_text(headers, "x-ms-blob-type"),
            copy_source: headers.contains_key("x-ms-copy-source"),
            is_synchronous: header_text(headers, "x-ms-requires-sync")
                .is_some_and(|value| value.eq_ignore_ascii_case("true")),
            past: find("snapshot").is_some() || find("versionid").is_some(),
            has_directories: find("action").is_some() || find("resource").is_some(),
        })?;

        let verdict = access.check(operation.required_permissions(level))?;
        if container.as_deref().is_some_and(|name| !blob_address::is_container_name(name)) {
            return Err(Error::new(Code::InvalidResourceName).because(
                "A container name must have 3 to 63 lowercase letters, digits and single hyphens.",
            ));
        }
        if blob.as_deref().is_some_and(|name| !blob_address::is_blob_name(name)) {
            return Err(
                Error::new(Code::InvalidResourceName).because("The blob name is not valid.")
            );
        }
        unsupported_headers::check(headers, operation)?;

        let mut call = BlobCall {
            api,
            head,
            account,
            container: container.unwrap_or_default(),
            blob: blob.unwrap_or_default(),
            verdict,
            access,
            token,
            agent,
            person,
            query,
            tags_etag: None,
        };

        call.tags_etag = call.check_tag_condition().await?;
        Ok((operation, call))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        header_text(self.head.headers, name)
    }

    /// A percent-decoded query value. `+` is not decoded as a space.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// A free-text query value. Some clients encode its spaces as `+`.
    pub fn query_text(&self, name: &str) -> Option<String> {
        let pairs = query_pairs(self.head.query);
        pairs
            .into_iter()
            .find(|(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value)
    }

    /// Whether the caller has the account's key.
    pub fn is_owner(&self) -> bool {
        self.access == BlobAccess::Owner
    }

    /// The operating-system user who sent the request, if the caller is a person.
    pub fn person(&self) -> Option<&Owner> {
        self.person.as_ref()
    }

    /// Whether the caller needs no signature to read a container of the account.
    pub fn may_read(&self, container: &str) -> bool {
        let has_right = |person| {
            container_rights::has_right(
                &*self.api.storage.backend,
                self.account.id,
                container,
                Right::Read,
                person,
            )
        };
        self.is_owner() || self.person().is_some_and(has_right)
    }

    pub fn may_see_tags(&self) -> bool {
        self.access.sees_tags()
    }

    pub fn overrides(&self) -> Option<&Overrides> {
        self.access.overrides()
    }

    /// The URL of the account, as in listings.
    pub fn account_url(&self) -> String {
        let scheme = if self.head.secure { "https" } else { "http" };
        let host = self.head.host.unwrap_or("localhost");
        let path_style = self
            .head
            .path
            .trim_start_matches('/')
            .split('/')
            .next()
            .is_some_and(|first| first == self.account.name);
        if path_style {
            format!("{scheme}://{host}/{}/", self.account.name)
        } else {
            format!("{scheme}://{host}/")
        }
    }

    /// Parses the conditional headers. A tag condition was checked earlier, so the blob must not
    /// have changed since.
    pub fn condition(&self) -> Result<Precondition, Error> {
        // Tag operations put the prefix `x-ms-blob-` on their conditional headers.
        let plain = self.condition_with_prefix("")?;
        let prefixed = self.condition_with_prefix("x-ms-blob-")?;
        let mut condition = Precondition {
            if_match: plain.if_match.or(prefixed.if_match),
            if_none_match: plain.if_none_match.or(prefixed.if_none_match),
            if_modified_since: plain.if_modified_since.or(prefixed.if_modified_since),
            if_unmodified_since: plain.if_unmodified_since.or(prefixed.if_unmodified_since),
        };

        if let Some(etag) = &self.tags_etag {
            let is_met = |tags: &Vec<String>| tags.iter().any(|tag| tag == "*" || tag == etag);
            if condition.if_match.as_ref().is_none_or(is_met) {
                condition.if_match = Some(vec![etag.clone()]);
            }
        }

        Ok(condition)
    }

    async fn check_tag_condition(&self) -> Result<Option<String>, Error> {
        let Some(text) = self.header("x-ms-if-tags") else { return Ok(None) };
        if !self.may_see_tags() {
            let reason = "A request with a condition on blob tags needs the permission `t` (tags).";
            return Err(Error::new(Code::AuthorizationPermissionMismatch).because(reason));
        }

        let expression = TagExpression::parse(text, Code::InvalidHeaderValue)?;
        self.api.storage.backend.linearize().await?;
        let result = self.api.storage.backend.read(|blobs| {
            let blob = blobs.blob(self.account.id, &self.container, &self.blob)?;
            let holds = expression.holds(&self.container, &TierAndTags::tags(&blob.metadata));
            holds.then(|| blob.version.etag_text()).ok_or_else(|| Error::new(Code::ConditionNotMet))
        });
        result.unwrap_or_else(|| Err(Code::InternalError.into())).map(Some)
    }

    /// As [`BlobCall::condition`], on the source of a copy.
    pub fn source_condition(&self) -> Result<Precondition, Error> {
        self.condition_with_prefix("x-ms-source-")
    }

    fn condition_with_prefix(&self, prefix: &str) -> Result<Precondition, Error> {
        let header = |name: &str| self.header(&format!("{prefix}{name}"));
        let tags = |name: &str| {
            header(name).map(|value| {
                let tags = value.split(',').map(|tag| {
                    let tag = tag.trim();
                    tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"').to_owned()
                });
                tags.collect::<Vec<_>>()
            })
        };

        let time = |name: &str| match header(name) {
            None => Ok(None),
            Some(value) => Timestamp::parse(value).map(Some).ok_or_else(|| {
                Error::new(Code::InvalidHeaderValue)
                    .because(format!("The header {prefix}{name} is not a valid date."))
            }),
        };

        Ok(Precondition {
            if_match: tags("if-match"),
            if_none_match: tags("if-none-match"),
            if_modified_since: time("if-modified-since")?,
            if_unmodified_since: time("if-unmodified-since")?,
        })
    }

    /// As [`BlobCall::condition`], for a write of a whole blob. A create-only signature adds the
    /// condition that the blob is new.
    pub fn write_condition(&self) -> Result<Precondition, Error> {
        let mut condition = self.condition()?;
        if self.verdict == AccessVerdict::OnlyIfNew {
            condition.if_none_match = Some(vec!["*".to_owned()]);
        } else if self.header("x-ms-lease-id").is_some()
            && condition.if_none_match.as_ref().is_some_and(|tags| *tags == ["*"])
        {
            // Ignore `If-None-Match`: clients send it with every upload that should not overwrite,
            // but the lease holder may overwrite the blob.
            condition.if_none_match = None;
        }
        Ok(condition)
    }

    /// `x-ms-meta-…` headers, sorted by name.
    pub fn metadata(&self) -> Result<Metadata, Error> {
        let mut metadata = Metadata::new();
        for (name, value) in self.head.headers {
            let Some(name) = name.as_str().strip_prefix("x-ms-meta-") else { continue };
            if !is_metadata_name(name) {
                let reason = format!(
                    "`{name}` may contain only letters, digits and `_`, and must not begin with \
                     a digit."
                );
                return Err(Error::new(Code::InvalidMetadata).because(reason));
            }

            let value = String::from_utf8_lossy(value.as_bytes()).trim().to_owned();
            if value.contains(xml::FORBIDDEN_CHARACTERS) {
                let reason = format!(
                    "The value of `{name}` contains a character that is not allowed in XML."
                );
                return Err(Error::new(Code::InvalidMetadata).because(reason));
            }
            metadata.push((name.to_owned(), value));
        }

        let size: usize = metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
        if size > METADATA_MAX {
            return Err(Code::MetadataTooLarge.into());
        }

        metadata.sort();
        Ok(metadata)
    }

    /// The metadata to store with a new blob.
    pub fn stored_metadata(&self) -> Result<Metadata, Error> {
        Ok(TierAndTags::from_request(self)?.join(self.metadata()?))
    }

    /// Reads the `x-ms-blob-…` headers to store with a blob. With `use_standard_headers` (Put
    /// Blob), falls back to the standard HTTP headers.
    pub fn stored_headers(&self, use_standard_headers: bool) -> Result<Headers, Error> {
        let find = |blob_header: &str, standard_header: &str| {
            let value = self
                .header(blob_header)
                .or_else(|| self.header(standard_header).filter(|_| use_standard_headers));
            match value {
                Some(value) if value.len() > HEADER_MAX => {
                    Err(Error::new(Code::InvalidHeaderValue)
                        .because(format!("The header {blob_header} is too long.")))
                }
                value => Ok(value.map(str::to_owned)),
            }
        };

        let content_type = find("x-ms-blob-content-type", "content-type")?;
        Ok(Headers {
            content_type: content_type.filter(|value| value != respond::DEFAULT_CONTENT_TYPE),
            content_encoding: find("x-ms-blob-content-encoding", "content-encoding")?,
            content_language: find("x-ms-blob-content-language", "content-language")?,
            content_disposition: find("x-ms-blob-content-disposition", "content-disposition")?,
            cache_control: find("x-ms-blob-cache-control", "cache-control")?,
            content_md5: self.md5("x-ms-blob-content-md5")?,
        })
    }

    /// An MD5 given in a header.
    pub fn md5(&self, name: &str) -> Result<Option<[u8; 16]>, Error> {
        let Some(value) = self.header(name) else { return Ok(None) };
        let bytes = STANDARD.decode(value).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Some).ok_or_else(|| Code::InvalidMd5.into())
    }

    /// A CRC-64 given in a header.
    pub fn crc64(&self, name: &str) -> Result<Option<[u8; 8]>, Error> {
        let Some(value) = self.header(name) else { return Ok(None) };
        let bytes = STANDARD.decode(value).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Some).ok_or_else(|| {
            Error::new(Code::InvalidHeaderValue)
                .because(format!("The header {name} must be 8 bytes, encoded in base64."))
        })
    }

    /// Whether the request body, or the response body of a read, is structured (sent in segments
    /// with checksums).
    pub fn is_structured(&self, operation: BlobOperation) -> Result<bool, Error> {
        let Some(value) = self.header(structured_body::HEADER) else { return Ok(false) };
        if !matches!(
            operation,
            BlobOperation::GetBlob
                | BlobOperation::PutBlob
                | BlobOperation::PutBlock
                | BlobOperation::AppendBlock
        ) {
            return Err(Error::not_implemented("a structured body for this operation"));
        }

        if value.eq_ignore_ascii_case(structured_body::VALUE) {
            Ok(true)
        } else {
            let reason = format!(
                "The header {} must be `{}`.",
                structured_body::HEADER,
                structured_body::VALUE
            );
            Err(Error::new(Code::InvalidHeaderValue).because(reason))
        }
    }

    /// The announced length of the body's content; `None` with chunked encoding.
    pub fn content_length(&self) -> Option<u64> {
        let name = match self.header(structured_body::HEADER) {
            Some(_) => structured_body::LENGTH_HEADER,
            None => "content-length",
        };
        self.header(name)?.parse().ok()
    }

    /// Proposes an action. If the blob exists, a create-only signature gets a permission error
    /// instead of "already exists".
    pub async fn propose(&self, action: BlobAction) -> Result<CommandOutcome, Error> {
        self.propose_without_lease(self.with_lease_id(action)?).await
    }

    /// As [`BlobCall::propose`], but ignores the request's lease id.
    pub async fn propose_without_lease(&self, action: BlobAction) -> Result<CommandOutcome, Error> {
        let propose = self.api.storage.propose(self.account.id, action, None);
        let reply = audit::on_behalf_of(self.agent.clone(), propose).await?;
        self.to_outcome(reply)
    }

    /// As [`BlobCall::propose`], for an action built from an earlier read of the state. Returns
    /// `None` if that state has changed. Only then is it certain that nothing was applied, so that
    /// the action may be built again.
    pub async fn propose_composed(
        &self,
        action: BlobAction,
    ) -> Result<Option<CommandOutcome>, Error> {
        let action = self.with_lease_id(action)?;
        match self.api.storage.propose(self.account.id, action, None).await? {
            Err(refusal) if refusal.code == RefusalCode::Fenced => Ok(None),
            reply => self.to_outcome(reply).map(Some),
        }
    }

    /// Refuses a write early if the blob's current version does not meet its condition.
    pub fn check_write(
        &self,
        condition: &Precondition,
        version: Option<RecordVersion>,
    ) -> Result<(), Error> {
        condition.check_blob(version).map_err(|code| self.refusal_error(code.into()))
    }

    fn to_outcome(&self, reply: Reply) -> Result<CommandOutcome, Error> {
        reply.map_err(|refusal| self.refusal_error(refusal))
    }

    fn refusal_error(&self, refusal: Refusal) -> Error {
        match refusal.code {
            RefusalCode::BlobAlreadyExists if self.verdict == AccessVerdict::OnlyIfNew => {
                Code::AuthorizationPermissionMismatch.into()
            }
            _ => refusal.into(),
        }
    }
}

/// Returns a header's value; `None` if the header is missing, empty or not ASCII.
pub fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().filter(|value| !value.is_empty())
}
