//! Keeps real Azure credentials away from the coordinators, which other people may operate. Pure.

use crate::coordinators::RelayedBody;
use crate::text_response;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Response, StatusCode};
use lote_api::access::credentials::has_form_of_token;
use lote_types::model::azure_names::{LOGIN_HOST, NormalHost};
use serde_json::json;

const TOKEN_HEADERS: [&str; 4] = [
    "authorization",
    "x-identity-header",
    "x-ms-authorization-auxiliary",
    "x-ms-copy-source-authorization",
];
/// The fields in which OAuth's kinds of sign-in send a secret.
const SECRET_FIELDS: [&str; 7] = [
    "assertion",
    "client_assertion",
    "client_secret",
    "code",
    "device_code",
    "password",
    "refresh_token",
];

/// Whether a header holds a token or password that is not Lote's.
pub(crate) fn has_foreign_token(headers: &HeaderMap) -> bool {
    let mut values = TOKEN_HEADERS.iter().flat_map(|name| headers.get_all(*name));
    values.any(|value| {
        let value = String::from_utf8_lossy(value.as_bytes());
        let (scheme, token) = value.split_once(' ').unwrap_or(("", &value));
        // A signature does not reveal its key.
        !scheme.starts_with("SharedKey") && !has_form_of_token(token.trim())
    })
}

/// Whether the request may sign in. The Batch port issues tokens under each of its names.
pub(crate) fn is_sign_in(host: &NormalHost, request: &Parts) -> bool {
    host.as_str() == LOGIN_HOST
        || (host.leads_to_batch_port() && request.uri.path().contains("/oauth2/"))
}

/// Whether a sign-in holds a secret that is not Lote's. A body without any known secret counts as
/// such, because it may hold one in another format.
pub(crate) fn has_foreign_secret(query: &str, form: &[u8]) -> bool {
    let in_form = secrets_in(form);
    let in_query = secrets_in(query.as_bytes());
    (in_form.is_empty() && !form.is_empty())
        || !in_form.iter().chain(&in_query).all(|secret| has_form_of_token(secret))
}

fn secrets_in(fields: &[u8]) -> Vec<String> {
    form_urlencoded::parse(fields)
        .filter(|(name, _)| SECRET_FIELDS.contains(&name.as_ref()))
        .map(|(_, value)| value.into_owned())
        .collect()
}

/// The answer to such a request, with the members that the clients of OAuth and of Batch show.
pub(crate) fn refusal() -> Response<RelayedBody> {
    let reason = "Lote answered instead of Azure. The secret or token of this request is not a \
                  token of Lote, so it was not sent to the cluster. Sign in with \
                  DefaultAzureCredential, or use a token from `lote account token issue` as the \
                  client secret.";
    let body = json!({
        "error": "invalid_client",
        "error_description": reason,
        "code": "AuthenticationFailed",
        "message": { "lang": "en-US", "value": reason },
    });

    let mut response = text_response(StatusCode::BAD_REQUEST, body.to_string());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_signatures_and_tokens_of_lote_pass_in_headers() {
        for (name, value, is_foreign) in [
            ("authorization", "SharedKey lote:c2lnbmF0dXJl", false),
            ("authorization", "Bearer lote2.lote.0.0.mac", false),
            ("authorization", "Bearer eyJ0eXAiOiJKV1QiLCJhbGciOiJSUzI1NiJ9.e30.mac", true),
            ("authorization", "Basic aWQ6c2VjcmV0", true),
            ("x-identity-header", "lote1.1.2.3.4.mac", false),
            ("x-identity-header", "real", true),
            ("x-ms-copy-source-authorization", "Bearer real", true),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            assert_eq!(has_foreign_token(&headers), is_foreign, "{name}: {value}");
        }
    }

    #[test]
    fn only_tokens_of_lote_pass_in_a_sign_in() {
        for (query, form, is_foreign) in [
            ("api-version=1.1", "", false),
            ("", "grant_type=client_credentials&client_secret=lote2%2Elote.0.0.mac", false),
            ("", "grant_type=client_credentials&client_secret=real", true),
            ("", "client_secret=lote2.lote.0.0.mac&password=real", true),
            ("", "client_assertion=real", true),
            ("", r#"{"client_secret": "real"}"#, true),
            ("client_secret=real", "", true),
        ] {
            assert_eq!(has_foreign_secret(query, form.as_bytes()), is_foreign, "{query} {form}");
        }
    }
}
