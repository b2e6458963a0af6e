//! The acceptance scenarios of the journal's requirements, under their original names. A
//! subscription replays the file, gets one `Online` call when it has caught up, and then follows
//! new records. `Call::Event` holds a record's sequence number and then the number in its payload.

use std::fs;
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;

use domain_core::instant::OccurredAt;
use outbound_journal::facts::{
    self, AssetOwnerRegistered, AssetOwnerType, JournalFormatVersionChanged, Occurrence,
};
use outbound_journal::pde::Integer;
use outbound_journal::schema::{Entry, Error};
use outbound_journal::subscription::{BarrierError, Filter, SubscriptionState};
use outbound_journal::{
    AppendOutcome, Event, EventType, EventVersion, Journal, Layer, Limits, NewRecord, Payload,
    Refusal, Registry, SubscribeOptions,
};
use tempfile::tempdir;
use uuid::Uuid;

use crate::hooked::{self, Hooks};
use crate::lenient::{self, Counted};
use crate::numbered::{Numbered, NumberedV1, committed, numbered, open, rejection, write};
use crate::recorder::{
    Call, Hold, Recorder, await_online, events, subscribe, wait_until_processed,
};

/// After a failed sync, the append is uncertain, later ones are rejected (latched), and subscribers
/// see none of them.
#[test]
fn failed_force() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    // The gate stops the writer in each sync, until the test lets that sync pass or fail.
    let (gate, journal) = hooked::gated(&path, Limits::default());
    let recorder = Recorder::new();
    let subscription = subscribe(&journal, &recorder);
    let first = journal.append(numbered(1));
    gate.await_sync();
    gate.pass();
    assert_eq!(committed(first.wait()), 1);

    let candidate = journal.append(numbered(2));
    gate.await_sync();
    gate.fail(io::Error::other("the disk is gone"));
    assert!(matches!(candidate.wait(), AppendOutcome::Uncertain(_)));

    for _ in 0..3 {
        let later = journal.append(numbered(3)).wait();
        assert!(matches!(later, AppendOutcome::Latched(_)), "{later:?}");
    }
    assert_eq!(journal.head().records(), 1);

    // Records published before the failure are still delivered, and no later ones.
    assert_eq!(wait_until_processed(&subscription, 1), Ok(()));
    let late = subscribe(&journal, &Recorder::new());
    for subscription in [&subscription, &late] {
        let ended = Err(BarrierError::Latched { head: 1 });
        assert_eq!(wait_until_processed(subscription, 2), ended);
    }

    journal.close();
    let calls = recorder.calls();
    assert!(calls.contains(&Call::Event(1, 1)), "{calls:?}");
    assert!(!calls.contains(&Call::Event(2, 2)), "{calls:?}");
}

/// A damaged file does not open.
/// The error names the record and the validation layer; `Pde` is the value encoding.
#[test]
fn corrupt_history() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    write(&path, 1..=3);
    let intact = fs::read(&path).expect("readable");
    let record_len = intact.len() / 3;

    struct Damage {
        at: usize,
        value: u8,
        layer: Layer,
    }

    // Each case overwrites one byte of the second record.
    let damages = [
        // The header's type code, which must be 0x91.
        Damage { at: 0, value: 0x92, layer: Layer::Framing },
        // The checksum's type code, so that its bytes are misread as values.
        Damage { at: 3, value: 0x00, layer: Layer::Pde },
        // The sequence number.
        Damage { at: 72, value: 0x07, layer: Layer::Integrity },
        // A letter of the event type and a byte of the payload, which only the checksum protects.
        Damage { at: 76, value: 0x41, layer: Layer::Integrity },
        Damage { at: record_len - 1, value: 0xff, layer: Layer::Integrity },
    ];

    for Damage { at, value, layer } in damages {
        let mut damaged = intact.clone();
        assert_ne!(damaged[record_len + at], value, "byte {at} changes");
        damaged[record_len + at] = value;
        fs::write(&path, damaged).expect("writable");
        let refused = rejection(open(&path));
        assert_eq!(refused.layer(), layer, "byte {at}: {refused:?}");
        assert_eq!((refused.sequence, refused.offset), (2, record_len as u64));
    }

    fs::write(&path, &intact).expect("writable");
    // Intact records are rejected too if the registry does not know their event type.
    let strangers = Journal::open(&path, facts::registry(), Limits::default());
    let refused = rejection(strangers);
    assert_eq!((refused.layer(), refused.sequence), (Layer::Schema, 1));
    assert_eq!(open(&path).expect("intact").head().records(), 3);
}

/// A record of an older event version is read with that version's codec.
#[test]
fn historical_codec() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    // Version 1 stores the number in hundreds, and version 2 in units.
    let historical = Registry::of(Counted::HUNDREDS_V1);
    let old = Journal::open(&path, Arc::new(historical), Limits::default()).expect("it opens");
    let seven_hundred = Numbered { number: 700, filler: 0 };
    assert_eq!(committed(old.append_event(&seven_hundred).wait()), 1);
    drop(old);

    let entries = [Entry::reading(Counted::HUNDREDS_V1), Entry::writing(Counted::UNITS_V2)];
    let registry = Arc::new(Registry::new(entries).expect("two versions"));
    let journal = Journal::open(&path, registry, Limits::default()).expect("it opens");
    let eight = Numbered { number: 8, filler: 0 };
    assert_eq!(committed(journal.append_event(&eight).wait()), 2);

    let recorder = Recorder::new();
    let subscription = subscribe(&journal, &recorder);
    assert_eq!(wait_until_processed(&subscription, 2), Ok(()));

    let calls = recorder.calls();
    assert_eq!(calls[..2], [Call::Event(1, 700), Call::Event(2, 8)]);
}

/// A payload with eight values for a schema of seven is rejected, both on append and on open.
#[test]
fn extra_payload_value() {
    let with_eight = || NewRecord {
        event_type: EventType::literal("AssetOwnerRegistered"),
        version: EventVersion::ONE,
        payload: Payload::encode(|values| {
            values
                .integer(Some(Integer::from(1_u64)))
                .integer(Some(Integer::from(2_u64)))
                .utf8(None)
                .bytes(None)
                .bytes(Some(&[7; 16]))
                .ascii(outbound_journal::pde::Ascii::new("LEGAL_PERSON"))
                .utf8(Some("a name"))
                .boolean(None);
        })
        .expect("canonical"),
    };

    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let journal = Journal::open(&path, facts::registry(), Limits::default()).expect("it opens");
    let refused = journal.append(with_eight()).wait();
    assert!(
        matches!(
            refused,
            AppendOutcome::Refused(Refusal::Schema(Error::ExtraValue { expected: 7 }))
        ),
        "{refused:?}"
    );
    drop(journal);

    // The lenient registry accepts any payload, and so lets the record into the file.
    let careless = Journal::open(&path, lenient::registry(), Limits::default()).expect("it opens");
    assert_eq!(committed(careless.append(with_eight()).wait()), 1);
    drop(careless);
    let refused = rejection(Journal::open(&path, facts::registry(), Limits::default()));
    assert_eq!((refused.layer(), refused.sequence), (Layer::Schema, 1));
}

/// A format change is an ordinary record if this build supports its target format, and is rejected
/// otherwise.
#[test]
fn chained_format_event() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let change_to_format = |target| JournalFormatVersionChanged {
        occurrence: occurrence(),
        target: NonZeroU64::new(target).expect("positive"),
    };
    let journal = Journal::open(&path, facts::registry(), Limits::default()).expect("it opens");
    assert_eq!(committed(journal.append_event(&change_to_format(1)).wait()), 1);

    let end = journal.head().end_offset();
    for unsupported in [2, u64::MAX] {
        let refused = journal.append_event(&change_to_format(unsupported)).wait();
        let AppendOutcome::Refused(Refusal::Schema(Error::UnsupportedFormat { target })) = refused
        else {
            panic!("{refused:?}");
        };
        assert_eq!(target, unsupported);
    }
    assert_eq!(committed(journal.append_event(&change_to_format(1)).wait()), 2);

    let recorder = Recorder::new();
    let subscription = subscribe(&journal, &recorder);
    assert_eq!(wait_until_processed(&subscription, 2), Ok(()), "replayed normally");
    drop(journal);
    let reopened = Journal::open(&path, facts::registry(), Limits::default());
    assert_eq!(reopened.expect("chained").head().records(), 2);

    // A newer build wrote a format change, which this build must not read past.
    let path = dir.path().join("newer");
    let newer = Journal::open(&path, lenient::registry(), Limits::default()).expect("it opens");
    for (target, sequence) in [(1, 1), (2, 2)] {
        let outcome = newer.append_event(&change_to_format(target)).wait();
        assert_eq!(committed(outcome), sequence);
    }
    drop(newer);
    let refused = rejection(Journal::open(&path, facts::registry(), Limits::default()));
    assert_eq!((refused.layer(), refused.sequence, refused.offset), (Layer::Schema, 2, end));
}

/// A new subscriber gets every record in order, even while an earlier one is blocked.
#[test]
fn late_subscriber() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    for number in 1..=3 {
        committed(journal.append(numbered(number)).wait());
    }

    let (hold, block) = Hold::new();
    let early = Recorder::reacting(move |call| {
        if call == Call::Event(4, 4) {
            block();
        }
        Ok(())
    });
    let early_subscription = subscribe(&journal, &early);
    // Three replayed events and `Online`. The subscriber then blocks in record 4.
    early.await_calls(4);
    committed(journal.append(numbered(4)).wait());
    hold.await_entry();

    let late = Recorder::new();
    let late_subscription = subscribe(&journal, &late);
    committed(journal.append(numbered(5)).wait());
    assert_eq!(wait_until_processed(&late_subscription, 5), Ok(()));
    assert_eq!(early_subscription.processed_through(), 3);

    hold.release();
    assert_eq!(wait_until_processed(&early_subscription, 5), Ok(()));

    let without_online = |calls: Vec<Call>| -> Vec<Call> {
        calls.into_iter().filter(|call| *call != Call::Online).collect()
    };
    assert_eq!(early.calls()[3], Call::Online);
    assert_eq!(without_online(early.calls()), events(1..=5));
    assert_eq!(without_online(late.calls()), events(1..=5));
}

/// Records that a filter skips still count as processed.
#[test]
fn filtered_progress() {
    let dir = tempdir().expect("a directory");
    let entries = [Entry::writing(NumberedV1), Entry::writing(facts::AssetOwnerRegisteredV1)];
    let registry = Arc::new(Registry::new(entries).expect("two events"));
    let journal =
        hooked::open_with(&dir.path().join("j"), registry, Hooks::unsynced()).expect("it opens");
    let owner = AssetOwnerRegistered {
        occurrence: occurrence(),
        asset_owner_id: Uuid::nil(),
        asset_owner_type: AssetOwnerType::LegalPerson,
        name: "a name".to_owned(),
    };

    let append = |event: &dyn Event| committed(journal.append_event(event).wait());
    // Of 1,100 records, only the thousandth passes the filter. The last 50 follow the subscription.
    for _ in 1..1_000 {
        append(&owner);
    }

    let thousandth = Numbered { number: 1_000, filler: 0 };
    assert_eq!(append(&thousandth), 1_000);
    for _ in 1_000..1_050 {
        append(&owner);
    }

    let recorder = Recorder::new();
    let options =
        SubscribeOptions { filter: Filter::only::<Numbered>(), ..SubscribeOptions::default() };
    let subscription = journal.subscribe(recorder.clone(), options).expect("subscribed");
    assert_eq!(recorder.await_calls(2), [Call::Event(1_000, 1_000), Call::Online]);

    for _ in 1_050..1_100 {
        append(&owner);
    }
    assert_eq!(wait_until_processed(&subscription, 1_100), Ok(()));
    assert_eq!(subscription.processed_through(), 1_100);
    assert_eq!(recorder.calls().len(), 2);
}

/// Records that are appended during the `Online` call are delivered after it.
#[test]
fn append_during_readiness_callback() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    committed(journal.append(numbered(1)).wait());

    let (hold, block) = Hold::new();
    let recorder = Recorder::reacting(move |call| {
        if call == Call::Online {
            block();
        }
        Ok(())
    });

    let subscription = subscribe(&journal, &recorder);
    hold.await_entry();
    committed(journal.append(numbered(2)).wait());
    committed(journal.append(numbered(3)).wait());
    assert_eq!(subscription.state(), SubscriptionState::CatchingUp);
    assert_eq!(subscription.processed_through(), 1);

    hold.release();
    assert_eq!(wait_until_processed(&subscription, 3), Ok(()));
    assert_eq!(subscription.state(), SubscriptionState::Online);

    let expected = [Call::Event(1, 1), Call::Online, Call::Event(2, 2), Call::Event(3, 3)];
    assert_eq!(recorder.calls(), expected);
}

/// A consumer's error stops (degrades) only its own subscription, at the last record that it
/// processed.
#[test]
fn consumer_throws() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    let failing = Recorder::reacting(|call| match call {
        Call::Event(3, _) => Err("the model does not take it".into()),
        _ => Ok(()),
    });

    let other = Recorder::new();
    let (failed, unharmed) = (subscribe(&journal, &failing), subscribe(&journal, &other));
    for number in 1..=5 {
        committed(journal.append(numbered(number)).wait());
    }
    assert_eq!(wait_until_processed(&unharmed, 5), Ok(()));

    let degraded = Err(BarrierError::Degraded { processed_through: 2 });
    assert_eq!(wait_until_processed(&failed, 3), degraded);
    assert_eq!(wait_until_processed(&failed, 5), degraded);
    assert_eq!(wait_until_processed(&failed, 2), Ok(()), "the safe cursor is kept");
    assert_eq!(failed.state(), SubscriptionState::Degraded);

    await_online(&unharmed);
    assert!(!failing.calls().contains(&Call::Event(4, 4)));
}

fn occurrence() -> Occurrence {
    Occurrence::at(OccurredAt::new(1, 0).expect("in range"))
}
