//! Pagination: encodes the position after the last item shown, as an opaque `$skiptoken`, inside an
//! absolute link that repeats every parameter of the request (`batch-wire.md` §8).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Maximum length of a position. This service never produces a longer position.
const POSITION_BYTES_MAX: usize = 4_096;

/// The characters that are percent-encoded in a query value.
const VALUE_ENCODE_SET: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// In parameter names, `$` also stays unencoded.
const NAME_ENCODE_SET: AsciiSet = VALUE_ENCODE_SET.remove(b'$');

/// Encodes a position as a base64url token, which survives clients that decode and re-encode the
/// URL.
pub(crate) fn encode_token(position: &str) -> String {
    URL_SAFE_NO_PAD.encode(position)
}

/// Decodes a token; `None` if this service did not produce it.
pub(crate) fn decode_token(token: &str) -> Option<String> {
    if token.len() > POSITION_BYTES_MAX * 2 {
        return None;
    }

    let bytes = URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).ok()?;
    String::from_utf8(bytes).ok().filter(|text| text.len() <= POSITION_BYTES_MAX)
}

/// Builds the link to the page that follows `after`. `base_url` is the scheme, host, port and raw
/// path; `query` is the request's query.
pub fn next_link(base_url: &str, query: &[(String, String)], after: &str) -> String {
    let mut link = base_url.to_owned();
    let parameters = query.iter().filter(|(name, _)| !name.eq_ignore_ascii_case("$skiptoken"));
    let position = ("$skiptoken".to_owned(), encode_token(after));
    for (index, (name, value)) in parameters.chain([&position]).enumerate() {
        link.push(if index == 0 { '?' } else { '&' });
        link.extend(utf8_percent_encode(name, &NAME_ENCODE_SET));
        link.push('=');
        link.extend(utf8_percent_encode(value, &VALUE_ENCODE_SET));
    }
    link
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::query_pairs;

    #[test]
    fn links_repeat_every_parameter_and_replace_the_token() {
        let query =
            query_pairs("api-version=1&$filter=state%20eq%20'a'&$skiptoken=old&maxresults=2");
        let link = next_link("http://h:1/jobs", &query, "job/é?");
        assert!(
            link.starts_with(
                "http://h:1/jobs?api-version=1&$filter=state%20eq%20%27a%27&maxresults=2&\
                 $skiptoken="
            ),
            "{link}"
        );
        let again = query_pairs(link.split_once('?').unwrap().1);
        assert_eq!(again.len(), 4);
        assert_eq!(again[1].1, "state eq 'a'");
        assert_eq!(decode_token(&again[3].1).as_deref(), Some("job/é?"));
    }

    #[test]
    fn foreign_tokens_are_refused() {
        for text in ["", "%%%", "a b", "!!!!"] {
            assert!(decode_token(text).is_none_or(|text| text.is_empty()), "{text}");
        }
        assert_eq!(decode_token(&encode_token(&"x".repeat(POSITION_BYTES_MAX + 1))), None);
        assert_eq!(decode_token(&URL_SAFE_NO_PAD.encode([0xff, 0xfe])), None);
    }

    proptest::proptest! {
        #[test]
        fn positions_survive(text in "\\PC{0,60}") {
            proptest::prop_assert_eq!(decode_token(&encode_token(&text)), Some(text));
        }
    }
}
