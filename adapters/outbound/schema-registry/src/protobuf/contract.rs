//! Derives the JSON Schema of a Protobuf message's standard JSON mapping.

use super::{Schema, reachable};
use crate::avro::timestamp_schema;
use crate::error::SchemaError;
use crate::json_schema::{
    base64, document, float, integer, integer_pattern, nullable, object, reference, text,
};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Value, json};

/// About 10,000 years, as `duration.proto` specifies.
const MAX_DURATION_SECONDS: u64 = 315_576_000_000;

impl Schema {
    pub(crate) fn contract(&self) -> Result<Value, SchemaError> {
        let (_, event) = self.event.as_ref().map_err(SchemaError::clone)?;
        let mut messages = reachable(event)?;
        // Map entries and well-known messages are written inline, and need no definition.
        messages.retain(|_, message| {
            message == event || !message.is_map_entry() && well_known(message).is_none()
        });
        let definitions = messages.into_iter().map(|(name, message)| (name, definition(&message)));
        Ok(document(event.full_name(), definitions.collect()))
    }
}

fn definition(message: &MessageDescriptor) -> Value {
    let fields: Vec<_> = message.fields().collect();
    let required = fields
        .iter()
        .filter(|field| field.cardinality() == Cardinality::Required)
        .map(FieldDescriptor::json_name);
    let properties = fields.iter().map(|field| (field.json_name().to_owned(), property(field)));
    let mut schema = object(properties.collect(), &Vec::from_iter(required));

    // Each field of a oneof excludes the earlier ones.
    for oneof in message.oneofs() {
        let mut earlier = Vec::new();
        for field in oneof.fields() {
            if !earlier.is_empty() {
                schema["dependentSchemas"][field.json_name()] =
                    json!({ "not": { "anyOf": earlier } });
            }
            earlier.push(json!({ "required": [field.json_name()] }));
        }
    }
    schema
}

fn property(field: &FieldDescriptor) -> Value {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let mut schema = json!({ "type": "object", "additionalProperties": value(&entry.map_entry_value_field().kind()) });
            match entry.map_entry_key_field().kind() {
                Kind::String => {}
                Kind::Bool => schema["propertyNames"] = json!({ "enum": ["true", "false"] }),
                key => {
                    let range = value(&key);
                    let minimum = range["minimum"].as_i64().unwrap_or_default();
                    let maximum = range["maximum"].as_u64().unwrap_or(u64::MAX);
                    schema["propertyNames"] =
                        json!({ "pattern": integer_pattern(minimum, maximum) });
                }
            }
            schema
        }
        kind if field.is_list() => json!({ "type": "array", "items": value(&kind) }),
        kind if field.supports_presence() && field.cardinality() != Cardinality::Required => {
            nullable(value(&kind))
        }
        kind => value(&kind),
    }
}

fn value(kind: &Kind) -> Value {
    // The JSON mapping allows a 64-bit integer as a number or as a decimal string.
    let or_text = |mut schema: Value, pattern: String| {
        schema["type"] = json!(["integer", "string"]);
        schema["pattern"] = pattern.into();
        schema
    };

    match kind {
        Kind::Double => json!({ "type": "number" }),
        // The library rejects a value above `f32::MAX`, even if it would round to that.
        Kind::Float => float(3.402_823_4e38),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => integer(i32::MIN, i32::MAX),
        Kind::Uint32 | Kind::Fixed32 => integer(0, u32::MAX),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
            or_text(integer(i64::MIN, i64::MAX), integer_pattern(i64::MIN, i64::MAX.unsigned_abs()))
        }
        Kind::Uint64 | Kind::Fixed64 => or_text(integer(0, u64::MAX), integer_pattern(0, u64::MAX)),
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::String => json!({ "type": "string" }),
        Kind::Bytes => base64(None),
        Kind::Enum(names) if names.full_name() == "google.protobuf.NullValue" => {
            json!({ "enum": [null] })
        }
        Kind::Enum(names) => {
            json!({ "enum": Value::from_iter(names.values().map(|one| one.name().to_owned())) })
        }
        Kind::Message(message) => {
            well_known(message).unwrap_or_else(|| reference(message.full_name()))
        }
    }
}

/// The messages that have a JSON form of their own.
pub(super) fn well_known(message: &MessageDescriptor) -> Option<Value> {
    Some(match message.full_name().strip_prefix("google.protobuf.")? {
        "Timestamp" => {
            // In UTC, it must be in the years 1 to 9999.
            let outside = "^(?:0000|0001-01-01T.*[+].*[1-9]|9999-12-31T.*-.*[1-9])";
            let (fractional_digits, counts_nanoseconds) = (9, false);
            let mut schema = timestamp_schema(fractional_digits, counts_nanoseconds);
            schema["not"] = json!({ "type": "string", "pattern": outside });
            schema
        }
        "Duration" => {
            let seconds = integer_pattern(0, MAX_DURATION_SECONDS);
            let seconds = seconds.trim_matches(['^', '$']);
            text(&format!(r"-?{seconds}(?:\.[0-9]{{1,9}})?s"), "90s")
        }
        "FieldMask" => text("[A-Za-z0-9.,]*", "name"),
        "Struct" => json!({ "type": "object", "additionalProperties": true }),
        "ListValue" => json!({ "type": "array" }),
        "Value" => json!(true),
        wrapper if wrapper.ends_with("Value") => value(&message.get_field_by_name("value")?.kind()),
        _ => return None,
    })
}
