//! The embedded JSON Schemas, and short messages for their violations.
//!
//! Invariant: validation never loads another file or uses the network.

use crate::profile::Profile;
use jsonschema::error::ValidationErrorKind;
use jsonschema::{ValidationError, Validator};
use serde_json::{Value, json};
use std::sync::LazyLock;

pub(crate) const CONTRACT_SCHEMA: &str = include_str!("../schemas/contract.schema.json");

/// The contract schema from before the ids of channels and operations could contain dots.
const RELEASED_CONTRACT_SCHEMA: &str = include_str!("../schemas/released/contract.schema.json");

pub(crate) static ASYNCAPI: LazyLock<Validator> =
    LazyLock::new(|| compiled(&parsed(include_str!("../schemas/asyncapi-3.1.0.json"))));
pub(crate) static CONTRACT: LazyLock<Validator> =
    LazyLock::new(|| compiled(&parsed(CONTRACT_SCHEMA)));
pub(crate) static STREAM: LazyLock<Validator> = LazyLock::new(|| definition("streamConfig"));
pub(crate) static CONSUMER: LazyLock<Validator> = LazyLock::new(|| definition("consumerConfig"));
pub(crate) static WORKFLOW: LazyLock<Validator> =
    LazyLock::new(|| compiled(&parsed(include_str!("../schemas/open-workflow-1.0.3.json"))));

/// The contract schema's limit on the entries of a map, such as `channels`.
pub(crate) const MAX_ENTRIES: usize = 1000;

/// The maximum number of errors reported for one value.
const MAX_ERRORS: usize = 100;

/// The largest [`weight`] whose errors are listed. A unit takes up to about 100 bytes.
const MAX_WEIGHT: usize = 2_000_000;

/// The path and text of each schema that locking copies into a bundle with these profiles (its
/// contracts' `x-nats-contract` extensions).
///
/// The bundle keeps the released contract schema for as long as that accepts its profiles. Its lock
/// file, whose digest deployments pin, then stays the same, and earlier releases can still load it.
pub(crate) fn carried<'p>(
    profiles: impl IntoIterator<Item = &'p Profile>,
) -> [(&'static str, &'static str); 3] {
    let mut ids = profiles
        .into_iter()
        .flat_map(|profile| profile.channels.keys().chain(profile.operations.keys()));
    let has_dots = ids.any(|id| id.contains('.'));
    let contract = if has_dots { CONTRACT_SCHEMA } else { RELEASED_CONTRACT_SCHEMA };

    [
        ("profile/adapters.schema.json", include_str!("../schemas/adapters.schema.json")),
        ("profile/cancellation.schema.json", include_str!("../schemas/cancellation.schema.json")),
        ("profile/contract.schema.json", contract),
    ]
}

/// Estimates the memory that listing a value's errors takes. The validator keeps the errors of
/// every failed alternative at every level, each with its path, so this grows with the square of
/// the depth.
fn weight(value: &Value, depth: usize, pointer_bytes: usize) -> usize {
    /// The weight of any value, however shallow.
    const BASE_WEIGHT: usize = 20;
    /// A value counts once more for each such length of its JSON pointer.
    const LONG_POINTER_BYTES: usize = 256;

    let below = |step: usize, value| weight(value, depth + 1, pointer_bytes + step);
    let inner: usize = match value {
        // Extensions of the document are not validated.
        Value::Object(members) => members
            .iter()
            .filter(|(key, _)| depth > 0 || !key.starts_with("x-"))
            .map(|(key, member)| below(key.len(), member))
            .sum(),
        Value::Array(items) => items.iter().map(|item| below(1, item)).sum(),
        _ => 0,
    };
    inner + (BASE_WEIGHT + depth * depth) * (1 + pointer_bytes / LONG_POINTER_BYTES)
}

/// Like [`errors`], but if the document is too large to list its errors at once, validates the
/// members of the objects at the JSON pointers `maps` one at a time.
pub(crate) fn errors_by_member(
    validator: &Validator,
    document: &Value,
    maps: &[&str],
) -> Vec<(String, String)> {
    if weight(document, 0, 0) <= MAX_WEIGHT || validator.is_valid(document) {
        return errors(validator, document);
    }

    // First validate the document with those maps emptied.
    let mut skeleton = document.clone();
    let mut members = Vec::new();
    for at in maps {
        if let Some(map) = skeleton.pointer_mut(at).and_then(Value::as_object_mut) {
            members.push((at, std::mem::take(map)));
        }
    }

    let mut found = errors(validator, &skeleton);
    if !found.is_empty() {
        return found;
    }

    // Then put back one member at a time.
    for (at, map) in members {
        for (name, member) in map {
            let pointer = format!("{at}/{}", crate::strict::escaped(&name));
            let alone = Value::from_iter([(name, member)]);
            *skeleton.pointer_mut(at).expect("the map was found above") = alone;
            for (inside, reason) in errors(validator, &skeleton) {
                let at = if inside.is_empty() { pointer.clone() } else { inside };
                found.push((at, reason));
            }
            if found.len() >= MAX_ERRORS {
                return found;
            }
        }
        *skeleton.pointer_mut(at).expect("the map was found above") = json!({});
    }
    if found.is_empty() { errors(validator, document) } else { found }
}

/// Returns a JSON pointer and a message for each error.
pub(crate) fn errors(validator: &Validator, value: &Value) -> Vec<(String, String)> {
    if validator.is_valid(value) {
        return Vec::new();
    }
    if weight(value, 0, 0) > MAX_WEIGHT {
        let reason = "The value is invalid, and too large or too deeply nested to say where; split it with $ref.";
        return vec![(String::new(), reason.to_owned())];
    }

    let found = validator.iter_errors(value).take(MAX_ERRORS);
    found
        .map(|error| {
            let error = deepest(&error);
            let pointer = error.instance_path().as_str().to_owned();
            (pointer, sentence(error))
        })
        .collect()
}

/// If all alternatives fail, reports the one with the fewest errors, or the one that matched
/// deepest. The `$ref` alternative is never reported.
fn deepest<'e, 'i>(error: &'e ValidationError<'i>) -> &'e ValidationError<'i> {
    let context = match error.kind() {
        ValidationErrorKind::AnyOf { context } | ValidationErrorKind::OneOfNotValid { context } => {
            context
        }
        _ => return error,
    };

    let is_missing_ref = |error: &ValidationError<'_>| matches!(error.kind(), ValidationErrorKind::Required { property } if property == "$ref");
    let alternatives = context.iter().filter(|errors| !errors.iter().any(is_missing_ref));
    let depth = |error: &ValidationError<'_>| error.instance_path().as_str().matches('/').count();
    alternatives
        .filter_map(|errors| {
            let inner = errors.iter().map(deepest).max_by_key(|inner| depth(inner))?;
            Some((errors.len(), std::cmp::Reverse(depth(inner)), inner))
        })
        .min_by_key(|(count, deepest_first, _)| (*count, *deepest_first))
        .map_or(error, |(.., inner)| inner)
}

fn sentence(error: &ValidationError<'_>) -> String {
    let list = |names: &[String]| names.join("`, `");
    match error.kind() {
        ValidationErrorKind::Required { property } => {
            format!("The required property {property} is missing; add it.")
        }
        ValidationErrorKind::AdditionalProperties { unexpected }
        | ValidationErrorKind::UnevaluatedProperties { unexpected } => {
            format!("Not allowed here: `{}`; remove or rename each.", list(unexpected))
        }
        ValidationErrorKind::FalseSchema => {
            "This property is not allowed here; remove it.".to_owned()
        }
        ValidationErrorKind::Constant { expected_value } => {
            format!("The value must be {expected_value}.")
        }
        ValidationErrorKind::Enum { options } => format!("The value must be one of {options}."),
        ValidationErrorKind::Pattern { pattern } => {
            format!("The value must match the pattern {pattern}.")
        }
        ValidationErrorKind::MaxProperties { limit } if *limit == MAX_ENTRIES as u64 => {
            too_many_entries()
        }
        // Omit the value, which may be long. The finding already points to it.
        _ => format!("Invalid value: {}.", error.masked_with("the value")),
    }
}

/// The message for a map or list with more than [`MAX_ENTRIES`].
pub(crate) fn too_many_entries() -> String {
    format!("The limit is {MAX_ENTRIES} entries; split the application into several documents.")
}

/// A validator for one of the contract schema's `$defs`. The root's own constraints are replaced by
/// a reference to it, so that references between the definitions still resolve.
fn definition(name: &str) -> Validator {
    let mut schema = parsed(CONTRACT_SCHEMA);
    schema["$ref"] = json!(format!("#/$defs/{name}"));
    for keyword in ["type", "additionalProperties", "required", "properties"] {
        if let Some(schema) = schema.as_object_mut() {
            schema.remove(keyword);
        }
    }
    compiled(&schema)
}

/// # Panics
/// If an embedded schema is invalid. A test compiles each one.
fn compiled(schema: &Value) -> Validator {
    jsonschema::options().offline().build(schema).expect("bundled schemas are checked in")
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).expect("bundled schemas are checked in")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_compile_and_the_asyncapi_schema_is_pinned() {
        for validator in [&ASYNCAPI, &CONTRACT, &STREAM, &CONSUMER, &WORKFLOW] {
            assert!(!validator.is_valid(&json!(1)));
        }
        for (_, text) in carried([]) {
            compiled(&parsed(text));
        }
        assert_eq!(
            crate::files::sha256(include_bytes!("../schemas/asyncapi-3.1.0.json")),
            "51d3274899ad2875f25c18fd1aef4d5512f0a97be785d519740bde55a4162f61"
        );
    }
}
