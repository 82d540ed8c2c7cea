//! Properties of a spec that are stored as raw JSON.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The JSON properties of a pool, job or task that have no field in its spec struct. Stored as the
/// text of a JSON object, with the API's property names; an empty string means no properties.
///
/// Every release stores, replicates and merges this text unchanged, returns it in responses, and
/// sends a task's text to its host. Released versions keep some of Lote's own facts here, such
/// as a job's owner, which [`crate::spec::properties`] parses. A new fact gets a field of the spec
/// instead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ExtraProperties(String);

impl ExtraProperties {
    /// Stores the properties `properties`. A `null` value has a meaning only in an update, where it
    /// removes the property.
    pub fn new(properties: Map<String, Value>) -> ExtraProperties {
        if properties.is_empty() {
            ExtraProperties::default()
        } else {
            ExtraProperties(Value::Object(properties).to_string())
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns all properties; empty if the text is not a JSON object.
    pub fn members(&self) -> Map<String, Value> {
        serde_json::from_str(&self.0).unwrap_or_default()
    }

    /// Returns the property `name` if it exists and has the type `T`.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let value = self.members().remove(name).filter(|value| !value.is_null())?;
        serde_json::from_value(value).ok()
    }

    /// Sets the property `name`, replacing any previous value.
    pub fn set(&mut self, name: &str, value: Value) {
        self.merge(&ExtraProperties::new([(name.to_owned(), value)].into_iter().collect()));
    }

    /// Copies the properties of `change`, and removes those that `change` sets to `null`. All
    /// releases produce the same text.
    pub fn merge(&mut self, change: &ExtraProperties) {
        let Ok(change) = serde_json::from_str::<Map<String, Value>>(&change.0) else { return };
        let mut properties = self.members();

        for (name, value) in change {
            match value {
                Value::Null => drop(properties.remove(&name)),
                value => drop(properties.insert(name, value)),
            }
        }
        *self = ExtraProperties::new(properties);
    }
}

impl From<&str> for ExtraProperties {
    fn from(text: &str) -> ExtraProperties {
        ExtraProperties(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_by_name_and_type() {
        let others = ExtraProperties::from(r#"{"flag": true, "list": [1, 2], "none": null}"#);
        assert_eq!(others.get("flag"), Some(true));
        assert_eq!(others.get("list"), Some(vec![1, 2]));
        assert_eq!(others.get::<String>("flag"), None, "of another type");
        assert_eq!(others.get::<Value>("none"), None);
        assert_eq!(others.get::<bool>("missing"), None);
        for text in ["", "no JSON", "[1]"] {
            assert_eq!(ExtraProperties::from(text).get::<bool>("flag"), None, "{text}");
        }
    }

    /// Properties are sorted whatever their input order, because the text is part of the state's
    /// running hash.
    #[test]
    fn a_change_replaces_whole_members() {
        let merged = |old: &str, change: &str| {
            let mut others = ExtraProperties::from(old);
            others.merge(&ExtraProperties::from(change));
            others.0
        };
        assert_eq!(
            merged(r#"{"b":{"x":1},"a":2}"#, r#"{"c":3,"b":{"y":1}}"#),
            r#"{"a":2,"b":{"y":1},"c":3}"#
        );
        assert_eq!(merged(r#"{"a":2}"#, r#"{"a":null,"b":null}"#), "");
        assert_eq!(merged("", r#"{"a":2}"#), r#"{"a":2}"#);
        assert_eq!(merged(r#"{"b":1, "a":2}"#, "{}"), r#"{"a":2,"b":1}"#);
        for nothing in ["", "no JSON", "[1]"] {
            assert_eq!(merged(r#"{"b":1, "a":2}"#, nothing), r#"{"b":1, "a":2}"#, "{nothing}");
        }
    }
}
