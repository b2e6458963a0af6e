//! Reads Avro's binary encoding as JSON.
//!
//! Invariant: nothing is allocated for a declared length, and every value adds to the limited
//! output.

use super::{Kind, Logical, Schema, Type};
use crate::error::BodyError;
use crate::output::Output;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shared_contract::json::MAXIMUM_DEPTH;

struct Reader<'a> {
    /// The schema's types, which refer to each other by index. The first is the root.
    types: &'a [Type],
    rest: &'a [u8],
    output: Output,
}

impl Schema {
    pub(crate) fn decode(&self, body: &[u8]) -> Result<String, BodyError> {
        let mut reader = Reader { types: &self.types, rest: body, output: Output::for_body(body) };
        match &self.types[0] {
            // Confluent's serializer writes top-level bytes, usually a key, without their length.
            root if matches!(root.kind, Kind::Bytes) => {
                reader.bytes_as_string(body.len(), root.logical)?
            }
            _ => reader.value(0, 0)?,
        }

        match reader.rest.len() {
            0 => Ok(reader.output.finish()),
            extra => Err(BodyError::TrailingBytes(extra)),
        }
    }
}

/// Reads a zigzag varint.
pub(crate) fn read_long(rest: &mut &[u8]) -> Result<i64, BodyError> {
    let zigzag =
        prost_reflect::prost::encoding::decode_varint(rest).map_err(|_| BodyError::Truncated)?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

impl<'a> Reader<'a> {
    fn value(&mut self, index: usize, depth: usize) -> Result<(), BodyError> {
        if depth > MAXIMUM_DEPTH {
            return Err(BodyError::TooDeep);
        }

        let Type { kind, logical, .. } = &self.types[index];
        match kind {
            Kind::Null => self.output.raw("null"),
            Kind::Boolean => match self.take_array()? {
                [byte @ (0 | 1)] => self.output.value(byte == 1),
                _ => Err(BodyError::Invalid("it has an invalid boolean")),
            },
            Kind::Int | Kind::Long => {
                let number = read_long(&mut self.rest)?;
                // A time that cannot be formatted stays a number, because producers use extreme
                // values for "never".
                match logical.and_then(|logical| logical.format_time(number)) {
                    Some(text) => self.output.value(text),
                    None => self.output.value(number),
                }
            }
            Kind::Float => {
                self.take_array().and_then(|bytes| self.float(f32::from_le_bytes(bytes)))
            }
            Kind::Double => {
                self.take_array().and_then(|bytes| self.float(f64::from_le_bytes(bytes)))
            }
            Kind::String => self.text().and_then(|text| self.output.value(text)),
            Kind::Bytes => self.length().and_then(|size| self.bytes_as_string(size, *logical)),
            Kind::Fixed(size) => self.bytes_as_string(*size, *logical),
            Kind::Enum(symbols) => {
                self.choose(symbols).and_then(|symbol| self.output.value(symbol))
            }
            Kind::Array(items) => self.blocks(["[", "]"], |reader| reader.value(*items, depth + 1)),
            Kind::Map(values) => self.blocks(["{", "}"], |reader| {
                reader.text().and_then(|key| reader.member(key, *values, depth))
            }),
            // A union is tagged if two branches share a JSON type. Its value is then wrapped as
            // `{"BRANCH": value}`.
            Kind::Union { branches, is_tagged } => match *self.choose(branches)? {
                branch if *is_tagged && !self.types[branch].is_null() => {
                    self.object([(&self.types[branch].name, branch)], depth)
                }
                branch => self.value(branch, depth),
            },
            Kind::Record(fields) => {
                self.object(fields.iter().map(|field| (&field.name, field.index)), depth)
            }
        }
    }

    fn object(
        &mut self,
        members: impl IntoIterator<Item = (&'a String, usize)>,
        depth: usize,
    ) -> Result<(), BodyError> {
        self.output.raw("{")?;
        for (place, (name, index)) in members.into_iter().enumerate() {
            self.output.raw(if place == 0 { "" } else { "," })?;
            self.member(name, index, depth)?;
        }
        self.output.raw("}")
    }

    fn member(&mut self, name: &str, index: usize, depth: usize) -> Result<(), BodyError> {
        self.output.value(name)?;
        self.output.raw(":")?;
        self.value(index, depth + 1)
    }

    /// Reads an array or a map: blocks that each start with their item count, until a count of 0.
    fn blocks(
        &mut self,
        [open, close]: [&str; 2],
        item: impl Fn(&mut Self) -> Result<(), BodyError>,
    ) -> Result<(), BodyError> {
        self.output.raw(open)?;
        let mut separator = "";
        loop {
            let count = read_long(&mut self.rest)?;
            if count == 0 {
                return self.output.raw(close);
            }

            // A negative count is followed by the block's size.
            if count < 0 {
                self.length()?;
            }

            for _ in 0..count.unsigned_abs() {
                self.output.raw(std::mem::replace(&mut separator, ","))?;
                item(self)?;
            }
        }
    }

    /// JSON has no infinities or NaN, so they are spelt as in Protobuf's mapping.
    fn float(&mut self, number: impl Into<f64> + Copy + serde::Serialize) -> Result<(), BodyError> {
        match number.into() {
            f64::INFINITY => self.output.value("Infinity"),
            f64::NEG_INFINITY => self.output.value("-Infinity"),
            wide if wide.is_nan() => self.output.value("NaN"),
            _ => self.output.value(number),
        }
    }

    fn bytes_as_string(&mut self, size: usize, logical: Option<Logical>) -> Result<(), BodyError> {
        let bytes = self.take(size)?;
        self.output.value(match logical {
            Some(Logical::Decimal(decimal)) => decimal
                .format(bytes)
                .ok_or(BodyError::Invalid("it has a decimal with too many digits"))?,
            _ => STANDARD.encode(bytes),
        })
    }

    fn text(&mut self) -> Result<&'a str, BodyError> {
        let size = self.length()?;
        std::str::from_utf8(self.take(size)?)
            .map_err(|_| BodyError::Invalid("it has a string that is not UTF-8"))
    }

    /// Reads the index of an enum symbol or a union branch, and returns that choice.
    fn choose<T>(&mut self, choices: &'a [T]) -> Result<&'a T, BodyError> {
        choices
            .get(self.length()?)
            .ok_or(BodyError::Invalid("it has an unknown enum symbol or union branch"))
    }

    fn length(&mut self) -> Result<usize, BodyError> {
        usize::try_from(read_long(&mut self.rest)?).map_err(|_| BodyError::Truncated)
    }

    fn take(&mut self, size: usize) -> Result<&'a [u8], BodyError> {
        self.rest.split_off(..size).ok_or(BodyError::Truncated)
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], BodyError> {
        Ok(self.take(N)?.try_into().expect("N bytes were taken"))
    }
}
