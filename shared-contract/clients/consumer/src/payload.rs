//! Parses a payload into a handler's type.
//!
//! JSON Schema counts `3.0` and `1e3` as integers, so a contract accepts them from a producer in
//! another language. `serde_json` reads them only as floats.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Below this, an `f64` holds every integer exactly.
const EXACT_INTEGERS: f64 = 9_007_199_254_740_992.0;

/// # Errors
/// The payload does not fit the type. The error has a position in `payload`.
pub(crate) fn parse<E: DeserializeOwned>(payload: &str) -> serde_json::Result<E> {
    serde_json::from_str(payload).or_else(|error| {
        let mut value = serde_json::from_str(payload)?;
        rewrite_whole_numbers(&mut value);
        serde_json::from_value(value).map_err(|_| error)
    })
}

fn rewrite_whole_numbers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(rewrite_whole_numbers),
        Value::Object(members) => members.values_mut().for_each(rewrite_whole_numbers),
        _ => {
            let is_whole = |number: &f64| number.fract() == 0.0 && number.abs() < EXACT_INTEGERS;
            if let Some(number) = value.as_f64().filter(is_whole) {
                *value = Value::from(number as i64);
            }
        }
    }
}
