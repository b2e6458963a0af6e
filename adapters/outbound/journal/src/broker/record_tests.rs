//! Tests the broker's record schema and size limit.

use super::*;
use crate::broker::registry;

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// An event with an envelope of this many bytes, whose other values have their longest encodings.
fn widest(envelope: usize) -> EnvelopePublished {
    let instant = OccurredAt::new(-31_557_014_167_219_200, 999_999_999).expect("the furthest");
    EnvelopePublished {
        occurrence: Occurrence::at(instant),
        partition_key: Sha256Digest::from_bytes([0xa5; 32]),
        traceparent: Some(TRACEPARENT.to_owned()),
        envelope: vec![b'\t'; envelope],
    }
}

#[test]
fn the_largest_envelope_fits_the_widest_record_and_one_byte_more_does_not() {
    assert_eq!(MAX_ENVELOPE_BYTES, 811);
    let size = |envelope| {
        let record = registry().record_of(&widest(envelope)).expect("canonical");
        let (name, payload) = (record.event_type.as_str(), record.payload.as_bytes());
        worst_encoded_len(name.len(), record.version.value(), payload.len())
    };
    assert_eq!(size(MAX_ENVELOPE_BYTES), MAX_RECORD_BYTES);
    assert_eq!(size(MAX_ENVELOPE_BYTES + 1), MAX_RECORD_BYTES + 1);
}

#[test]
fn round_trips_and_prints_on_one_line() {
    let mut event = widest(3);
    let read = |event: &EnvelopePublished| {
        let record = registry().record_of(event).expect("canonical");
        EnvelopePublishedV1.decode(Fields::of(record.payload.as_bytes()).expect("an object"))
    };
    assert_eq!(read(&event), Ok(event.clone()));
    assert!(format!("{event:?}").contains(r"\t\t\t"), "{event:?}");

    event.traceparent = None;
    assert_eq!(read(&event), Ok(event.clone()));
    event.traceparent = Some(TRACEPARENT[1..].to_owned());
    assert!(matches!(read(&event), Err(Error::Field { name: "traceparent", .. })));
}
