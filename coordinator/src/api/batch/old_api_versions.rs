//! Supports API versions before 2018-12-01.8.0, which call a resource file's `httpUrl` its
//! `blobSource`.

use super::http_response::{BatchResponse, BatchResponseBody};
use bytes::Bytes;
use serde_json::Value;

const RENAMED_IN_VERSION: &str = "2018-12-01";
const OLD_NAME: &str = "blobSource";
const NEW_NAME: &str = "httpUrl";

/// Converts a request body to the current property names.
pub fn convert_request(version: &str, body: Bytes) -> Bytes {
    if version >= RENAMED_IN_VERSION {
        return body;
    }
    rename_in_body(&body, OLD_NAME, NEW_NAME).map_or(body, Bytes::from)
}

/// Converts a response to the property names of `version`.
pub fn convert_response(version: &str, mut response: BatchResponse) -> BatchResponse {
    if version < RENAMED_IN_VERSION
        && let BatchResponseBody::Json(body) = &mut response.body
        && let Some(converted) = rename_in_body(body, NEW_NAME, OLD_NAME)
    {
        *body = converted;
    }
    response
}

/// Renames a property; `None` if the body is not JSON.
fn rename_in_body(body: &[u8], from: &str, to: &str) -> Option<Vec<u8>> {
    let mut body: Value = serde_json::from_slice(body).ok()?;
    rename_property(&mut body, from, to);
    Some(body.to_string().into_bytes())
}

fn rename_property(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_property(item, from, to)),
        Value::Object(properties) => {
            if let Some(url) = properties.remove(from) {
                properties.insert(to.to_owned(), url);
            }
            properties.values_mut().for_each(|property| rename_property(property, from, to));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_have_their_own_name() {
        let old = r#"{"value":[{"resourceFiles":[{"blobSource":"http://h/c/b","filePath":"b"}]}]}"#;
        let new = old.replace("blobSource", "httpUrl");
        let sent = |version| convert_request(version, Bytes::from(old));
        let json = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap();
        assert_eq!(json(&sent("2018-08-01.7.0")), json(new.as_bytes()));
        assert_eq!(sent("2018-12-01.8.0"), old);
        assert_eq!(convert_request("2018-03-01.6.1", Bytes::from("no json")), "no json");
        let BatchResponseBody::Json(body) =
            convert_response("2018-03-01.6.1", BatchResponse::json(200, new.into_bytes())).body
        else {
            unreachable!("it was JSON");
        };
        assert_eq!(json(&body), json(old.as_bytes()));
    }
}
