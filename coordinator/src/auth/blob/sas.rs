//! Shared access signatures (SAS): service SAS, for one container or blob, and account SAS
//! (`blob-wire.md` §4, §5).
//!
//! The string to sign is always a list of query values, joined in an order that depends on `sv`.
//! Values are signed as sent, after percent-decoding; absent values are empty.

use super::super::{decode_signature, encode_signature, is_valid_signature, sign};
use super::{AccessVerdict, BlobSignedRequest, Denied, Level, RequiredPermissions, delegation};
use lote_core::state::blobs::AccessPolicy;
use lote_types::model::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::net::IpAddr;

/// The SAS version of the signatures that Lote creates.
const VERSION: &str = "2021-12-02";

/// The characters to percent-encode in a query value: all except letters, digits and `-._~`.
const QUERY_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Response headers that a service signature sets on GET and HEAD.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    pub cache_control: Option<String>,
    pub content_disposition: Option<String>,
    pub content_encoding: Option<String>,
    pub content_language: Option<String>,
    pub content_type: Option<String>,
}

/// The permissions and scope of a verified signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SasGrant {
    pub permissions: String,
    pub scope: Scope,
    pub overrides: Overrides,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// An account SAS, with its resource types (`srt`).
    Account {
        resource_types: String,
    },
    Container,
    Blob,
}

impl Scope {
    fn is_service_sas(&self) -> bool {
        match self {
            Scope::Account { .. } => false,
            Scope::Container | Scope::Blob => true,
        }
    }
}

impl SasGrant {
    pub(super) fn check(&self, required: RequiredPermissions) -> Result<AccessVerdict, Denied> {
        match &self.scope {
            Scope::Account { resource_types } => {
                let letter = match required.level {
                    Level::Service => 's',
                    Level::Container => 'c',
                    Level::Blob => 'o',
                };
                if !resource_types.contains(letter) {
                    return Err(Denied::ResourceType);
                }
            }
            Scope::Container | Scope::Blob if required.account_only => {
                return Err(Denied::AccountOnly);
            }
            Scope::Blob if required.level != Level::Blob => return Err(Denied::Permission),
            Scope::Container | Scope::Blob => {}
        }

        if self.permissions.chars().any(|letter| required.letters.contains(letter)) {
            return Ok(AccessVerdict::Allowed);
        }
        if required.create_if_new && self.permissions.contains('c') {
            return Ok(AccessVerdict::OnlyIfNew);
        }
        Err(Denied::Permission)
    }
}

/// Values of a query by name.
pub(super) struct QueryFields<'a>(&'a [(String, String)]);

impl<'a> QueryFields<'a> {
    pub fn find(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub fn get(&self, name: &str) -> &'a str {
        self.find(name).unwrap_or_default()
    }

    fn owned(&self, name: &str) -> Option<String> {
        self.find(name).map(str::to_owned)
    }
}

/// Checks that the query's signature was made with one of `keys`, or with a delegation key derived
/// from one. Returns its scope.
pub(super) fn check_signature(
    request: &BlobSignedRequest,
    query: &[(String, String)],
    keys: &[Vec<u8>],
) -> Result<Scope, Denied> {
    let fields = QueryFields(query);
    let failed = |reason: &str| Denied::Failed(reason.to_owned());
    if fields.find("srh").or(fields.find("srq")).is_some() {
        return Err(failed(
            "shared access signatures with signed request headers or query parameters (`srh`, \
             `srq`) are not supported",
        ));
    }
    if !fields.get("ses").is_empty() {
        return Err(failed("encryption scopes (`ses`) are not supported"));
    }

    let version = fields.get("sv");
    if !is_version(version) {
        return Err(failed("the signature's version (`sv`) is not a date"));
    }
    let signature = decode_signature(fields.get("sig"))
        .ok_or_else(|| failed("the signature (`sig`) must be 32 bytes, encoded in base64"))?;

    let (scope, texts) = match fields.find("sr") {
        None => {
            let scope = Scope::Account { resource_types: fields.get("srt").to_owned() };
            (scope, vec![account_string_to_sign(request.account, &fields)])
        }
        Some(kind) => service_strings_to_sign(request, &fields, kind)?,
    };

    let is_signed = |key: &[u8]| texts.iter().any(|text| is_valid_signature(key, text, &signature));
    let is_valid = match delegation::key_parameters(&fields) {
        None => keys.iter().any(|key| is_signed(key)),
        Some(parts) => keys.iter().any(|key| is_signed(&delegation::derive_key(key, &parts))),
    };

    if is_valid {
        Ok(scope)
    } else {
        let text = texts.first().map(String::as_str).unwrap_or_default();
        Err(Denied::Failed(format!("the signature does not match; the server signed `{text}`")))
    }
}

/// Returns the number of the access token behind a URL's user delegation key. `None`: the URL uses
/// no delegation key.
pub(super) fn delegating_token(query: &[(String, String)]) -> Option<Result<u64, Denied>> {
    let parts = delegation::key_parameters(&QueryFields(query))?;
    let unknown = || {
        Denied::Failed(
            "the signature's `skoid` does not match any user delegation key of this \
             cluster"
                .to_owned(),
        )
    };
    Some(delegation::token_number(&parts).ok_or_else(unknown))
}

/// Verifies the query's signature and its restrictions (times, protocol, source address, service),
/// and returns the grant.
pub(super) fn verify(
    request: &BlobSignedRequest,
    query: &[(String, String)],
    keys: &[Vec<u8>],
    policy: Option<&AccessPolicy>,
    now: Timestamp,
) -> Result<SasGrant, Denied> {
    let scope = check_signature(request, query, keys)?;
    let fields = QueryFields(query);

    // An account SAS does not sign `si`, so ignore that parameter there.
    let name = Some(fields.get("si")).filter(|name| !name.is_empty() && scope.is_service_sas());
    let policy = match name {
        None => None,
        Some(name) => Some(policy.ok_or_else(|| {
            Denied::Failed(format!("the container has no stored access policy `{name}`"))
        })?),
    };

    check_times(&fields, policy, now)?;
    if let Some(parts) = delegation::key_parameters(&fields) {
        delegation::check_times(&parts, now)?;
    }
    check_source(request, &fields)?;
    if matches!(scope, Scope::Account { .. }) && !fields.get("ss").contains('b') {
        return Err(Denied::Service);
    }

    // Ignore header overrides in an account SAS, which does not sign them. Otherwise the
    // signature's holder could serve a stored file as a web page with `rsct=text/html`.
    let signed = |name: &str| fields.owned(name).filter(|_| scope.is_service_sas());
    let overrides = Overrides {
        cache_control: signed("rscc"),
        content_disposition: signed("rscd"),
        content_encoding: signed("rsce"),
        content_language: signed("rscl"),
        content_type: signed("rsct"),
    };

    let stored = policy.and_then(|policy| policy.permissions.as_deref());
    let permissions =
        signed_or_stored("sp", Some(fields.get("sp")).filter(|text| !text.is_empty()), stored)?;
    Ok(SasGrant { permissions: permissions.unwrap_or_default().to_owned(), scope, overrides })
}

fn is_version(text: &str) -> bool {
    text.len() == 10
        && text
            .bytes()
            .enumerate()
            .all(|(i, b)| if i == 4 || i == 7 { b == b'-' } else { b.is_ascii_digit() })
}

/// Returns the value from the signature or from the stored access policy. Fails if both set the
/// value.
fn signed_or_stored<T>(
    name: &str,
    signed: Option<T>,
    stored: Option<T>,
) -> Result<Option<T>, Denied> {
    match (&signed, &stored) {
        (Some(_), Some(_)) => Err(Denied::Failed(format!(
            "the field `{name}` is set both in the signature and in its stored access policy"
        ))),
        _ => Ok(signed.or(stored)),
    }
}

fn check_times(
    fields: &QueryFields,
    policy: Option<&AccessPolicy>,
    now: Timestamp,
) -> Result<(), Denied> {
    let parse = |name: &str| match fields.get(name) {
        "" => Ok(None),
        text => Timestamp::parse(text).map(Some).ok_or_else(|| {
            Denied::Failed(format!("the signature's field `{name}` is not a valid time"))
        }),
    };
    let expiry = signed_or_stored("se", parse("se")?, policy.and_then(|policy| policy.expiry))?;
    let start = signed_or_stored("st", parse("st")?, policy.and_then(|policy| policy.start))?;
    let expiry = expiry.ok_or_else(|| {
        Denied::Failed("the signature's expiry time (`se`) is missing".to_owned())
    })?;

    if now >= expiry {
        return Err(Denied::Failed("the signature has expired".to_owned()));
    }
    if start.is_some_and(|start| now < start) {
        return Err(Denied::Failed("the signature is not valid yet".to_owned()));
    }
    Ok(())
}

fn check_source(request: &BlobSignedRequest, fields: &QueryFields) -> Result<(), Denied> {
    let protocols = fields.get("spr");
    let protocol = if request.secure { "https" } else { "http" };
    if !protocols.is_empty() && !protocols.split(',').any(|allowed| allowed == protocol) {
        return Err(Denied::Protocol);
    }

    let range = fields.get("sip");
    if range.is_empty() {
        return Ok(());
    }

    let (low, high) = range.split_once('-').unwrap_or((range, range));
    let bounds = (low.trim().parse::<IpAddr>(), high.trim().parse::<IpAddr>());
    match (bounds, request.peer.map(|peer| peer.to_canonical())) {
        ((Ok(low), Ok(high)), Some(peer)) if low <= peer && peer <= high => Ok(()),
        _ => Err(Denied::SourceAddress),
    }
}

fn account_string_to_sign(account: &str, fields: &QueryFields) -> String {
    let mut text = String::new();
    let values = ["sp", "ss", "srt", "st", "se", "sip", "spr", "sv"].map(|name| fields.get(name));
    for value in std::iter::once(account).chain(values) {
        text.push_str(value);
        text.push('\n');
    }

    if fields.get("sv") >= "2020-12-06" {
        text.push_str(fields.get("ses"));
        text.push('\n');
    }
    text
}

/// Returns the scope of a service SAS and the candidate strings to sign. There are several if
/// clients differ in the fields they sign.
fn service_strings_to_sign(
    request: &BlobSignedRequest,
    fields: &QueryFields,
    kind: &str,
) -> Result<(Scope, Vec<String>), Denied> {
    let account = request.account;
    let (scope, canonical) = match (kind, request.container, request.blob) {
        ("c", Some(container), _) => (Scope::Container, format!("/blob/{account}/{container}")),
        ("b", Some(container), Some(blob)) => {
            (Scope::Blob, format!("/blob/{account}/{container}/{blob}"))
        }
        ("c" | "b", _, _) => return Err(Denied::ResourceType),
        _ => {
            return Err(Denied::Failed(
                "the signature's resource type (`sr`) must be `c` (container) or `b` (blob)"
                    .to_owned(),
            ));
        }
    };

    let texts = match fields.find("skoid") {
        None => vec![join_service(fields, &canonical)],
        Some(_) => join_delegated(fields, &canonical),
    };
    Ok((scope, texts))
}

/// Returns the candidate strings to sign for a user delegation SAS, newest format first. Each newer
/// format has more lines. The format depends on the client's build and not on `sv`, so all formats
/// are tried.
fn join_delegated(fields: &QueryFields, canonical: &str) -> Vec<String> {
    const KEY: [&str; 6] = ["skoid", "sktid", "skt", "ske", "sks", "skv"];
    const USERS: [&str; 5] = ["saoid", "suoid", "scid", "skdutid", "sduoid"];
    let join = |user_lines: usize, request_lines: usize| {
        let mut parts = vec![fields.get("sp"), fields.get("st"), fields.get("se"), canonical];
        parts.extend(KEY.iter().chain(&USERS[..user_lines]).map(|name| fields.get(name)));
        parts.extend(["sip", "spr", "sv", "sr"].map(|name| fields.get(name)));
        // The snapshot time, which is always empty here.
        parts.push("");
        if fields.get("sv") >= "2020-12-06" {
            parts.push(fields.get("ses"));
        }
        parts.extend(vec![""; request_lines]);
        parts.extend(["rscc", "rscd", "rsce", "rscl", "rsct"].map(|name| fields.get(name)));
        parts.join("\n")
    };

    vec![join(5, 2), join(5, 0), join(3, 0), join(0, 0)]
}

/// Joins the values in the order of the signature's version.
fn join_service(fields: &QueryFields, canonical: &str) -> String {
    let version = fields.get("sv");
    let mut parts = vec![fields.get("sp"), fields.get("st"), fields.get("se"), canonical];
    parts.extend(["si", "sip", "spr", "sv"].map(|name| fields.get(name)));
    if version >= "2018-11-09" {
        // The second value is the snapshot time, which is always empty here.
        parts.extend([fields.get("sr"), ""]);
    }
    if version >= "2020-12-06" {
        parts.push(fields.get("ses"));
    }
    parts.extend(["rscc", "rscd", "rsce", "rscl", "rsct"].map(|name| fields.get(name)));
    parts.join("\n")
}

/// The parameters of a signature for a container, or for one blob in the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerSas<'a> {
    pub account: &'a str,
    /// One of the account's keys, decoded.
    pub key: &'a [u8],
    pub container: &'a str,
    /// Permission letters, in Azure's order: `racwdl`.
    pub permissions: &'a str,
    pub expiry: Timestamp,
    /// The protocols that the signature allows; `None` allows http and https.
    pub protocol: Option<&'a str>,
}

/// Returns the query string, without `?`, of a service SAS for a container and its blobs. The
/// coordinator uses this to turn auto-storage containers into URLs that a node can read.
pub fn sign_container(sas: &ContainerSas) -> String {
    sign_with(sas, None, &[])
}

/// Like [`sign_container`], but for one blob, and makes the browser save the blob as a file, so
/// that untrusted pages are not displayed alongside ours.
pub fn sign_download(sas: &ContainerSas, blob: &str) -> String {
    sign_with(sas, Some(blob), &[("rscd", "attachment")])
}

/// Like [`sign_container`], but for a shareable link to one blob. Removing the container's stored
/// access policy `policy` revokes the link.
pub(crate) fn sign_link(sas: &ContainerSas, blob: &str, policy: &str) -> String {
    sign_with(sas, Some(blob), &[("si", policy)])
}

/// Like [`sign_container`], but valid only while the container has the access policy `policy`.
pub(crate) fn sign_under_policy(sas: &ContainerSas, policy: &str) -> String {
    sign_with(sas, None, &[("si", policy)])
}

fn sign_with(sas: &ContainerSas, blob: Option<&str>, extra_fields: &[(&str, &str)]) -> String {
    // Whole seconds are precise enough, and every client can parse them.
    let expiry = Timestamp(sas.expiry.0 / 1000 * 1000).to_string();
    let mut query: Vec<(String, String)> = vec![
        ("sv".into(), VERSION.into()),
        ("sr".into(), if blob.is_some() { "b" } else { "c" }.into()),
        ("sp".into(), sas.permissions.into()),
        ("se".into(), expiry),
    ];
    query.extend(sas.protocol.map(|protocol| ("spr".into(), protocol.to_owned())));
    query
        .extend(extra_fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));

    let mut canonical = format!("/blob/{}/{}", sas.account, sas.container);
    canonical.extend(blob.into_iter().flat_map(|blob| ["/", blob]));
    let signature = sign(sas.key, &join_service(&QueryFields(&query), &canonical));
    query.push(("sig".into(), encode_signature(&signature)));

    let pairs: Vec<_> = query
        .iter()
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, QUERY_ENCODE_SET)))
        .collect();
    pairs.join("&")
}
