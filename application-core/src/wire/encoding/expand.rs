//! Reproduces Debezium's `table.expand.json.payload`: infers a Connect schema from JSON, and writes
//! the JSON with it.
//!
//! The output is JSON for Connect's JSON converter (`as_json`), and otherwise the `Struct{…}` text
//! of its string converter.
//!
//! Invariant: a document on which Debezium's task would fail is sent unchanged.

use super::java;
use crate::wire::RenderError;
use serde::Deserialize;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::fmt;

/// Bounds the recursion.
const MAXIMUM_DEPTH: usize = 128;

/// The router's settings for expansion.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Expansion {
    /// The payload column, which names the schema.
    name: String,
    /// Whether members that are null are kept.
    nulls: bool,
    /// Whether members that are empty arrays are kept.
    empty_arrays: bool,
}

/// The result of expanding a payload.
pub(super) enum Expanded {
    /// The payload stays a string: it is not a JSON object or array, or no schema can be inferred.
    No,
    /// The payload is an empty array that the settings drop.
    /// It stays a string, and loses its schema.
    WithoutSchema,
    /// It is valid JSON that no Connect schema describes.
    Verbatim,
    /// It is a struct with this text. `schema` is its schema's JSON without the outer braces.
    Struct { text: String, schema: String },
}

/// A parsed JSON value that keeps the order of members.
enum Node {
    Null,
    Boolean(bool),
    Integer(i64),
    /// An integer beyond 64 bits, or a number beyond the range of a double.
    Huge,
    Double(f64),
    String(String),
    Array(Vec<Node>),
    Object(Members<Node>),
}

/// A Kafka Connect schema.
#[derive(Clone, PartialEq)]
enum Schema {
    Primitive(&'static str),
    Array(Box<Schema>),
    Struct { name: Option<String>, optional: bool, fields: Members<Schema> },
}

/// A map in insertion order. A repeated name keeps its first place and its last value, as in
/// Jackson.
#[derive(Clone, PartialEq)]
struct Members<T> {
    entries: Vec<(String, T)>,
    indexes: HashMap<String, usize>,
}

/// Why a payload cannot be parsed.
enum Unreadable {
    Invalid,
    TooDeep,
}

/// An array mixes types, or has no element that shows its type.
struct CannotInfer;

impl Expansion {
    /// Expands a payload for the JSON converter, or else for the string converter.
    pub(super) fn expand(&self, text: &str, as_json: bool) -> Result<Expanded, RenderError> {
        if !text.starts_with(['{', '[']) {
            return Ok(Expanded::No);
        }

        // Like Jackson, this ignores what follows the first value.
        let raw = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(text));
        let node = match raw.map_err(|_| Unreadable::Invalid).and_then(|raw| parse(raw, 0)) {
            Ok(node) => node,
            Err(Unreadable::Invalid) => return Ok(Expanded::No),
            Err(Unreadable::TooDeep) => {
                return Err(RenderError::at(
                    "/value",
                    format!(
                        "cannot be expanded, because it is nested more than {MAXIMUM_DEPTH} levels deep"
                    ),
                ));
            }
        };

        Ok(match self.schema(Some(&self.name), &node) {
            Err(CannotInfer) => Expanded::No,
            Ok(None) => Expanded::WithoutSchema,
            Ok(Some(schema)) => match (&node, write_value(&node, &schema, as_json)) {
                (Node::Object(_), Some(text)) => {
                    Expanded::Struct { text, schema: schema.members() }
                }
                _ => Expanded::Verbatim,
            },
        })
    }

    /// The schema of a value, or `None` if its member is dropped. `path` is the dotted path to the
    /// value, after which a struct is named.
    fn schema(&self, path: Option<&str>, node: &Node) -> Result<Option<Schema>, CannotInfer> {
        let primitive = |name| Some(Schema::Primitive(name));
        Ok(match node {
            // A null shows no type, so Debezium calls it `bytes`. An empty array gets strings.
            Node::Null => primitive("bytes").filter(|_| self.nulls),
            Node::Array(items) if items.is_empty() => {
                self.empty_arrays.then(|| Schema::Array(Box::new(Schema::Primitive("string"))))
            }
            Node::Array(items) => Some(Schema::Array(Box::new(self.item_schema(path, items)?))),
            Node::Object(members) => {
                let mut fields = Members::new();
                for (name, member) in &members.entries {
                    let below = path.map_or_else(|| name.clone(), |path| format!("{path}.{name}"));
                    if let Some(schema) = self.schema(Some(&below), member)? {
                        fields.insert(name.clone(), schema);
                    }
                }
                let name = path.map(str::to_owned);
                let optional = true;
                Some(Schema::Struct { name, optional, fields })
            }
            scalar => primitive(scalar.type_name()),
        })
    }

    /// The schema of an array's elements, which must all have one type apart from nulls. Objects
    /// with different fields are merged into one struct, which Debezium then marks as required.
    fn item_schema(&self, path: Option<&str>, items: &[Node]) -> Result<Schema, CannotInfer> {
        let mut present = items.iter().filter(|item| !matches!(item, Node::Null));
        let first = present.next().unwrap_or(&Node::Null);
        if present.clone().any(|item| item.type_name() != first.type_name()) {
            return Err(CannotInfer);
        }
        if !matches!(first, Node::Object(_)) {
            return self.schema(None, first)?.ok_or(CannotInfer);
        }

        let mut merged = self.schema(path, first)?.ok_or(CannotInfer)?;
        for item in present {
            let schema = self.schema(path, item)?.ok_or(CannotInfer)?;
            if schema != merged {
                merged.merge(schema);
                if let Schema::Struct { optional, .. } = &mut merged {
                    *optional = false;
                }
            }
        }
        Ok(merged)
    }
}

impl Node {
    /// The name of the value's type in a Connect schema.
    fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean(_) => "boolean",
            Self::Integer(number) if i32::try_from(*number).is_ok() => "int32",
            Self::Integer(_) => "int64",
            Self::Huge | Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "struct",
        }
    }
}

impl Schema {
    /// Adds the fields of another array element. `bytes` stands for a null, which fits any type.
    fn merge(&mut self, other: Self) {
        match (self, other) {
            (Self::Struct { fields, .. }, Self::Struct { fields: others, .. }) => {
                for (name, other) in others.entries {
                    match fields.indexes.get(&name) {
                        Some(index) => fields.entries[*index].1.merge(other),
                        None => fields.insert(name, other),
                    }
                }
            }
            (Self::Array(item), Self::Array(other)) => item.merge(*other),
            (this @ Self::Primitive("bytes"), other) => *this = other,
            _ => {}
        }
    }

    /// The schema as the JSON converter writes it, without the outer braces.
    fn members(&self) -> String {
        match self {
            Self::Primitive(name) => format!(r#""type":"{name}","optional":true"#),
            Self::Array(item) => {
                format!(r#""type":"array","items":{{{}}},"optional":true"#, item.members())
            }
            Self::Struct { name, optional, fields } => {
                let fields =
                    fields.entries.iter().map(|(name, schema)| (name.as_str(), schema.members()));
                java::struct_schema(fields.collect(), *optional, name.as_deref())
            }
        }
    }
}

/// The text of a value, or `None` if it does not fit the schema.
fn write_value(node: &Node, schema: &Schema, as_json: bool) -> Option<String> {
    Some(match (node, schema) {
        (Node::Null, Schema::Struct { optional: false, .. }) => return None,
        (Node::Null, _) => "null".to_owned(),
        (Node::Array(items), Schema::Array(schema)) => {
            let items: Option<Vec<_>> =
                items.iter().map(|item| write_value(item, schema, as_json)).collect();
            format!("[{}]", items?.join(if as_json { "," } else { ", " }))
        }
        (Node::Object(members), Schema::Struct { fields, .. }) => {
            let mut values = Vec::new();
            for (name, schema) in &fields.entries {
                let value = match members.get(name) {
                    None | Some(Node::Null) => None,
                    Some(member) => Some(write_value(member, schema, as_json)?),
                };
                values.push((name.as_str(), value));
            }
            java::struct_value(values.into_iter(), as_json)
        }
        // The remaining arms write scalars, which must have exactly the schema's type.
        _ if *schema != Schema::Primitive(node.type_name()) => return None,
        (Node::Boolean(value), _) => value.to_string(),
        (Node::Integer(number), _) => number.to_string(),
        (Node::Double(number), _) => java::double(*number),
        (Node::String(text), _) if as_json => java::quote(text),
        (Node::String(text), _) => text.clone(),
        (Node::Huge | Node::Array(_) | Node::Object(_), _) => return None,
    })
}

/// Works on raw text, because `serde_json::Value` neither keeps the order of members nor rounds
/// every number correctly.
fn parse(raw: &RawValue, depth: usize) -> Result<Node, Unreadable> {
    if depth > MAXIMUM_DEPTH {
        return Err(Unreadable::TooDeep);
    }

    let text = raw.get();
    let invalid = |_| Unreadable::Invalid;

    Ok(match text.as_bytes().first() {
        Some(b'{') => {
            let mut members = Members::new();
            let entries = serde_json::Deserializer::from_str(text).deserialize_map(Entries);
            for (name, raw) in entries.map_err(invalid)? {
                members.insert(name, parse(raw, depth + 1)?);
            }
            Node::Object(members)
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(text).map_err(invalid)?;
            let items = items.into_iter().map(|raw| parse(raw, depth + 1));
            Node::Array(items.collect::<Result<_, _>>()?)
        }
        Some(b'"') => Node::String(serde_json::from_str(text).map_err(invalid)?),
        Some(b't' | b'f') => Node::Boolean(text == "true"),
        Some(b'n') => Node::Null,
        _ if text.contains(['.', 'e', 'E']) => {
            let number = text.parse().ok().filter(|number: &f64| number.is_finite());
            number.map_or(Node::Huge, Node::Double)
        }
        _ => text.parse().map_or(Node::Huge, Node::Integer),
    })
}

impl<T> Members<T> {
    fn new() -> Self {
        Self { entries: Vec::new(), indexes: HashMap::new() }
    }

    fn get(&self, name: &str) -> Option<&T> {
        let (_, value) = &self.entries[*self.indexes.get(name)?];
        Some(value)
    }

    fn insert(&mut self, name: String, value: T) {
        if let Some(index) = self.indexes.get(&name) {
            self.entries[*index].1 = value;
        } else {
            self.indexes.insert(name.clone(), self.entries.len());
            self.entries.push((name, value));
        }
    }
}

/// Reads an object's members in order, including repeated names.
struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
