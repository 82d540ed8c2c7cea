//! Converts request bodies into inputs of the state machine.
//!
//! [`super::schema`] first checks each body's syntax. A builder here then checks the values and
//! creates the domain type. An unimplemented property is refused by name if it would change how
//! tasks run. Properties that only a cloud could use are stored in [`Others`] and returned in
//! responses.

pub mod autoscale;
pub mod certificate;
pub(crate) mod checks;
pub mod container;
pub mod job;
pub mod node;
pub mod parts;
pub mod pool;
mod process;
pub mod schedule;
mod special;
pub mod task;
pub mod ties;
mod unread;

use super::errors::{Code, Error};
use super::schema::schema;
use lote_types::model::{Others, Span, Timestamp};
use serde_json::{Map, Value};

/// Parses a required body.
pub fn body(bytes: &[u8], model: &'static str) -> Result<Members, Error> {
    Members::of(model, json(bytes)?)
}

/// Parses an optional body. An empty body equals `{}`.
pub fn optional_body(bytes: &[u8], model: &'static str) -> Result<Members, Error> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok(Members { members: Map::new(), path: String::new() });
    }
    body(bytes, model)
}

/// Strips the byte order mark that some editors write.
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

fn json(bytes: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(without_mark(bytes)).map_err(|error| {
        let reason = match std::str::from_utf8(bytes) {
            Ok("") => "the body is empty".to_owned(),
            Ok(_) => error.to_string(),
            Err(_) => "the body is not UTF-8".to_owned(),
        };
        Error::new(Code::InvalidRequestBody).with("Reason", reason)
    })
}

/// The properties of a JSON object that passed schema validation: their types are correct, and
/// nulls are removed.
#[derive(Debug)]
pub struct Members {
    members: Map<String, Value>,
    /// The object's path in the body; empty for the top-level object.
    path: String,
}

impl Members {
    fn of(model: &'static str, value: Value) -> Result<Members, Error> {
        Ok(Members { members: schema().normalise(model, value)?, path: String::new() })
    }

    /// A property's path in the body, for error messages.
    pub fn path(&self, name: &str) -> String {
        checks::path(&self.path, name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.members.contains_key(name)
    }

    pub fn text(&mut self, name: &str) -> Option<String> {
        match self.members.remove(name)? {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// Reads a required string, which must not be empty or contain a NUL.
    pub fn required_text(&mut self, name: &str) -> Result<String, Error> {
        let text = self.text(name).ok_or_else(|| Error::missing(&self.path(name)))?;
        checks::required_text(&self.path, name, &text)?;
        Ok(text)
    }

    /// Refuses a string with a NUL, which cannot be passed to a process.
    pub fn without_nul(&self, name: &str, text: String) -> Result<String, Error> {
        checks::without_nul(&self.path, name, &text)?;
        Ok(text)
    }

    pub fn integer(&mut self, name: &str) -> Option<i64> {
        self.members.remove(name)?.as_i64()
    }

    /// Reads an integer in the range `least..=most`.
    pub fn within(&mut self, name: &str, least: i64, most: i64) -> Result<Option<i64>, Error> {
        self.integer(name)
            .map(|number| checks::within(&self.path, name, number, least..=most))
            .transpose()
    }

    pub fn boolean(&mut self, name: &str) -> Option<bool> {
        self.members.remove(name)?.as_bool()
    }

    pub fn span(&mut self, name: &str) -> Option<Span> {
        self.members.remove(name).as_ref().and_then(Value::as_str).and_then(Span::parse)
    }

    pub fn time(&mut self, name: &str) -> Option<Timestamp> {
        self.members.remove(name).as_ref().and_then(Value::as_str).and_then(Timestamp::parse)
    }

    pub fn object(&mut self, name: &str) -> Option<Members> {
        match self.members.remove(name)? {
            Value::Object(members) => Some(Members { members, path: self.path(name) }),
            _ => None,
        }
    }

    /// Reads a list of objects; empty if the list is absent.
    pub fn objects(&mut self, name: &str) -> Vec<Members> {
        let Some(Value::Array(items)) = self.members.remove(name) else { return Vec::new() };
        let path = self.path(name);
        let objects = items.into_iter().enumerate().filter_map(|(index, item)| match item {
            Value::Object(members) => Some(Members { members, path: format!("{path}[{index}]") }),
            _ => None,
        });
        objects.collect()
    }

    /// Reads a list of strings; empty if the list is absent.
    pub fn texts(&mut self, name: &str) -> Vec<String> {
        let Some(Value::Array(items)) = self.members.remove(name) else { return Vec::new() };
        let texts = items.into_iter().filter_map(|item| match item {
            Value::String(text) => Some(text),
            _ => None,
        });
        texts.collect()
    }

    /// Discards properties that have no effect in this request.
    pub fn ignore(&mut self, names: &[&str]) {
        names.iter().for_each(|name| drop(self.members.remove(*name)));
    }

    /// Refuses unimplemented properties, unless their value is `false`, an empty list or an empty
    /// object.
    pub fn refuse_unbuilt(&mut self, names: &[&str]) -> Result<(), Error> {
        for name in names {
            let asks = match self.members.remove(*name) {
                None | Some(Value::Bool(false)) => false,
                Some(Value::Array(items)) => !items.is_empty(),
                Some(Value::Object(members)) => members.values().any(|value| !is_blank(value)),
                Some(_) => true,
            };
            if asks {
                return Err(Error::not_built(&self.path(name)));
            }
        }
        Ok(())
    }

    /// Collects the named properties as raw JSON, without secrets.
    pub fn others(&mut self, names: &[&str]) -> Others {
        let mut kept = Map::new();
        for name in names {
            if let Some(mut value) = self.members.remove(*name) {
                remove_secrets(&mut value);
                if !is_blank(&value) {
                    kept.insert((*name).to_owned(), value);
                }
            }
        }
        Others::new(kept)
    }

    /// As [`Members::others`], for an update: a blank value removes the property.
    pub fn changed_others(&mut self, names: &[&str]) -> Option<Others> {
        let blank = |name: &&&str| self.members.get(**name).is_some_and(is_blank);
        let removed: Vec<&str> = names.iter().filter(blank).copied().collect();

        let mut kept = self.others(names).members();
        kept.extend(removed.into_iter().map(|name| (name.to_owned(), Value::Null)));
        (!kept.is_empty()).then(|| Others::new(kept))
    }

    /// Returns a property without removing it.
    pub fn peek(&self, name: &str) -> Option<&Value> {
        self.members.get(name)
    }

    pub fn set_default(&mut self, name: &str, value: Value) {
        self.members.entry(name.to_owned()).or_insert(value);
    }

    pub fn into_value(self) -> Value {
        Value::Object(self.members)
    }

    /// Reinserts a property that was removed for inspection.
    pub fn put_back(&mut self, name: &str, object: Members) {
        self.members.insert(name.to_owned(), Value::Object(object.members));
    }
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        _ => false,
    }
}

/// Secret properties. Responses never show them (`pools-and-nodes.md` §12.2), so they are not
/// stored either.
const SECRETS: [&str; 6] =
    ["password", "sshPrivateKey", "accountKey", "sasKey", "protectedSettings", "secretUrl"];

pub fn remove_secrets(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|name, _| !SECRETS.contains(&name.as_str()));
            members.values_mut().for_each(remove_secrets);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_secrets),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
