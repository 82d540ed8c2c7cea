//! Converts request bodies into inputs of the state machine.
//!
//! [`super::schema`] first checks each body's syntax. A builder here then checks the values and
//! creates the domain type. An unimplemented property is refused by name if it would change how
//! tasks run, or protect them. Other properties that only a cloud could use are stored in
//! [`ExtraProperties`] and returned in responses.

pub mod autoscale;
pub mod certificate;
pub(crate) mod checks;
pub mod common;
pub mod container;
pub mod dependencies;
pub mod job;
mod manager_tasks;
mod missing_secrets;
pub mod node;
pub mod pool;
mod process_settings;
mod protections;
pub mod schedule;
pub mod task;

use super::errors::{Code, Error};
use super::schema::schema;
use lote_types::model::{ExtraProperties, Span, Timestamp};
use serde_json::{Map, Value};

/// Parses a required body.
pub(crate) fn parse_body(bytes: &[u8], model: &'static str) -> Result<ValidatedObject, Error> {
    ValidatedObject::new(model, parse_json(bytes)?)
}

/// Parses an optional body. An empty body equals `{}`.
pub(crate) fn parse_optional_body(
    bytes: &[u8],
    model: &'static str,
) -> Result<ValidatedObject, Error> {
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok(ValidatedObject { properties: Map::new(), path: String::new() });
    }
    parse_body(bytes, model)
}

/// Strips the byte order mark that some editors write.
pub(crate) fn strip_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

fn parse_json(bytes: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(strip_bom(bytes)).map_err(|error| {
        let reason = match std::str::from_utf8(bytes) {
            Ok("") => "The request body is empty.".to_owned(),
            Ok(_) => error.to_string(),
            Err(_) => "The request body is not valid UTF-8.".to_owned(),
        };
        Error::new(Code::InvalidRequestBody).with("Reason", reason)
    })
}

/// The properties of a JSON object that passed schema validation: their types are correct, and
/// nulls are removed.
#[derive(Debug)]
pub struct ValidatedObject {
    properties: Map<String, Value>,
    /// The object's path in the body; empty for the top-level object.
    path: String,
}

impl ValidatedObject {
    fn new(model: &'static str, value: Value) -> Result<ValidatedObject, Error> {
        Ok(ValidatedObject { properties: schema().normalise(model, value)?, path: String::new() })
    }

    /// A property's path in the body, for error messages.
    pub fn path(&self, name: &str) -> String {
        checks::property_path(&self.path, name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.properties.contains_key(name)
    }

    pub fn text(&mut self, name: &str) -> Option<String> {
        match self.properties.remove(name)? {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// Reads a required string, which must not be empty or contain a NUL.
    pub(crate) fn required_text(&mut self, name: &str) -> Result<String, Error> {
        let text = self.text(name).ok_or_else(|| Error::missing(&self.path(name)))?;
        checks::required_text(&self.path, name, &text)?;
        Ok(text)
    }

    /// Refuses a string with a NUL, which cannot be passed to a process.
    pub(crate) fn without_nul(&self, name: &str, text: String) -> Result<String, Error> {
        checks::without_nul(&self.path, name, &text)?;
        Ok(text)
    }

    pub fn integer(&mut self, name: &str) -> Option<i64> {
        self.properties.remove(name)?.as_i64()
    }

    /// Reads an integer in the range `min..=max`.
    pub(crate) fn integer_in_range(
        &mut self,
        name: &str,
        min: i64,
        max: i64,
    ) -> Result<Option<i64>, Error> {
        self.integer(name)
            .map(|number| checks::in_range(&self.path, name, number, min..=max))
            .transpose()
    }

    pub fn boolean(&mut self, name: &str) -> Option<bool> {
        self.properties.remove(name)?.as_bool()
    }

    pub fn span(&mut self, name: &str) -> Option<Span> {
        self.properties.remove(name).as_ref().and_then(Value::as_str).and_then(Span::parse)
    }

    pub fn time(&mut self, name: &str) -> Option<Timestamp> {
        self.properties.remove(name).as_ref().and_then(Value::as_str).and_then(Timestamp::parse)
    }

    pub fn object(&mut self, name: &str) -> Option<ValidatedObject> {
        match self.properties.remove(name)? {
            Value::Object(properties) => {
                Some(ValidatedObject { properties, path: self.path(name) })
            }
            _ => None,
        }
    }

    /// Reads a list of objects; empty if the list is absent.
    pub fn objects(&mut self, name: &str) -> Vec<ValidatedObject> {
        let Some(Value::Array(items)) = self.properties.remove(name) else { return Vec::new() };
        let path = self.path(name);
        let objects = items.into_iter().enumerate().filter_map(|(index, item)| match item {
            Value::Object(properties) => {
                Some(ValidatedObject { properties, path: format!("{path}[{index}]") })
            }
            _ => None,
        });
        objects.collect()
    }

    /// Reads a list of strings; empty if the list is absent.
    pub fn texts(&mut self, name: &str) -> Vec<String> {
        let Some(Value::Array(items)) = self.properties.remove(name) else { return Vec::new() };
        let texts = items.into_iter().filter_map(|item| match item {
            Value::String(text) => Some(text),
            _ => None,
        });
        texts.collect()
    }

    /// Discards properties that have no effect in this request.
    pub fn ignore(&mut self, names: &[&str]) {
        names.iter().for_each(|name| drop(self.properties.remove(*name)));
    }

    /// Collects the named properties as raw JSON, without secrets.
    pub fn extra_properties(&mut self, names: &[&str]) -> ExtraProperties {
        let mut extra = Map::new();
        for name in names {
            if let Some(mut value) = self.properties.remove(*name) {
                remove_secrets(&mut value);
                if !is_blank(&value) {
                    extra.insert((*name).to_owned(), value);
                }
            }
        }
        ExtraProperties::new(extra)
    }

    /// As [`ValidatedObject::extra_properties`], for an update: a blank value removes the property.
    pub(crate) fn changed_extra_properties(&mut self, names: &[&str]) -> Option<ExtraProperties> {
        let blank = |name: &&&str| self.properties.get(**name).is_some_and(is_blank);
        let removed: Vec<&str> = names.iter().filter(blank).copied().collect();

        let mut extra = self.extra_properties(names).members();
        extra.extend(removed.into_iter().map(|name| (name.to_owned(), Value::Null)));
        (!extra.is_empty()).then(|| ExtraProperties::new(extra))
    }

    /// Returns a property without removing it.
    pub fn peek(&self, name: &str) -> Option<&Value> {
        self.properties.get(name)
    }

    pub fn set_default(&mut self, name: &str, value: Value) {
        self.properties.entry(name.to_owned()).or_insert(value);
    }

    pub(crate) fn into_value(self) -> Value {
        Value::Object(self.properties)
    }

    /// Reinserts a property that was removed for inspection.
    pub fn put_back(&mut self, name: &str, object: ValidatedObject) {
        self.properties.insert(name.to_owned(), Value::Object(object.properties));
    }
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(properties) => properties.is_empty(),
        _ => false,
    }
}

/// Secret properties. Responses never show them (`pools-and-nodes.md` §12.2), so they are not
/// stored either.
const SECRET_PROPERTIES: [&str; 6] =
    ["password", "sshPrivateKey", "accountKey", "sasKey", "protectedSettings", "secretUrl"];

pub(crate) fn remove_secrets(value: &mut Value) {
    match value {
        Value::Object(properties) => {
            properties.retain(|name, _| !SECRET_PROPERTIES.contains(&name.as_str()));
            properties.values_mut().for_each(remove_secrets);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_secrets),
        _ => {}
    }
}

#[cfg(test)]
mod tests;
