//! [`Call`]: a parsed and authorized request.

use super::conditions::Expression;
use super::error::{Code, Error};
use super::labels::Labels;
use super::named::Named;
use super::operation::{Operation, Shape};
use super::{BlobApi, respond, structured, unusable, xml};
use crate::api::is_secure;
use crate::audit;
use crate::auth::blob::sas::Overrides;
use crate::auth::blob::{self as auth, Access, Verdict};
use crate::auth::query_pairs;
use crate::auth::rights::Right;
use crate::data::backend::AccountAccess;
use crate::data::{address, container_rights};
use actix_web::HttpRequest;
use actix_web::http::header::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_core::state::audit::Agent;
use lote_core::state::blobs::{BlobAction, Headers, Metadata};
use lote_core::state::reply::Version;
use lote_core::state::{Condition, Outcome, Refusal, RefusalCode, Reply};
use lote_types::model::{Owner, Timestamp};
use std::net::IpAddr;

/// Maximum total length of metadata names and values.
pub const METADATA_MAX: usize = 8 * 1024;
/// Maximum length of a header that is stored with a blob.
pub const HEADER_MAX: usize = 1024;

/// The request line and headers of a request, or of one part of a batch.
#[derive(Clone, Copy)]
pub struct Head<'a> {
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

impl<'a> Head<'a> {
    pub fn of(request: &'a HttpRequest) -> Head<'a> {
        Head {
            method: request.method().as_str(),
            path: request.uri().path(),
            query: request.query_string(),
            headers: request.headers(),
            host: text(request.headers(), "host").or(request.uri().host()),
            secure: is_secure(request),
            peer: request.peer_addr().map(|address| address.ip()),
        }
    }
}

pub struct Call<'a> {
    pub api: &'a BlobApi,
    pub head: Head<'a>,
    pub account: AccountAccess,
    /// The container's name; empty if the request addresses the service itself.
    pub container: String,
    /// The blob's name; empty if the request addresses a container or the service.
    pub blob: String,
    verdict: Verdict,
    access: Access,
    /// The number of the caller's access token; 0 without a token.
    pub token: u64,
    /// The caller's identity in the audit log.
    pub agent: Agent,
    person: Option<Owner>,
    query: Vec<(String, String)>,
    /// The blob's ETag at the time when its tags met the request's tag condition.
    judged: Option<String>,
}

impl<'a> Call<'a> {
    /// Identifies the requested operation and authorizes the caller.
    pub async fn open(head: Head<'a>, api: &'a BlobApi) -> Result<(Operation, Call<'a>), Error> {
        let headers = head.headers;
        let named = Named::of(head, api).await?;
        let level = named.level();
        let Named { account, container, blob, access, token, agent, person } = named;
        let access = access?;

        let query = auth::query_pairs_literal(head.query);
        let find =
            |name: &str| query.iter().find(|(found, _)| found == name).map(|(_, v)| v.as_str());
        let operation = Operation::of(Shape {
            method: head.method,
            level,
            restype: find("restype"),
            comp: find("comp"),
            blob_type: text(headers, "x-ms-blob-type"),
            copy_source: headers.contains_key("x-ms-copy-source"),
            is_synchronous: text(headers, "x-ms-requires-sync")
                .is_some_and(|value| value.eq_ignore_ascii_case("true")),
            past: find("snapshot").is_some() || find("versionid").is_some(),
            has_directories: find("action").is_some() || find("resource").is_some(),
        })?;

        let verdict = access.check(operation.needs(level))?;
        if container.as_deref().is_some_and(|name| !address::is_container_name(name)) {
            return Err(
                Error::new(Code::InvalidResourceName).because("This is no name of a container.")
            );
        }
        if blob.as_deref().is_some_and(|name| !address::is_blob_name(name)) {
            return Err(Error::new(Code::InvalidResourceName).because("This is no name of a blob."));
        }
        unusable::refuse(headers, operation)?;

        let mut call = Call {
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
            judged: None,
        };

        call.judged = call.judge_tags().await?;
        Ok((operation, call))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        text(self.head.headers, name)
    }

    /// A percent-decoded query value. `+` is not decoded as a space.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// A free-text query value. Some clients encode its spaces as `+`.
    pub fn query_text(&self, name: &str) -> Option<String> {
        let pairs = query_pairs(self.head.query);
        pairs
            .into_iter()
            .find(|(found, value)| found == name && !value.is_empty())
            .map(|(_, value)| value)
    }

    /// Whether the caller has the account's key.
    pub fn is_owner(&self) -> bool {
        self.access == Access::Owner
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

    pub fn sees_tags(&self) -> bool {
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
    pub fn condition(&self) -> Result<Condition, Error> {
        // Tag operations put the prefix `x-ms-blob-` on their conditional headers.
        let plain = self.condition_of("")?;
        let prefixed = self.condition_of("x-ms-blob-")?;
        let mut condition = Condition {
            if_match: plain.if_match.or(prefixed.if_match),
            if_none_match: plain.if_none_match.or(prefixed.if_none_match),
            if_modified_since: plain.if_modified_since.or(prefixed.if_modified_since),
            if_unmodified_since: plain.if_unmodified_since.or(prefixed.if_unmodified_since),
        };

        if let Some(etag) = &self.judged {
            let is_met = |tags: &Vec<String>| tags.iter().any(|tag| tag == "*" || tag == etag);
            if condition.if_match.as_ref().is_none_or(is_met) {
                condition.if_match = Some(vec![etag.clone()]);
            }
        }

        Ok(condition)
    }

    async fn judge_tags(&self) -> Result<Option<String>, Error> {
        let Some(text) = self.header("x-ms-if-tags") else { return Ok(None) };
        if !self.sees_tags() {
            let why = "A condition on tags needs the permission `t`.";
            return Err(Error::new(Code::AuthorizationPermissionMismatch).because(why));
        }

        let expression = Expression::parse(text, Code::InvalidHeaderValue)?;
        self.api.storage.backend.linearize().await?;
        let judged = self.api.storage.backend.read(|blobs| {
            let blob = blobs.blob(self.account.id, &self.container, &self.blob)?;
            let holds = expression.holds(&self.container, &Labels::tags(&blob.metadata));
            holds.then(|| blob.version.etag_text()).ok_or_else(|| Error::new(Code::ConditionNotMet))
        });
        judged.unwrap_or_else(|| Err(Code::InternalError.into())).map(Some)
    }

    /// As [`Call::condition`], on the source of a copy.
    pub fn source_condition(&self) -> Result<Condition, Error> {
        self.condition_of("x-ms-source-")
    }

    fn condition_of(&self, prefix: &str) -> Result<Condition, Error> {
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
                    .because(format!("{prefix}{name} is not a date."))
            }),
        };

        Ok(Condition {
            if_match: tags("if-match"),
            if_none_match: tags("if-none-match"),
            if_modified_since: time("if-modified-since")?,
            if_unmodified_since: time("if-unmodified-since")?,
        })
    }

    /// As [`Call::condition`], for a write of a whole blob. A create-only signature adds the
    /// condition that the blob is new.
    pub fn write_condition(&self) -> Result<Condition, Error> {
        let mut condition = self.condition()?;
        if self.verdict == Verdict::OnlyIfNew {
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
            let mut letters = name.bytes();
            let first = letters.next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_');
            if !first || !letters.all(|b| b.is_ascii_alphanumeric() || b == b'_') {
                let why = format!(
                    "`{name}` must be letters, digits and `_`, and not begin with a digit."
                );
                return Err(Error::new(Code::InvalidMetadata).because(why));
            }

            let value = String::from_utf8_lossy(value.as_bytes()).trim().to_owned();
            if value.contains(xml::IMPOSSIBLE) {
                let why = format!("The value of `{name}` has a character that XML cannot hold.");
                return Err(Error::new(Code::InvalidMetadata).because(why));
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
        Ok(Labels::of(self)?.join(self.metadata()?))
    }

    /// Reads the `x-ms-blob-…` headers to store with a blob. With `plain_too` (Put Blob), falls
    /// back to the standard HTTP headers.
    pub fn stored_headers(&self, plain_too: bool) -> Result<Headers, Error> {
        let find = |special: &str, plain: &str| {
            let value = self.header(special).or_else(|| self.header(plain).filter(|_| plain_too));
            match value {
                Some(value) if value.len() > HEADER_MAX => {
                    Err(Error::new(Code::InvalidHeaderValue)
                        .because(format!("{special} is too long.")))
                }
                value => Ok(value.map(str::to_owned)),
            }
        };

        let content_type = find("x-ms-blob-content-type", "content-type")?;
        Ok(Headers {
            content_type: content_type.filter(|value| value != respond::DEFAULT_TYPE),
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
                .because(format!("{name} must be base64 of 8 bytes."))
        })
    }

    /// Whether the request body, or the response body of a read, is structured (sent in segments
    /// with checksums).
    pub fn is_structured(&self, operation: Operation) -> Result<bool, Error> {
        let Some(value) = self.header(structured::HEADER) else { return Ok(false) };
        if !matches!(
            operation,
            Operation::GetBlob | Operation::PutBlob | Operation::PutBlock | Operation::AppendBlock
        ) {
            return Err(Error::not_implemented("a structured body of this operation"));
        }

        if value.eq_ignore_ascii_case(structured::VALUE) {
            Ok(true)
        } else {
            let why = format!("{} must be `{}`.", structured::HEADER, structured::VALUE);
            Err(Error::new(Code::InvalidHeaderValue).because(why))
        }
    }

    /// The announced length of the body's content; `None` with chunked encoding.
    pub fn content_length(&self) -> Option<u64> {
        let name = match self.header(structured::HEADER) {
            Some(_) => structured::LENGTH_HEADER,
            None => "content-length",
        };
        self.header(name)?.parse().ok()
    }

    /// Proposes an action. If the blob exists, a create-only signature gets a permission error
    /// instead of "already exists".
    pub async fn propose(&self, action: BlobAction) -> Result<Outcome, Error> {
        self.propose_plain(self.holding(action)?).await
    }

    /// As [`Call::propose`], but ignores the request's lease id.
    pub async fn propose_plain(&self, action: BlobAction) -> Result<Outcome, Error> {
        let propose = self.api.storage.propose(self.account.id, action, None);
        let reply = audit::on_behalf(self.agent.clone(), propose).await?;
        self.outcome(reply)
    }

    /// As [`Call::propose`], for an action built from an earlier read of the state. Returns `None`
    /// if that state has changed. Only then is it certain that nothing was applied, so that the
    /// action may be built again.
    pub async fn propose_composed(&self, action: BlobAction) -> Result<Option<Outcome>, Error> {
        let action = self.holding(action)?;
        match self.api.storage.propose(self.account.id, action, None).await? {
            Err(refusal) if refusal.code == RefusalCode::Fenced => Ok(None),
            reply => self.outcome(reply).map(Some),
        }
    }

    /// Refuses a write early if the blob's current version does not meet its condition.
    pub fn check_write(
        &self,
        condition: &Condition,
        version: Option<Version>,
    ) -> Result<(), Error> {
        condition.check_blob(version).map_err(|code| self.refused(code.into()))
    }

    fn outcome(&self, reply: Reply) -> Result<Outcome, Error> {
        reply.map_err(|refusal| self.refused(refusal))
    }

    fn refused(&self, refusal: Refusal) -> Error {
        match refusal.code {
            RefusalCode::BlobAlreadyExists if self.verdict == Verdict::OnlyIfNew => {
                Code::AuthorizationPermissionMismatch.into()
            }
            _ => refusal.into(),
        }
    }
}

/// Returns a header's value; `None` if the header is missing, empty or not ASCII.
pub fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().filter(|value| !value.is_empty())
}
