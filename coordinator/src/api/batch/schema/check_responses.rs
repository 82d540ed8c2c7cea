//! Checks a response against the schema: all members are known and have the right type, enum values
//! are exact, and the members that the newest clients need are present.

use super::{Presence, PropertyType, Schema};
use lote_types::model::{Span, Timestamp};
use serde_json::Value;

/// Lists the schema violations of `value` as a response of type `model`. `is_complete` means that
/// `$select` removed no property.
pub(crate) fn find_violations(
    schema: &Schema,
    model: &str,
    value: &Value,
    is_complete: bool,
) -> Vec<String> {
    let mut violations = Vec::new();
    check_model(schema, model, value, model, is_complete, &mut violations);
    violations
}

fn check_model(
    schema: &Schema,
    model: &str,
    value: &Value,
    path: &str,
    is_complete: bool,
    violations: &mut Vec<String>,
) {
    let (Some(fields), Some(properties)) = (schema.model(model), value.as_object()) else {
        violations.push(format!("{path}: no object of the model {model}"));
        return;
    };

    for (name, value) in properties {
        if name.starts_with("odata.") {
            continue;
        }
        let property_path = format!("{path}.{name}");
        match fields.get(name.as_str()) {
            None => violations.push(format!("{property_path}: unknown member")),
            Some(field) => check_value(schema, &field.kind, value, &property_path, violations),
        }
    }

    for (name, field) in fields {
        if is_complete && field.presence != Presence::Optional && !properties.contains_key(*name) {
            violations.push(format!("{path}.{name}: missing"));
        }
    }
}

fn check_value(
    schema: &Schema,
    kind: &PropertyType,
    value: &Value,
    path: &str,
    violations: &mut Vec<String>,
) {
    let text = value.as_str();
    let is_valid = match kind {
        PropertyType::Any => true,
        PropertyType::Text => text.is_some(),
        PropertyType::Boolean => value.is_boolean(),
        PropertyType::Int32 => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        PropertyType::Int64 => value.is_i64(),
        PropertyType::Int64Text => text.is_some_and(|text| text.parse::<i64>().is_ok()),
        PropertyType::Double => value.is_number(),
        PropertyType::Date => {
            text.is_some_and(|text| text.ends_with('Z') && Timestamp::parse(text).is_some())
        }
        PropertyType::Duration => text.is_some_and(|text| Span::parse(text).is_some()),
        PropertyType::Map => value.is_object(),
        PropertyType::Enum(name) => text.is_some_and(|text| schema.values(name).contains(&text)),
        PropertyType::List(inner) => {
            let items = value.as_array().map(Vec::as_slice).unwrap_or_default();
            for (index, item) in items.iter().enumerate() {
                check_value(schema, inner, item, &format!("{path}[{index}]"), violations);
            }
            // Some clients treat any list here as a failure, even an empty list.
            !items.is_empty()
        }
        PropertyType::Model(name) => {
            check_model(schema, name, value, path, true, violations);
            true
        }
    };

    if !is_valid {
        violations.push(format!("{path}: {value} is no {kind:?}"));
    }
}
