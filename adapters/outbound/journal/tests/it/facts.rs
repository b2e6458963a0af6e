//! The journal's file format for its built-in event types (facts) must not change. Writing and
//! reading them must agree with a golden file, which `golden/facts_journal.py` generates
//! independently. The times and lengths are boundary values of the encoding.

use std::fs;
use std::path::Path;

use domain_core::instant::OccurredAt;
use outbound_journal::facts::{
    self, AssetOwnerRegistered, AssetOwnerType, JournalFormatVersionChanged, Occurrence,
};
use outbound_journal::{Event, Journal, Limits, OfflineReader, Schemas};
use tempfile::tempdir;
use uuid::Uuid;

use crate::numbered::committed;

const GOLDEN: &[u8] = include_bytes!("../../golden/facts.journal");
const MIN_SECONDS: i64 = -31_557_014_167_219_200;
const MAX_SECONDS: i64 = 31_556_889_864_403_199;
const ASCENDING_UUID: Uuid = Uuid::from_u128(0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f);

fn occurrence(
    seconds: i64,
    nanos: u32,
    note: Option<&str>,
    correlation_id: Option<Uuid>,
) -> Occurrence {
    Occurrence {
        occurred_at: OccurredAt::new(seconds, nanos).expect("in range"),
        note: note.map(str::to_owned),
        correlation_id,
    }
}

fn owner(
    occurrence: Occurrence,
    asset_owner_id: Uuid,
    asset_owner_type: AssetOwnerType,
    name: &str,
) -> Box<dyn Event> {
    Box::new(AssetOwnerRegistered {
        occurrence,
        asset_owner_id,
        asset_owner_type,
        name: name.to_owned(),
    })
}

fn format_change(occurrence: Occurrence) -> Box<dyn Event> {
    Box::new(JournalFormatVersionChanged { occurrence, target: facts::SUPPORTED_FORMAT })
}

/// The facts of the golden file, in order. An integer needs another byte at each power of 256, and
/// a text needs a length byte from 16 bytes on, and two from 256.
fn golden() -> Vec<Box<dyn Event>> {
    use AssetOwnerType::{LegalPerson, NaturalPerson};
    let (nil, full) = (Uuid::nil(), Uuid::max());
    let (note_of_length, name_of_length) = (|count| "n".repeat(count), |count| "o".repeat(count));

    vec![
        owner(occurrence(0, 0, None, None), nil, NaturalPerson, ""),
        owner(occurrence(MIN_SECONDS, 0, Some(""), Some(nil)), full, LegalPerson, "A"),
        owner(
            occurrence(MAX_SECONDS, 999_999_999, Some(&note_of_length(15)), Some(full)),
            ASCENDING_UUID,
            NaturalPerson,
            &name_of_length(15),
        ),
        format_change(occurrence(0, 0, None, None)),
        owner(
            occurrence(-1, 999_999_999, Some(&note_of_length(16)), Some(ASCENDING_UUID)),
            nil,
            LegalPerson,
            &name_of_length(16),
        ),
        owner(
            occurrence(-256, 255, None, Some(ASCENDING_UUID)),
            ASCENDING_UUID,
            NaturalPerson,
            "Grüße, 世界 🌍",
        ),
        owner(
            occurrence(-257, 256, Some("zwei Wörter"), None),
            ASCENDING_UUID,
            LegalPerson,
            &"ß".repeat(127),
        ),
        format_change(occurrence(
            MIN_SECONDS,
            999_999_999,
            Some("from 1 to 1"),
            Some(ASCENDING_UUID),
        )),
        owner(
            occurrence(255, 65_535, Some("\0\n\x7f"), None),
            ASCENDING_UUID,
            NaturalPerson,
            &name_of_length(255),
        ),
        owner(
            occurrence(256, 65_536, None, None),
            ASCENDING_UUID,
            NaturalPerson,
            &name_of_length(256),
        ),
        // A record of exactly 1,024 bytes, the limit.
        owner(
            occurrence(MIN_SECONDS, 999_999_999, Some(&note_of_length(400)), Some(full)),
            full,
            NaturalPerson,
            &name_of_length(454),
        ),
        format_change(occurrence(MAX_SECONDS, 0, Some(&note_of_length(256)), Some(full))),
        // The longest payload that needs one length byte, and the shortest that needs two.
        owner(occurrence(0, 0, None, None), ASCENDING_UUID, LegalPerson, &name_of_length(216)),
        owner(occurrence(0, 0, None, None), ASCENDING_UUID, LegalPerson, &name_of_length(217)),
    ]
}

#[test]
fn appending_the_golden_facts_writes_the_golden_bytes() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let journal = Journal::open(&path, facts::registry(), Limits::default()).expect("it opens");
    for (index, fact) in golden().iter().enumerate() {
        let outcome = journal.append_event(&**fact).wait();
        assert_eq!(committed(outcome), index as u64 + 1);
    }
    drop(journal);

    let written = fs::read(&path).expect("readable");
    let difference = written.iter().zip(GOLDEN).position(|(ours, golden)| ours != golden);
    assert_eq!(difference, None, "the first differing byte");
    assert_eq!(written.len(), GOLDEN.len());
}

#[test]
fn reading_the_golden_file_gives_the_golden_facts() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/facts.journal");
    let registry = facts::registry();
    let schemas = Schemas::Registry(registry.clone());

    let mut reader = OfflineReader::open(&path, schemas).expect("valid");
    let mut expected = golden().into_iter();
    while let Some(record) = reader.next_record().expect("validated") {
        let decoded = registry
            .decode(record.event_type, record.event_version, record.payload)
            .expect("validated");
        let fact = expected.next().expect("no more than was written");
        match fact.downcast_ref::<AssetOwnerRegistered>() {
            Some(owner) => assert_eq!(decoded.downcast_ref(), Some(owner)),
            None => assert_eq!(
                decoded.downcast_ref::<JournalFormatVersionChanged>(),
                fact.downcast_ref()
            ),
        }

        assert_eq!(decoded.occurred_at(), fact.occurred_at());
        assert_eq!(decoded.note(), fact.note());
        assert_eq!(decoded.correlation_id(), fact.correlation_id());
    }
    assert!(expected.next().is_none(), "as many as were written");
}
