//! Derives the JSON Schema of the payloads that an Avro record can encode.

use super::{Field, Kind, Schema};
use crate::error::SchemaError;
use crate::json_schema::{base64, document, float, integer, nullable, object, reference};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

impl Schema {
    /// The JSON Schema of the record that events are written as, with a definition for each named
    /// type in it. Types refer to each other by their index in `self.types`.
    pub(crate) fn contract(&self) -> Result<Value, SchemaError> {
        let root = self.event()?.index;
        let used = self.reachable(root);
        let definitions = self
            .named
            .iter()
            .filter(|(_, index)| used.contains(*index))
            .map(|(name, index)| (name.clone(), self.definition(*index)));
        Ok(document(&self.types[root].name, definitions.collect()))
    }

    /// A type and all that it contains.
    fn reachable(&self, root: usize) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        let mut pending = vec![root];
        while let Some(index) = pending.pop() {
            if found.insert(index) {
                match &self.types[index].kind {
                    Kind::Array(inner) | Kind::Map(inner) => pending.push(*inner),
                    Kind::Union { branches, .. } => pending.extend(branches),
                    Kind::Record(fields) => pending.extend(fields.iter().map(|field| field.index)),
                    _ => {}
                }
            }
        }
        found
    }

    /// A `$ref` to a named type, or the definition of any other.
    fn reference_or_definition(&self, index: usize) -> Value {
        let name = &self.types[index].name;
        if self.named.get(name) == Some(&index) { reference(name) } else { self.definition(index) }
    }

    fn definition(&self, index: usize) -> Value {
        let avro_type = &self.types[index];
        if let Some(logical) = avro_type.logical {
            return logical.json_schema(&avro_type.kind);
        }

        match &avro_type.kind {
            Kind::Null | Kind::Boolean | Kind::Double | Kind::String => {
                json!({ "type": avro_type.json_type() })
            }
            Kind::Int => integer(i32::MIN, i32::MAX),
            Kind::Long => integer(i64::MIN, i64::MAX),
            // The shortest decimal form of `f32::MAX`, which is slightly above it.
            Kind::Float => float(3.402_823_5e38),
            Kind::Bytes => base64(None),
            Kind::Fixed(size) => base64(Some(*size)),
            Kind::Enum(symbols) => json!({ "enum": symbols }),
            Kind::Array(items) => {
                json!({ "type": "array", "items": self.reference_or_definition(*items) })
            }
            Kind::Map(values) => {
                json!({ "type": "object", "additionalProperties": self.reference_or_definition(*values) })
            }
            Kind::Union { branches, is_tagged } => self.any_of(branches, *is_tagged),
            Kind::Record(fields) => {
                let required = fields
                    .iter()
                    .filter(|field| !self.has_usable_default(field))
                    .map(|field| field.name.as_str());
                let property =
                    |field: &Field| (field.name.clone(), self.reference_or_definition(field.index));
                object(fields.iter().map(property).collect(), &Vec::from_iter(required))
            }
        }
    }

    /// The schema of a union. A *tagged* one wraps each value but null as `{"BRANCH": value}`.
    fn any_of(&self, branches: &[usize], is_tagged: bool) -> Value {
        let branch = |index: &usize| match &self.types[*index] {
            avro_type if is_tagged && !avro_type.is_null() => object(
                Map::from_iter([(avro_type.name.clone(), self.reference_or_definition(*index))]),
                &[&avro_type.name],
            ),
            _ => self.reference_or_definition(*index),
        };

        match *branches {
            [null, other] | [other, null] if self.types[null].is_null() => {
                nullable(self.reference_or_definition(other))
            }
            _ => json!({ "anyOf": Value::from_iter(branches.iter().map(branch)) }),
        }
    }
}
