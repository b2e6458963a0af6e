//! Describes a payload's JSON Schema violations, each as a *finding* with its JSON Pointer and
//! rule.
//!
//! Invariant: no description contains a payload value. The keys of a map are data too (an email
//! address, an account number), so a name is shown only if the schema declares it or it looks like
//! an identifier; otherwise it is `*`.

use crate::bounded::TooComplex;
use jsonschema::ValidationError;
use jsonschema::error::ValidationErrorKind as Kind;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Longer names are hidden.
const MAXIMUM_NAME_BYTES: usize = 64;
/// A name with more digits may be a phone or account number.
const MAXIMUM_NAME_DIGITS: usize = 6;
const HIDDEN: &str = "*";

/// Describes the violations of one schema.
#[derive(Debug)]
pub(crate) struct Describer {
    /// The schema's property names, after [`normalize_name`].
    declared: BTreeSet<String>,
}

impl Describer {
    pub(crate) fn new(schema: &Value) -> Self {
        let mut declared = BTreeSet::new();
        let mut pending = vec![schema];
        while let Some(value) = pending.pop() {
            let properties = value["properties"].as_object().into_iter().flatten();
            declared.extend(properties.map(|(name, _)| normalize_name(name)));
            pending.extend(value.as_array().into_iter().flatten());
            pending.extend(value.as_object().into_iter().flat_map(|object| object.values()));
        }
        Self { declared }
    }

    /// One finding for each offending property, up to `limit`.
    pub(crate) fn describe(
        &self,
        error: &ValidationError<'_>,
        payload: &Value,
        limit: usize,
    ) -> Vec<String> {
        let parent = self.pointer(error.instance_path().as_str());
        let place = if parent.is_empty() { "payload" } else { &parent };

        // The validator does not list the names if the schema has no `properties` at all.
        if matches!(error.kind(), Kind::FalseSchema)
            && let Some(object) = closed_object(error, payload)
        {
            let names = object.keys().take(limit);
            return names.map(|name| self.unexpected(&parent, name)).collect();
        }

        let finding = match error.kind() {
            Kind::AdditionalProperties { unexpected }
            | Kind::UnevaluatedProperties { unexpected } => {
                let names = unexpected.iter().take(limit);
                return names.map(|name| self.unexpected(&parent, name)).collect();
            }
            Kind::Required { property: Value::String(name) } => {
                format!("{parent}/{}: {}", escape(name), error.masked())
            }
            // The outer error would quote the name.
            Kind::PropertyNames { error: name } => {
                format!("{place}: invalid property name: {}", name.masked())
            }
            _ => format!("{place}: {}", error.masked()),
        };
        vec![explain_hidden(finding)]
    }

    /// The finding for a validation that exceeded its step limit.
    pub(crate) fn too_complex(&self, error: &TooComplex) -> String {
        explain_hidden(match self.pointer(&error.pointer).as_str() {
            "" => format!("payload: {error}"),
            pointer => format!("{pointer}: {error}"),
        })
    }

    /// The finding for a property that the object at the pointer `parent` does not allow.
    fn unexpected(&self, parent: &str, name: &str) -> String {
        // An object that forbids additional properties is not a map with data as its keys, so a
        // word in any script is taken for a field name.
        let name = self.show(name, char::is_alphabetic);
        let level = if parent.is_empty() { " at the top" } else { "" };
        explain_hidden(format!(
            "{parent}/{name}: unexpected property{level}: not declared in the schema"
        ))
    }

    /// The pointer, with each name hidden that may be payload data.
    fn pointer(&self, pointer: &str) -> String {
        let steps = pointer.split('/').skip(1);
        let names = steps.map(|step| step.replace("~1", "/").replace("~0", "~"));
        names
            .map(|name| {
                format!("/{}", self.show(&name, |character| character.is_ascii_alphabetic()))
            })
            .collect()
    }

    /// The escaped name, or `*` if it may be payload data. `is_letter` decides which letters an
    /// identifier may have.
    fn show(&self, name: &str, is_letter: fn(char) -> bool) -> String {
        let legal = |character: char| {
            is_letter(character) || character.is_ascii_digit() || "_-$".contains(character)
        };
        let digits = name.bytes().filter(u8::is_ascii_digit).count();
        let identifier = digits <= MAXIMUM_NAME_DIGITS && name.chars().all(legal);
        if name.len() <= MAXIMUM_NAME_BYTES
            && (identifier || self.declared.contains(&normalize_name(name)))
        {
            escape(name)
        } else {
            HIDDEN.to_owned()
        }
    }
}

/// The payload's object, if `error` comes from its `"additionalProperties": false`.
fn closed_object<'p>(
    error: &ValidationError<'_>,
    payload: &'p Value,
) -> Option<&'p Map<String, Value>> {
    let owner = error.schema_path().as_str().strip_suffix("/additionalProperties")?;
    let object = payload.pointer(error.instance_path().as_str())?.as_object();
    // Under `properties`, `additionalProperties` is a property's name and not the keyword.
    object.filter(|_| !owner.ends_with("/properties"))
}

/// Adds an explanation to a finding whose pointer has a hidden name.
fn explain_hidden(finding: String) -> String {
    if finding.contains("/*/") || finding.contains("/*: ") {
        finding + " (* hides a name that may be payload data)"
    } else {
        finding
    }
}

/// Ignores case and punctuation, so that a misspelling such as `Order.ID` for `order_id` counts as
/// declared.
fn normalize_name(name: &str) -> String {
    let letters = name.chars().filter(|character| character.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// One step of a JSON Pointer (RFC 6901), safe to print on one line.
fn escape(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1").escape_debug().to_string()
}
