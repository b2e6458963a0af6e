//! Validates request bodies and query strings against the published OpenAPI schemas.
//!
//! Invariant: all errors are reported together. Each starts with the JSON pointer of its field,
//! says what the field accepts, and repeats no submitted value. Strings with control characters are
//! rejected, because stores cannot keep all of them.

use jsonschema::Validator;
use jsonschema::error::{ValidationError, ValidationErrorKind};
use library_operator_api::timestamp;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use shared_contract::findings::Findings;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use utoipa::ToSchema;

const MAX_ERRORS: usize = 20;
/// Characters of an unknown field's name that an error repeats.
const MAX_NAME: usize = 64;
pub(crate) const TIMESTAMP: &str =
    "a date or a time, such as 2026-01-31, 2026-01-31 03:00:00 UTC or 2026-01-31T03:00:00Z";

/// The schemas used so far, by Rust type or action.
/// A CLI command compiles only the one that it needs.
static COMPILED: Mutex<BTreeMap<&str, Arc<Compiled>>> = Mutex::new(BTreeMap::new());

/// A schema, ready for validation.
pub(crate) struct Compiled {
    /// The schema, with those that it refers to under `components`.
    schema: Value,
    validator: Validator,
}

/// The schema that `build` returns, which is compiled once per `key`.
pub(crate) fn compiled(key: &'static str, build: impl FnOnce() -> Value) -> Arc<Compiled> {
    let mut all = COMPILED.lock().unwrap_or_else(PoisonError::into_inner);
    Arc::clone(all.entry(key).or_insert_with(|| Arc::new(compile(build()))))
}

fn compiled_for<T: ToSchema>() -> Arc<Compiled> {
    compiled(std::any::type_name::<T>(), || {
        let mut referenced = Vec::new();
        T::schemas(&mut referenced);
        let mut schema = json!(T::schema());
        schema["components"] = json!({ "schemas": BTreeMap::from_iter(referenced) });
        schema
    })
}

fn compile(schema: Value) -> Compiled {
    // OpenAPI's `int32` and `int64` are not JSON Schema formats.
    let options = shared_contract::schema::options().should_ignore_unknown_formats(true);
    let validator = options.build(&schema).expect("the generated schemas are valid");
    Compiled { schema, validator }
}

/// Validates a value against a schema, and returns it with its times in RFC 3339.
pub(crate) fn checked(compiled: &Compiled, value: &Value) -> Result<Value, Findings> {
    let value = with_normal_times(&compiled.schema, value, "");
    check_schema(compiled, &value)?;
    // `Findings` is a list of errors, and its `or` succeeds if the list is empty.
    check_time_range(&value, "").or(())?;
    Ok(value)
}

/// A copy of `value`, which is at `pointer` under the schema `root`, with its times in RFC 3339.
fn with_normal_times(root: &Value, value: &Value, pointer: &str) -> Value {
    match value {
        Value::Object(members) => {
            let members = members.iter().map(|(name, member)| {
                (name.clone(), with_normal_times(root, member, &format!("{pointer}/{name}")))
            });
            Value::Object(members.collect())
        }
        Value::String(text) if schema_at(root, pointer)["format"] == "date-time" => {
            timestamp::normalize(text).map_or_else(|| value.clone(), Value::from)
        }
        other => other.clone(),
    }
}

/// A range that ends before it starts would silently match nothing.
fn check_time_range(value: &Value, pointer: &str) -> Findings {
    let time = |name: &str| timestamp::parse(value[name].as_str()?);
    match time("since").zip(time("until")) {
        Some((since, until)) if since > until => {
            format!("{pointer}/until: must be later than the start of the range").into()
        }
        // A bulk request has its filter under `events`.
        _ if value["events"].is_object() => check_time_range(&value["events"], "/events"),
        _ => Findings(Vec::new()),
    }
}

/// Checks the value against the schema, and then its strings for control characters.
fn check_schema(compiled: &Compiled, value: &Value) -> Result<(), Findings> {
    let Compiled { schema, validator } = compiled;
    if !value.is_object() {
        return Err("request body: must be a JSON object".to_owned().into());
    }

    let mut errors = Vec::new();
    for error in validator.iter_errors(value).take(MAX_ERRORS) {
        errors.extend(explain(schema, &error));
    }

    // One field can violate several keywords.
    errors.dedup();
    errors.truncate(MAX_ERRORS);
    Findings(errors).or(())?;
    check_scalars(value, "", &|value, _| {
        let has_control = value.as_str()?.contains(char::is_control);
        has_control.then(|| "must not contain control characters".to_owned())
    })
    .or(())
}

/// Validates a value against `T`'s schema and deserializes it.
pub(crate) fn parse<T: ToSchema + DeserializeOwned>(value: &Value) -> Result<T, Findings> {
    let compiled = compiled_for::<T>();
    let value = &checked(&compiled, value)?;
    let schema = &compiled.schema;

    // The schema also admits integers that overflow their Rust type, and integers written as `1.0`.
    T::deserialize(value).map_err(|_| {
        check_scalars(value, "", &|value, pointer| {
            let max = match schema_at(schema, pointer)["format"].as_str()? {
                "int32" => i32::MAX.into(),
                _ => i64::MAX,
            };
            let invalid = value.as_number()?.as_i64().is_none_or(|number| number > max);
            invalid.then(|| {
                format!(
                    "out of range; must be an integer of at most {max}, without a decimal point"
                )
            })
        })
    })
}

/// Whether `T`'s field of this name is an integer.
pub(crate) fn is_integer<T: ToSchema>(name: &str) -> bool {
    type_of(&compiled_for::<T>().schema["properties"][name]) == "integer"
}

/// Whether the type neither has this field nor rejects unknown ones.
pub(crate) fn is_ignored<T: ToSchema>(name: &str) -> bool {
    let schema = &compiled_for::<T>().schema;
    schema["additionalProperties"] != false && schema["properties"][name].is_null()
}

/// The JSON pointer of a top-level field with a client-supplied name, escaped and truncated for
/// display.
pub(crate) fn pointer_to(name: &str) -> String {
    let name: String = name.chars().take(MAX_NAME).collect();
    format!("/{}", name.escape_debug())
}

/// The messages for one violation of the schema `root`.
fn explain(root: &Value, error: &ValidationError<'_>) -> Vec<String> {
    let pointer = error.instance_path().as_str();
    let schema = schema_at(root, pointer);

    match error.kind() {
        ValidationErrorKind::Required { property } => {
            let name = property.as_str().unwrap_or_default();
            let expected = expected(&schema["properties"][name]);
            vec![format!("{pointer}/{name}: missing; must be {expected}")]
        }
        ValidationErrorKind::AdditionalProperties { unexpected } => {
            let known: Vec<_> = keys(&schema["properties"]).map(String::as_str).collect();
            let known = known.join(", ");
            let explain = |name: &String| {
                format!(
                    "{pointer}{}: unknown field; the valid fields are {known}",
                    pointer_to(name)
                )
            };
            unexpected.iter().take(MAX_ERRORS).map(explain).collect()
        }
        _ => vec![format!("{pointer}: must be {}", expected(schema))],
    }
}

/// Describes the values that a field accepts.
fn expected(schema: &Value) -> String {
    if let Some(values) = schema["enum"].as_array() {
        let values: Vec<_> = values.iter().filter_map(Value::as_str).collect();
        return format!("one of {}", values.join(", "));
    }

    let limit = |keyword: &str, unit: &str| match schema[keyword].as_u64() {
        Some(max) => format!(" of at most {max} {unit}"),
        None => String::new(),
    };

    match type_of(schema) {
        "integer" => match (schema["minimum"].as_f64(), schema["maximum"].as_f64()) {
            (Some(min), Some(max)) => format!("an integer from {min} to {max}"),
            (Some(min), None) => format!("an integer of at least {min}"),
            _ => "an integer".to_owned(),
        },
        "boolean" => "true or false".to_owned(),
        "array" => format!("an array{}", limit("maxItems", "items")),
        "string" if schema["format"] == "date-time" => TIMESTAMP.to_owned(),
        "string" => {
            let text =
                schema["pattern"].as_str().map_or_else(|| "a string".to_owned(), describe_pattern);
            text + &limit("maxLength", "characters")
        }
        _ => "a JSON object".to_owned(),
    }
}

/// Spells out the patterns that the request types use. Each literal must match the `pattern` in a
/// type's schema; any other pattern is quoted as it is.
fn describe_pattern(pattern: &str) -> String {
    // Splits a pattern that ends in `{MIN,MAX}$` at the comma. If `MIN` is 0, the repetition
    // follows a first character, so the longest match has `MAX + 1`.
    let repeated = pattern
        .strip_suffix("}$")
        .and_then(|rest| rest.rsplit_once(','))
        .and_then(|(start, max)| Some((start, max.parse::<u32>().ok()?)));

    match repeated {
        Some(("^[A-Za-z0-9][A-Za-z0-9._:-]{0", max)) => format!(
            "1 to {} letters, digits or `._:-` characters, starting with a letter or digit",
            max + 1
        ),
        Some(("^[A-Za-z0-9#][!-~]{0", max)) => format!(
            "a ticket or URL, such as INC-7 or #4711: up to {} ASCII characters without spaces, starting with a letter, \
             a digit or `#`",
            max + 1
        ),
        Some(("^[a-z][a-z0-9-]{0", max)) => {
            format!("1 to {} lowercase letters, digits or hyphens, starting with a letter", max + 1)
        }
        Some(("^[A-Za-z0-9._-]{1" | "^@?[A-Za-z0-9._-]{1", max)) => {
            format!("1 to {max} letters, digits or `._-` characters")
        }
        // An action's numeric option has up to nine digits. Longer numbers are cursors.
        Some(("^[0-9]{1", 9)) => "a whole number of at most nine digits".to_owned(),
        Some(("^[0-9]{1", _)) => "the `next_cursor` of the previous page".to_owned(),
        _ if pattern.starts_with(r"^[^\x00-\x1f") => "a single, non-blank line".to_owned(),
        _ => format!("a string that matches `{pattern}`"),
    }
}

/// The schema of the value at a JSON pointer.
fn schema_at<'a>(root: &'a Value, pointer: &str) -> &'a Value {
    pointer.split('/').skip(1).fold(root, |schema, name| {
        let child = schema.get("items").unwrap_or(&schema["properties"][name]);
        let reference = child["$ref"].as_str().and_then(|to| to.strip_prefix('#'));
        reference.and_then(|to| root.pointer(to)).unwrap_or(child)
    })
}

/// An optional field has the type `[TYPE, "null"]`.
fn type_of(schema: &Value) -> &str {
    let kind = &schema["type"];
    kind.as_str().or(kind[0].as_str()).unwrap_or_default()
}

fn keys(object: &Value) -> impl Iterator<Item = &String> {
    object.as_object().into_iter().flat_map(Map::keys)
}

/// Calls `check` with every scalar and its JSON pointer, and collects the errors that it returns.
/// The schema has already accepted the field names, so they are safe to repeat.
fn check_scalars(
    value: &Value,
    pointer: &str,
    check: &dyn Fn(&Value, &str) -> Option<String>,
) -> Findings {
    let child = |name: &str, value| check_scalars(value, &format!("{pointer}/{name}"), check).0;
    Findings(match value {
        Value::Array(items) => items
            .iter()
            .enumerate()
            .flat_map(|(index, item)| child(&index.to_string(), item))
            .collect(),
        Value::Object(members) => {
            members.iter().flat_map(|(name, member)| child(name, member)).collect()
        }
        _ => Vec::from_iter(check(value, pointer).map(|error| format!("{pointer}: {error}"))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_schema_compiles() {
        let components = json!(crate::api::description())["components"].take();
        assert_ne!(keys(&components["schemas"]).count(), 0);
        for name in keys(&components["schemas"]) {
            compile(
                json!({ "$ref": format!("#/components/schemas/{name}"), "components": components }),
            );
        }
    }
}
