//! Strict JSON: a text that two readers could understand differently is refused.
//!
//! Invariant: member names are unique after their escapes are resolved, no string holds U+0000, and
//! nesting is bounded. Encoding, syntax, surrogates and the range of numbers are `serde_json`'s to
//! check. No error quotes the text.

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// Levels of objects and arrays that a payload may have.
pub const MAXIMUM_DEPTH: usize = 64;

/// Reads one whole document that nests at most `levels` deep.
///
/// # Errors
/// The broken rule with line and column.
pub fn read(document: &[u8], levels: usize) -> serde_json::Result<Value> {
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    let value = Strict { levels }.deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(value)
}

/// Deserializes one value that may nest `levels` deep.
#[derive(Clone, Copy)]
struct Strict {
    levels: usize,
}

impl Strict {
    fn inside<E: Error>(self) -> Result<Self, E> {
        match self.levels.checked_sub(1) {
            Some(levels) => Ok(Self { levels }),
            None => Err(E::custom("nesting is too deep")),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Strict {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Strict {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        without_nul(text).map(Value::from)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let inside = self.inside()?;
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(inside)? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let inside = self.inside()?;
        let mut object = Map::new();
        while let Some(name) = members.next_key::<String>()? {
            without_nul::<A::Error>(&name)?;
            // An error inside the value is reported before a duplicate name.
            if object.insert(name, members.next_value_seed(inside)?).is_some() {
                return Err(A::Error::custom(
                    "duplicate key: the same name appears twice in one object",
                ));
            }
        }
        Ok(object.into())
    }
}

fn without_nul<E: Error>(text: &str) -> Result<&str, E> {
    if text.contains('\0') { Err(E::custom("U+0000 is not allowed")) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_json_that_parsers_could_read_differently() {
        for (text, rule) in [
            (&b""[..], "EOF"),
            (br#"{"a":1,"a":1}"#, "twice"),
            (br#"{"a":1,"\u0061":1}"#, "twice"),
            (br#"[{"b":{"a":1,"a":1}}]"#, "twice"),
            (br#"{"a":"\u0000"}"#, "U+0000"),
            (br#"{"\u0000":1}"#, "U+0000"),
            (br#"{"a":"\ud83d"}"#, "hex escape"),
            (br#"{"a":"\ude80"}"#, "hex escape"),
            (br#"{"a":1}x"#, "trailing"),
            (b"{\"a\":1}\0", "trailing"),
            (b"\xEF\xBB\xBF{}", "expected value"),
            (b"{\0\"\0a\0", "key must be a string"),
            (b"\"\xED\xA0\xBD\"", "unicode"),
            (b"\"\xC0\xAF\"", "unicode"),
            (b"\"\n\"", "control character"),
            (br#"{"a":1e400}"#, "out of range"),
            (br#"{"a":01}"#, "invalid number"),
            (br#"{"a":NaN}"#, "expected value"),
        ] {
            let refusal = read(text, 64).expect_err(rule).to_string();
            assert!(refusal.contains(rule), "{rule}: {refusal}");
        }

        let kept = r#"{"a":[1.50,-0,12345678901234567890,null,"\ud83d\ude80"],"b":{"a":true}}"#;
        assert_eq!(read(kept.as_bytes(), 2).ok(), serde_json::from_str(kept).ok());
    }

    #[test]
    fn enforces_the_nesting_limit() {
        let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        assert!(read(nested(64).as_bytes(), 64).is_ok());
        let refusal = read(nested(65).as_bytes(), 64).expect_err("65 levels");
        assert!(refusal.to_string().starts_with("nesting is too deep"));
        assert!(read(nested(100_000).as_bytes(), 64).is_err());
    }
}
