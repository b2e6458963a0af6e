//! Writes JSON in Avro's binary encoding.
//!
//! Invariant: an array or map is one block, and a map's keys are sorted.

use super::{Field, Kind, Logical, Schema, Type};
use crate::error::EncodeError;
use crate::integers::EXACT_INTEGERS;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use shared_contract::json::MAXIMUM_DEPTH;

/// Defaults can contain further defaults, so their work is not bounded by the payload's size.
const MAX_DEFAULT_VALUES: usize = 1 << 22;

struct Writer<'a> {
    /// The schema's types, which refer to each other by index. The first is the root.
    types: &'a [Type],
    body: &'a mut Vec<u8>,
    /// Whether a field's default is being written.
    /// Defaults use underlying types, Latin-1 bytes and untagged unions.
    in_default: bool,
    /// The number of values that were written as part of a default.
    default_values: usize,
    depth: usize,
}

type Written = Result<(), EncodeError>;

/// The error for a value that breaks a rule.
/// Each enclosing value extends its pointer with [`within`].
fn mismatch(rule: impl Into<String>) -> EncodeError {
    EncodeError::Avro { pointer: String::new(), rule: rule.into() }
}

fn within(segment: impl std::fmt::Display, mut error: EncodeError) -> EncodeError {
    if let EncodeError::Avro { pointer, .. } = &mut error {
        *pointer = format!("/{segment}{pointer}");
    }
    error
}

impl Schema {
    pub(crate) fn encode(&self, payload: &str, body: &mut Vec<u8>) -> Written {
        let value = serde_json::from_str(payload).map_err(EncodeError::NotJson)?;
        // `message` chooses the event's record, which may be a branch of a root union. Without it,
        // the payload is a value of the root type, at index 0.
        let event = self.event().ok().filter(|_| !self.message.is_empty());
        let (index, branch) = event.map_or((0, None), |event| (event.index, event.branch));
        if let Some(branch) = branch {
            write_long(body, branch);
        }
        let in_default = false;
        self.writer(body, in_default).value(index, &value)
    }

    /// Whether a field has a default that fits its type. A registry also accepts one that does not.
    pub(super) fn has_usable_default(&self, field: &Field) -> bool {
        field.default.as_ref().is_some_and(|default| {
            let in_default = true;
            let written = self.writer(&mut Vec::new(), in_default).value(field.index, default);
            written.is_ok()
        })
    }

    fn writer<'a>(&'a self, body: &'a mut Vec<u8>, in_default: bool) -> Writer<'a> {
        Writer { types: &self.types, body, in_default, default_values: 0, depth: 0 }
    }
}

/// Writes a zigzag varint.
pub(crate) fn write_long(body: &mut Vec<u8>, number: i64) {
    prost_reflect::prost::encoding::encode_varint(
        ((number << 1) ^ (number >> 63)).cast_unsigned(),
        body,
    );
}

impl Writer<'_> {
    fn value(&mut self, index: usize, value: &Value) -> Written {
        if self.in_default {
            self.default_values += 1;
        }
        // Each level of JSON can pass through a union as well as its own type.
        if self.depth > 2 * MAXIMUM_DEPTH || self.default_values > MAX_DEFAULT_VALUES {
            return Err(mismatch("is nested too deeply, or needs too many defaults"));
        }

        let expected = &self.types[index];
        self.depth += 1;

        let written = match (&expected.kind, value) {
            (Kind::Record(fields), Value::Object(members)) => self.record(fields, members),
            (Kind::Array(items), Value::Array(values)) => {
                self.block(values.iter().enumerate(), |writer, (place, item)| {
                    writer.value(*items, item).map_err(|error| within(place, error))
                })
            }
            (Kind::Map(values), Value::Object(members)) => {
                let mut entries = Vec::from_iter(members);
                entries.sort_unstable_by_key(|(key, _)| *key);
                // A key is data, so an error does not name it.
                self.block(entries.into_iter(), |writer, (key, item)| {
                    writer.bytes(key.as_bytes());
                    writer.value(*values, item).map_err(|error| within("*", error))
                })
            }
            (Kind::Union { branches, .. }, _) if self.in_default => {
                self.union_default(branches, value)
            }
            (Kind::Union { branches, is_tagged }, _) => self.union(branches, *is_tagged, value),
            _ => self.scalar(expected, value).ok_or_else(|| match expected.logical {
                Some(logical) => mismatch(format!("must be {}", logical.rule())),
                None => mismatch(format!("does not fit the Avro type {}", expected.name)),
            }),
        };

        self.depth -= 1;
        written
    }

    fn record(&mut self, fields: &[Field], members: &Map<String, Value>) -> Written {
        let mut matched_members = 0;
        let in_default = self.in_default;
        for field in fields {
            let given = members.get(&field.name);
            let value = given
                .or(field.default.as_ref())
                .ok_or_else(|| within(&field.name, mismatch("is required")))?;
            matched_members += usize::from(given.is_some());
            self.in_default |= given.is_none();
            let written = self.value(field.index, value);
            self.in_default = in_default;
            written.map_err(|error| within(&field.name, error))?;
        }

        if matched_members < members.len() {
            Err(mismatch("has a field that the Avro record lacks"))
        } else {
            Ok(())
        }
    }

    /// Writes the items of an array or a map as one block, followed by the empty final block.
    fn block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Written,
    ) -> Written {
        if items.len() > 0 {
            self.length(items.len());
        }
        items.try_for_each(|item| write(self, item))?;
        self.length(0);
        Ok(())
    }

    /// Writes the position of the value's branch, and then the value. A *tagged* union's value is
    /// `{"BRANCH": value}` and selects the branch by name. Any other selects it by its JSON type.
    fn union(&mut self, branches: &[usize], is_tagged: bool, value: &Value) -> Written {
        // The empty label matches no branch.
        let (label, inner) = match value {
            Value::Null => ("null", value),
            Value::Object(members) if is_tagged && members.len() == 1 => {
                members.iter().next().map_or(("", value), |(tag, inner)| (tag.as_str(), inner))
            }
            _ if is_tagged => ("", value),
            Value::Bool(_) => ("boolean", value),
            Value::Number(_) => ("number", value),
            Value::String(_) => ("string", value),
            Value::Array(_) => ("array", value),
            Value::Object(_) => ("object", value),
        };

        let labels = branches
            .iter()
            .map(|index| &self.types[*index])
            .map(|branch| if is_tagged { &branch.name } else { branch.json_type() });

        let place = labels.clone().position(|other| other == label).ok_or_else(|| {
            let form = if is_tagged {
                "an object whose only key is one of"
            } else {
                "one of these types:"
            };
            mismatch(format!("must be {form} {}", labels.collect::<Vec<_>>().join(", ")))
        })?;
        self.length(place);
        self.value(branches[place], inner)
    }

    /// A default belongs to the first branch that it fits.
    fn union_default(&mut self, branches: &[usize], value: &Value) -> Written {
        let start = self.body.len();
        let fits = branches.iter().enumerate().any(|(place, index)| {
            self.body.truncate(start);
            self.length(place);
            self.value(*index, value).is_ok()
        });
        fits.then_some(())
            .ok_or_else(|| mismatch("is required, because its default does not fit its type"))
    }

    /// Returns `None` if the value does not fit the type.
    fn scalar(&mut self, expected: &Type, value: &Value) -> Option<()> {
        let logical = expected.logical.filter(|_| !self.in_default);
        let in_default = self.in_default;
        let long = || match logical {
            Some(logical) => logical.parse_time(value.as_str()?),
            // JSON Schema counts 1.0 as an integer.
            None => value.as_i64().or_else(|| {
                value
                    .as_f64()
                    .filter(|number| number.fract() == 0.0 && number.abs() < EXACT_INTEGERS)
                    .map(|number| number as i64)
            }),
        };

        // A decimal is padded to `size` bytes. Other bytes are Base64, or Latin-1 in a default.
        let binary = |size| match (logical, value.as_str()?) {
            (Some(Logical::Decimal(decimal)), text) => decimal.parse(text, size),
            (_, text) if in_default => {
                text.chars().map(|letter| u8::try_from(letter).ok()).collect()
            }
            (_, text) => STANDARD.decode(text).ok(),
        };

        match &expected.kind {
            Kind::Null => value.as_null()?,
            Kind::Boolean => self.body.push(value.as_bool()?.into()),
            Kind::Int => write_long(self.body, i32::try_from(long()?).ok()?.into()),
            Kind::Long => write_long(self.body, long()?),
            Kind::Float => {
                let number = value.as_f64()? as f32;
                if !number.is_finite() {
                    return None;
                }
                self.body.extend(number.to_le_bytes());
            }
            Kind::Double => self.body.extend(value.as_f64()?.to_le_bytes()),
            Kind::String => self.bytes(value.as_str()?.as_bytes()),
            Kind::Bytes => self.bytes(&binary(0)?),
            Kind::Fixed(size) => {
                self.body.extend(binary(*size).filter(|bytes| bytes.len() == *size)?)
            }
            Kind::Enum(symbols) => self.length(symbols.iter().position(|symbol| value == symbol)?),
            Kind::Array(_) | Kind::Map(_) | Kind::Union { .. } | Kind::Record(_) => return None,
        }
        Some(())
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.length(bytes.len());
        self.body.extend_from_slice(bytes);
    }

    fn length(&mut self, length: usize) {
        write_long(self.body, length as i64);
    }
}
