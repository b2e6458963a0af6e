//! Parses one journal record: first its frame (the length header), then its binary encoding (PDE),
//! then its six fields.
//!
//! Invariant: errors are reported in this order of layers. An oversized or truncated frame is
//! rejected before any field is decoded, and no part of an invalid record is returned.

use domain_core::hashing::Sha256Digest;
use journal_core::{ChainBreak, Link};

use super::{EventType, EventVersion, MAX_RECORD_BYTES};
use crate::pde::{self, Reader, Value, code};
use crate::rejection::Fault;

/// Bytes of a record's own header: the object code and two length bytes.
pub(crate) const HEADER_BYTES: usize = 3;

/// A record's frame is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FramingError {
    /// The file ends inside a record, for example after an interrupted write.
    #[error(
        "truncated tail: the record needs {needed} bytes, but only {present} remain in the file"
    )]
    TruncatedTail {
        /// The record's size, or the header's size if the header itself is incomplete.
        needed: usize,
        /// The number of bytes available from the record's start.
        present: usize,
    },
    /// The first byte is not the code of an object with two length bytes.
    #[error("invalid record header: expected type code 145, found {0}")]
    NotARecord(u8),
    /// The header declares more than the bound.
    #[error("the record header declares {declared} bytes, which exceeds the limit of 1024")]
    TooLong {
        /// The record's length according to its header.
        declared: usize,
    },
}

/// The record is framed canonical PDE but not one intact link of this journal's chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IntegrityError {
    /// One of the six fields is missing or not of its kind or range.
    #[error("record field {name} must be {expected}")]
    Field {
        /// The field's name in the format.
        name: &'static str,
        /// The requirement that the field violates.
        expected: &'static str,
    },
    /// More than six fields.
    #[error("the record has more than the expected six fields")]
    ExtraField,
    /// Checksum, predecessor or sequence do not continue the chain.
    #[error("the hash chain is broken")]
    Chain(#[source] ChainBreak),
}

/// A framed record's fields, as stored.
#[derive(Debug)]
pub(crate) struct Parsed<'a> {
    pub(crate) link: Link<'a>,
    pub(crate) event_type: &'a str,
    pub(crate) event_version: u32,
    /// The payload object, its header included.
    pub(crate) payload: &'a [u8],
}

/// Whether more bytes can follow those that are available.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    Continues,
    Ended,
}

/// The size of the record that starts with `available`.
///
/// Returns `Ok(None)` if more bytes are needed.
pub(crate) fn framed_len(available: &[u8], input: Input) -> Result<Option<usize>, FramingError> {
    let at_end = input == Input::Ended;
    let require_bytes = |needed| {
        let present = available.len();
        if present >= needed {
            Ok(Some(needed))
        } else if at_end {
            Err(FramingError::TruncatedTail { needed, present })
        } else {
            Ok(None)
        }
    };

    if let Some(&first) = available.first()
        && first != code::OBJECT_TWO_LENGTH_BYTES
    {
        return Err(FramingError::NotARecord(first));
    }
    let [_, low, high, ..] = *available else {
        return require_bytes(HEADER_BYTES);
    };

    let declared = HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    if declared > MAX_RECORD_BYTES {
        return Err(FramingError::TooLong { declared });
    }
    require_bytes(declared)
}

/// Distinguishes an interrupted write from a corrupt length. If a seemingly truncated record has
/// all six fields, its length is corrupt, and it may have been acknowledged.
pub(crate) fn framing_fault(error: FramingError, available: &[u8]) -> Fault {
    let body = available.get(HEADER_BYTES..).unwrap_or_default();
    let mut fields = Reader::nested(body, HEADER_BYTES);
    let has_all_fields = matches!(error, FramingError::TruncatedTail { .. })
        && (0..6).all(|_| fields.value().is_ok())
        && parse_fields(&available[..HEADER_BYTES + fields.position()]).is_ok();
    if has_all_fields {
        invalid_field("length", "the size of the record's six fields")
    } else {
        Fault::Framing(error)
    }
}

/// Parses a complete framed record. Offsets in errors are relative to the record's first byte.
pub(crate) fn parse(record: &[u8]) -> Result<Parsed<'_>, Fault> {
    parse_fields(record).map_err(|found| {
        // A PDE error takes precedence, because the fields of a malformed body are meaningless.
        match pde::check_nested(Reader::nested(&record[HEADER_BYTES..], HEADER_BYTES)) {
            Err(error) => Fault::Pde(error),
            Ok(()) => found,
        }
    })
}

/// Parses in a single pass and accepts only canonical PDE. On failure, [`parse`] determines which
/// fault to report.
fn parse_fields(record: &[u8]) -> Result<Parsed<'_>, Fault> {
    let body = &record[HEADER_BYTES..];
    let mut fields = Reader::nested(body, HEADER_BYTES);
    let checksum = checksum(&mut fields, "checksum")?;
    // The checksum covers all fields after itself.
    let covered = &body[fields.position()..];
    let previous = self::checksum(&mut fields, "previousChecksum")?;
    let sequence = match next_field(&mut fields)? {
        Some(Value::Int(Some(integer))) => integer.as_u64(),
        _ => None,
    }
    .ok_or(invalid_field("sequence", "a positive integer"))?;

    let event_type = match next_field(&mut fields)? {
        Some(Value::Ascii(Some(text))) => Some(text.as_str()),
        _ => None,
    }
    .filter(|text| (1..=EventType::MAX_LEN).contains(&text.len()))
    .ok_or(invalid_field("eventType", "1 to 32 ASCII characters"))?;

    let event_version = match next_field(&mut fields)? {
        Some(Value::Int(Some(integer))) => integer.as_u64(),
        _ => None,
    }
    .and_then(|version| u32::try_from(version).ok())
    .and_then(EventVersion::new)
    .ok_or(invalid_field("eventVersion", "an integer from 1 to 4294967295"))?;

    let payload_from = fields.position();
    let Some(Value::Object(Some(object))) = next_field(&mut fields)? else {
        return Err(invalid_field("payload", "an object"));
    };

    pde::check_inside(object).map_err(Fault::Pde)?;
    let payload = &body[payload_from..fields.position()];
    if !fields.is_at_end() {
        return Err(Fault::Integrity(IntegrityError::ExtraField));
    }

    Ok(Parsed {
        link: Link { checksum, previous, sequence, covered, length: record.len() as u64 },
        event_type,
        event_version: event_version.value(),
        payload,
    })
}

#[inline]
fn next_field<'a>(fields: &mut Reader<'a>) -> Result<Option<Value<'a>>, Fault> {
    if fields.is_at_end() {
        return Ok(None);
    }
    fields.value().map(Some).map_err(Fault::Pde)
}

#[inline]
fn checksum(fields: &mut Reader<'_>, name: &'static str) -> Result<Sha256Digest, Fault> {
    match next_field(fields)? {
        Some(Value::Bytes(Some(bytes))) => bytes.try_into().ok().map(Sha256Digest::from_bytes),
        _ => None,
    }
    .ok_or(invalid_field(name, "32 bytes"))
}

fn invalid_field(name: &'static str, expected: &'static str) -> Fault {
    Fault::Integrity(IntegrityError::Field { name, expected })
}
