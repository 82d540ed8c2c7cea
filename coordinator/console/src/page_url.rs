//! A page's URL: the path selects the page, and the query selects the view. Links to other views
//! change one parameter.

use super::ROOT;
use actix_web::HttpRequest;
use lote_coordinator::auth::{percent_decode, query_pairs};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are percent-encoded in a path segment or a query value.
const ENCODED_CHARACTERS: AsciiSet =
    NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageUrl {
    /// The path segments below the console's root.
    pub parts: Vec<String>,
    query: Vec<(String, String)>,
}

impl PageUrl {
    pub fn from_request(request: &HttpRequest) -> PageUrl {
        PageUrl::parse(request.uri().path(), request.uri().query().unwrap_or_default())
    }

    fn parse(path: &str, query: &str) -> PageUrl {
        let relative_path = path.strip_prefix(ROOT).unwrap_or_default();
        let parts = relative_path.split('/').filter(|part| !part.is_empty()).map(percent_decode);
        PageUrl { parts: parts.collect(), query: query_pairs(query) }
    }

    /// The default view of the page with these path segments.
    pub fn from_segments(parts: &[&str]) -> PageUrl {
        PageUrl { parts: parts.iter().map(|part| (*part).to_owned()).collect(), query: Vec::new() }
    }

    pub fn get(&self, name: &str) -> &str {
        self.query.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// The URL of the same page with changed parameters. An empty value removes its parameter.
    pub fn with(&self, changes: &[(&str, &str)]) -> String {
        let is_changed = |name: &str| changes.iter().any(|(changed, _)| *changed == name);
        let unchanged = self.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let unchanged = unchanged.filter(|(name, _)| !is_changed(name));
        let parameters =
            unchanged.chain(changes.iter().copied()).filter(|(_, value)| !value.is_empty());
        let query: Vec<String> =
            parameters.map(|(name, value)| format!("{name}={}", encode(value))).collect();

        let parts: Vec<&str> = self.parts.iter().map(String::as_str).collect();
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{}{separator}{}", link(&parts), query.join("&"))
    }
}

pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, &ENCODED_CHARACTERS).to_string()
}

/// Percent-encodes a file name for a URL, keeping its slashes.
pub fn encode_path(name: &str) -> String {
    name.split('/').map(encode).collect::<Vec<_>>().join("/")
}

/// The URL of the page with these path segments.
pub fn link(parts: &[&str]) -> String {
    parts.iter().fold(ROOT.to_owned(), |path, part| format!("{path}/{}", encode(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_its_address() {
        let address = PageUrl::parse("/lote/ui/jobs/a%2Fb", "state=failed&after=x%20y");
        assert_eq!(
            (&address.parts[..], address.get("after")),
            (&["jobs".to_owned(), "a/b".to_owned()][..], "x y")
        );
        assert_eq!(
            address.with(&[("after", ""), ("task", "<1>")]),
            "/lote/ui/jobs/a%2Fb?state=failed&task=%3C1%3E"
        );
        assert_eq!(link(&[]), "/lote/ui");
    }
}
