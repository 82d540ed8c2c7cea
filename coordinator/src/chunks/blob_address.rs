//! Finds the account, container and blob that a URL names (`blob-wire.md` §1). Pure.

use percent_encoding::percent_decode_str;
use reqwest::Url;

pub use lote_types::spec::stored_job::is_container_name;

/// The percent-decoded names of account, container and blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobAddress {
    pub account: String,
    pub container: Option<String>,
    pub blob: Option<String>,
}

/// A part of the path is not UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathNotUtf8;

/// The request headers that can identify the account.
#[derive(Debug, Clone, Copy)]
pub struct AccountHints<'a> {
    /// `Host` header.
    pub host: Option<&'a str>,
    /// Account named by the `Authorization` header.
    pub claimed: Option<&'a str>,
    pub default: &'a str,
}

/// The parts of a URL, none of them decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UrlParts<'a> {
    pub scheme: &'a str,
    pub host: &'a str,
    /// The URL's path, including the leading `/`.
    pub path: &'a str,
    pub query: &'a str,
}

/// Splits a URL into its parts; `None` if the text is not a URL. Nothing is normalised: a name may
/// hold `..`.
pub fn split(url: &str) -> Option<UrlParts<'_>> {
    let (scheme, rest) = url.split_once("://")?;
    let rest = rest.split('#').next().unwrap_or_default();
    let (host_and_path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (host, path) = match host_and_path.find('/') {
        Some(index) => host_and_path.split_at(index),
        None => (host_and_path, "/"),
    };
    Some(UrlParts { scheme, host, path, query })
}

/// Splits the raw path and only then decodes, so that `%2F` in a blob's name is a `/` of that name.
///
/// A host name of the form `ACCOUNT.blob.DOMAIN` gives the account. Otherwise the first path
/// segment is the account, if it matches the credentials or a known account. If it does not, the
/// path starts with the container.
pub fn locate(
    raw_path: &str,
    hints: AccountHints,
    is_account: impl Fn(&str) -> bool,
) -> Result<BlobAddress, PathNotUtf8> {
    let path = raw_path.strip_prefix('/').unwrap_or(raw_path);
    if let Some(account) = hints.host.and_then(account_from_host) {
        return parse_in_account(account.to_owned(), path);
    }

    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let first = decode(first)?;
    if hints.claimed == Some(first.as_str()) || is_account(&first) {
        return parse_in_account(first, rest);
    }
    parse_in_account(hints.claimed.unwrap_or(hints.default).to_owned(), path)
}

/// Spells an endpoint as HTTP clients and workers do: with a lower-case host, and without a default
/// port or a final slash.
pub(crate) fn normalise_endpoint(endpoint: &str) -> Option<String> {
    Some(Url::parse(endpoint).ok()?.as_str().trim_end_matches('/').to_owned())
}

/// Locates a URL that lies below one of these normalised endpoints of accounts.
pub(crate) fn locate_below(endpoints: &[String], url: &str) -> Option<BlobAddress> {
    let url = Url::parse(url).ok()?;
    let is_below = |endpoint: &String| {
        url.as_str().strip_prefix(endpoint).is_some_and(|rest| rest.starts_with('/'))
    };
    if !endpoints.iter().any(is_below) {
        return None;
    }

    // Every endpoint names its account, either in its host or in its path.
    let hints = AccountHints { host: url.host_str(), claimed: None, default: "" };
    locate(url.path(), hints, |_| true).ok()
}

fn parse_in_account(account: String, path: &str) -> Result<BlobAddress, PathNotUtf8> {
    let (container, blob) = path.split_once('/').unwrap_or((path, ""));
    let decode_non_empty = |text: &str| match text {
        "" => Ok(None),
        text => decode(text).map(Some),
    };
    Ok(BlobAddress {
        account,
        container: decode_non_empty(container)?,
        blob: decode_non_empty(blob)?,
    })
}

fn decode(text: &str) -> Result<String, PathNotUtf8> {
    Ok(percent_decode_str(text).decode_utf8().map_err(|_| PathNotUtf8)?.into_owned())
}

/// The account in a host name of the form `ACCOUNT.blob.DOMAIN`.
pub(crate) fn account_from_host(host: &str) -> Option<&str> {
    let (account, rest) = host.split_once('.')?;
    (rest.starts_with("blob.") && !account.is_empty()).then_some(account)
}

/// Whether the name is valid for a blob: 1–1024 characters.
pub(crate) fn is_blob_name(name: &str) -> bool {
    (1..=1024).contains(&name.chars().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(host: &str, claimed: Option<&str>, path: &str) -> (String, String, String) {
        let hints = AccountHints { host: Some(host), claimed, default: "dflt" };
        let found = locate(path, hints, |name| name == "acct").unwrap();
        (found.account, found.container.unwrap_or_default(), found.blob.unwrap_or_default())
    }

    #[test]
    fn paths() {
        let ip = "127.0.0.1:11001";
        let cases = [
            (ip, None, "/acct", ("acct", "", "")),
            (ip, None, "/acct/", ("acct", "", "")),
            (ip, None, "/acct/cont", ("acct", "cont", "")),
            (ip, None, "/acct/cont/", ("acct", "cont", "")),
            (ip, None, "/acct/cont/a/b", ("acct", "cont", "a/b")),
            (ip, None, "/acct/cont/a%2Fb%20c%2541+", ("acct", "cont", "a/b c%41+")),
            (ip, None, "/acct/cont//x/", ("acct", "cont", "/x/")),
            (ip, None, "/cont/a", ("dflt", "cont", "a")),
            (ip, None, "/", ("dflt", "", "")),
            (ip, Some("mine"), "/mine/cont/%C3%A4", ("mine", "cont", "ä")),
            (ip, Some("mine"), "/cont/x", ("mine", "cont", "x")),
            ("acct.blob.core.example:80", None, "/acct/x", ("acct", "acct", "x")),
            ("acct.blob.localhost", Some("acct"), "/", ("acct", "", "")),
            ("storage.example.org", None, "/cont/x", ("dflt", "cont", "x")),
        ];
        for (host, claimed, path, (account, container, blob)) in cases {
            let expected = (account.to_owned(), container.to_owned(), blob.to_owned());
            assert_eq!(find(host, claimed, path), expected, "{host}{path}");
        }
        let hints = AccountHints { host: None, claimed: None, default: "dflt" };
        assert_eq!(locate("/cont/%FF", hints, |_| false), Err(PathNotUtf8));
    }

    #[test]
    fn names() {
        for good in ["abc", "a-b-c", "0123", "$root", &"a".repeat(63)] {
            assert!(is_container_name(good), "{good}");
        }
        for bad in ["ab", "Abc", "a--b", "-abc", "abc-", "a_b", "a/b", "ä-ö-ü", &"a".repeat(64)]
        {
            assert!(!is_container_name(bad), "{bad}");
        }
    }

    #[test]
    fn an_endpoint_is_recognised_however_its_host_and_port_are_spelled() {
        let endpoints = ["https://Head:443/acct", "https://acct.blob.example:443"]
            .map(|endpoint| normalise_endpoint(endpoint).unwrap());

        for (url, is_ours) in [
            ("https://head/acct/data/a", true),
            ("https://HEAD:443/acct/data/a", true),
            ("https://acct.blob.example/data?sig=x", true),
            ("https://head:444/acct/data/a", false),
            ("https://head/acct2/data/a", false),
            ("https://acct.blob.example.invalid/data/a", false),
            ("https://acct.blob.example@other.invalid/data/a", false),
        ] {
            let found = locate_below(&endpoints, url)
                .map(|address| format!("{}/{}", address.account, address.container.unwrap()));
            assert_eq!(found.as_deref(), is_ours.then_some("acct/data"), "{url}");
        }
    }
}
