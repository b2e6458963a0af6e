//! Infers a schema from sample payloads.

use super::notes::Notes;
use super::written::{Fields, Json, decimal, kind, nullable, object, text_of, unknown};
use super::{Draft, document};
use crate::Findings;
use library_input::SAMPLES;
use serde_json::Value;
use shared_contract::json::{self, MAXIMUM_DEPTH};
use shared_contract::schema::Schema;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::LazyLock;

const INTEGER_WARNING: &str = "warning: inferred an integer, so a value such as 10.5 will be rejected; for an amount or a \
    measurement, add a sample with a fraction or change the type to `number`";
const EMPTY_OBJECT_WARNING: &str = "warning: the object is empty in every sample, so any field in it will be rejected; add a sample \
    with its fields, or pass --open";

/// The formats that samples are tested for, each with a schema that applies it to the field `a`.
static FORMATS: LazyLock<[(&str, Schema); 3]> = LazyLock::new(|| {
    ["uuid", "date-time", "date"].map(|format| {
        let schema = format!(r#"{{"properties":{{"a":{{"format":"{format}"}}}}}}"#);
        (format, Schema::compile(&schema).expect("a known format"))
    })
});

struct Inference {
    /// Whether objects accept undeclared fields.
    open: bool,
    notes: Notes,
}

/// Drafts the contract `stem` from sample files of its payload.
/// A field that is not in all of them is optional. `stem` is `NAME.vN`, and with `open`, objects
/// accept undeclared fields.
pub(crate) fn from_samples(stem: String, files: &[PathBuf], open: bool) -> Result<Draft, Findings> {
    let mut total = 0;
    let read = |file: &PathBuf| {
        let file_error = |problem: String| Findings::from(format!("{}: {problem}", file.display()));
        let sample = SAMPLES.read_to_string(file).map_err(|error| file_error(error.to_string()))?;
        total += sample.len();
        SAMPLES
            .admit(total)
            .map_err(|error| file_error(format!("the total of all files {error}")))?;

        let sample = json::read(sample.as_bytes(), MAXIMUM_DEPTH)
            .map_err(|error| file_error(format!("the sample is {error}")))?;
        if sample.is_object() {
            Ok(sample)
        } else {
            Err(file_error("the sample must be a JSON object, like every payload".to_owned()))
        }
    };
    let samples = files.iter().map(read).collect::<Result<Vec<_>, _>>()?;

    let mut inference = Inference { open, notes: Notes::default() };
    let is_schema = |sample: &Value| sample["type"] == "object" && sample["properties"].is_object();
    if samples.iter().any(is_schema) {
        inference.notes.add(
            "",
            "warning: a sample looks like a JSON Schema; if it is one, pass it with --schema",
        );
    }

    let schema = schema_of(&samples.iter().collect::<Vec<_>>(), "", &mut inference);
    Ok(Draft {
        stem,
        destination: None,
        aggregate: None,
        schema: document(schema, Vec::new()),
        notes: inference.notes.lines(),
    })
}

/// The schema of all sample values at one JSON pointer.
fn schema_of(all: &[&Value], at: &str, inference: &mut Inference) -> Json {
    let mut cannot_infer = |what: &str| {
        inference.notes.add(at, format!("cannot infer {what}; specify it in the schema"));
        unknown()
    };
    let non_null: Vec<&Value> = all.iter().copied().filter(|value| !value.is_null()).collect();
    let are = |kind: fn(&Value) -> bool| non_null.iter().all(|value| kind(value));

    let schema = if non_null.is_empty() {
        cannot_infer("the type, because every sample value is null")
    } else if are(Value::is_boolean) {
        kind("boolean")
    } else if are(|value| value.is_number() && !value.is_f64()) {
        inference.notes.add(at, INTEGER_WARNING);
        kind("integer")
    } else if are(Value::is_number) {
        kind("number")
    } else if are(Value::is_string) {
        text_schema(&non_null, at, &mut inference.notes)
    } else if are(Value::is_array) {
        let items: Vec<&Value> =
            non_null.iter().filter_map(|list| list.as_array()).flatten().collect();
        let items = if items.is_empty() {
            cannot_infer("the item type, because every sample array is empty")
        } else {
            schema_of(&items, &format!("{at}/0"), inference)
        };
        object([("type", "array".into()), ("items", items)])
    } else if are(Value::is_object) {
        // `closed` turns the fields into a schema, and keeps their rule for further properties.
        fields_of(&non_null, at, inference).closed()
    } else {
        cannot_infer("the type, because the sample values have different types")
    };
    if non_null.len() == all.len() { schema } else { nullable(schema) }
}

/// The fields of the sample objects at one JSON pointer. A field that all have is required.
fn fields_of(objects: &[&Value], at: &str, inference: &mut Inference) -> Fields {
    // In the order of their first appearance.
    let mut names: Vec<&String> = Vec::new();
    let mut by_name = BTreeMap::<&String, Vec<&Value>>::new();
    for (name, value) in objects.iter().filter_map(|value| value.as_object()).flatten() {
        let values = by_name.entry(name).or_default();
        if values.is_empty() {
            names.push(name);
        }
        values.push(value);
    }

    if names.is_empty() && !inference.open {
        inference.notes.add(at, EMPTY_OBJECT_WARNING);
    }

    let mut fields = Fields::none();
    // `further` is the schema's `additionalProperties`.
    fields.further = Json::Bool(inference.open);
    for name in names {
        let values = &by_name[name];
        let schema = schema_of(values, &format!("{at}/{name}"), inference);
        let is_required = values.len() == objects.len();
        // Most serializers write null for a missing value, so an optional field is also nullable.
        let schema = if is_required || values.iter().any(|value| value.is_null()) {
            schema
        } else {
            nullable(schema)
        };
        fields.add(name, schema, is_required);
    }
    fields
}

/// A string schema, with a format or pattern if every sample matches it.
fn text_schema(texts: &[&Value], at: &str, notes: &mut Notes) -> Json {
    let all = || texts.iter().filter_map(|text| text.as_str());
    let mut warn = |inferred: &str, keyword: &str| {
        notes.add(at, format!(
            "warning: inferred {inferred}, so any other string will be rejected; remove `{keyword}` to allow them"
        ));
    };

    // A string of only digits may be a code rather than a number.
    if all().all(is_decimal) && all().any(|text| text.contains('.')) {
        warn("a decimal number", "pattern");
        return decimal();
    }

    let fits =
        |schema: &Schema| all().all(|text| schema.check(&serde_json::json!({ "a": text })).is_ok());
    let Some((format, _)) = FORMATS.iter().find(|(_, schema)| fits(schema)) else {
        return kind("string");
    };

    warn(&format!("the format `{format}`"), "format");
    text_of(format)
}

/// Whether the text matches the pattern of [`decimal`].
fn is_decimal(text: &str) -> bool {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits(whole.strip_prefix('-').unwrap_or(whole)) && digits(part)
}
