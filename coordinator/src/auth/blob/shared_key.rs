//! Verifies the SharedKey signatures of Blob clients (`blob-wire.md` §3).
//!
//! Clients differ in two ways: how they sort `x-ms-` headers with unusual names, and whether `+` in
//! a query means a space. The signature is compared with every form that a client may have used
//! before the request is rejected.

use super::super::{SIGNED_HEADERS, decode_signature, is_valid_signature, query_pairs};
use super::{BlobSignedRequest, Denied, header, query_pairs_literal};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// In which order `x-ms-` headers are signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderOrder {
    /// The collation order of .NET.
    Collated,
    Bytes,
}

/// Checks the `Authorization` header with the account's keys.
pub fn verify(request: &BlobSignedRequest, keys: &[Vec<u8>]) -> Result<(), Denied> {
    let failed = |reason: &str| Denied::Failed(reason.to_owned());
    let text = header(request.headers, "authorization").unwrap_or_default();
    let (scheme, rest) =
        text.split_once(' ').ok_or_else(|| failed("the Authorization header has no scheme"))?;
    if !scheme.eq_ignore_ascii_case("sharedkey") {
        return Err(Denied::Failed(format!(
            "the scheme of the Authorization header must be SharedKey, not `{}`",
            shorten(scheme)
        )));
    }

    let (account, signature) = rest
        .trim()
        .split_once(':')
        .ok_or_else(|| failed("the Authorization header does not specify an account"))?;
    if account != request.account {
        return Err(failed(
            "the request is signed for a different account than the one in its URL",
        ));
    }
    let signature = decode_signature(signature)
        .ok_or_else(|| failed("the signature must be 32 bytes, encoded in base64"))?;

    for order in [HeaderOrder::Collated, HeaderOrder::Bytes] {
        for plus_is_space in [false, true] {
            let text = string_to_sign(request, order, plus_is_space);
            if keys.iter().any(|key| is_valid_signature(key, &text, &signature)) {
                return Ok(());
            }
            if !request.query.contains('+') {
                break;
            }
        }
    }

    let expected = string_to_sign(request, HeaderOrder::Collated, false);
    Err(Denied::Failed(format!("the signature does not match; the server signed `{expected}`")))
}

fn shorten(text: &str) -> String {
    text.chars().take(32).collect()
}

/// The text that is signed.
pub fn string_to_sign(
    request: &BlobSignedRequest,
    order: HeaderOrder,
    plus_is_space: bool,
) -> String {
    let mut text = String::from(request.method);
    text.push('\n');
    for name in SIGNED_HEADERS {
        let value = header(request.headers, name).unwrap_or_default();
        let is_signed_as_empty = match name {
            "content-length" => value == "0",
            "date" => request.headers.contains_key("x-ms-date"),
            _ => false,
        };
        if !is_signed_as_empty {
            text.push_str(value);
        }
        text.push('\n');
    }

    for (name, value) in ms_headers(request, order) {
        text.push_str(&name);
        text.push(':');
        text.push_str(&value);
        text.push('\n');
    }

    text.push('/');
    text.push_str(request.account);
    text.push_str(request.path);

    let pairs =
        if plus_is_space { query_pairs(request.query) } else { query_pairs_literal(request.query) };
    let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in pairs {
        by_name.entry(name.to_lowercase()).or_default().push(value);
    }
    for (name, mut values) in by_name {
        values.sort_unstable();
        text.push('\n');
        text.push_str(&name);
        text.push(':');
        text.push_str(&values.join(","));
    }

    text
}

fn ms_headers(request: &BlobSignedRequest, order: HeaderOrder) -> Vec<(String, String)> {
    let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in request.headers {
        let name = name.as_str().to_ascii_lowercase();
        if name.starts_with("x-ms-") {
            let value = String::from_utf8_lossy(value.as_bytes()).trim().to_owned();
            by_name.entry(name).or_default().push(value);
        }
    }

    let mut headers: Vec<_> =
        by_name.into_iter().map(|(name, values)| (name, values.join(","))).collect();
    if order == HeaderOrder::Collated {
        headers.sort_by(|(a, _), (b, _)| collate(a, b));
    }
    headers
}

/// Compares header names as .NET does: `-` only breaks ties between otherwise equal names; `_`
/// sorts before digits, and digits before letters.
pub(crate) fn collate(a: &str, b: &str) -> Ordering {
    let weight = |c: char| match c {
        '_' => (0, c),
        c if c.is_ascii_digit() => (2, c),
        c if c.is_alphabetic() => (3, c),
        c => (1, c),
    };
    let letters = |text: &str| text.chars().filter(|c| *c != '-').map(weight).collect::<Vec<_>>();
    letters(a).cmp(&letters(b)).then_with(|| a.cmp(b))
}
