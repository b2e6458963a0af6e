//! SQL literals, for calls that share a message with `BEGIN` or `COMMIT` and therefore cannot have
//! parameters.
//!
//! Invariant: no value can end its literal, whatever the session's settings are.

use serde_json::Value;
use std::fmt::Write as _;

/// An array of integers.
pub(crate) fn integers(values: impl IntoIterator<Item = impl Into<i64>>) -> String {
    let mut list = String::new();
    for value in values {
        let _ = write!(list, "{},", value.into());
    }
    format!("'{{{}}}'", list.trim_end_matches(','))
}

/// A `bytea` value.
pub(crate) fn bytes(value: &[u8]) -> String {
    format!("$${}$$", bytea_text(value))
}

/// A `text` value.
pub(crate) fn text(value: &str) -> String {
    format!("pg_catalog.convert_from({}, 'UTF8')", bytes(value.as_bytes()))
}

/// The text form of a `bytea` value, for use inside JSON.
pub(crate) fn bytea_text(value: &[u8]) -> String {
    format!("\\x{}", hex::encode(value))
}

/// A `json` value. Its dollar signs are all inside strings, where they can be escaped.
pub(crate) fn json(value: &Value) -> String {
    format!("$${}$$", value.to_string().replace('$', "\\u0024"))
}
