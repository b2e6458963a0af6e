//! `EnvelopePublished` version 1: the journal record of one published envelope.
//!
//! ```text
//! 1–4                    the occurrence: seconds, nanoseconds, note and correlation ID
//! 5 partitionKey         BYTES, the 32 raw bytes of the key
//! 6 traceparent          ASCII of 55 bytes, or the null of ASCII
//! 7 envelope             BYTES, the exact document
//! ```
//!
//! Invariant: the payload has exactly these seven values. An envelope of up to
//! [`MAX_ENVELOPE_BYTES`] fits in a record regardless of the other values and the sequence number.

use std::fmt;

use domain_core::hashing::Sha256Digest;
use domain_core::instant::OccurredAt;

use crate::Record;
use crate::facts::Occurrence;
use crate::pde::{Ascii, Encoder, code};
use crate::record::{EventType, EventVersion, MAX_RECORD_BYTES, worst_encoded_len};
use crate::schema::{Codec, Error, Event, Fields, WritingCodec};

static EVENT_TYPE: EventType = EventType::literal("EnvelopePublished");

const TRACEPARENT_BYTES: usize = 55;

/// Largest envelope that a broker's record holds: 811 bytes.
///
/// This is 1,024 bytes minus the worst-case size of the record's six fields, the payload's other
/// values and the length bytes. The worst case has the highest sequence number, the most distant
/// timestamp and a traceparent. Other records have more room, but contracts are checked against a
/// bound that always holds.
pub const MAX_ENVELOPE_BYTES: usize = {
    let mut envelope = 0;
    while widest_record(envelope + 1) <= MAX_RECORD_BYTES {
        envelope += 1;
    }
    envelope
};

/// The worst-case record size for an envelope of this length.
const fn widest_record(envelope: usize) -> usize {
    // The earliest timestamp has a larger magnitude than the latest. A negative integer is stored
    // as its magnitude minus one.
    let seconds = code::int_len(31_557_014_167_219_200 - 1);
    let nanos = code::int_len(999_999_999);
    // The unset note and correlation ID take one byte each.
    let nulls = 2;
    let key = code::sized_len(32);
    let traceparent = code::sized_len(TRACEPARENT_BYTES);
    let values = seconds + nanos + nulls + key + traceparent + code::sized_len(envelope);
    let version = 1;
    worst_encoded_len("EnvelopePublished".len(), version, code::object_len(values))
}

/// One published envelope.
#[derive(Clone, PartialEq, Eq)]
pub struct EnvelopePublished {
    /// The publication time. The note and correlation ID are unset, because the envelope carries
    /// them.
    pub occurrence: Occurrence,
    /// The partition key; its text is the digest's 64 hexadecimal characters.
    pub partition_key: Sha256Digest,
    /// The W3C traceparent, when there is one.
    pub traceparent: Option<String>,
    /// The exact document.
    pub envelope: Vec<u8>,
}

/// The codec of [`EnvelopePublished`] version 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct EnvelopePublishedV1;

impl EnvelopePublished {
    /// Reads a record of a broker's file, which holds no other event.
    ///
    /// # Errors
    /// [`Error`] for a record of another file.
    pub fn read(record: &Record<'_>) -> Result<Self, Error> {
        EnvelopePublishedV1.decode(Fields::of(record.payload)?)
    }
}

impl Event for EnvelopePublished {
    fn occurred_at(&self) -> OccurredAt {
        self.occurrence.occurred_at
    }
}

impl Codec for EnvelopePublishedV1 {
    type Event = EnvelopePublished;

    fn event_type(&self) -> &EventType {
        &EVENT_TYPE
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<EnvelopePublished, Error> {
        let published = EnvelopePublished {
            occurrence: Occurrence::decode(&mut payload)?,
            partition_key: Sha256Digest::from_bytes(
                payload.exact_bytes("partitionKey", "32 bytes")?,
            ),
            traceparent: payload.optional_ascii("traceparent")?.map(str::to_owned),
            envelope: payload.bytes("envelope")?.to_owned(),
        };

        payload.finish()?;
        if published.traceparent.as_deref().is_some_and(|text| !is_traceparent(text)) {
            return Err(Error::Field { name: "traceparent", expected: "55 ASCII characters" });
        }
        Ok(published)
    }
}

impl WritingCodec for EnvelopePublishedV1 {
    fn encode(&self, event: &EnvelopePublished, values: &mut Encoder) {
        event.occurrence.encode(values);
        values
            .bytes(Some(event.partition_key.as_bytes()))
            .ascii(event.traceparent.as_deref().and_then(Ascii::new))
            .bytes(Some(&event.envelope));
    }
}

pub(super) fn is_traceparent(text: &str) -> bool {
    text.is_ascii() && text.len() == TRACEPARENT_BYTES
}

/// Shows the envelope as escaped text, for `countersign journal dump`.
impl fmt::Debug for EnvelopePublished {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("EnvelopePublished")
            .field("occurred_at", &self.occurrence.occurred_at)
            .field("partition_key", &self.partition_key.to_hex())
            .field("traceparent", &self.traceparent)
            .field("envelope", &String::from_utf8_lossy(&self.envelope))
            .finish()
    }
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
