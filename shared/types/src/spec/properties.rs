//! The `others` of a job or pool: its stored JSON text, together with the facts in that text on
//! which Lote's rules depend.
//!
//! The text is part of rows and commands, so it keeps its exact bytes. The facts are parsed once,
//! when the spec is built or decoded. Every release has checked the types of these properties
//! before it stored them. So a text whose facts cannot be parsed is damaged, and its spec is
//! refused: a job must never lose its owner, or its limit to certain hosts, without notice.

mod job;
mod pool;

pub use job::JobProperties;
pub use pool::PoolProperties;

use crate::model::ExtraProperties;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};
use std::str::FromStr;

/// JSON properties, and the facts `F` that they state. Only the text is serialised.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParsedProperties<F> {
    text: ExtraProperties,
    facts: F,
}

/// The typed form of some properties. The default is that of an empty text.
pub trait PropertyFacts: Default {
    fn parse(members: &Map<String, Value>) -> Result<Self, PropertyError>;
}

#[derive(Debug, thiserror::Error)]
pub enum PropertyError {
    #[error("the properties are not a JSON object: {0}")]
    NotAnObject(serde_json::Error),
    #[error("the property `{name}` is invalid: {reason}")]
    Invalid { name: &'static str, reason: String },
}

impl<F: PropertyFacts> ParsedProperties<F> {
    pub fn parse(text: ExtraProperties) -> Result<ParsedProperties<F>, PropertyError> {
        let facts = F::parse(&parse_members(&text)?)?;
        Ok(ParsedProperties { text, facts })
    }

    /// All properties as they are stored, for responses and for Azure's members that only an
    /// interface reads.
    pub fn text(&self) -> &ExtraProperties {
        &self.text
    }

    /// Returns these properties with a change applied; see [`ExtraProperties::merge`].
    pub fn merged(&self, change: &ExtraProperties) -> Result<ParsedProperties<F>, PropertyError> {
        // `merge` would ignore a change that is not an object.
        parse_members(change)?;

        let mut text = self.text.clone();
        text.merge(change);
        ParsedProperties::parse(text)
    }
}

impl<F: PropertyFacts> FromStr for ParsedProperties<F> {
    type Err = PropertyError;

    fn from_str(text: &str) -> Result<ParsedProperties<F>, PropertyError> {
        ParsedProperties::parse(text.into())
    }
}

impl<F> Serialize for ParsedProperties<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de, F: PropertyFacts> Deserialize<'de> for ParsedProperties<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = ExtraProperties::deserialize(deserializer)?;
        ParsedProperties::parse(text).map_err(serde::de::Error::custom)
    }
}

fn parse_members(text: &ExtraProperties) -> Result<Map<String, Value>, PropertyError> {
    if text.as_str().is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_str(text.as_str()).map_err(PropertyError::NotAnObject)
}

/// Returns `None` if the member is missing or `null`.
fn parse_member<T: DeserializeOwned>(
    members: &Map<String, Value>,
    name: &'static str,
) -> Result<Option<T>, PropertyError> {
    let Some(value) = members.get(name) else { return Ok(None) };
    Option::<T>::deserialize(value)
        .map_err(|error| PropertyError::Invalid { name, reason: error.to_string() })
}

#[cfg(test)]
mod tests;
