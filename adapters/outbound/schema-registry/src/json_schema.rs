//! Builds the parts of a JSON Schema that is derived from Avro or Protobuf, and generates an
//! example payload for it.
//!
//! Invariant: patterns use only syntax that the validators of all client libraries share.

use serde_json::{Map, Value, json};

/// Deeper values of an example are as small as their schema allows.
const EXAMPLE_DEPTH: usize = 8;
/// The same holds once an example has this many values.
const EXAMPLE_VALUES: usize = 2_000;
/// At this multiple of either limit, even a required value is cut off as null.
const HARD_LIMIT_FACTOR: usize = 16;

/// A schema document whose root is the definition `name`.
pub(crate) fn document(name: &str, mut definitions: Map<String, Value>) -> Value {
    let mut root = definitions[name].clone();
    // The root stays in `$defs` only if a definition refers to it.
    let root_reference = reference(name).to_string();
    if !definitions.values().any(|definition| definition.to_string().contains(&root_reference)) {
        definitions.remove(name);
    }

    root["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    root["title"] = name.into();
    if !definitions.is_empty() {
        root["$defs"] = definitions.into();
    }
    root
}

pub(crate) fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/$defs/{name}") })
}

pub(crate) fn object(properties: Map<String, Value>, required: &[&str]) -> Value {
    json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false })
}

pub(crate) fn integer<T: Into<Value>>(minimum: T, maximum: T) -> Value {
    json!({ "type": "integer", "minimum": minimum.into(), "maximum": maximum.into() })
}

pub(crate) fn float(maximum: f64) -> Value {
    json!({ "type": "number", "minimum": -maximum, "maximum": maximum })
}

/// A pattern for the decimal integers from `minimum` to `maximum`. The range must include 0.
pub(crate) fn integer_pattern(minimum: i64, maximum: u64) -> String {
    // The alternatives for 1 to `limit`: a shorter number, the limit, or a smaller one as long.
    let up_to = |limit: u64| {
        let digits = limit.to_string();
        let shorter = format!("[1-9][0-9]{{0,{}}}", digits.len() - 2);
        // A smaller number of the same length has a smaller digit at its first difference.
        let smaller = digits.bytes().enumerate().filter_map(|(place, digit)| {
            // The first digit is never 0.
            let low = u8::from(place == 0);
            let high = (digit - b'0').checked_sub(1)?;
            let prefix = &digits[..place];
            let free = digits.len() - place - 1;
            (low <= high).then(|| format!("{prefix}[{low}-{high}][0-9]{{{free}}}"))
        });
        Vec::from_iter([shorter, digits.clone()].into_iter().chain(smaller)).join("|")
    };

    match minimum {
        0 => format!("^(?:0|{})$", up_to(maximum)),
        _ => format!("^(?:0|{}|-(?:{}))$", up_to(maximum), up_to(minimum.unsigned_abs())),
    }
}

/// A string that matches the whole of `pattern`.
pub(crate) fn text(pattern: &str, example: &str) -> Value {
    json!({ "type": "string", "pattern": format!("^{pattern}$"), "examples": [example] })
}

/// Padded Base64 of any length, or of exactly `size` bytes.
pub(crate) fn base64(size: Option<usize>) -> Value {
    // The last group, by the number of bytes left over (0, 1 or 2). Its unused bits must be zero.
    const ENDINGS: [&str; 3] = ["", "[A-Za-z0-9+/][AQgw]==", "[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]="];
    let Some(size) = size else {
        return text(&format!("(?:[A-Za-z0-9+/]{{4}})*(?:{}|{})?", ENDINGS[1], ENDINGS[2]), "AQID");
    };
    let example = "AAAA".repeat(size / 3) + ["", "AA==", "AAA="][size % 3];
    let mut schema = text(&format!("[A-Za-z0-9+/]*{}", ENDINGS[size % 3]), &example);
    schema["minLength"] = example.len().into();
    schema["maxLength"] = example.len().into();
    schema
}

/// Allows null too. A list of types gives better validation messages than `anyOf`.
pub(crate) fn nullable(mut schema: Value) -> Value {
    if !schema["type"].is_string() {
        return json!({ "anyOf": [schema, { "type": "null" }] });
    }
    schema["type"] = json!([schema["type"], "null"]);
    schema
}

/// A payload that satisfies a derived contract.
pub(crate) fn example(contract: &Value) -> Value {
    sample(contract, contract, &mut Vec::new(), &mut 0)
}

/// An example of `schema`, which is a part of the document `root`. `path` has the schemas around
/// this one, so that a recursive type ends, and `count` is the number of values so far.
fn sample<'a>(
    schema: &'a Value,
    root: &'a Value,
    path: &mut Vec<&'a Value>,
    count: &mut usize,
) -> Value {
    *count += 1;
    if path.len() > EXAMPLE_DEPTH * HARD_LIMIT_FACTOR || *count > EXAMPLE_VALUES * HARD_LIMIT_FACTOR
    {
        return Value::Null;
    }

    let is_minimal =
        path.len() > EXAMPLE_DEPTH || *count > EXAMPLE_VALUES || path.contains(&schema);
    path.push(schema);

    let mut inner = |schema| sample(schema, root, path, count);
    let value = if let Some(given) = schema["examples"].get(0).or(schema["enum"].get(0)) {
        given.clone()
    } else if let Some(target) = schema["$ref"].as_str().and_then(|name| root.pointer(&name[1..])) {
        inner(target)
    } else if let Some(branches) = schema["anyOf"].as_array() {
        // A minimal example takes the null branch, and a full one any other.
        let preferred = branches.iter().find(|branch| (branch["type"] == "null") == is_minimal);
        preferred.or(branches.first()).map_or(Value::Null, inner)
    } else {
        match schema["type"].get(0).unwrap_or(&schema["type"]).as_str() {
            Some("boolean") => json!(true),
            Some("integer") => json!(1),
            Some("number") => json!(1.5),
            Some("string") => json!("text"),
            Some("array") => (!is_minimal).then(|| inner(&schema["items"])).into_iter().collect(),
            Some("object") => {
                let is_required = |name: &str| {
                    schema["required"]
                        .as_array()
                        .is_some_and(|all| all.iter().any(|candidate| candidate == name))
                };
                let properties = schema["properties"].as_object().into_iter().flatten();

                // Only one field of a Protobuf oneof may be set. All but its first field have a
                // dependent schema, so those are left out.
                properties
                    .filter(|(name, _)| {
                        is_required(name)
                            || !is_minimal && schema["dependentSchemas"].get(name).is_none()
                    })
                    .map(|(name, property)| (name, inner(property)))
                    .collect()
            }
            _ => Value::Null,
        }
    };

    path.pop();
    value
}
