//! The URL of a file with an `identityReference`. Such a URL is accessed with the pool's identity
//! and needs no signature.
//!
//! The reference is stored as the URL's fragment, which HTTP clients never send. In messages to
//! hosts, a signature replaces it.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const IDENTITY_FRAGMENT: &str = "#identity=";
/// The query parameter that takes the place of a signature if the identity may not use the
/// container. The host sends it back, and so gets a refusal that gives the true reason.
pub(crate) const REFUSED_PARAMETER: &str = "lote-identity=refused";

/// Returns the stored form of a URL that is accessed with the identity `resource`.
pub fn join(url: &str, resource: &str) -> String {
    let plain = url.split('#').next().unwrap_or_default();
    format!("{plain}{IDENTITY_FRAGMENT}{}", utf8_percent_encode(resource, NON_ALPHANUMERIC))
}

/// Splits a stored URL into the original URL and the identity's resource id.
pub fn split(url: &str) -> (&str, Option<String>) {
    match url.split_once(IDENTITY_FRAGMENT) {
        None => (url, None),
        Some((plain, resource)) => {
            (plain, Some(percent_decode_str(resource).decode_utf8_lossy().into_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_no_identity_stays_as_it_is() {
        for url in ["https://h/c/b?sig=x", "https://h/c/b#part", ""] {
            assert_eq!(split(url), (url, None));
        }
        let kept = "https://h/c/b#identity=%2Fsubscriptions%2Fs";
        assert_eq!(split(kept), ("https://h/c/b", Some("/subscriptions/s".to_owned())));
    }
}
