//! Request authentication. [`batch`] and [`blob`] implement the two variants of SharedKey (and
//! SAS). This module has their common parts: the HMAC signature, the clock skew check, and query
//! decoding. All functions are pure: keys and the time are arguments.

pub mod batch;
pub mod bearer;
pub mod blob;
mod jwt;
pub mod own_clock;
pub mod person_token;
pub(crate) mod pool_identity;
pub mod rights;
pub(crate) mod store_grant;
pub mod task_token;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_types::model::Timestamp;

pub use lote_api::access::credentials::{is_valid_signature, sign};

/// Maximum difference between a request's date and the server's clock (`batch-wire.md` §3.1).
pub(crate) const CLOCK_SKEW_MAX_MS: u64 = 15 * 60 * 1000;

/// The standard headers in a string to sign, in order. They follow the method.
const SIGNED_HEADERS: [&str; 11] = [
    "content-encoding",
    "content-language",
    "content-length",
    "content-md5",
    "content-type",
    "date",
    "if-modified-since",
    "if-match",
    "if-none-match",
    "if-unmodified-since",
    "range",
];

/// Encodes a signature in base64, as used in headers and queries.
pub fn encode_signature(signature: &[u8; 32]) -> String {
    STANDARD.encode(signature)
}

/// Decodes a base64 signature. Returns `None` unless it has the 32 bytes of an HMAC-SHA256.
pub(crate) fn decode_signature(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text.trim()).ok()?.try_into().ok()
}

/// Why a request's date is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DateError {
    #[error("the request has no date")]
    Missing,
    #[error("`{0}` is not an RFC 1123 date")]
    Malformed(String),
    #[error(
        "the request is dated {date}, which is more than 15 minutes from the server's time, {now}"
    )]
    Skewed { date: Timestamp, now: Timestamp },
}

/// Checks a request's signed date. There is no replay cache, because a legitimate retry carries the
/// same date.
pub(crate) fn check_date(text: Option<&str>, now: Timestamp) -> Result<(), DateError> {
    let text = text.ok_or(DateError::Missing)?;
    let date = Timestamp::parse(text)
        .ok_or_else(|| DateError::Malformed(text.chars().take(64).collect()))?;
    if date.since_ms(now).max(now.since_ms(date)) > CLOCK_SKEW_MAX_MS {
        return Err(DateError::Skewed { date, now });
    }
    Ok(())
}

/// Percent-decodes a part of a URL's path; bytes that are not UTF-8 are replaced.
pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Names and decoded values of a query, in the order sent. A name without `=` has the empty value.
pub fn query_pairs(query: &str) -> Vec<(String, String)> {
    form_urlencoded::parse(query.as_bytes()).into_owned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_round_trip_and_differ_by_key_and_text() {
        let signature = sign(b"key", "text");
        assert!(is_valid_signature(b"key", "text", &signature));
        assert!(!is_valid_signature(b"key", "texts", &signature));
        assert!(!is_valid_signature(b"other", "text", &signature));
        assert_eq!(decode_signature(&encode_signature(&signature)), Some(signature));
        for bad in ["", "AAAA", "not base64!", "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIj"] {
            assert_eq!(decode_signature(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_quarter_of_an_hour_either_way_is_good() {
        let now = Timestamp::parse("2025-07-15T12:00:00Z").unwrap();
        let check = |minutes: i64, seconds: i64| {
            let ms = (minutes * 60 + seconds) * 1000;
            let date = Timestamp(now.0.checked_add_signed(ms).unwrap());
            check_date(Some(&date.to_http_date()), now)
        };
        assert_eq!(check(0, 0), Ok(()));
        assert_eq!(check(15, 0), Ok(()));
        assert_eq!(check(-15, 0), Ok(()));
        assert!(matches!(check(15, 1), Err(DateError::Skewed { .. })));
        assert!(matches!(check(-15, -1), Err(DateError::Skewed { .. })));
        assert_eq!(check_date(None, now), Err(DateError::Missing));
        assert!(matches!(check_date(Some("noon"), now), Err(DateError::Malformed(_))));
    }

    #[test]
    fn queries_decode_names_and_values() {
        let pairs = query_pairs("api-version=1&%24filter=state+eq%20%27a%27&flag&empty=&&x=a=b");
        let pairs: Vec<_> = pairs.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
        assert_eq!(
            pairs,
            [
                ("api-version", "1"),
                ("$filter", "state eq 'a'"),
                ("flag", ""),
                ("empty", ""),
                ("x", "a=b")
            ]
        );
    }
}
