//! A page's URL: the path selects the page, and the query selects the view. Links to other views
//! change one parameter.

use super::ROOT;
use actix_web::HttpRequest;
use lote_coordinator::auth::{percent_decode, query_pairs};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are percent-encoded in a path segment or a query value.
const PLAIN: AsciiSet = NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Address {
    /// The path segments below the console's root.
    pub parts: Vec<String>,
    query: Vec<(String, String)>,
}

impl Address {
    pub fn of(request: &HttpRequest) -> Address {
        Address::parse(request.uri().path(), request.uri().query().unwrap_or_default())
    }

    fn parse(path: &str, query: &str) -> Address {
        let below = path.strip_prefix(ROOT).unwrap_or_default();
        let parts = below
            .split('/')
            .filter(|part| !part.is_empty())
            .map(|part| percent_decode(part, false));
        Address { parts: parts.collect(), query: query_pairs(query) }
    }

    /// The default view of the page with these path segments.
    pub fn at(parts: &[&str]) -> Address {
        Address { parts: parts.iter().map(|part| (*part).to_owned()).collect(), query: Vec::new() }
    }

    pub fn get(&self, name: &str) -> &str {
        self.query.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// The URL of the same page with changed parameters. An empty value removes its parameter.
    pub fn with(&self, changes: &[(&str, &str)]) -> String {
        let is_changed = |name: &str| changes.iter().any(|(changed, _)| *changed == name);
        let kept = self.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let kept = kept.filter(|(name, _)| !is_changed(name));
        let all = kept.chain(changes.iter().copied()).filter(|(_, value)| !value.is_empty());
        let query: Vec<String> =
            all.map(|(name, value)| format!("{name}={}", encoded(value))).collect();

        let parts: Vec<&str> = self.parts.iter().map(String::as_str).collect();
        let joint = if query.is_empty() { "" } else { "?" };
        format!("{}{joint}{}", link(&parts), query.join("&"))
    }
}

pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, &PLAIN).to_string()
}

/// Percent-encodes a file name for a URL, keeping its slashes.
pub fn path(name: &str) -> String {
    name.split('/').map(encoded).collect::<Vec<_>>().join("/")
}

/// The URL of the page with these path segments.
pub fn link(parts: &[&str]) -> String {
    parts.iter().fold(ROOT.to_owned(), |path, part| format!("{path}/{}", encoded(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_its_address() {
        let address = Address::parse("/lote/ui/jobs/a%2Fb", "state=failed&after=x%20y");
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
