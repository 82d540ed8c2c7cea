//! Verifies the SharedKey signatures of Batch clients (`batch-wire.md` §3).
//!
//! Client generations differ in details: the case of query names, how a missing length is written,
//! and whether empty values are signed. So the signature is compared with every variant that a
//! client may have used before the request is rejected. The first variant is the common one; the
//! others are hashed only if the first does not match.

use super::{
    DateError, SIGNED_HEADERS, check_date, decode_signature, is_valid_signature, query_pairs,
};
use actix_web::http::header::HeaderMap;
use lote_api::errors::WRONG_SIGNATURE;
use lote_types::model::Timestamp;

/// The signed parts of a request, exactly as received.
#[derive(Debug, Clone, Copy)]
pub struct BatchSignedRequest<'a> {
    pub method: &'a str,
    /// Raw path of the request target, percent-encoding untouched.
    pub path: &'a str,
    /// Raw query, without `?`.
    pub query: &'a str,
    pub headers: &'a HeaderMap,
}

/// Why a request could not be authenticated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The `Authorization` header cannot be parsed: 400 `InvalidAuthenticationInfo`.
    #[error("{0}")]
    Malformed(&'static str),
    /// 403 `AuthenticationFailed`; the text is the `AuthenticationErrorDetail`.
    #[error("{0}")]
    Failed(String),
}

/// The unverified contents of an `Authorization` header.
#[derive(Debug, PartialEq, Eq)]
pub struct SharedKeyClaim<'a> {
    /// Account name as written.
    pub account: &'a str,
    pub signature: [u8; 32],
}

/// Reads the `Authorization` header.
pub(crate) fn parse_authorization<'a>(
    request: &BatchSignedRequest<'a>,
) -> Result<SharedKeyClaim<'a>, Error> {
    let Some(header) = request.headers.get("authorization") else {
        return Err(Error::Failed(
            "The Authorization header is missing; sign the request with SharedKey".into(),
        ));
    };

    let text = header
        .to_str()
        .map_err(|_| Error::Malformed("the Authorization header is not plain text"))?;
    let (scheme, rest) = text.split_once(' ').ok_or(Error::Malformed(
        "the Authorization header must have the form `SharedKey <account>:<signature>`",
    ))?;

    if scheme.eq_ignore_ascii_case("bearer") {
        let detail = "The bearer token was not issued by this cluster, has expired or was revoked, \
                      or a restore has suspended it (see `lote account token list`). Create a new \
                      token with `lote account token issue`. For a program that uses \
                      DefaultAzureCredential, set the environment variables from lote.env.";
        return Err(Error::Failed(detail.into()));
    }
    if !scheme.eq_ignore_ascii_case("sharedkey") {
        return Err(Error::Malformed("the Authorization scheme must be SharedKey"));
    }

    let (account, signature) = rest.trim().split_once(':').ok_or(Error::Malformed(
        "the Authorization header must have the form `SharedKey <account>:<signature>`",
    ))?;
    if account.is_empty() {
        return Err(Error::Malformed("the Authorization header does not specify an account"));
    }
    let signature = decode_signature(signature).ok_or(Error::Malformed(
        "the signature in the Authorization header must be 32 bytes, encoded in base64",
    ))?;

    Ok(SharedKeyClaim { account, signature })
}

/// The bearer token of a request, if it carries one.
pub(crate) fn bearer_token<'a>(request: &BatchSignedRequest<'a>) -> Option<&'a str> {
    let text = request.headers.get("authorization")?.to_str().ok()?;
    let (scheme, token) = text.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Verifies a claim against the account's keys. A signature made with either key is accepted.
pub fn verify(
    request: &BatchSignedRequest,
    claim: &SharedKeyClaim,
    keys: &[Vec<u8>],
    now: Timestamp,
) -> Result<(), Error> {
    let ocp_date = header(request, "ocp-date");
    let date = ocp_date.or_else(|| header(request, "date"));
    check_date(date, now).map_err(|error| match error {
        DateError::Missing => {
            Error::Failed("The request has neither an ocp-date nor a Date header".into())
        }
        other => Error::Failed(other.to_string()),
    })?;

    for variant in SigningVariant::all(request, claim.account) {
        let text = string_to_sign(request, &variant);
        if keys.iter().any(|key| is_valid_signature(key, &text, &claim.signature)) {
            return Ok(());
        }
    }

    let expected = string_to_sign(request, &SigningVariant::common(request, claim.account));
    let detail = format!("{WRONG_SIGNATURE}. Server used following string to sign: '{expected}'");
    Err(Error::Failed(detail))
}

/// One way of building the string to sign from a request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SigningVariant<'a> {
    account: String,
    content_length: &'a str,
    lower_case_names: bool,
    keep_empty_values: bool,
}

impl<'a> SigningVariant<'a> {
    /// The variant of the Python and JavaScript clients.
    fn common(request: &BatchSignedRequest<'a>, account: &str) -> SigningVariant<'a> {
        SigningVariant {
            account: account.to_owned(),
            content_length: header(request, "content-length").unwrap_or(""),
            lower_case_names: false,
            keep_empty_values: false,
        }
    }

    /// Returns all distinct variants for this request, the likely ones first.
    fn all(request: &BatchSignedRequest<'a>, account: &str) -> Vec<SigningVariant<'a>> {
        let common = SigningVariant::common(request, account);
        let lengths: &[&str] = match common.content_length {
            "" => &["", "0"],
            "0" => &["0", ""],
            other => &[other],
        };

        let mut accounts = vec![account.to_owned()];
        let lower = account.to_ascii_lowercase();
        if lower != account {
            accounts.push(lower);
        }

        let pairs = query_pairs(request.query);
        let has_upper_case_name =
            pairs.iter().any(|(name, _)| name.bytes().any(|b| b.is_ascii_uppercase()));
        let has_empty_value = pairs.iter().any(|(_, value)| value.is_empty());

        let mut variants = Vec::new();
        for account in &accounts {
            for lower_case_names in [false, true] {
                for keep_empty_values in [false, true] {
                    if (lower_case_names && !has_upper_case_name)
                        || (keep_empty_values && !has_empty_value)
                    {
                        continue;
                    }
                    for content_length in lengths {
                        variants.push(SigningVariant {
                            account: account.clone(),
                            content_length,
                            lower_case_names,
                            keep_empty_values,
                        });
                    }
                }
            }
        }

        variants
    }
}

fn header<'a>(request: &BatchSignedRequest<'a>, name: &str) -> Option<&'a str> {
    request.headers.get(name).and_then(|value| value.to_str().ok())
}

fn string_to_sign(request: &BatchSignedRequest, variant: &SigningVariant) -> String {
    let mut text = request.method.to_ascii_uppercase();
    let has_ocp_date = request.headers.contains_key("ocp-date");
    for name in SIGNED_HEADERS {
        text.push('\n');
        match name {
            "content-length" => text.push_str(variant.content_length),
            "date" if has_ocp_date => {}
            _ => text.push_str(header(request, name).unwrap_or("")),
        }
    }
    text.push('\n');

    let mut ocp_headers: Vec<(&str, &str)> = request
        .headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("ocp-"))
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap_or("")))
        .collect();
    ocp_headers.sort_unstable();
    for (name, value) in ocp_headers {
        text.push_str(&format!("{name}:{value}\n"));
    }

    text.push_str(&format!("/{}{}", variant.account, request.path));
    let mut pairs = query_pairs(request.query);
    if variant.lower_case_names {
        pairs.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
    }
    // The sort is stable, so the first value of a repeated name stays first. Only that value is
    // signed.
    pairs.sort_by(|a, b| a.0.cmp(&b.0));
    pairs.dedup_by(|later, earlier| later.0 == earlier.0);

    for (name, value) in pairs {
        if value.is_empty() && !variant.keep_empty_values {
            continue;
        }
        text.push_str(&format!("\n{name}:{value}"));
    }

    text
}

#[cfg(test)]
mod tests;
