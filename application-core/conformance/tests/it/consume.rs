//! A consumer holds or dead-letters a record that fails by itself, and continues with other keys.
//! During an outage that affects every record, it waits and holds nothing.
//!
//! `effects()` lists the ids that the fake handler has applied.
//!
//! `event(id, key, offset)` builds a record, and its id selects its behavior. The handler fails on
//! the ids in `bad()`: transiently (`Later`) if they start with `late`, and otherwise permanently.
//! The consumer does not subscribe to `other`, and `tag…` has a second contract.

use application_core::BrokerError;
use application_core::inbox::consume::{Consume, DeadLetters, Observation, Observer, Reading};
use application_core::inbox::ports::{Received, Record};
use application_core::operator::ports::ResumeRequest;
use application_core::store::StoreError;
use conformance::inbox::FakeInboxes;
use conformance::suite::inbox::{consumer, event};
use conformance::time::ManualTime;
use domain_core::identity::ContractId;
use domain_core::inbox::{Resume, Tries, Trouble, TroubleClass};
use futures_executor::block_on;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A dead-letter topic whose first `failures` sends fail.
#[derive(Default)]
struct DeadLetterTopic {
    failures: AtomicU32,
    sent: Mutex<Vec<i64>>,
}

#[async_trait::async_trait]
impl DeadLetters for DeadLetterTopic {
    fn topic(&self) -> &str {
        "dead"
    }

    async fn send(&self, record: &Record, _: &Trouble, _: Duration) -> Result<(), BrokerError> {
        let failing = |left: u32| left.checked_sub(1);
        let order = Ordering::Relaxed;
        if self.failures.try_update(order, order, failing).is_ok() {
            return Err("not acknowledged".to_owned().into());
        }
        self.sent.lock().expect("nobody panicked").push(record.offset);
        Ok(())
    }

    fn failing(&self, _record: &Record) {}
}

#[derive(Default)]
struct Counts {
    /// How often the partition waited.
    waits: AtomicU32,
    /// How often all fetched records were processed.
    passes: AtomicU32,
}

impl Observer for Counts {
    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Waits(..) => self.waits.fetch_add(1, Ordering::Relaxed),
            Observation::Passed(_) => self.passes.fetch_add(1, Ordering::Relaxed),
            _ => 0,
        };
    }
}

struct ConsumeHarness {
    inboxes: Arc<FakeInboxes>,
    dead_letter_topic: Arc<DeadLetterTopic>,
    counts: Arc<Counts>,
    /// The offset that the consumer would commit.
    next_offset: AtomicI64,
    consume: Consume,
}

impl ConsumeHarness {
    /// With room for more stored records than a test needs.
    fn new() -> Self {
        Self::storing_at_most(100)
    }

    fn with_dead_letters(mut self) -> Self {
        self.consume.dead_letters = Some(self.dead_letter_topic.clone() as Arc<dyn DeadLetters>);
        self
    }

    fn storing_at_most(most_stored: u32) -> Self {
        let time = Arc::new(ManualTime::default());
        let inboxes = FakeInboxes::new(time.clone());
        inboxes.bad().insert("bad".to_owned());

        let dead_letter_topic = Arc::new(DeadLetterTopic::default());
        let counts = Arc::new(Counts::default());
        let consume = Consume {
            inbox: Arc::new(inboxes.inbox(&consumer("a"), most_stored)),
            reader: Arc::new(read),
            dead_letters: None,
            tries: Tries::DEFAULT,
            timer: time,
            observer: counts.clone(),
        };
        Self { inboxes, dead_letter_topic, counts, next_offset: AtomicI64::new(0), consume }
    }

    fn process(&self, events: impl IntoIterator<Item = Received>) -> Result<(), StoreError> {
        let records = events.into_iter().map(|event| event.record).collect();
        block_on(self.consume.take(records, &|next| {
            let before = self.next_offset.swap(next, Ordering::Relaxed);
            assert!(before <= next, "{before} came before {next}");
        }))
    }

    /// Retries the first held record, as an operator would.
    fn release(&self) {
        let held = self.inboxes.holds(None).remove(0);
        let retry = ResumeRequest {
            record: held.record,
            row_version: held.row_version,
            how: Resume::Retry,
        };
        let approved = false;
        self.inboxes.resume(&retry, approved).expect("released");
    }

    /// Attempts the released records once, and returns whether that made progress.
    fn apply_released(&self) -> bool {
        let partition = 0;
        block_on(self.consume.released("shop.events", partition)).expect("an answer")
    }

    fn waits(&self) -> u32 {
        self.counts.waits.load(Ordering::Relaxed)
    }

    fn next_offset(&self) -> i64 {
        self.next_offset.load(Ordering::Relaxed)
    }
}

/// Parses a test record, whose value is the event id and the key.
fn read(record: Record) -> Reading {
    let text = String::from_utf8(record.value.clone()).expect("a text");
    match text.split_once(' ') {
        Some(("other", _)) => Reading::NotSubscribed(record),
        Some((id, key)) => {
            let mut event = event(id, key, record.offset);
            if id.starts_with("tag") {
                event.contract_id = ContractId::parse("shop.customer.tagged").expect("valid");
            }
            Reading::Event(Arc::new(event))
        }
        None => Reading::Unreadable(record, Trouble::new(TroubleClass::Unreadable, "torn")),
    }
}

fn malformed(key: &str, offset: i64) -> Received {
    let mut malformed = event("torn", key, offset);
    malformed.record.value = b"torn".to_vec();
    malformed
}

#[test]
fn holds_only_the_poison_record() {
    let harness = ConsumeHarness::new();
    let batch = [
        event("e-1", "k", 1),
        event("bad", "k", 2),
        event("e-3", "l", 3),
        event("e-4", "k", 4),
        malformed("m", 5),
        event("e-6", "m", 6),
        event("e-7", "l", 7),
        event("other", "l", 8),
    ];
    harness.process(batch).expect("taken");
    assert_eq!(harness.inboxes.effects(), ["e-1", "e-3", "e-7"]);
    assert_eq!(harness.next_offset(), 9);

    let holds = harness.inboxes.holds(None);
    let held: Vec<_> = holds.iter().map(|hold| (hold.record.offset, hold.behind)).collect();
    // Offsets 2 and 5 are held, each with one later record of its key behind it.
    assert_eq!(held, [(2, 1), (5, 1)]);
}

/// The observer is notified of progress, although no event was applied.
#[test]
fn unsubscribed_records_count_as_progress() {
    let harness = ConsumeHarness::new();
    harness.process([event("other", "l", 1)]).expect("taken");
    assert_eq!(harness.next_offset(), 2);
    assert_eq!(harness.counts.passes.load(Ordering::Relaxed), 1);
}

#[test]
fn commits_past_a_dead_letter_only_after_its_acknowledgement() {
    let harness = ConsumeHarness::new().with_dead_letters();
    harness.dead_letter_topic.failures.store(3, Ordering::Relaxed);
    let batch = [event("bad", "k", 1), event("e-2", "k", 2), malformed("k", 3)];
    harness.process(batch).expect("taken");
    assert_eq!(*harness.dead_letter_topic.sent.lock().expect("fine"), [1, 3]);
    assert_eq!(harness.waits(), 3, "one wait for each failed send");
    assert_eq!(harness.inboxes.effects(), ["e-2"]);

    // If the dead letter is never acknowledged, the record is held instead.
    harness.dead_letter_topic.failures.store(u32::MAX, Ordering::Relaxed);
    harness.process([malformed("l", 4)]).expect("taken");
    let holds = harness.inboxes.holds(None);
    assert_eq!(holds.len(), 1);
    assert_eq!(harness.next_offset(), 5);
}

#[test]
fn waits_for_an_unavailable_store_without_holding_records() {
    let harness = ConsumeHarness::new();
    // The next 50 calls find the database unavailable.
    harness.inboxes.go_away(50);
    harness.process([event("e-1", "k", 1), event("e-2", "k", 2)]).expect("taken");
    assert_eq!(harness.waits(), 50);
    assert_eq!(harness.inboxes.effects(), ["e-1", "e-2"]);
    assert!(harness.inboxes.holds(None).is_empty());
}

/// An outage of a dependency that every event needs can last indefinitely.
#[test]
fn holds_no_record_while_every_record_fails_transiently() {
    let harness = ConsumeHarness::new();
    // The handler fails transiently on the next 50 batches.
    harness.inboxes.be_late(50);
    let batch = [event("e-1", "k", 1), event("e-2", "l", 2)];
    harness.process(batch).expect("taken");
    assert!(harness.inboxes.holds(None).is_empty());
    assert_eq!(harness.inboxes.effects().len(), 2);
}

/// If one event keeps returning `Later` while others succeed, it is held and blocks only its key.
#[test]
fn one_postponed_event_does_not_block_others() {
    let harness = ConsumeHarness::new();
    harness.inboxes.bad().insert("late-1".to_owned());
    // The keys cycle, so offsets 4 and 8 share `k0` with the failing event and wait behind it.
    let others =
        (2..=8).map(|offset| event(&format!("e-{offset}"), &format!("k{}", offset % 4), offset));
    let first = event("late-1", "k0", 1);
    harness.process([first].into_iter().chain(others)).expect("taken");

    let holds = harness.inboxes.holds(None);
    let [held] = &holds[..] else { panic!("{holds:?}") };
    assert_eq!((held.record.offset, held.behind), (1, 2));
    assert_eq!(harness.inboxes.effects(), ["e-2", "e-3", "e-5", "e-6", "e-7"]);
    assert_eq!(harness.next_offset(), 9);
}

/// Several keys can keep returning `Later`, each for its own reason.
#[test]
fn several_postponed_events_do_not_block_others() {
    // Of the 26 healthy events, two or all have the contract of the failing ones.
    for same_contract in [2, 26] {
        let harness = ConsumeHarness::new();
        let late = [("late-1", "k", 1), ("late-2", "l", 2), ("late-3", "m", 3)];
        let late = late.map(|(id, key, offset)| event(id, key, offset));
        for event in &late {
            harness.inboxes.bad().insert(event.event_id.to_string());
        }

        // The first ones are of the same contract, the rest of another.
        let others = (4..30).map(|offset| {
            let kind = if offset < 4 + same_contract { "e" } else { "tag" };
            event(&format!("{kind}-{offset}"), &format!("o{offset}"), offset)
        });
        harness.process(late.into_iter().chain(others)).expect("taken");

        let held = harness.inboxes.holds(None);
        let held: Vec<_> = held.iter().map(|hold| hold.record.offset).collect();
        assert_eq!(held, [1, 2, 3]);
        assert_eq!(harness.inboxes.effects().len(), 26);
    }
}

/// One contract's dependency can be unavailable while other contracts succeed.
#[test]
fn success_of_another_contract_causes_no_hold() {
    let harness = ConsumeHarness::new();
    let late = [event("late-1", "late-1", 1), event("late-2", "late-2", 2)];
    for event in &late {
        harness.inboxes.bad().insert(event.event_id.to_string());
    }

    let others =
        (3..20).map(|offset| event(&format!("tag-{offset}"), &format!("o{offset}"), offset));
    let all: Vec<_> = late.into_iter().chain(others).collect();
    std::thread::scope(|scope| {
        let taking = scope.spawn(|| harness.process(all));
        // The dependency returns only after the consumer has waited many times.
        while harness.waits() < 50 {
            assert!(!taking.is_finished(), "{:?}", harness.inboxes.holds(None));
            std::thread::yield_now();
        }
        harness.inboxes.bad().clear();
        taking.join().expect("no panic").expect("taken");
    });
    assert!(harness.inboxes.holds(None).is_empty());
    assert_eq!(harness.inboxes.effects().len(), 19, "offsets 1 to 19 are all applied");
}

/// After a crash or during a replay, a record can arrive that precedes a held one.
#[test]
fn earlier_record_arriving_after_a_hold_does_not_block() {
    let harness = ConsumeHarness::new();
    for event in [event("bad", "k", 2), event("e-1", "k", 1)] {
        let taken = block_on(harness.consume.take(vec![event.record], &|_| ()));
        taken.expect("taken");
    }
    harness.inboxes.bad().clear();
    harness.release();
    harness.apply_released();
    assert_eq!(harness.inboxes.effects(), ["bad", "e-1"]);
}

/// Applying a released record frees storage for the next one.
#[test]
fn release_frees_a_full_store() {
    let harness = ConsumeHarness::storing_at_most(1);
    harness.process([event("bad", "k", 1)]).expect("taken");
    harness.inboxes.bad().clear();
    harness.release();
    harness.process([event("e-2", "k", 2)]).expect("taken");
    assert_eq!(harness.inboxes.effects(), ["bad", "e-2"]);
}

/// If the handler's dependency is unavailable just after a release, the operator need not release
/// the records again.
#[test]
fn released_records_wait_for_an_unavailable_dependency() {
    let harness = ConsumeHarness::new();
    let others = (2..=5).map(|offset| event(&format!("e-{offset}"), "k", offset));
    let records = [event("bad", "k", 1)].into_iter().chain(others);
    harness.process(records).expect("taken");
    harness.inboxes.bad().clear();
    harness.inboxes.be_late(20);
    harness.release();

    // The first 20 polls fail, the next applies all records, and the rest find none.
    let polls = std::iter::repeat_with(|| harness.apply_released()).take(30);
    assert_eq!(
        polls.filter(|made_progress| *made_progress).count(),
        1,
        "a failure is not progress"
    );
    assert!(harness.inboxes.holds(None).is_empty());
    assert_eq!(harness.inboxes.effects(), ["bad", "e-2", "e-3", "e-4", "e-5"]);
}

/// Records behind a released one that cannot be applied yet do not count as progress, or the
/// partition would spin.
#[test]
fn blocked_records_do_not_count_as_progress() {
    let harness = ConsumeHarness::new();
    harness.inboxes.bad().insert("late-1".to_owned());
    // The other keys' successes show that there is no outage, so `late-1` is held.
    let others = [
        event("e-2", "k", 2),
        event("e-3", "l", 3),
        event("e-4", "l", 4),
        event("e-5", "m", 5),
        event("e-6", "m", 6),
        event("e-7", "n", 7),
    ];
    harness.process([event("late-1", "k", 1)].into_iter().chain(others)).expect("taken");

    harness.release();
    assert!(!harness.apply_released(), "the partition would spin during the outage");
}
