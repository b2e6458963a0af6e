//! Turns the `value` of a `record` payload into the bytes that Debezium's outbox event router and a
//! Kafka Connect converter produce for it.
//!
//! A `record` payload spells out a whole Kafka record, and its `encoding` member has the settings
//! of the connector that is imitated. A schema's *members* are its JSON text without the outer
//! braces, so that further members can be appended.
//!
//! Invariant: an error never quotes the payload.

mod expand;
mod java;

pub(crate) use java::quote;

use super::RenderError;
use expand::{Expanded, Expansion};
use serde::Deserialize;

/// The `encoding` member. Its JSON form is stored with each event, so a member's meaning never
/// changes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoding {
    #[serde(default)]
    converter: Converter,
    /// The members of the payload column's Connect schema, if the JSON converter includes schemas.
    schema: Option<String>,
    /// Whether a null or blank payload becomes a null value.
    #[serde(default)]
    tombstone: bool,
    /// Set if a payload that is JSON text is parsed into a struct.
    expand: Option<Expansion>,
    /// Set if the payload is wrapped in a struct together with other columns of its row.
    envelope: Option<Envelope>,
    /// The row's value in the routing column, which is part of the envelope's schema name.
    #[serde(default)]
    route: String,
    /// The row's value for each field of the envelope.
    #[serde(default)]
    values: Vec<Option<String>>,
}

#[derive(Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Converter {
    #[default]
    String,
    Json,
    /// The value is a `bytea` in PostgreSQL's hex form.
    Bytes,
}

/// The struct that holds the payload and the additional fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope {
    /// The start of the struct's schema name, `NAMESPACE.ROUTE.Value`.
    namespace: String,
    fields: Vec<EnvelopeField>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnvelopeField {
    name: String,
    /// Whether the value is a string, which the JSON converter quotes.
    string: bool,
    /// The members of the field's Connect schema.
    schema: Option<String>,
}

/// A value as its converter writes it.
struct Converted {
    /// `None` for null.
    text: Option<String>,
    /// The members of its Connect schema, if it has one.
    schema: Option<String>,
}

/// The record's value, or the reason why the event must be held.
pub(super) fn value_bytes(
    value: Option<String>,
    encoding: Option<&serde_json::Value>,
) -> Result<Option<Vec<u8>>, RenderError> {
    let Some(encoding) = encoding else {
        return Ok(value.map(String::into_bytes));
    };

    let encoding = Encoding::deserialize(encoding)
        .map_err(|_| RenderError::at("/encoding", "unsupported encoding"))?;
    if encoding.converter == Converter::Bytes {
        let bytes = value.map(|text| {
            decode_hex(&text)
                .ok_or_else(|| RenderError::at("/value", "must be a bytea in hex form"))
        });
        return bytes.transpose();
    }

    // This is what Java's `String.trim` counts as white space.
    let is_blank = |text: &String| text.chars().all(|letter| letter <= ' ');
    if encoding.tombstone && value.as_ref().is_none_or(is_blank) {
        return Ok(None);
    }

    let mut converted = encoding.payload(value)?;
    if let Some(envelope) = &encoding.envelope {
        converted = encoding.wrap(envelope, converted)?;
    }
    if encoding.converter == Converter::String {
        return Ok(converted.text.map(String::into_bytes));
    }

    let mut json = converted.text.unwrap_or_else(|| "null".to_owned());
    if encoding.schema.is_some() {
        let schema = converted.schema.map_or("null".to_owned(), |members| format!("{{{members}}}"));
        json = format!(r#"{{"schema":{schema},"payload":{json}}}"#);
    }
    Ok(Some(json.into_bytes()))
}

impl Encoding {
    /// A string value as the converter writes it.
    fn string(&self, text: String) -> String {
        match self.converter {
            Converter::Json => quote(&text),
            _ => text,
        }
    }

    /// Converts the payload column, expanding it if the settings ask for that.
    fn payload(&self, value: Option<String>) -> Result<Converted, RenderError> {
        let expanded = match (&self.expand, &value) {
            (Some(expansion), Some(text)) => {
                expansion.expand(text, self.converter == Converter::Json)?
            }
            _ => Expanded::No,
        };

        let (text, schema) = match expanded {
            Expanded::No => (value.map(|text| self.string(text)), self.schema.clone()),
            Expanded::WithoutSchema => (value.map(|text| self.string(text)), None),
            Expanded::Verbatim => (value, None),
            Expanded::Struct { text, schema } => (Some(text), Some(schema)),
        };
        Ok(Converted { text, schema })
    }

    /// Puts the payload and the additional fields in the envelope struct, which has a schema only
    /// if all of its fields have one.
    fn wrap(&self, envelope: &Envelope, payload: Converted) -> Result<Converted, RenderError> {
        if self.values.len() != envelope.fields.len() {
            return Err(RenderError::at(
                "/encoding/values",
                "must have one value for each field of the envelope",
            ));
        }

        let additional = envelope.fields.iter().zip(&self.values).map(|(field, value)| {
            let text =
                value.clone().map(|text| if field.string { self.string(text) } else { text });
            let schema = field.schema.clone();
            (field.name.as_str(), Converted { text, schema })
        });

        let fields: Vec<_> = std::iter::once(("payload", payload)).chain(additional).collect();
        let schemas: Option<Vec<_>> =
            fields.iter().map(|(name, field)| Some((*name, field.schema.clone()?))).collect();
        let values = fields.into_iter().map(|(name, field)| (name, field.text));

        let schema_name = format!("{}.{}.Value", envelope.namespace, self.route);
        let is_optional = false;
        let as_json = self.converter == Converter::Json;
        Ok(Converted {
            schema: schemas
                .map(|schemas| java::struct_schema(schemas, is_optional, Some(&schema_name))),
            text: Some(java::struct_value(values, as_json)),
        })
    }
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix(r"\x")?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn encode(value: &str, encoding: &Value) -> Result<String, RenderError> {
        let bytes = value_bytes(Some(value.to_owned()), Some(encoding))?;
        Ok(String::from_utf8(bytes.unwrap()).unwrap())
    }

    fn expanding() -> Value {
        json!({ "converter": "json", "expand": { "name": "payload", "nulls": false, "emptyArrays": false } })
    }

    /// The connector's task fails on these, so no test can compare them with Debezium's output.
    #[test]
    fn sends_documents_that_debezium_cannot_expand_unchanged() {
        for document in [
            "[1, 2]",                                   // not an object
            r#"{"a": 123456789012345678901234567890}"#, // an integer beyond 64 bits
            r#"{"l": [{"a": 1}, {"a": 2.5}]}"#,         // a field with two types
        ] {
            assert_eq!(encode(document, &expanding()).unwrap(), document);
        }
    }

    /// Debezium orders such fields by a hash that differs between runs.
    #[test]
    fn merges_the_fields_of_array_elements_in_order_of_appearance() {
        let expanded =
            encode(r#"{"l": [{"a": {"x": 1}}, {"b": "x", "a": {"y": 2}}]}"#, &expanding());
        let expected = r#"{"l":[{"a":{"x":1,"y":null},"b":null},{"a":{"x":null,"y":2},"b":"x"}]}"#;
        assert_eq!(expanded.unwrap(), expected);
    }

    #[test]
    fn rejects_invalid_input_without_quoting_it() {
        let deep = format!("{}1{}", r#"{"secret":"#.repeat(200), "}".repeat(200));
        // An unknown converter, invalid hex, a value without a field, and too much nesting.
        for (value, encoding) in [
            ("x", json!({ "converter": "secret" })),
            (r"\xsecret", json!({ "converter": "bytes" })),
            ("x", json!({ "envelope": { "namespace": "n", "fields": [] }, "values": ["secret"] })),
            (deep.as_str(), expanding()),
        ] {
            assert!(!encode(value, &encoding).unwrap_err().to_string().contains("secret"));
        }
    }
}
