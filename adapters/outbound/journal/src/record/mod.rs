//! Defines a journal record: six positional fields in Polymorph Data Encoding (PDE), in at most
//! 1,024 bytes.
//!
//! ```text
//! 91 LL LL                     header: object with two length bytes (little-endian), body length
//! 28 20 <32 bytes>             1 checksum: SHA-256 of the encoded bytes of fields 2 to 6
//! 28 20 <32 bytes>             2 previousChecksum: that of the record before, or SHA-256 of nothing
//! <integer>                    3 sequence, from 1, contiguous
//! <ascii, 1 to 32 bytes>       4 eventType
//! <integer>                    5 eventVersion, from 1
//! 90 LL … | 91 LL LL …         6 payload object, minimal width
//! ```
//!
//! Invariant: the six fields fill the declared length exactly, and the record including its header
//! is at most [`MAX_RECORD_BYTES`]. The header is *not* hashed. A corrupt length is still detected,
//! because it truncates the sixth field, leaves trailing bytes, exceeds the limit or extends past
//! the end of the file.

mod encode;
mod read;

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU32;

use crate::pde;

pub use read::{FramingError, IntegrityError};

#[cfg(test)]
pub(crate) use encode::fit;
pub(crate) use encode::{NotWritten, worst_encoded_len, write};
pub(crate) use read::{HEADER_BYTES, Input, framed_len, framing_fault, parse};

/// The maximum size of a record, including its header.
pub const MAX_RECORD_BYTES: usize = 1_024;

/// The stable short name of an event: 1 to 32 ASCII bytes, never the name of a domain class.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventType(Cow<'static, str>);

/// The text is not an event type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an event type must be 1 to 32 ASCII characters")]
pub struct InvalidEventType;

/// The persistent version of an event's payload, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventVersion(NonZeroU32);

/// The encoded payload object of a record.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(Vec<u8>);

impl EventType {
    /// The maximum length of an event type.
    pub const MAX_LEN: usize = 32;

    /// Checks length and characters.
    ///
    /// # Errors
    /// [`InvalidEventType`] for empty, longer or non-ASCII text.
    pub fn new(name: impl Into<Cow<'static, str>>) -> Result<EventType, InvalidEventType> {
        let name = name.into();
        if name.is_ascii() && (1..=EventType::MAX_LEN).contains(&name.len()) {
            Ok(EventType(name))
        } else {
            Err(InvalidEventType)
        }
    }

    /// An event type from a literal. In a `const` or `static`, it is validated at compile time.
    ///
    /// # Panics
    /// If [`EventType::new`] would reject the name.
    pub const fn literal(name: &'static str) -> EventType {
        assert!(
            name.is_ascii() && !name.is_empty() && name.len() <= EventType::MAX_LEN,
            "an event type must be 1 to 32 ASCII characters"
        );
        EventType(Cow::Borrowed(name))
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Escapes control characters, so that a damaged file cannot control an operator's terminal.
impl fmt::Display for EventType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_bytes().escape_ascii().fmt(formatter)
    }
}

impl fmt::Debug for EventType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "EventType({self})")
    }
}

impl EventVersion {
    /// The first version.
    pub const ONE: EventVersion = EventVersion(NonZeroU32::MIN);

    /// Any version but 0.
    pub const fn new(version: u32) -> Option<EventVersion> {
        match NonZeroU32::new(version) {
            Some(version) => Some(EventVersion(version)),
            None => None,
        }
    }

    /// The number.
    pub fn value(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for EventVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl Payload {
    /// Encodes an object from the values that `fill` writes, in their order.
    ///
    /// # Errors
    /// [`pde::Error`] when `fill` copied in an object that is not canonical, or nested too deep.
    pub fn encode(fill: impl FnOnce(&mut pde::Encoder)) -> Result<Payload, pde::Error> {
        let mut encoder = pde::Encoder::new();
        encoder.object(fill);
        let bytes = encoder.into_bytes();
        pde::check(&bytes)?;
        Ok(Payload(bytes))
    }

    /// The encoded object, its header included.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the encoded object.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

/// Prints the size only; payloads stay out of logs.
impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Payload({} bytes)", self.0.len())
    }
}

#[cfg(test)]
mod tests;
