//! Compares two schemas by the schema resolution rules of Avro's specification.
//!
//! It is stricter where resolution succeeds but changes a value: for logical types, enum defaults,
//! and bytes as strings.

use super::names::split;
use super::{Field, Kind, Logical, Schema, Type};
use crate::error::SchemaError;
use std::collections::BTreeSet;
use std::mem::discriminant;

struct Comparison<'a> {
    writer: &'a Schema,
    reader: &'a Schema,
    /// The pairs left to compare: the indexes of a writer's and a reader's type, and the name of
    /// the field that has them.
    pending: Vec<(usize, usize, String)>,
    reasons: Vec<String>,
}

/// Lists the reasons why the `reader` would fail on, or misread, events of the `writer`.
pub(crate) fn incompatibilities(
    writer: &Schema,
    reader: &Schema,
) -> Result<Vec<String>, SchemaError> {
    let written = writer.event()?.index;
    let read = reader.event()?.index;
    let mut comparison = Comparison {
        writer,
        reader,
        pending: vec![(written, read, reader.types[read].name.clone())],
        reasons: Vec::new(),
    };

    // Each pair is compared once, so that recursive types end.
    let mut compared = BTreeSet::new();
    while let Some((written, read, place)) = comparison.pending.pop() {
        if compared.insert((written, read)) {
            comparison.compare_types(written, read, place);
        }
    }
    Ok(comparison.reasons)
}

impl Comparison<'_> {
    fn compare_types(&mut self, written: usize, read: usize, place: String) {
        let writer = self.writer;
        let reader = self.reader;
        let from = &writer.types[written];
        let to = &reader.types[read];

        let mut report = |reason: String| self.reasons.push(format!("{place}: {reason}"));
        match (&from.kind, &to.kind) {
            (Kind::Union { branches, .. }, _) => {
                self.pending.extend(branches.iter().map(|branch| (*branch, read, place.clone())));
            }
            (_, Kind::Union { branches, .. }) => {
                let first = |fits: fn(&Type, &Type) -> bool| {
                    branches.iter().find(|branch| fits(from, &reader.types[**branch]))
                };
                match first(is_same).or_else(|| first(is_promoted)) {
                    Some(branch) => self.pending.push((written, *branch, place)),
                    None => report(format!(
                        "the reader's union has no branch for the Avro type {}",
                        from.name
                    )),
                }
            }
            (Kind::Record(old), Kind::Record(new))
                if is_same(from, to) || short_name(from) == short_name(to) =>
            {
                self.compare_fields(old, new, &to.name);
            }
            _ if !is_same(from, to) && !is_promoted(from, to) => {
                report(format!("the Avro type {} cannot be read as {}", from.name, to.name));
            }
            _ if !Logical::is_read_as(from.logical, to.logical) => {
                report("the logical type or its parameters differ, and Avro does not convert the value".to_owned());
            }
            (Kind::Fixed(old), Kind::Fixed(new)) if old != new => {
                report(format!("{old} fixed bytes cannot be read as {new}"))
            }
            (Kind::Enum(old), Kind::Enum(new)) => {
                let known = BTreeSet::from_iter(new);
                if let Some(symbol) = old.iter().find(|symbol| !known.contains(symbol)) {
                    report(format!("the reader lacks the symbol {symbol}"));
                }
            }
            (Kind::Array(old), Kind::Array(new)) | (Kind::Map(old), Kind::Map(new)) => {
                self.pending.push((*old, *new, place))
            }
            _ => {}
        }
    }

    fn compare_fields(&mut self, written: &[Field], read: &[Field], record: &str) {
        for field in read {
            let place = format!("{record}.{}", field.name);
            let named = written.iter().find(|other| other.name == field.name);
            let aliased = written
                .iter()
                .find(|other| other.name != field.name && field.aliases.contains(&other.name));

            // An alias may rename a field, but must not take the value of one that still exists.
            if let Some(source) = aliased
                && (named.is_some() || read.iter().any(|other| other.name == source.name))
            {
                self.reasons.push(format!(
                    "{place}: its alias gives it the value of the field {}",
                    source.name
                ));
            } else if let Some(source) = named.or(aliased) {
                self.pending.push((source.index, field.index, place));
            } else if !self.reader.has_usable_default(field) {
                self.reasons
                    .push(format!("{place}: the writer lacks this field, and it has no default"));
            }
        }
    }
}

/// The type's name without its namespace.
fn short_name(named: &Type) -> &str {
    let (_, short) = split(&named.name);
    short
}

fn is_same(from: &Type, to: &Type) -> bool {
    discriminant(&from.kind) == discriminant(&to.kind)
        && (from.name == to.name || to.aliases.contains(&from.name))
}

fn is_promoted(from: &Type, to: &Type) -> bool {
    matches!(
        (&from.kind, &to.kind),
        (Kind::Int, Kind::Long)
            | (Kind::Int | Kind::Long, Kind::Float | Kind::Double)
            | (Kind::Float, Kind::Double)
    )
}
