//! Converts a payload from PDE, the journal's binary encoding, to JSON. Its objects have no keys
//! and become arrays.
//!
//! Every PDE type stays distinguishable, except ASCII from UTF-8 strings and one type's null from
//! another's.

use crate::pde::{Error, Float, Reader, Value as Stored};
use serde_json::{Value, json};

/// Converts an encoded object, including its header.
pub(super) fn values(payload: &[u8]) -> Result<Value, Error> {
    Reader::new(payload).value().and_then(to_json)
}

fn to_json(value: Stored<'_>) -> Result<Value, Error> {
    Ok(match value {
        Stored::Bool(value) => json!(value),
        Stored::Int(value) => match value {
            None => Value::Null,
            Some(integer) => match (integer.as_i64(), integer.as_u64()) {
                (Some(number), _) => json!(number),
                (_, Some(number)) => json!(number),
                // Outside the range of JSON parsers. No registered event has such a value.
                _ => json!({ "integer": "below -9223372036854775808" }),
            },
        },
        Stored::Float(value) => match value {
            None => Value::Null,
            Some(Float::Four(number)) => float(number.into()),
            Some(Float::Eight(number)) => float(number),
        },
        Stored::Bytes(value) => {
            value.map_or(Value::Null, |bytes| json!({ "bytes": hex::encode(bytes) }))
        }
        Stored::Ascii(value) => json!(value.map(|text| text.as_str())),
        Stored::Utf8(value) => json!(value),
        Stored::Utc(value) => {
            value.map_or(Value::Null, |time| json!({ "utc": hex::encode(time.as_bytes()) }))
        }
        Stored::Object(None) => Value::Null,
        Stored::Object(Some(object)) => {
            let mut reader = object.values();
            let mut values = Vec::new();
            while !reader.is_at_end() {
                values.push(to_json(reader.value()?)?);
            }
            Value::Array(values)
        }
    })
}

/// JSON has no NaN or infinity, and `serde_json` would print null.
fn float(number: f64) -> Value {
    if number.is_finite() { json!(number) } else { json!({ "float": number.to_string() }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Payload;
    use crate::pde::Integer;

    #[test]
    fn converts_every_type() {
        let payload = Payload::encode(|values| {
            values
                .integer(Some(Integer::from(-70_000_i64)))
                .integer(Some(Integer::from(u64::MAX)))
                .utf8(Some("\u{7}é"))
                .utf8(None)
                .bytes(Some(&[0, 255]))
                .boolean(Some(true))
                .float(Some(Float::Four(1.0)))
                .float(Some(Float::Four(f32::NAN)))
                .float(Some(Float::Eight(f64::NEG_INFINITY)))
                .float(None)
                .object(|inner| {
                    inner.bytes(None);
                });
        });
        let json = values(payload.expect("canonical").as_bytes()).expect("readable");
        assert_eq!(
            json.to_string(),
            r#"[-70000,18446744073709551615,"\u0007é",null,{"bytes":"00ff"},true,1.0,{"float":"NaN"},{"float":"-inf"},null,[null]]"#
        );
    }
}
