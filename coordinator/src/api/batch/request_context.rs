//! An authenticated and routed request: its query parameters, its conditional headers, and its
//! access to the engine.

use super::BatchApi;
use super::access::AccessProperties;
use super::errors::{Code, Error};
use super::json_writer::Select;
use crate::api::odata::{FilterField, ODataFilter, pagination};
use crate::auth::query_pairs;
use crate::auth::rights::Principal;
use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use lote_core::state::reply::RecordVersion;
use lote_core::state::{Action, Cluster, CommandOutcome, Precondition};
use lote_types::model::azure_names::NormalHost;
use lote_types::model::{AccountId, Timestamp};

/// Supported API versions (`batch-wire.md` §1). They differ only in the shape of their messages, so
/// one superset serves them all.
pub(crate) const VERSIONS: [&str; 19] = [
    "2017-05-01.5.0",
    "2017-06-01.5.1",
    "2017-09-01.6.0",
    "2018-03-01.6.1",
    "2018-08-01.7.0",
    "2018-12-01.8.0",
    "2019-06-01.9.0",
    "2019-08-01.10.0",
    "2020-03-01.11.0",
    "2020-09-01.12.0",
    "2021-06-01.14.0",
    "2022-01-01.15.0",
    "2022-10-01.16.0",
    "2023-05-01.17.0",
    "2023-11-01.18.0",
    "2024-02-01.19.0",
    "2024-07-01.20.0",
    "2025-06-01",
    "2026-10-01",
];

/// Query parameters. Names are case-insensitive; if a name is repeated, the first value counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(pub Vec<(String, String)>);

impl Query {
    pub fn parse(text: &str) -> Query {
        Query(query_pairs(text))
    }

    /// The value of a parameter; `None` if it is missing or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(found, _)| found.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// The api-version, which is mandatory.
    pub fn version(&self) -> Result<&'static str, Error> {
        let Some(text) = self.get("api-version") else {
            let error = Error::new(Code::MissingRequiredQueryParameter);
            return Err(error.with("QueryParameterName", "api-version"));
        };

        let known = VERSIONS.iter().find(|version| version.eq_ignore_ascii_case(text));
        known.copied().ok_or_else(|| {
            let reason = format!("the supported versions are {}", VERSIONS.join(", "));
            Error::query(Code::UnsupportedRequestVersion, "api-version", text, reason)
        })
    }

    /// `maxresults`, from 1 to `limit`, which is also the default.
    pub(crate) fn max_results(&self, limit: usize) -> Result<usize, Error> {
        let Some(text) = self.get("maxresults") else { return Ok(limit) };
        let invalid = |code, reason: String| Err(Error::query(code, "maxresults", text, reason));
        match text.trim().parse::<i64>().map(usize::try_from) {
            Ok(Ok(number)) if (1..=limit).contains(&number) => Ok(number),
            Ok(_) => invalid(
                Code::OutOfRangeQueryParameterValue,
                format!("it must be from 1 to {limit}"),
            ),
            Err(_) => invalid(Code::InvalidQueryParameterValue, "it is not a number".into()),
        }
    }

    /// `timeOut`, the client's time limit for the request in seconds. Capped at `limit`, which is
    /// also the default.
    pub(crate) fn time_out(&self, limit: u64) -> Result<u64, Error> {
        let Some(text) = self.get("timeOut") else { return Ok(limit) };
        let invalid = |_| {
            Error::query(
                Code::InvalidQueryParameterValue,
                "timeOut",
                text,
                "it is not a number of seconds",
            )
        };

        text.trim()
            .parse::<u64>()
            .map_err(invalid)
            .map(|seconds| if seconds == 0 { limit } else { seconds.min(limit) })
    }

    pub fn boolean(&self, name: &str) -> Result<bool, Error> {
        match self.get(name) {
            None => Ok(false),
            Some(text) if text.eq_ignore_ascii_case("true") => Ok(true),
            Some(text) if text.eq_ignore_ascii_case("false") => Ok(false),
            Some(text) => Err(Error::query(
                Code::InvalidQueryParameterValue,
                name,
                text,
                "it must be `true` or `false`",
            )),
        }
    }

    pub fn filter(&self, fields: &[FilterField]) -> Result<Option<ODataFilter>, Error> {
        let Some(text) = self.get("$filter") else { return Ok(None) };
        let invalid = |error: crate::api::odata::filter::Error| {
            Error::query(Code::InvalidQueryParameterValue, "$filter", text, error.to_string())
        };
        ODataFilter::parse(text, fields).map(Some).map_err(invalid)
    }

    pub fn select(&self) -> Option<Select> {
        self.get("$select").and_then(Select::parse)
    }

    /// Whether `$expand` asks for `stats`. Any other value is an error.
    pub(crate) fn expands_stats(&self) -> Result<bool, Error> {
        match self.get("$expand") {
            None => Ok(false),
            Some(text) if text.split(',').all(|name| name.trim() == "stats") => Ok(true),
            Some(text) => Err(Error::query(
                Code::InvalidQueryParameterValue,
                "$expand",
                text,
                "only `stats` can be expanded",
            )),
        }
    }

    /// Decodes `$skiptoken`: the position after which the next page of a list starts.
    pub fn after(&self) -> Result<Option<String>, Error> {
        let Some(token) = self.get("$skiptoken") else { return Ok(None) };
        let invalid_token = || {
            let reason = "it was not issued by this service";
            Error::query(Code::InvalidQueryParameterValue, "$skiptoken", token, reason)
        };
        pagination::decode_token(token)
            .filter(|text| !text.is_empty())
            .map(Some)
            .ok_or_else(invalid_token)
    }
}

/// Reads the conditional headers.
pub(crate) fn parse_preconditions(headers: &HeaderMap) -> Result<Precondition, Error> {
    let text_value = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let tags = |name: &str| {
        text_value(name).map(|text| text.split(',').map(bare_etag).collect::<Vec<_>>())
    };
    let date = |name: &str| {
        let parse = |text: &str| {
            let error = Error::new(Code::InvalidHeaderValue)
                .with("HeaderName", name)
                .with("HeaderValue", text);
            Timestamp::parse(text).ok_or(error)
        };
        text_value(name).map(parse).transpose()
    };

    let condition = Precondition {
        if_match: tags("if-match"),
        if_none_match: tags("if-none-match"),
        if_modified_since: date("if-modified-since")?,
        if_unmodified_since: date("if-unmodified-since")?,
    };

    let present = [
        condition.if_match.is_some(),
        condition.if_none_match.is_some(),
        condition.if_modified_since.is_some(),
        condition.if_unmodified_since.is_some(),
    ];
    if present.into_iter().filter(|present| *present).count() > 1 {
        return Err(Code::MultipleConditionHeadersNotSupported.into());
    }

    Ok(condition)
}

/// Strips the quotes and the `W/` prefix that some clients add to an ETag.
fn bare_etag(text: &str) -> String {
    let text = text.trim();
    let text = text.strip_prefix("W/").unwrap_or(text);
    text.trim_matches('"').to_owned()
}

/// The request context passed to a handler.
#[derive(Debug)]
pub struct BatchCall<'a> {
    pub api: &'a BatchApi,
    pub account: AccountId,
    pub who: Principal,
    pub(super) job_token: Option<super::job_tokens::JobTokenHolder>,
    /// Access properties of the job or schedule that the request addresses. Set by the access
    /// check.
    pub subject: AccessProperties,
    /// Scheme, host and port as the client used them, and the prefix of the path, if any.
    pub base: String,
    /// The request's URL without its query: `base` followed by the raw path.
    pub address: String,
    pub query: Query,
    pub version: &'static str,
    pub headers: &'a HeaderMap,
    /// Percent-decoded path parameters.
    pub parameters: Vec<String>,
    pub body: Bytes,
    pub now: Timestamp,
}

impl BatchCall<'_> {
    /// Whether the client has addressed one of Azure's host names.
    pub(crate) fn uses_azure_names(&self) -> bool {
        NormalHost::of(&self.base).leads_to_batch_port()
    }

    /// The path parameter at `index`; empty if there is none.
    pub fn parameter(&self, index: usize) -> &str {
        self.parameters.get(index).map_or("", String::as_str)
    }

    pub fn condition(&self) -> Result<Precondition, Error> {
        parse_preconditions(self.headers)
    }

    /// Checks the conditional headers of a read.
    pub fn check_read(&self, version: RecordVersion) -> Result<(), Error> {
        self.condition()?.check(version).map_err(|_| Error::not_modified())
    }

    pub async fn propose(&self, action: Action) -> Result<CommandOutcome, Error> {
        let reply = self.api.engine.propose(self.account, action).await;
        self.api.metrics.proposed(matches!(&reply, Ok(Ok(_))));
        Ok(reply??)
    }

    /// Linearizable read: `reader` sees every write that was acknowledged before this call.
    pub async fn read<T>(&self, reader: impl FnOnce(&Cluster) -> T) -> Result<T, Error> {
        self.api.engine.linearize().await?;
        Ok(self.api.engine.read(reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::{HeaderName, HeaderValue};

    #[test]
    fn versions_are_mandatory_and_known() {
        assert_eq!(Query::parse("api-version=2025-06-01").version(), Ok("2025-06-01"));
        assert_eq!(Query::parse("API-VERSION=2024-02-01.19.0").version(), Ok("2024-02-01.19.0"));
        assert_eq!(
            Query::parse("a=b").version().unwrap_err().code,
            Code::MissingRequiredQueryParameter
        );
        assert_eq!(
            Query::parse("api-version=").version().unwrap_err().code,
            Code::MissingRequiredQueryParameter
        );
        let unknown = Query::parse("api-version=1999-01-01").version();
        assert_eq!(unknown.unwrap_err().code, Code::UnsupportedRequestVersion);
    }

    #[test]
    fn clients_may_wait_for_less_than_the_most() {
        let check = |text: &str| Query::parse(text).time_out(30).map_err(|error| error.code);
        for (text, seconds) in [("", 30), ("timeOut=5", 5), ("timeout=45", 30), ("timeout=0", 30)] {
            assert_eq!(check(text), Ok(seconds), "{text}");
        }
        assert_eq!(check("timeOut=soon"), Err(Code::InvalidQueryParameterValue));
    }

    #[test]
    fn page_sizes_are_bounded() {
        let check = |text: &str| Query::parse(text).max_results(1000).map_err(|error| error.code);
        assert_eq!(check(""), Ok(1000));
        assert_eq!(check("maxresults=1"), Ok(1));
        assert_eq!(check("maxResults=1000"), Ok(1000));
        for text in ["maxresults=0", "maxresults=1001", "maxresults=-5"] {
            assert_eq!(check(text), Err(Code::OutOfRangeQueryParameterValue), "{text}");
        }
        assert_eq!(check("maxresults=all"), Err(Code::InvalidQueryParameterValue));
    }

    #[test]
    fn flags_expansions_and_tokens() {
        assert_eq!(Query::parse("force=True").boolean("force"), Ok(true));
        assert_eq!(Query::parse("").boolean("force"), Ok(false));
        assert!(Query::parse("force=1").boolean("force").is_err());
        assert!(Query::parse("$expand=stats").expands_stats().is_ok());
        assert!(Query::parse("$expand=tasks").expands_stats().is_err());
        assert!(Query::parse("$skiptoken=%21%21").after().is_err());
        let token = pagination::encode_token("x");
        assert_eq!(Query::parse(&format!("$skiptoken={token}")).after(), Ok(Some("x".to_owned())));
    }

    #[test]
    fn conditions_come_bare_or_quoted_and_one_at_a_time() {
        let read = |pairs: &[(&'static str, &'static str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in pairs {
                headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
            }
            parse_preconditions(&headers)
        };
        let tags = |condition: Precondition| condition.if_match.unwrap_or_default();
        assert_eq!(tags(read(&[("if-match", "0x8D1")]).unwrap()), ["0x8D1"]);
        assert_eq!(tags(read(&[("if-match", "\"0x8D1\"")]).unwrap()), ["0x8D1"]);
        assert_eq!(tags(read(&[("if-match", "W/\"a\", *")]).unwrap()), ["a", "*"]);
        let date = read(&[("if-modified-since", "Tue, 15 Jul 2025 12:00:00 GMT")]).unwrap();
        assert_eq!(date.if_modified_since, Timestamp::parse("2025-07-15T12:00:00Z"));
        assert_eq!(
            read(&[("if-modified-since", "then")]).unwrap_err().code,
            Code::InvalidHeaderValue
        );
        let both = read(&[("if-match", "*"), ("if-none-match", "*")]);
        assert_eq!(both.unwrap_err().code, Code::MultipleConditionHeadersNotSupported);
        assert_eq!(read(&[]), Ok(Precondition::default()));
    }
}
