//! The journal's file format for published envelopes must not change. Appending these records must
//! give exactly the bytes of a golden file, which `golden/broker_journal.py` generates
//! independently.

use std::fs;
use std::path::Path;

use domain_core::hashing::Sha256Digest;
use domain_core::instant::OccurredAt;
use outbound_journal::broker::{self, EnvelopePublished};
use outbound_journal::facts::Occurrence;
use outbound_journal::{Journal, Limits, OfflineReader, Schemas};
use tempfile::tempdir;

use crate::numbered::committed;

const GOLDEN: &[u8] = include_bytes!("../../../golden/broker.journal");
const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const MIN_SECONDS: i64 = -31_557_014_167_219_200;
const MAX_SECONDS: i64 = 31_556_889_864_403_199;

/// Boundary values of the encoding. An integer needs another byte at each power of 256, and an
/// envelope needs a length byte from 16 bytes on, and two from 256.
/// Each row has seconds, nanoseconds, the key, whether it is traced, and the envelope.
fn published() -> Vec<EnvelopePublished> {
    let key = |number: u8| *Sha256Digest::of(format!("golden-key-{number}").as_bytes()).as_bytes();
    // Arbitrary but fixed bytes, which differ between records. The script uses the same formula.
    let patterned = |number: usize, length: usize| -> Vec<u8> {
        (0..length).map(|index| (number * 31 + index * 7) as u8).collect()
    };

    let greeting = r#"{"eventId":"e-10","title":"Grüße, 世界"}"#.as_bytes().to_vec();
    [
        (0, 0, [0; 32], false, vec![]),
        (MIN_SECONDS, 0, [0xff; 32], true, patterned(2, 1)),
        (MAX_SECONDS, 999_999_999, key(3), true, patterned(3, 15)),
        (-1, 999_999_999, key(4), false, patterned(4, 16)),
        (1, 1, key(5), false, patterned(5, 255)),
        (255, 255, key(6), true, patterned(6, 256)),
        (256, 256, key(7), false, patterned(7, 17)),
        (-256, 65_535, key(8), false, vec![]),
        (-257, 65_536, key(9), true, patterned(9, 100)),
        (1_700_000_000, 123_000_000, key(10), true, greeting),
        // A record of exactly 1,024 bytes, the limit.
        (MIN_SECONDS, 999_999_999, key(11), true, patterned(11, 818)),
        (4_294_967_295, 16_777_215, key(12), false, patterned(12, 300)),
        (4_294_967_296, 16_777_216, key(13), false, patterned(13, 14)),
        // The shortest payload that needs two length bytes, and the longest that needs one.
        (0, 0, key(14), false, patterned(14, 213)),
        (0, 0, key(15), false, patterned(15, 212)),
    ]
    .into_iter()
    .map(|(seconds, nanos, key, traced, envelope)| EnvelopePublished {
        occurrence: Occurrence::at(OccurredAt::new(seconds, nanos).expect("in range")),
        partition_key: Sha256Digest::from_bytes(key),
        traceparent: traced.then(|| TRACEPARENT.to_owned()),
        envelope,
    })
    .collect()
}

#[test]
fn the_golden_records_are_the_golden_bytes() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let journal = Journal::open(&path, broker::registry(), Limits::default()).expect("it opens");
    let published = published();
    for (event, number) in published.iter().zip(1..) {
        assert_eq!(committed(journal.append_event(event).wait()), number);
    }

    let mut reader = journal.reader().expect("a reader");
    for event in &published {
        let record = reader.next_record().expect("readable").expect("there");
        assert_eq!(EnvelopePublished::read(&record).as_ref(), Ok(event));
    }
    drop(journal);

    let written = fs::read(&path).expect("readable");
    let difference = written.iter().zip(GOLDEN).position(|(ours, golden)| ours != golden);
    assert_eq!(difference, None, "the first differing byte");
    assert_eq!(written.len(), GOLDEN.len());
}

#[test]
fn golden_file_validates_in_place_with_and_without_schemas() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/broker.journal");
    for schemas in [Schemas::Registry(broker::registry()), Schemas::Unchecked] {
        let reader = OfflineReader::open(&path, schemas).expect("valid");
        assert_eq!(reader.head().records(), 15);
        assert_eq!(reader.head().end_offset(), GOLDEN.len() as u64);
    }
}
