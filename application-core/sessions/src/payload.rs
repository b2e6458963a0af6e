//! Checks a session's JSON against the limits of DASP, the clients' protocol, and repairs saved
//! data that breaks them.
//!
//! Invariant: the wire form of a saved update depends on the saved text alone, and every client can
//! decode it. Clients must not skip an update, so one that they cannot decode would block its
//! session for good.

use crate::Session;
use serde_json::{Value, json};

/// Nesting levels of a payload, counting its root.
pub const MAX_DEPTH: usize = 16;
/// Encoded bytes of an output, an application update or a view's state.
pub const MAX_BYTES: usize = 60 * 1024;
/// Encoded bytes of a saved payload on the wire. With its envelope, an update has at most 64 KiB.
const MAX_SAVED_BYTES: usize = 62 * 1024;
/// Members of an object, and items of an array.
const MAX_MEMBERS: usize = 1_024;
const MAX_STRING_BYTES: usize = 64 * 1024;
/// Bytes that are kept of an oversized error message. JSON escapes can make each six times as long.
const TRUNCATED_MESSAGE_BYTES: usize = 8 * 1024;
const MAX_VIOLATIONS: usize = 20;

/// Why a value cannot be sent to clients.
#[derive(Debug, thiserror::Error)]
pub(super) enum PayloadError {
    #[error("it is not valid JSON")]
    NotJson,
    #[error("it must be a JSON object")]
    NotObject,
    #[error("{}", .0.join("; "))]
    Violations(Vec<String>),
    #[error(
        "it has {bytes} bytes and the limit is {limit}; store it elsewhere and send a reference"
    )]
    TooLarge { bytes: usize, limit: usize },
}

/// Lists the limits that a value breaks, if it may nest `levels` deep.
/// Application keys and values are not quoted.
pub fn violations(value: &Value, levels: usize) -> Vec<String> {
    let mut found = Vec::new();
    collect_violations(value, "", levels, &mut found);
    found
}

/// Encodes an output, an application update or a state under the rules for inputs.
///
/// # Errors
/// The broken rules.
pub fn encode(value: &Value) -> Result<String, String> {
    encode_within(value, MAX_BYTES).map_err(|error| error.to_string())
}

/// The wire form of a saved payload. Numbers that DASP forbids become strings with the same digits.
/// A payload that breaks another rule is wrapped as `{"unportable_json": TEXT}`, or is replaced by
/// `{"unportable_bytes": LENGTH}` if that is too large.
pub fn readable(saved: &str) -> Value {
    let fits = |value: &Value| encode_within(value, MAX_SAVED_BYTES).is_ok();
    let repaired = serde_json::from_str(&quote_unsafe_numbers(saved)).ok();
    repaired
        .filter(fits)
        .or_else(|| Some(json!({ "unportable_json": saved })).filter(fits))
        .unwrap_or_else(|| json!({ "unportable_bytes": saved.len() }))
}

/// The wire form of a saved error.
pub fn readable_error(saved: &str) -> Value {
    let saved_error: Value = serde_json::from_str(saved).unwrap_or_default();
    error(
        saved_error["code"].as_str().unwrap_or("error"),
        saved_error["message"].as_str().unwrap_or(saved),
        saved_error["retryable"] == true,
    )
}

const MAX_CODE_BYTES: usize = 128;

/// An [`error`] that a retry would repeat.
pub(super) fn permanent_error(code: &str, message: &str) -> Value {
    let retryable = false;
    error(code, message, retryable)
}

/// A DASP error object. The code is normalized to `[a-z][a-z0-9_.-]{0,127}`, and an oversized
/// message is truncated.
pub fn error(code: &str, message: &str, retryable: bool) -> Value {
    let mut name = code
        .to_ascii_lowercase()
        .replace(|c: char| !matches!(c, 'a'..='z' | '0'..='9' | '_' | '.' | '-'), "_");
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        name.insert_str(0, "error_");
    }

    name.truncate(MAX_CODE_BYTES);
    let mut message = message.to_owned();
    if json!(message).to_string().len() > MAX_BYTES {
        message.truncate(message.floor_char_boundary(TRUNCATED_MESSAGE_BYTES));
        message.push_str(" [truncated]");
    }
    json!({ "code": name, "message": message, "retryable": retryable })
}

/// Quotes every number of a JSON text that is not a safe integer.
/// Working on the text keeps all digits.
pub(super) fn quote_unsafe_numbers(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len());
    let mut rest = text;
    let mut in_string = false;
    let mut escaped = false;
    while let Some(next) = rest.chars().next() {
        if !in_string && matches!(next, '-' | '0'..='9') {
            let end = rest.find(|c| !matches!(c, '-' | '+' | '.' | 'e' | 'E' | '0'..='9'));
            let number;
            (number, rest) = rest.split_at(end.unwrap_or(rest.len()));
            match number.parse() {
                Ok(integer) if is_safe(integer) => quoted.push_str(&i64::to_string(&integer)),
                _ => quoted.extend(["\"", number, "\""]),
            }
            continue;
        }

        if next == '"' && !escaped {
            in_string = !in_string;
        }
        escaped = in_string && next == '\\' && !escaped;
        quoted.push(next);
        rest = &rest[next.len_utf8()..];
    }
    quoted
}

pub(super) fn encode_within(value: &Value, limit: usize) -> Result<String, PayloadError> {
    if !value.is_object() {
        return Err(PayloadError::NotObject);
    }

    let found = violations(value, MAX_DEPTH);
    if !found.is_empty() {
        return Err(PayloadError::Violations(found));
    }

    let text = value.to_string();
    if text.len() > limit {
        let bytes = text.len();
        return Err(PayloadError::TooLarge { bytes, limit });
    }
    Ok(text)
}

/// Whether the integer is within ±(2^53 - 1), so that every JSON parser reads it exactly.
fn is_safe(integer: i64) -> bool {
    (-Session::LARGEST..=Session::LARGEST).contains(&integer)
}

/// Adds the violations of the value at `pointer`, which may nest `levels` deep, to `found`.
fn collect_violations(value: &Value, pointer: &str, levels: usize, found: &mut Vec<String>) {
    if found.len() >= MAX_VIOLATIONS {
        return;
    }

    let rule = match value {
        Value::String(text) if text.len() > MAX_STRING_BYTES => {
            "a string must have at most 65,536 bytes"
        }
        Value::Number(number) if !number.as_i64().is_some_and(is_safe) => {
            "a number must be an integer within ±9,007,199,254,740,991; send others as strings"
        }
        Value::Array(_) | Value::Object(_) if levels == 0 => {
            "a payload must nest at most 16 levels deep"
        }
        Value::Array(items) if items.len() > MAX_MEMBERS => {
            "an array must have at most 1,024 items"
        }
        Value::Object(members) if members.len() > MAX_MEMBERS => {
            "an object must have at most 1,024 members"
        }
        Value::Object(members) if members.keys().any(|key| key.len() > MAX_STRING_BYTES) => {
            "a key must have at most 65,536 bytes"
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                collect_violations(item, &format!("{pointer}/{index}"), levels - 1, found);
            }
            return;
        }
        Value::Object(members) => {
            for (key, member) in members {
                // Only the protocol's own keys are quoted. Others may be application data.
                let known = matches!(key.as_str(), "data" | "input" | "after" | "limit");
                let key = if known { key } else { "…" };
                collect_violations(member, &format!("{pointer}/{key}"), levels - 1, found);
            }
            return;
        }
        _ => return,
    };
    found.push(format!("{pointer}: {rule}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An object that nests this many levels deep, counting its root.
    fn nested(levels: usize) -> Value {
        (1..levels).fold(json!({}), |inner, _| json!({ "a": inner }))
    }

    #[test]
    fn rejects_outputs_that_an_input_could_not_be() {
        assert!(encode(&nested(16)).is_ok());
        for (value, rule) in [
            (json!({ "price": 1.5 }), "must be an integer"),
            (json!({ "id": u64::MAX }), "must be an integer"),
            (json!([]), "JSON object"),
            (nested(17), "16 levels"),
            (json!({ "a": vec![0; 1_025] }), "1,024 items"),
            (json!({ "a": "x".repeat(MAX_BYTES) }), "the limit is 61440"),
        ] {
            let broken = encode(&value).unwrap_err();
            assert!(broken.contains(rule), "{rule}: {broken}");
        }
    }

    #[test]
    fn quotes_saved_numbers_without_changing_digits_or_strings() {
        // Fractions, exponents and huge integers are quoted. The string with escapes is unchanged,
        // although it contains a fraction.
        let saved = r#"{"a":1.50,"b":[-0,7,-2e3,123456789012345678901234567890],"c\\":"\"1.5 ä","d":false}"#;
        let expected = json!({
            "a": "1.50", "b": [0, 7, "-2e3", "123456789012345678901234567890"], "c\\": "\"1.5 ä", "d": false,
        });
        assert_eq!(readable(saved), expected);
    }

    #[test]
    fn wraps_saved_payloads_that_cannot_be_repaired() {
        for saved in ["", "done", "[1]", "null", &nested(17).to_string()] {
            assert_eq!(readable(saved), json!({ "unportable_json": saved }));
        }
        // Too large even to wrap, so only its length remains: the string plus 8 bytes of syntax.
        let large = json!({ "a": "x".repeat(70_000) }).to_string();
        assert_eq!(readable(&large), json!({ "unportable_bytes": 70_008 }));
    }

    #[test]
    fn normalizes_errors() {
        assert_eq!(permanent_error("PAPER JAM", "")["code"], "paper_jam");
        assert_eq!(permanent_error("404", "")["code"], "error_404");

        // JSON escapes the control character as six bytes, and `ä` must not be cut in half.
        let long = permanent_error("a", &"\u{1}ä".repeat(70_000));
        assert!(long.to_string().len() < MAX_BYTES);

        // A saved error without a code or message gets a default code, and its text as the message.
        let expected = json!({ "code": "error", "message": "{}", "retryable": false });
        assert_eq!(readable_error("{}"), expected);
    }
}
