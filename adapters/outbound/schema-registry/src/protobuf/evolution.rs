//! Compares two messages as Protobuf reads them: by field number and wire encoding.
//!
//! A field is identified by its JSON name, because payloads use that name.

use super::Schema;
use super::contract::well_known;
use crate::error::SchemaError;
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, Value};
use std::collections::BTreeSet;

/// Lists the reasons why the `reader` would fail on, or misread, events of the `writer`.
pub(crate) fn incompatibilities(
    writer: &Schema,
    reader: &Schema,
) -> Result<Vec<String>, SchemaError> {
    let (_, written_event) = writer.event.clone()?;
    let (_, read_event) = reader.event.clone()?;
    let mut pending = vec![(written_event, read_event)];
    let mut compared = BTreeSet::new();
    let mut reasons = Vec::new();
    while let Some((written, read)) = pending.pop() {
        if !compared.insert((written.full_name().to_owned(), read.full_name().to_owned())) {
            continue;
        }

        for field in read.fields() {
            if let Some(reason) = conflict(&written, &field) {
                reasons.push(format!("{}: {reason}", field.full_name()));
            } else if let Some(source) = written.get_field(field.number())
                && let (Kind::Message(from), Kind::Message(to)) = (source.kind(), field.kind())
            {
                pending.push((from, to));
            }
        }
    }
    Ok(reasons)
}

/// Why a reader's field would not get the value that was written for it.
fn conflict(written: &MessageDescriptor, field: &FieldDescriptor) -> Option<String> {
    let number = field.number();
    let source = written.get_field(field.number());
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    if let Some(moved) = written.get_field_by_json_name(field.json_name())
        && moved.number() != number
    {
        return Some(format!(
            "it is written as field number {}, but read as {number}",
            moved.number()
        ));
    }

    if is_required(field) && !source.as_ref().is_some_and(is_required) {
        return Some("it is required, but the writer may omit it".to_owned());
    }

    let source = source?;
    let from = source.kind();
    let to = field.kind();

    if source.json_name() != field.json_name() {
        Some(format!("its number {number} is written for the field {}", source.json_name()))
    } else if (source.is_list(), source.is_map()) != (field.is_list(), field.is_map()) {
        Some("it changes between a single value, a list and a map".to_owned())
    } else if let (Kind::Enum(from), Kind::Enum(to)) = (&from, &to)
        && let Some(value) = from.values().find(|value| {
            to.get_value_by_name(value.name()).is_none_or(|other| other.number() != value.number())
        })
    {
        Some(format!("the reader lacks the enum value {} = {}", value.name(), value.number()))
    } else if !is_read_as(&from, &to) {
        Some(format!("the Protobuf type {from:?} cannot be read as {to:?}"))
    } else if !is_required(&source) && default_of(&source) != default_of(field) {
        Some("its default value differs".to_owned())
    } else {
        // The reader keeps only one field of a oneof, so the writer must never set two of them.
        let oneof = field.containing_oneof()?;
        let rival =
            oneof.fields().filter_map(|other| written.get_field(other.number())).find(|other| {
                *other != source
                    && (source.containing_oneof().is_none()
                        || other.containing_oneof() != source.containing_oneof())
            })?;
        Some(format!("it shares a oneof with {}, but the writer may set both", rival.name()))
    }
}

/// Whether the encodings agree, and the reader's type holds every value.
fn is_read_as(from: &Kind, to: &Kind) -> bool {
    match (from, to) {
        (Kind::Message(from), Kind::Message(to)) => {
            from.full_name() == to.full_name()
                || well_known(from).is_none() && well_known(to).is_none()
        }
        (Kind::Enum(_), Kind::Enum(_))
        | (Kind::Int32 | Kind::Uint32, Kind::Int64)
        | (Kind::Uint32, Kind::Uint64)
        | (Kind::Sint32, Kind::Sint64) => true,
        _ => from == to,
    }
}

/// The value of an absent scalar field, in a form that does not depend on the width of its type.
fn default_of(field: &FieldDescriptor) -> String {
    match Value::default_value_for_field(field) {
        Value::Message(_) => String::new(),
        Value::I32(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        other => format!("{other:?}"),
    }
}
