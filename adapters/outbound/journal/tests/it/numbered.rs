//! `Numbered` v1, the event of the journal's tests: a number that identifies it, and `filler` bytes
//! of padding. The helpers write and read journals of such events.
//!
//! Its timestamp, in seconds, equals its number.

use std::path::Path;
use std::sync::Arc;

use domain_core::instant::OccurredAt;
use outbound_journal::pde::{Encoder, Integer};
use outbound_journal::schema::{self, Fields};
use outbound_journal::{
    AppendOutcome, Codec, Event, EventType, EventVersion, Journal, Limits, NewRecord,
    OfflineReader, OpenError, Payload, ReadError, Registry, Rejection, Schemas, WritingCodec,
};

static EVENT_TYPE: EventType = EventType::literal("Numbered");

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Numbered {
    pub(crate) number: i64,
    pub(crate) filler: usize,
}

pub(crate) struct NumberedV1;

impl Event for Numbered {
    fn occurred_at(&self) -> OccurredAt {
        OccurredAt::new(self.number, 0).expect("in range")
    }
}

impl Codec for NumberedV1 {
    type Event = Numbered;

    fn event_type(&self) -> &EventType {
        &EVENT_TYPE
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<Numbered, schema::Error> {
        let number = payload.signed("number")?;
        let filler = payload.bytes("filler")?.len();
        payload.finish()?;
        Ok(Numbered { number, filler })
    }
}

impl WritingCodec for NumberedV1 {
    fn encode(&self, event: &Numbered, values: &mut Encoder) {
        values.integer(Some(Integer::from(event.number))).bytes(Some(&vec![0x5a; event.filler]));
    }
}

pub(crate) fn event_type() -> EventType {
    EVENT_TYPE.clone()
}

pub(crate) fn registry() -> Arc<Registry> {
    Arc::new(Registry::of(NumberedV1))
}

/// A record with this number and `filler` bytes of padding.
pub(crate) fn filled(number: i64, filler: usize) -> NewRecord {
    let payload = Payload::encode(|values| {
        NumberedV1.encode(&Numbered { number, filler }, values);
    });
    NewRecord {
        event_type: event_type(),
        version: EventVersion::ONE,
        payload: payload.expect("canonical"),
    }
}

pub(crate) fn numbered(number: i64) -> NewRecord {
    filled(number, 20)
}

pub(crate) fn open(path: &Path) -> Result<Journal, OpenError> {
    Journal::open(path, registry(), Limits::default())
}

/// The sequence of an append that must have been committed.
pub(crate) fn committed(outcome: AppendOutcome) -> u64 {
    match outcome {
        AppendOutcome::Committed { sequence } => sequence.value(),
        other => panic!("not committed: {other:?}"),
    }
}

/// Writes a journal of these numbers and closes it.
pub(crate) fn write(path: &Path, numbers: impl IntoIterator<Item = i64>) {
    let journal = open(path).expect("a new journal");
    for number in numbers {
        committed(journal.append(numbered(number)).wait());
    }
}

pub(crate) fn number_of(payload: &[u8]) -> i64 {
    let mut fields = Fields::of(payload).expect("an object");
    fields.signed("number").expect("a number")
}

/// Every (sequence, number) in a closed journal.
pub(crate) fn contents(path: &Path) -> Vec<(u64, i64)> {
    let schemas = Schemas::Registry(registry());
    let mut reader = OfflineReader::open(path, schemas).expect("a valid journal");
    let mut records = Vec::new();
    while let Some(record) = reader.next_record().expect("validated") {
        records.push((record.sequence.value(), number_of(record.payload)));
    }
    records
}

/// Extracts the validation error from a failed open.
pub(crate) fn rejection<T: std::fmt::Debug>(opened: Result<T, OpenError>) -> Rejection {
    match opened {
        Err(OpenError::History { source: ReadError::Rejected(rejection), .. }) => rejection,
        other => panic!("not refused for its history: {other:?}"),
    }
}
