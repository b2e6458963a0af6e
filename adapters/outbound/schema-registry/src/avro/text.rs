//! Reads the text of an Avro schema as Avro's Java parser does: comments and `\u0000` are allowed.

use crate::error::SchemaError;
use serde_json::Value;
use shared_contract::json::MAXIMUM_DEPTH;

/// Parses a schema's text, within the depth limit.
pub(crate) fn read(text: &str) -> Result<Value, SchemaError> {
    let invalid = |reason: String| {
        SchemaError(format!(
            "the Avro schema is not JSON of at most {MAXIMUM_DEPTH} levels: {reason}"
        ))
    };
    let schema = serde_json::from_str(&without_comments(text))
        .map_err(|error| invalid(error.to_string()))?;

    if depth(&schema) > MAXIMUM_DEPTH {
        Err(invalid("nesting is too deep".to_owned()))
    } else {
        Ok(schema)
    }
}

/// Replaces each comment with whitespace that has the same line breaks.
pub(crate) fn without_comments(text: &str) -> String {
    let mut json = String::new();
    let mut rest = text;

    let mut in_string = false;
    while let Some(next) = rest.chars().next() {
        let comment_length = match rest.as_bytes() {
            [b'/', b'/', ..] if !in_string => Some(rest.find('\n').unwrap_or(rest.len())),
            [b'/', b'*', ..] if !in_string => {
                // An unterminated comment is left for the JSON parser to report.
                let Some(end) = rest[2..].find("*/") else {
                    return json + rest;
                };
                Some("/*".len() + end + "*/".len())
            }
            _ => None,
        };

        // An escaped quote or backslash is one token, so that it cannot end the string.
        let is_escape = in_string && (rest.starts_with(r#"\""#) || rest.starts_with(r"\\"));
        let length = comment_length.unwrap_or(if is_escape { 2 } else { next.len_utf8() });
        let token;
        (token, rest) = rest.split_at(length);
        match comment_length {
            Some(_) => json.extend(token.matches('\n').chain([" "])),
            None => json.push_str(token),
        }
        if next == '"' {
            in_string = !in_string;
        }
    }
    json
}

/// `serde_json`'s own limit bounds the recursion.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}
