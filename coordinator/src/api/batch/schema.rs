//! The schema of request bodies for all API versions, and the traversal that validates a body
//! against it.
//!
//! [`Schema::normalise`] checks the syntax for every operation: unknown members, JSON types,
//! required members, enum values, and formats of durations and dates. It also normalises client
//! quirks (numbers and booleans as strings, enums in any case, nulls), so that request builders see
//! only clean values. The tables are in `schema.txt`; the tests check our responses against them
//! too.

use super::errors::{Code, Error};
use lote_types::model::{Span, Timestamp};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::OnceLock;

const TABLES: &str = include_str!("schema.txt");

/// Spellings from the management API and from the output of `az`, which users copy into their
/// files, each with the name in the Batch API.
const OTHER_SPELLINGS: [(&str, &str); 1] = [("nodeAgentSkuId", "nodeAgentSKUId")];

/// The type of a JSON property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PropertyType {
    Text,
    Boolean,
    Int32,
    Int64,
    /// An integer that is written as a JSON string.
    Int64Text,
    Double,
    Date,
    Duration,
    Any,
    /// A map from names to strings.
    Map,
    List(Box<PropertyType>),
    Model(&'static str),
    Enum(&'static str),
}

/// When a property is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Optional,
    Required,
    /// Always present in responses of the newest API version.
    InAnswers,
}

#[derive(Debug, Clone)]
pub struct SchemaField {
    pub kind: PropertyType,
    pub presence: Presence,
}

/// All tables of `schema.txt`.
#[derive(Debug, Default)]
pub struct Schema {
    models: BTreeMap<&'static str, BTreeMap<&'static str, SchemaField>>,
    enums: BTreeMap<&'static str, Vec<&'static str>>,
}

/// Returns the schema, which is parsed on first use.
pub fn schema() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();
    SCHEMA.get_or_init(|| Schema::parse(TABLES))
}

impl Schema {
    fn parse(text: &'static str) -> Schema {
        let mut schema = Schema::default();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let lines: Vec<_> = lines.filter_map(|line| line.split_once(" = ")).collect();

        for (name, values) in &lines {
            if let Some(name) = name.strip_prefix("enum ") {
                schema.enums.insert(name, values.split(' ').collect());
            }
        }

        for (name, fields) in lines {
            if name.starts_with("enum ") {
                continue;
            }
            let fields = fields.split(' ').filter_map(|field| field.split_once(':'));
            let fields = fields.map(|(name, kind)| (name, schema.parse_field(kind))).collect();
            schema.models.insert(name, fields);
        }

        schema
    }

    fn parse_field(&self, text: &'static str) -> SchemaField {
        let (kind, presence) = match (text.strip_suffix('!'), text.strip_suffix('+')) {
            (Some(kind), _) => (kind, Presence::Required),
            (_, Some(kind)) => (kind, Presence::InAnswers),
            _ => (text, Presence::Optional),
        };
        SchemaField { kind: self.parse_type(kind), presence }
    }

    fn parse_type(&self, text: &'static str) -> PropertyType {
        if let Some(inner) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
            return PropertyType::List(Box::new(self.parse_type(inner)));
        }
        match text {
            "string" => PropertyType::Text,
            "boolean" => PropertyType::Boolean,
            "int32" => PropertyType::Int32,
            "int64" => PropertyType::Int64,
            "int64text" => PropertyType::Int64Text,
            "double" => PropertyType::Double,
            "date" => PropertyType::Date,
            "duration" => PropertyType::Duration,
            "any" => PropertyType::Any,
            "map" => PropertyType::Map,
            name if self.enums.contains_key(name) => PropertyType::Enum(name),
            name => PropertyType::Model(name),
        }
    }

    /// Returns the properties of a model.
    pub fn model(&self, name: &str) -> Option<&BTreeMap<&'static str, SchemaField>> {
        self.models.get(name)
    }

    /// Values of an enum, as on the wire.
    pub fn values(&self, name: &str) -> &[&'static str] {
        self.enums.get(name).map_or(&[], Vec::as_slice)
    }

    /// Checks a request body against `model` and normalises its values.
    pub fn normalise(&self, model: &'static str, body: Value) -> Result<Map<String, Value>, Error> {
        let Value::Object(mut properties) = body else {
            return Err(wrong_type("", "an object"));
        };
        self.normalise_properties(model, &mut properties, &JsonPath::Root)?;
        Ok(properties)
    }

    fn normalise_properties(
        &self,
        model: &'static str,
        properties: &mut Map<String, Value>,
        path: &JsonPath,
    ) -> Result<(), Error> {
        let Some(fields) = self.models.get(model) else {
            return Err(Code::InternalError.into());
        };

        properties.retain(|name, value| !value.is_null() && !name.starts_with("odata."));
        for (other_spelling, name) in OTHER_SPELLINGS {
            if properties.contains_key(other_spelling)
                && fields.contains_key(name)
                && !properties.contains_key(name)
            {
                let value = properties.remove(other_spelling).unwrap_or_default();
                properties.insert(name.to_owned(), value);
            }
        }

        for (name, value) in properties.iter_mut() {
            let property_path = JsonPath::Property(path, name);
            let Some(field) = fields.get(name.as_str()) else {
                return Err(Error::new(Code::UnsupportedProperty)
                    .with("PropertyName", property_path.to_string()));
            };
            self.normalise_value(&field.kind, value, &property_path)?;
        }

        for (name, field) in fields {
            if field.presence == Presence::Required && !properties.contains_key(*name) {
                return Err(Error::missing(&JsonPath::Property(path, name).to_string()));
            }
        }

        Ok(())
    }

    fn normalise_value(
        &self,
        kind: &PropertyType,
        value: &mut Value,
        path: &JsonPath,
    ) -> Result<(), Error> {
        match kind {
            PropertyType::Any => {}
            PropertyType::Text => {
                value.as_str().ok_or_else(|| wrong_type(&path.to_string(), "a string"))?;
            }
            PropertyType::Boolean => {
                let parsed = match &*value {
                    Value::Bool(value) => Some(*value),
                    Value::String(text) if text.eq_ignore_ascii_case("true") => Some(true),
                    Value::String(text) if text.eq_ignore_ascii_case("false") => Some(false),
                    _ => None,
                };
                *value = parsed.ok_or_else(|| wrong_type(&path.to_string(), "a boolean"))?.into();
            }
            PropertyType::Int32 | PropertyType::Int64 | PropertyType::Int64Text => {
                let number = parse_integer(value)
                    .ok_or_else(|| wrong_type(&path.to_string(), "an integer"))?;
                if *kind == PropertyType::Int32 && i32::try_from(number).is_err() {
                    let reason = "it does not fit in a 32-bit integer";
                    return Err(Error::property(&path.to_string(), &number.to_string(), reason));
                }
                *value = number.into();
            }
            PropertyType::Double => {
                let number = match &*value {
                    Value::String(text) => text.trim().parse().ok(),
                    other => other.as_f64(),
                };
                *value = number.ok_or_else(|| wrong_type(&path.to_string(), "a number"))?.into();
            }
            PropertyType::Date => {
                let text = value.as_str().ok_or_else(|| wrong_type(&path.to_string(), "a date"))?;
                if Timestamp::parse(text).is_none() {
                    return Err(Error::property(
                        &path.to_string(),
                        text,
                        "it is not an ISO 8601 date and time",
                    ));
                }
            }
            PropertyType::Duration => {
                let text =
                    value.as_str().ok_or_else(|| wrong_type(&path.to_string(), "a duration"))?;
                if Span::parse(text).is_none() {
                    return Err(Error::property(
                        &path.to_string(),
                        text,
                        "it is not an ISO 8601 duration",
                    ));
                }
            }
            PropertyType::Enum(name) => {
                let text =
                    value.as_str().ok_or_else(|| wrong_type(&path.to_string(), "a string"))?;
                let values = self.values(name);
                let exact = values.iter().find(|value| **value == text);
                let canonical =
                    exact.or_else(|| values.iter().find(|value| value.eq_ignore_ascii_case(text)));
                let Some(canonical) = canonical else {
                    let reason = format!("it must be one of {}", values.join(", "));
                    return Err(Error::property(&path.to_string(), text, reason));
                };
                if *canonical != text {
                    *value = (*canonical).into();
                }
            }
            PropertyType::Map => {
                let properties =
                    value.as_object().ok_or_else(|| wrong_type(&path.to_string(), "an object"))?;
                if !properties.values().all(Value::is_string) {
                    return Err(wrong_type(
                        &path.to_string(),
                        "an object whose values are strings",
                    ));
                }
            }
            PropertyType::List(inner) => {
                let items =
                    value.as_array_mut().ok_or_else(|| wrong_type(&path.to_string(), "a list"))?;
                for (index, item) in items.iter_mut().enumerate() {
                    self.normalise_value(inner, item, &JsonPath::Item(path, index))?;
                }
            }
            PropertyType::Model(name) => {
                let properties = value
                    .as_object_mut()
                    .ok_or_else(|| wrong_type(&path.to_string(), "an object"))?;
                self.normalise_properties(name, properties, path)?;
            }
        }

        Ok(())
    }
}

/// Parses an integer in any of the forms `3`, `3.0` and `"3"`.
fn parse_integer(value: &Value) -> Option<i64> {
    match value {
        Value::Number(number) => number.as_i64().or_else(|| {
            let float = number.as_f64()?;
            // Accept a float only below about 2^53, where integers are exact. No property needs
            // larger values.
            (float.fract() == 0.0 && float.abs() < 9.0e15).then_some(float as i64)
        }),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}

fn wrong_type(path: &str, expected: &str) -> Error {
    let subject = if path.is_empty() { "The body".to_owned() } else { format!("`{path}`") };
    Error::new(Code::InvalidRequestBody)
        .because(format!("{subject} must be {expected}."))
        .with("PropertyName", path)
        .with("Reason", format!("it must be {expected}"))
}

/// A position in a body. It is formatted only for an error message.
enum JsonPath<'a> {
    Root,
    Property(&'a JsonPath<'a>, &'a str),
    Item(&'a JsonPath<'a>, usize),
}

impl std::fmt::Display for JsonPath<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            JsonPath::Root => Ok(()),
            JsonPath::Property(JsonPath::Root, name) => f.write_str(name),
            JsonPath::Property(parent, name) => write!(f, "{parent}.{name}"),
            JsonPath::Item(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

#[cfg(test)]
pub mod check_responses;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_type_named_in_the_tables_is_defined() {
        fn inner(kind: &PropertyType) -> &PropertyType {
            if let PropertyType::List(kind) = kind { inner(kind) } else { kind }
        }
        let schema = schema();
        assert!(schema.models.len() > 80 && schema.enums.len() > 30);
        for (model, fields) in &schema.models {
            assert!(!fields.is_empty(), "{model}");
            for (name, field) in fields {
                if let PropertyType::Model(other) = inner(&field.kind) {
                    assert!(schema.models.contains_key(other), "{model}.{name}: {other}");
                }
            }
        }
    }

    fn normalised(body: Value) -> Value {
        Value::Object(schema().normalise("BatchPoolCreateOptions", body).unwrap())
    }

    #[test]
    fn irons_out_what_clients_send() {
        let sent = json!({
            "id": "p",
            "vmSize": "x",
            "displayName": null,
            "targetDedicatedNodes": "3",
            "targetLowPriorityNodes": 2.0,
            "enableAutoScale": "False",
            "taskSchedulingPolicy": {"nodeFillType": "Spread"},
            "odata.type": "x",
            "resizeTimeout": "PT20M00S",
            "resourceTags": {"a": "b"},
            "metadata": [{"name": "n", "value": "v"}],
        });
        let expected = json!({
            "id": "p",
            "vmSize": "x",
            "targetDedicatedNodes": 3,
            "targetLowPriorityNodes": 2,
            "enableAutoScale": false,
            "taskSchedulingPolicy": {"nodeFillType": "spread"},
            "resizeTimeout": "PT20M00S",
            "resourceTags": {"a": "b"},
            "metadata": [{"name": "n", "value": "v"}],
        });
        assert_eq!(normalised(sent), expected);
    }

    #[test]
    fn the_node_agent_has_two_spellings() {
        let pool = |name: &str| {
            let machine = json!({"imageReference": {}, name: "batch.node.el 9"});
            json!({"id": "p", "vmSize": "x", "virtualMachineConfiguration": machine})
        };
        assert_eq!(normalised(pool("nodeAgentSkuId")), pool("nodeAgentSKUId"));
    }

    #[test]
    fn says_what_is_wrong_and_where() {
        let check = |more: Value, code: Code, name: &str| {
            let mut body = json!({"id": "p", "vmSize": "x"});
            body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            let error = schema().normalise("BatchPoolCreateOptions", body).unwrap_err();
            assert_eq!(error.code, code, "{more}");
            let found = error.values.iter().find(|(key, _)| key == "PropertyName");
            assert_eq!(found.map(|(_, value)| value.as_str()), Some(name), "{more}");
        };
        check(json!({"vmsize": "x"}), Code::UnsupportedProperty, "vmsize");
        check(
            json!({"startTask": {"commandLine": "a", "x": 1}}),
            Code::UnsupportedProperty,
            "startTask.x",
        );
        check(json!({"startTask": {}}), Code::MissingRequiredProperty, "startTask.commandLine");
        check(json!({"vmSize": null}), Code::MissingRequiredProperty, "vmSize");
        check(json!({"id": 7}), Code::InvalidRequestBody, "id");
        check(
            json!({"targetDedicatedNodes": "many"}),
            Code::InvalidRequestBody,
            "targetDedicatedNodes",
        );
        check(
            json!({"targetDedicatedNodes": 1.5}),
            Code::InvalidRequestBody,
            "targetDedicatedNodes",
        );
        check(
            json!({"targetDedicatedNodes": 3_000_000_000_i64}),
            Code::InvalidPropertyValue,
            "targetDedicatedNodes",
        );
        check(json!({"enableAutoScale": 1}), Code::InvalidRequestBody, "enableAutoScale");
        check(json!({"resizeTimeout": "20M"}), Code::InvalidPropertyValue, "resizeTimeout");
        check(
            json!({"metadata": [{"name": "a", "value": "b"}, {"name": "c"}]}),
            Code::MissingRequiredProperty,
            "metadata[1].value",
        );
        let policy = json!({"taskSchedulingPolicy": {"nodeFillType": "heap"}});
        check(policy, Code::InvalidPropertyValue, "taskSchedulingPolicy.nodeFillType");
        let error = schema().normalise("BatchPoolCreateOptions", json!([1])).unwrap_err();
        assert_eq!(error.code, Code::InvalidRequestBody);
    }
}
