//! SQL literals, for calls that share a message with `BEGIN` or `COMMIT` and therefore cannot have
//! parameters.
//!
//! Invariant: no value can end its literal, whatever the session's settings are.

use serde_json::Value;
use std::fmt::Write as _;

/// An array of integers.
pub(super) fn integers(values: impl IntoIterator<Item = impl Into<i64>>) -> String {
    let mut list = String::new();
    for value in values {
        let _ = write!(list, "{},", value.into());
    }
    format!("'{{{}}}'", list.trim_end_matches(','))
}

/// A `bytea` value.
pub(super) fn bytes(value: &[u8]) -> String {
    format!("$${}$$", bytea_text(value))
}

/// The text form of a `bytea` value, for use inside JSON.
pub(super) fn bytea_text(value: &[u8]) -> String {
    format!("\\x{}", hex::encode(value))
}

/// A `json` value. Its dollar signs are all inside strings, where they can be escaped.
pub(super) fn json(value: &Value) -> String {
    format!("$${}$$", value.to_string().replace('$', "\\u0024"))
}
