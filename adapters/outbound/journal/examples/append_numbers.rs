//! Appends numbers to the journal named on the command line, and prints each sequence once its
//! record is committed. However the process is stopped, every printed record is in the file. If a
//! write or sync fails, it prints the outcomes of the in-flight appends and exits.
//!
//! `cargo run -p outbound-journal --example append_numbers -- numbers.journal`
#![forbid(unsafe_code)]

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use domain_core::instant::OccurredAt;
use outbound_journal::pde::{Encoder, Integer};
use outbound_journal::schema::{self, Fields};
use outbound_journal::{
    AppendOutcome, Codec, Event, EventType, EventVersion, Journal, Limits, Registry, WritingCodec,
};

/// The number of concurrent appends.
const BATCH: i64 = 5;

static EVENT_TYPE: EventType = EventType::literal("Numbered");

/// A number, stored as the seconds of the event's timestamp.
#[derive(Debug)]
struct Numbered(OccurredAt);

/// The codec of [`Numbered`]: the number, and 20 bytes of filler that only enlarge the record.
struct NumberedV1;

impl Event for Numbered {
    fn occurred_at(&self) -> OccurredAt {
        self.0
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
        payload.bytes("filler")?;
        payload.finish()?;
        let second = OccurredAt::new(number, 0);
        second.map(Numbered).map_err(|source| schema::Error::Instant { name: "number", source })
    }
}

impl WritingCodec for NumberedV1 {
    fn encode(&self, event: &Numbered, values: &mut Encoder) {
        values.integer(Some(Integer::from(event.0.seconds()))).bytes(Some(&[0x5a; 20]));
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args_os().nth(1).ok_or("usage: append_numbers JOURNAL_FILE")?;
    let registry = Arc::new(Registry::of(NumberedV1));
    let journal = Journal::open(Path::new(&path), registry, Limits::default())?;

    loop {
        let mut appends = Vec::new();
        for number in 0..BATCH {
            appends.push(journal.append_event(&Numbered(OccurredAt::new(number, 0)?)));
        }

        for append in appends {
            match append.wait() {
                AppendOutcome::Committed { sequence } => {
                    let mut out = std::io::stdout().lock();
                    writeln!(out, "{sequence}")?;
                    out.flush()?;
                }
                // The file may hold the record or not.
                AppendOutcome::Uncertain(failure) => eprintln!("uncertain: {failure}"),
                // An earlier failure has stopped all writes, so this record was never written.
                AppendOutcome::Latched(failure) => eprintln!("latched: {failure}"),
                AppendOutcome::Refused(refusal) => return Err(refusal.into()),
            }
        }

        if let Some(failure) = journal.failure() {
            return Err(failure.into());
        }
    }
}
