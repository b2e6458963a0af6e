//! Strict JSON: a text that two readers could understand differently is refused.
//!
//! Invariant: member names are unique after their escapes are resolved, no string holds U+0000, and
//! nesting is bounded. Encoding, syntax, surrogates and the range of numbers are `serde_json`'s to
//! check. No error quotes the text.

use serde::de::{self, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::cell::Cell;
use std::fmt;

/// Levels of objects and arrays that a payload may have.
pub const MAXIMUM_DEPTH: usize = 64;

/// Why a document was not read. Each message continues "the document is".
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "nested too deeply at line {line}: it has more than {limit} levels of objects and arrays"
    )]
    TooDeep { limit: usize, line: usize },
    /// It has the broken rule with line and column.
    #[error("not strict JSON: {0}")]
    Invalid(serde_json::Error),
}

impl Error {
    /// The message for a JSON Schema, with a remedy if there is one.
    pub fn in_schema(&self) -> String {
        match self {
            Self::TooDeep { .. } => format!(
                "{self}. Each nested object takes two levels of a schema, so move inner ones to \
                 `$defs` and refer to them with `$ref`"
            ),
            Self::Invalid(_) => self.to_string(),
        }
    }
}

/// Reads one whole document that nests at most `levels` deep.
pub fn read(document: &[u8], levels: usize) -> Result<Value, Error> {
    let is_too_deep = Cell::new(false);
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    let read = Strict { levels, is_too_deep: &is_too_deep }.deserialize(&mut deserializer);

    read.and_then(|value| deserializer.end().map(|()| value)).map_err(|error| {
        if is_too_deep.get() {
            Error::TooDeep { limit: levels, line: error.line() }
        } else {
            Error::Invalid(error)
        }
    })
}

/// Deserializes one value that may nest `levels` deep.
#[derive(Clone, Copy)]
struct Strict<'a> {
    levels: usize,
    /// Set when the limit is exceeded, because serde's errors carry only text.
    is_too_deep: &'a Cell<bool>,
}

impl Strict<'_> {
    /// The reader for the contents of an object or array, which has one level less.
    fn inside<E: de::Error>(self) -> Result<Self, E> {
        let Some(levels) = self.levels.checked_sub(1) else {
            self.is_too_deep.set(true);
            return Err(E::custom("nesting is too deep"));
        };
        Ok(Self { levels, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for Strict<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Strict<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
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

fn without_nul<E: de::Error>(text: &str) -> Result<&str, E> {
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
        assert!(matches!(refusal, Error::TooDeep { limit: 64, line: 1 }));
        assert!(read(nested(100_000).as_bytes(), 64).is_err());
    }
}
