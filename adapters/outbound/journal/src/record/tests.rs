//! Tests a journal record's encoding against the documented format, and its size limit.
//!
//! A record is a header (the type code `0x91` and the body's length in two little-endian bytes) and
//! six fields in the journal's binary encoding, PDE: its checksum, the previous record's checksum,
//! the sequence, the event type, the event version and the payload.

use domain_core::hashing::Sha256Digest;
use journal_core::{ChainHead, Sequence};

use super::*;
use crate::pde::Integer;
use crate::rejection::Fault;

fn name(text: &'static str) -> EventType {
    EventType::new(text).expect("a valid event type")
}

fn payload_of(length: usize) -> Payload {
    Payload::encode(|values| _ = values.bytes(Some(&vec![0xab; length]))).expect("canonical")
}

fn record_after(head: &ChainHead, event_type: &EventType, payload: &Payload) -> Vec<u8> {
    let (payload, version) = (payload.as_bytes(), EventVersion::ONE);
    let fit = fit(head, event_type, version, payload.len()).expect("it fits");
    let mut bytes = Vec::new();
    let written = write(&mut bytes, head, event_type, version, payload, payload.len());
    assert_eq!(written.expect("it fits").0, fit.sequence);
    assert_eq!(bytes.len(), fit.size);
    bytes
}

#[test]
fn layout_matches_the_documented_format() {
    let payload = Payload::encode(|values| _ = values.integer(Some(Integer::from(7_u64))))
        .expect("canonical");
    let record = record_after(&ChainHead::EMPTY, &name("Seven"), &payload);

    // The fields that the checksum covers. `0x28, 0x20` announces 32 bytes.
    let mut covered = vec![0x28, 0x20];
    covered.extend_from_slice(Sha256Digest::OF_NOTHING.as_bytes()); // no previous record
    covered.extend_from_slice(&[0x04, 0x01]); // sequence 1
    covered.extend_from_slice(&[0x36, b'S', b'e', b'v', b'e', b'n']); // five ASCII characters
    covered.extend_from_slice(&[0x04, 0x01]); // version 1
    covered.extend_from_slice(&[0x90, 0x02, 0x04, 0x07]); // an object that holds the integer 7

    let checksum_field_len = 2 + 32;
    let body_len = checksum_field_len + covered.len();
    let mut expected = vec![0x91, body_len as u8, 0x00, 0x28, 0x20];
    expected.extend_from_slice(Sha256Digest::of(&covered).as_bytes());
    expected.extend_from_slice(&covered);
    assert_eq!(record, expected);
}

#[test]
fn round_trips_a_record() {
    let long = name("ABCDEFGHIJKLMNOPQRSTUVWXYZ012345");
    let payload = payload_of(300);
    let record = record_after(&ChainHead::EMPTY, &long, &payload);
    let parsed = parse(&record).expect("a record");
    assert_eq!(parsed.event_type, long.as_str());
    assert_eq!(parsed.event_version, 1);
    assert_eq!(parsed.payload, payload.as_bytes());
    assert_eq!(parsed.link.sequence, 1);
    let head = ChainHead::EMPTY.accept(&parsed.link).expect("the first record");
    assert_eq!(head.end_offset(), record.len() as u64);
}

#[test]
fn a_record_of_1024_bytes_fits_and_one_of_1025_does_not() {
    let event_type = name("Event");
    let fit_as_first_record = |payload: &Payload| {
        let len = payload.as_bytes().len();
        fit(&ChainHead::EMPTY, &event_type, EventVersion::ONE, len)
    };
    let largest = (0..1_100)
        .map(payload_of)
        .rfind(|payload| fit_as_first_record(payload).is_ok())
        .expect("some payload fits");
    let record = record_after(&ChainHead::EMPTY, &event_type, &largest);
    assert_eq!(record.len(), MAX_RECORD_BYTES);

    // The object and the bytes inside it each have a type code and two length bytes.
    let largest_content = largest.as_bytes().len() - 6;
    let refused = fit_as_first_record(&payload_of(largest_content + 1));
    assert_eq!(
        refused,
        Err(NotWritten::Oversize { sequence: Sequence::FIRST, size: MAX_RECORD_BYTES + 1 })
    );
}

#[test]
fn the_worst_case_is_that_of_the_last_sequence() {
    let (event_type_len, version, payload_len) = (5, 1, 100);
    // Header, two checksums, the widest sequence, event type, version and payload.
    let expected = 3 + 34 + 34 + 9 + 6 + 2 + 100;
    assert_eq!(worst_encoded_len(event_type_len, version, payload_len), expected);
}

#[test]
fn framing_needs_more_bytes_until_eof_then_reports_truncation() {
    assert_eq!(framed_len(&[], Input::Continues), Ok(None));
    assert_eq!(framed_len(&[0x91, 10], Input::Continues), Ok(None));
    assert_eq!(
        framed_len(&[0x91, 10], Input::Ended),
        Err(FramingError::TruncatedTail { needed: 3, present: 2 })
    );

    // The header declares a body of 16 bytes, which makes 19 in all.
    let mut record = vec![0x91, 0x10, 0x00];
    record.resize(18, 0);
    assert_eq!(framed_len(&record, Input::Continues), Ok(None));
    assert_eq!(
        framed_len(&record, Input::Ended),
        Err(FramingError::TruncatedTail { needed: 19, present: 18 })
    );

    record.push(0);
    assert_eq!(framed_len(&record, Input::Continues), Ok(Some(19)));
}

#[test]
fn framing_rejects_invalid_codes_and_lengths_early() {
    for code in (0..=255).filter(|code| *code != 0x91) {
        assert_eq!(framed_len(&[code], Input::Continues), Err(FramingError::NotARecord(code)));
    }

    // The largest body has 1,021 bytes. Any bytes after it are ignored.
    assert_eq!(framed_len(&[0x91, 0xfd, 0x03], Input::Continues), Ok(None));
    assert_eq!(
        framed_len(&[0x91, 0xfe, 0x03], Input::Continues),
        Err(FramingError::TooLong { declared: 1_025 })
    );
    assert_eq!(
        framed_len(&[0x91, 0xff, 0xff], Input::Continues),
        Err(FramingError::TooLong { declared: 65_538 })
    );
}

/// A body of the given fields behind a header, whatever they are.
fn framed(fill: impl FnOnce(&mut pde::Encoder)) -> Vec<u8> {
    let mut encoder = pde::Encoder::new();
    fill(&mut encoder);
    let body = encoder.into_bytes();
    let mut record = vec![0x91];
    record.extend_from_slice(&(body.len() as u16).to_le_bytes());
    record.extend_from_slice(&body);
    record
}

#[test]
fn each_of_the_six_fields_must_have_its_shape() {
    let hash = [0_u8; 32];
    let one = Some(Integer::from(1_u64));
    let negative = Some(Integer::from(-1_i64));
    let above_u32 = Some(Integer::from(u64::from(u32::MAX) + 1));

    let ascii = |text| pde::Ascii::new(text);
    // Each record is valid up to the named field, which is missing, null, out of range or of the
    // wrong type.
    let cases: [(&str, Vec<u8>); 12] = [
        ("checksum", framed(|_| ())),
        ("checksum", framed(|e| _ = e.bytes(Some(&hash[..31])))),
        ("checksum", framed(|e| _ = e.bytes(None))),
        ("previousChecksum", framed(|e| _ = e.bytes(Some(&hash)))),
        ("sequence", framed(|e| _ = e.bytes(Some(&hash)).bytes(Some(&hash)).integer(negative))),
        ("sequence", framed(|e| _ = e.bytes(Some(&hash)).bytes(Some(&hash)).integer(None))),
        (
            "eventType",
            framed(|e| {
                e.bytes(Some(&hash)).bytes(Some(&hash)).integer(one).ascii(ascii(""));
            }),
        ),
        (
            "eventType",
            framed(|e| {
                e.bytes(Some(&hash)).bytes(Some(&hash)).integer(one);
                e.ascii(ascii("ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456"));
            }),
        ),
        (
            "eventType",
            framed(|e| {
                e.bytes(Some(&hash)).bytes(Some(&hash)).integer(one).utf8(Some("Event"));
            }),
        ),
        (
            "eventVersion",
            framed(|e| {
                e.bytes(Some(&hash)).bytes(Some(&hash)).integer(one);
                e.ascii(ascii("Event")).integer(Some(Integer::from(0_u64)));
            }),
        ),
        (
            "eventVersion",
            framed(|e| {
                e.bytes(Some(&hash)).bytes(Some(&hash)).integer(one);
                e.ascii(ascii("Event")).integer(above_u32);
            }),
        ),
        (
            "payload",
            framed(|e| {
                e.bytes(Some(&hash)).bytes(Some(&hash)).integer(one);
                e.ascii(ascii("Event")).integer(one).null_object();
            }),
        ),
    ];

    for (expected, record) in cases {
        match parse(&record) {
            Err(Fault::Integrity(IntegrityError::Field { name, .. })) => {
                assert_eq!(name, expected, "{record:02x?}");
            }
            other => panic!("{expected}: {other:?}"),
        }
    }
}

#[test]
fn a_seventh_field_is_refused() {
    let one = Some(Integer::from(1_u64));
    let record = framed(|e| {
        e.bytes(Some(&[0; 32])).bytes(Some(&[0; 32])).integer(one);
        e.ascii(pde::Ascii::new("Event")).integer(one);
        e.object(|_| ()).boolean(None);
    });
    assert!(matches!(parse(&record), Err(Fault::Integrity(IntegrityError::ExtraField))));
}

#[test]
fn reports_invalid_pde_with_its_offset() {
    let mut record = record_after(&ChainHead::EMPTY, &name("Event"), &payload_of(3));
    // Drops the last byte and shortens the header's length to match, so only the payload is cut.
    let last = record.len() - 1;
    record.truncate(last);
    record[1] -= 1;
    match parse(&record) {
        Err(Fault::Pde(error)) => assert_eq!(error.kind, pde::ErrorKind::PastEnd),
        other => panic!("{other:?}"),
    }
}

#[test]
fn event_types_and_versions_are_checked_and_print_escaped() {
    assert_eq!(EventType::new(""), Err(InvalidEventType));
    assert_eq!(EventType::new("é"), Err(InvalidEventType));
    assert_eq!(EventType::new("A".repeat(33)), Err(InvalidEventType));
    let odd = EventType::new("A\x1b[31m").expect("ASCII");
    assert_eq!(odd.to_string(), "A\\x1b[31m");
    assert_eq!(EventVersion::new(0), None);
    assert_eq!(EventVersion::new(7).map(EventVersion::value), Some(7));
    // Two type codes and two length bytes precede the content.
    assert_eq!(format!("{:?}", payload_of(40)), "Payload(44 bytes)");
}
