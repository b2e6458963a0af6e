//! Avro schemas, compiled into a graph of types.
//!
//! Invariant: the graph depends on the schema's text alone, so no library upgrade changes an
//! event's bytes.

mod contract;
mod decode;
mod encode;
mod evolution;
mod logical;
mod names;
mod root;
mod text;

pub(crate) use decode::read_long;
pub(crate) use encode::write_long;
pub(crate) use evolution::incompatibilities;
pub(crate) use logical::timestamp_schema;
pub(crate) use names::{full_name, inline};
pub(crate) use text::{read, without_comments};

use crate::error::SchemaError;
use logical::Logical;
use serde_json::Value;
use std::collections::BTreeMap;

const MAX_FIXED_BYTES: u64 = 64 << 10;

/// The types of a schema. They refer to each other by index, and the first is the root.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    types: Vec<Type>,
    /// The index of each record, enum and fixed type, by its full name.
    named: BTreeMap<String, usize>,
    /// Names the event's record, if the root is a union.
    message: String,
    /// The unknown and invalid logical types, as the field that has one and the type's name.
    pub(crate) ignored: Vec<(String, String)>,
}

#[derive(Debug, Default)]
struct Type {
    /// The full name, or that of the unnamed type, such as `long` or `map`.
    name: String,
    aliases: Vec<String>,
    kind: Kind,
    logical: Option<Logical>,
}

#[derive(Debug, Default)]
enum Kind {
    #[default]
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    /// The size in bytes.
    Fixed(usize),
    Enum(Vec<String>),
    /// The index of the items' type.
    Array(usize),
    /// The index of the values' type.
    Map(usize),
    /// If two branches share a JSON type, a value other than null is written as
    /// `{"BRANCH": value}`.
    Union {
        branches: Vec<usize>,
        is_tagged: bool,
    },
    Record(Vec<Field>),
}

#[derive(Debug)]
struct Field {
    name: String,
    aliases: Vec<String>,
    /// The index of the field's type.
    index: usize,
    default: Option<Value>,
}

impl Schema {
    /// Compiles the result of [`inline`].
    pub(crate) fn parse(document: &Value, message: &str) -> Result<Self, SchemaError> {
        let mut schema = Self { message: message.to_owned(), ..Self::default() };
        schema.add(document, "")?;
        Ok(schema)
    }

    /// Adds a type and those within it, and returns its index. `field` names the nearest field
    /// around the definition, for warnings.
    fn add(&mut self, definition: &Value, field: &str) -> Result<usize, SchemaError> {
        let keyword = definition.as_str().or(definition["type"].as_str()).unwrap_or("union");
        // A named type may be called `record` or `array`, and is referred to only by a string.
        let is_reference = definition.is_string() && !names::PRIMITIVES.contains(&keyword);
        if let Some(index) = self.named.get(keyword).filter(|_| is_reference) {
            return Ok(*index);
        }

        let index = self.types.len();
        let own_name = full_name(definition, "");
        self.named.extend(own_name.clone().map(|name| (name, index)));

        // A placeholder reserves the index. It is a record, because a union among the fields may
        // refer back to it, and needs its JSON type.
        self.types.push(Type { kind: Kind::Record(Vec::new()), ..Type::default() });

        let name = own_name.unwrap_or_else(|| keyword.to_owned());
        let invalid = |part: &str| SchemaError(format!("Avro type {name} has no valid {part}"));

        let kind = match keyword {
            "null" => Kind::Null,
            "boolean" => Kind::Boolean,
            "int" => Kind::Int,
            "long" => Kind::Long,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "bytes" => Kind::Bytes,
            "string" => Kind::String,
            "array" => Kind::Array(self.add(&definition["items"], field)?),
            "map" => Kind::Map(self.add(&definition["values"], field)?),
            "enum" => Kind::Enum(
                serde_json::from_value(definition["symbols"].clone())
                    .map_err(|_| invalid("symbols"))?,
            ),
            "fixed" => {
                let size = definition["size"].as_u64().filter(|size| *size <= MAX_FIXED_BYTES);
                Kind::Fixed(size.ok_or_else(|| invalid("size of up to 64 KiB"))? as usize)
            }
            "record" | "error" => {
                let fields = definition["fields"]
                    .as_array()
                    .ok_or_else(|| invalid("fields"))?
                    .iter()
                    .map(|field| {
                        let field_name =
                            field["name"].as_str().ok_or_else(|| invalid("field name"))?.to_owned();
                        Ok(Field {
                            index: self.add(&field["type"], &format!("{name}.{field_name}"))?,
                            name: field_name,
                            aliases: names::aliases(field, ""),
                            default: field.get("default").cloned(),
                        })
                    });
                Kind::Record(fields.collect::<Result<_, SchemaError>>()?)
            }
            _ => {
                // A union cannot contain another union directly.
                let branches = definition.as_array().filter(|all| !all.iter().any(Value::is_array));
                self.union(branches.ok_or_else(|| invalid("branches"))?, field)?
            }
        };
        let logical = Logical::of(definition, &kind);

        if let (None, Some(ignored)) = (logical, definition["logicalType"].as_str()) {
            self.ignored.push((field.to_owned(), ignored.to_owned()));
        }

        self.types[index] = Type {
            logical,
            aliases: names::aliases(definition, names::split(&name).0),
            name,
            kind,
        };
        Ok(index)
    }

    fn union(&mut self, definitions: &[Value], field: &str) -> Result<Kind, SchemaError> {
        let branches = definitions
            .iter()
            .map(|definition| self.add(definition, field))
            .collect::<Result<Vec<_>, _>>()?;
        let json_types: std::collections::BTreeSet<_> =
            branches.iter().map(|index| self.types[*index].json_type()).collect();
        Ok(Kind::Union { is_tagged: json_types.len() < branches.len(), branches })
    }
}

impl Type {
    fn json_type(&self) -> &'static str {
        match self.kind {
            _ if self.logical.is_some() => "string",
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int | Kind::Long | Kind::Float | Kind::Double => "number",
            Kind::Bytes | Kind::String | Kind::Fixed(_) | Kind::Enum(_) => "string",
            Kind::Array(_) => "array",
            Kind::Map(_) | Kind::Record(_) | Kind::Union { .. } => "object",
        }
    }

    fn is_null(&self) -> bool {
        matches!(self.kind, Kind::Null)
    }
}
