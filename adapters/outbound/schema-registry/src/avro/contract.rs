//! Derives the JSON Schema of the payloads that an Avro record can encode.

use super::{Field, Kind, Schema};
use crate::error::SchemaError;
use crate::json_schema::{base64, document, float, integer, nullable, object, reference};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

impl Schema {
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

    fn use_of(&self, index: usize) -> Value {
        let name = &self.types[index].name;
        if self.named.get(name) == Some(&index) { reference(name) } else { self.definition(index) }
    }

    fn definition(&self, index: usize) -> Value {
        let own = &self.types[index];
        if let Some(logical) = own.logical {
            return logical.json_schema(&own.kind);
        }

        match &own.kind {
            Kind::Null | Kind::Boolean | Kind::Double | Kind::String => {
                json!({ "type": own.json_type() })
            }
            Kind::Int => integer(i32::MIN, i32::MAX),
            Kind::Long => integer(i64::MIN, i64::MAX),
            // The shortest decimal form of `f32::MAX`, which is slightly above it.
            Kind::Float => float(3.402_823_5e38),
            Kind::Bytes => base64(None),
            Kind::Fixed(size) => base64(Some(*size)),
            Kind::Enum(symbols) => json!({ "enum": symbols }),
            Kind::Array(items) => json!({ "type": "array", "items": self.use_of(*items) }),
            Kind::Map(values) => {
                json!({ "type": "object", "additionalProperties": self.use_of(*values) })
            }
            Kind::Union { branches, is_tagged } => self.any_of(branches, *is_tagged),
            Kind::Record(fields) => {
                let required = fields
                    .iter()
                    .filter(|field| !self.has_usable_default(field))
                    .map(|field| field.name.as_str());
                let property = |field: &Field| (field.name.clone(), self.use_of(field.index));
                object(fields.iter().map(property).collect(), &Vec::from_iter(required))
            }
        }
    }

    fn any_of(&self, branches: &[usize], is_tagged: bool) -> Value {
        let branch = |index: &usize| match &self.types[*index] {
            own if is_tagged && !own.is_null() => {
                object(Map::from_iter([(own.name.clone(), self.use_of(*index))]), &[&own.name])
            }
            _ => self.use_of(*index),
        };

        match *branches {
            [null, other] | [other, null] if self.types[null].is_null() => {
                nullable(self.use_of(other))
            }
            _ => json!({ "anyOf": Value::from_iter(branches.iter().map(branch)) }),
        }
    }
}
