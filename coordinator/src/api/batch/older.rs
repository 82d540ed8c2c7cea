//! Supports API versions before 2018-12-01.8.0, which call a resource file's `httpUrl` its
//! `blobSource`.

use super::response::{Answer, Body};
use bytes::Bytes;
use serde_json::Value;

const RENAMED: &str = "2018-12-01";
const OLD: &str = "blobSource";
const NEW: &str = "httpUrl";

/// Converts a request body to the current property names.
pub fn read(version: &str, body: Bytes) -> Bytes {
    if version >= RENAMED {
        return body;
    }
    renamed(&body, OLD, NEW).map_or(body, Bytes::from)
}

/// Converts a response to the property names of `version`.
pub fn write(version: &str, mut answer: Answer) -> Answer {
    if version < RENAMED
        && let Body::Json(body) = &mut answer.body
        && let Some(older) = renamed(body, NEW, OLD)
    {
        *body = older;
    }
    answer
}

/// Renames a property; `None` if the body is not JSON.
fn renamed(body: &[u8], from: &str, to: &str) -> Option<Vec<u8>> {
    let mut body: Value = serde_json::from_slice(body).ok()?;
    rename(&mut body, from, to);
    Some(body.to_string().into_bytes())
}

fn rename(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename(item, from, to)),
        Value::Object(members) => {
            if let Some(url) = members.remove(from) {
                members.insert(to.to_owned(), url);
            }
            members.values_mut().for_each(|member| rename(member, from, to));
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
        let sent = |version| read(version, Bytes::from(old));
        let json = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap();
        assert_eq!(json(&sent("2018-08-01.7.0")), json(new.as_bytes()));
        assert_eq!(sent("2018-12-01.8.0"), old);
        assert_eq!(read("2018-03-01.6.1", Bytes::from("no json")), "no json");
        let Body::Json(body) = write("2018-03-01.6.1", Answer::json(200, new.into_bytes())).body
        else {
            unreachable!("it was JSON");
        };
        assert_eq!(json(&body), json(old.as_bytes()));
    }
}
