//! Prepares a JSON Schema for validation under a step limit, and rejects one that would be too
//! large to compile.
//!
//! Invariant: the prepared schema accepts the same payloads.

use jsonschema::ValidationError;
use serde_json::{Map, Value, json};
use std::collections::HashMap;

/// The compiler inlines every reference that an `unevaluated*` keyword depends on.
/// This limits the result.
const MAXIMUM_INLINED_SUBSCHEMAS: u64 = 100_000;

pub(super) fn prepare(schema: &Value) -> Result<Value, ValidationError<'static>> {
    check_inlining(schema)?;

    // The step limit counts only reads of the payload, so definitions that merely refer to each
    // other would cost nothing. Give each a `type` that every value has, which makes it read.
    let any = json!(["null", "boolean", "number", "string", "array", "object"]);

    let mut schema = schema.clone();
    let definitions = schema.get_mut("$defs").and_then(Value::as_object_mut);
    for definition in definitions.into_iter().flat_map(Map::values_mut) {
        if let Value::Object(keywords) = definition {
            keywords.entry("type").or_insert_with(|| any.clone());
        }
    }
    Ok(schema)
}

/// Rejects a schema in which an `unevaluated*` keyword would inline too many subschemas.
fn check_inlining(root: &Value) -> Result<(), ValidationError<'static>> {
    let mut sizes = HashMap::new();
    let mut pending = vec![root];
    while let Some(schema) = pending.pop() {
        let keywords = ["unevaluatedProperties", "unevaluatedItems"];
        if let Some(keyword) = keywords.iter().find(|keyword| schema.get(keyword).is_some())
            && inlined_size(root, schema, &mut sizes) > MAXIMUM_INLINED_SUBSCHEMAS
        {
            return Err(ValidationError::schema(format!(
                "`{keyword}` depends on more than {MAXIMUM_INLINED_SUBSCHEMAS} subschemas once references are \
                 inlined; refer to each definition once, or remove the keyword"
            )));
        }
        pending.extend(children(schema));
    }
    Ok(())
}

/// The number of subschemas that apply to the same value as `schema`. `sizes` caches that number
/// for each `$ref` target, by its JSON Pointer.
fn inlined_size<'s>(root: &'s Value, schema: &'s Value, sizes: &mut HashMap<&'s str, u64>) -> u64 {
    let single = ["if", "then", "else"].into_iter().filter_map(|keyword| schema.get(keyword));
    let lists = ["allOf", "anyOf", "oneOf", "dependentSchemas"].map(|keyword| &schema[keyword]);
    let size = single
        .chain(lists.into_iter().flat_map(children))
        .fold(1, |size: u64, child| size.saturating_add(inlined_size(root, child, sizes)));
    let Some(pointer) = schema["$ref"].as_str().and_then(|uri| uri.strip_prefix('#')) else {
        return size;
    };

    if !sizes.contains_key(pointer) {
        // A cycle ends here.
        sizes.insert(pointer, 0);
        let target = root.pointer(pointer).map_or(0, |target| inlined_size(root, target, sizes));
        sizes.insert(pointer, target);
    }
    size.saturating_add(sizes[pointer])
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(Map::values);
    members.chain(value.as_array().into_iter().flatten())
}
