//! Supports the names and the defaults of old API versions.
//!
//! Before 2019-08-01.10.0, a node did not wait for its start task by default. Before 2018-12-01.8.0,
//! the files of a task were kept for ever, and a resource file's `httpUrl` was its `blobSource`.
//! Some of those versions also call the container type `dockerCompatible` just `docker`.

use super::http_response::{BatchResponse, BatchResponseBody};
use bytes::Bytes;
use lote_types::model::Span;
use serde_json::{Value, json};

const RENAMED_IN_VERSION: &str = "2018-12-01";
const WAITS_SINCE_VERSION: &str = "2019-08-01";
const RETENTION_SINCE_VERSION: &str = "2018-12-01";
const OLD_NAME: &str = "blobSource";
const NEW_NAME: &str = "httpUrl";

type Properties = serde_json::Map<String, Value>;

/// Converts a request body to the current names, and spells out the defaults that have changed.
pub fn convert_request(version: &str, body: Bytes) -> Bytes {
    if version >= WAITS_SINCE_VERSION {
        return body;
    }
    let Ok(mut request) = serde_json::from_slice::<Value>(&body) else { return body };

    add_defaults(version, &mut request);
    if version < RENAMED_IN_VERSION {
        convert_objects(&mut request, &|properties| {
            rename_property(properties, OLD_NAME, NEW_NAME);
            rename_container_type(properties);
        });
    }
    request.to_string().into()
}

/// Spells out the defaults of `version` that differ from the current ones.
pub fn add_defaults(version: &str, request: &mut Value) {
    if version < WAITS_SINCE_VERSION {
        convert_objects(request, &|properties| {
            if let Some(task) = properties.get_mut("startTask") {
                set_default(task, "waitForSuccess", false.into());
            }
        });
    }
    if version < RETENTION_SINCE_VERSION {
        add_retention_times(request);
    }
}

fn add_retention_times(request: &mut Value) {
    let unlimited = || Value::from(Span::UNLIMITED.to_string());
    let add_to_task = |task: &mut Value| {
        if task.get("commandLine").is_some() {
            set_default(task, "constraints", json!({}));
            set_default(&mut task["constraints"], "retentionTime", unlimited());
        }
    };

    // A request adds one task, a collection of tasks, or the tasks that belong to a job.
    add_to_task(request);
    if let Some(Value::Array(tasks)) = request.get_mut("value") {
        tasks.iter_mut().for_each(add_to_task);
    }
    convert_objects(request, &|properties| {
        for (name, task) in properties {
            match name.as_str() {
                "jobManagerTask" | "jobPreparationTask" => add_to_task(task),
                "jobReleaseTask" => set_default(task, "retentionTime", unlimited()),
                _ => {}
            }
        }
    });
}

/// Leaves anything but an object to the parser, which refuses it.
fn set_default(object: &mut Value, name: &str, default: Value) {
    if object.is_object() && object[name].is_null() {
        object[name] = default;
    }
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
    fn old_versions_have_their_own_defaults() {
        let task = json!({ "commandLine": "true" });
        let request = json!({
            "value": [task, { "commandLine": "true", "constraints": { "retentionTime": "PT1H" } }],
            "jobReleaseTask": task,
            "pool": { "startTask": task },
        });
        let defaults = |version| {
            let mut request = request.clone();
            add_defaults(version, &mut request);
            let retention = |path| request.pointer(path).and_then(Value::as_str).map(str::to_owned);
            assert_eq!(retention("/value/1/constraints/retentionTime").unwrap(), "PT1H");
            assert_eq!(retention("/pool/startTask/constraints/retentionTime"), None);

            let kept = retention("/value/0/constraints/retentionTime");
            assert_eq!(retention("/jobReleaseTask/retentionTime"), kept);
            (request["pool"]["startTask"]["waitForSuccess"].as_bool(), kept)
        };

        assert_eq!(defaults("2018-08-01.7.0"), (Some(false), Some(Span::UNLIMITED.to_string())));
        assert_eq!(defaults("2019-06-01.9.0"), (Some(false), None));
        assert_eq!(defaults("2019-08-01.10.0"), (None, None));
    }

    #[test]
    fn old_versions_have_their_own_name() {
        let old = r#"{"value":[{"resourceFiles":[{"blobSource":"http://h/c/b","filePath":"b"}]}]}"#;
        let new = old.replace("blobSource", "httpUrl");
        let sent = |version| convert_request(version, Bytes::from(old));
        let json = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap();
        assert_eq!(json(&sent("2018-08-01.7.0")), json(new.as_bytes()));
        assert_eq!(json(&sent("2018-12-01.8.0")), json(old.as_bytes()));
        assert_eq!(convert_request("2018-03-01.6.1", Bytes::from("no json")), "no json");
        let BatchResponseBody::Json(body) =
            convert_response("2018-03-01.6.1", BatchResponse::json(200, new.into_bytes())).body
        else {
            unreachable!("it was JSON");
        };
        assert_eq!(json(&body), json(old.as_bytes()));
    }
}
