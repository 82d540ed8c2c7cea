//! Supports API versions before 2018-12-01.8.0, which call a resource file's `httpUrl` its
//! `blobSource`. Some of them also call the container type `dockerCompatible` just `docker`.

use super::http_response::{BatchResponse, BatchResponseBody};
use bytes::Bytes;
use serde_json::Value;

const RENAMED_IN_VERSION: &str = "2018-12-01";
const OLD_NAME: &str = "blobSource";
const NEW_NAME: &str = "httpUrl";

type Properties = serde_json::Map<String, Value>;

/// Converts a request body to the current names.
pub fn convert_request(version: &str, body: Bytes) -> Bytes {
    if version >= RENAMED_IN_VERSION {
        return body;
    }
    let convert = |properties: &mut Properties| {
        rename_property(properties, OLD_NAME, NEW_NAME);
        rename_container_type(properties);
    };
    convert_body(&body, &convert).map_or(body, Bytes::from)
}

/// Converts a response to the property names of `version`.
pub fn convert_response(version: &str, mut response: BatchResponse) -> BatchResponse {
    if version < RENAMED_IN_VERSION
        && let BatchResponseBody::Json(body) = &mut response.body
        && let Some(converted) =
            convert_body(body, &|properties| rename_property(properties, NEW_NAME, OLD_NAME))
    {
        *body = converted;
    }
    response
}

/// Converts every object in a body; `None` if the body is not JSON.
fn convert_body(body: &[u8], convert: &dyn Fn(&mut Properties)) -> Option<Vec<u8>> {
    let mut body: Value = serde_json::from_slice(body).ok()?;
    convert_objects(&mut body, convert);
    Some(body.to_string().into_bytes())
}

fn convert_objects(value: &mut Value, convert: &dyn Fn(&mut Properties)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| convert_objects(item, convert)),
        Value::Object(properties) => {
            convert(properties);
            properties.values_mut().for_each(|property| convert_objects(property, convert));
        }
        _ => {}
    }
}

fn rename_property(properties: &mut Properties, from: &str, to: &str) {
    if let Some(value) = properties.remove(from) {
        properties.insert(to.to_owned(), value);
    }
}

/// Responses keep the new name, because the clients that send the old one never read it.
fn rename_container_type(properties: &mut Properties) {
    if let Some(configuration) = properties.get_mut("containerConfiguration")
        && let Some(container_type) = configuration.get_mut("type")
        && container_type.as_str() == Some("docker")
    {
        *container_type = "dockerCompatible".into();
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
