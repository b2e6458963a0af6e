//! Reads a journal payload's values in order, checking each one's type.
//! Field names are used only in errors.
//!
//! Invariant: a value is taken once, in its place, and as the one type that the schema names.

use std::num::NonZeroU64;

use domain_core::instant::OccurredAt;
use uuid::Uuid;

use super::Error;
use crate::pde::{self, Reader, Value};

/// Reads a payload's values in order.
///
/// Each method reads the next value and returns [`Error`] if it has another type, or if a required
/// value is null.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    reader: Reader<'a>,
    taken: usize,
}

impl<'a> Fields<'a> {
    /// Opens a payload object, given with its header.
    ///
    /// # Errors
    /// [`Error::Encoding`] or [`Error::Field`] when it is not one object.
    pub fn of(payload: &'a [u8]) -> Result<Fields<'a>, Error> {
        let mut reader = Reader::new(payload);
        let Value::Object(Some(object)) = reader.value().map_err(Error::Encoding)? else {
            return Err(field("payload", "an object"));
        };
        reader.finish().map_err(Error::Encoding)?;
        Ok(Fields { reader: object.values(), taken: 0 })
    }

    /// A required signed 64-bit integer.
    pub fn signed(&mut self, name: &'static str) -> Result<i64, Error> {
        match self.next(name)? {
            Value::Int(Some(integer)) => integer.as_i64(),
            _ => None,
        }
        .ok_or(field(name, "a signed 64-bit integer"))
    }

    /// A required integer of 1 to 2^64−1.
    pub fn positive(&mut self, name: &'static str) -> Result<NonZeroU64, Error> {
        match self.next(name)? {
            Value::Int(Some(integer)) => integer.as_u64().and_then(NonZeroU64::new),
            _ => None,
        }
        .ok_or(field(name, "a positive integer"))
    }

    /// An instant: seconds, then nano-of-second, two integers.
    pub fn instant(&mut self, name: &'static str) -> Result<OccurredAt, Error> {
        let seconds = self.signed(name)?;
        let nanos = self.signed(name)?;
        let nanos = u32::try_from(nanos)
            .map_err(|_| field(name, "a nanosecond count from 0 to 999999999"))?;
        OccurredAt::new(seconds, nanos).map_err(|source| Error::Instant { name, source })
    }

    /// Required bytes.
    pub fn bytes(&mut self, name: &'static str) -> Result<&'a [u8], Error> {
        self.optional_bytes(name)?.ok_or(field(name, "bytes"))
    }

    /// Bytes or their null.
    pub fn optional_bytes(&mut self, name: &'static str) -> Result<Option<&'a [u8]>, Error> {
        match self.next(name)? {
            Value::Bytes(value) => Ok(value),
            _ => Err(field(name, "bytes or null")),
        }
    }

    /// Required bytes of an exact length. `expected` describes them in the error.
    pub fn exact_bytes<const N: usize>(
        &mut self,
        name: &'static str,
        expected: &'static str,
    ) -> Result<[u8; N], Error> {
        match self.next(name)? {
            Value::Bytes(Some(bytes)) => bytes.try_into().ok(),
            _ => None,
        }
        .ok_or(field(name, expected))
    }

    /// A UUID or its null: bytes of 16, most significant first.
    pub fn optional_uuid(&mut self, name: &'static str) -> Result<Option<Uuid>, Error> {
        match self.optional_bytes(name)? {
            None => Ok(None),
            Some(bytes) => match Uuid::from_slice(bytes) {
                Ok(uuid) => Ok(Some(uuid)),
                Err(_) => Err(field(name, "16 bytes or null")),
            },
        }
    }

    /// A required UUID.
    pub fn uuid(&mut self, name: &'static str) -> Result<Uuid, Error> {
        self.exact_bytes(name, "16 bytes").map(Uuid::from_bytes)
    }

    /// Required ASCII text.
    pub fn ascii(&mut self, name: &'static str) -> Result<&'a str, Error> {
        self.optional_ascii(name)?.ok_or(field(name, "ASCII text"))
    }

    /// Required UTF-8 text.
    pub fn utf8(&mut self, name: &'static str) -> Result<&'a str, Error> {
        self.optional_utf8(name)?.ok_or(field(name, "UTF-8 text"))
    }

    /// ASCII text or its null.
    pub fn optional_ascii(&mut self, name: &'static str) -> Result<Option<&'a str>, Error> {
        match self.next(name)? {
            Value::Ascii(value) => Ok(value.map(pde::Ascii::as_str)),
            _ => Err(field(name, "ASCII text or null")),
        }
    }

    /// UTF-8 text or its null.
    pub fn optional_utf8(&mut self, name: &'static str) -> Result<Option<&'a str>, Error> {
        match self.next(name)? {
            Value::Utf8(value) => Ok(value),
            _ => Err(field(name, "UTF-8 text or null")),
        }
    }

    /// Asserts that the last value was taken.
    ///
    /// # Errors
    /// [`Error::ExtraValue`] when another follows.
    pub fn finish(self) -> Result<(), Error> {
        if self.reader.is_at_end() {
            Ok(())
        } else {
            Err(Error::ExtraValue { expected: self.taken })
        }
    }

    fn next(&mut self, name: &'static str) -> Result<Value<'a>, Error> {
        if self.reader.is_at_end() {
            return Err(field(name, "present"));
        }
        self.taken += 1;
        self.reader.value().map_err(Error::Encoding)
    }
}

fn field(name: &'static str, expected: &'static str) -> Error {
    Error::Field { name, expected }
}
