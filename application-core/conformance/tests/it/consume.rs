//! The shipped use case that takes records, on fakes.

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

/// A dead-letter topic that fails so many times first.
#[derive(Default)]
struct Letters {
    failures: AtomicU32,
    sent: Mutex<Vec<i64>>,
}

#[async_trait::async_trait]
impl DeadLetters for Letters {
    async fn send(&self, record: &Record, _: &Trouble) -> Result<(), String> {
        let failing = |left: u32| left.checked_sub(1);
        let order = Ordering::Relaxed;
        if self.failures.fetch_update(order, order, failing).is_ok() {
            return Err("not acknowledged".to_owned());
        }
        self.sent
            .lock()
            .expect("nobody panicked")
            .push(record.offset);
        Ok(())
    }
}

/// How often a partition waited, and how often everything that was read had passed.
#[derive(Default)]
struct Waits(AtomicU32, AtomicU32);

impl Observer for Waits {
    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Waits(..) => self.0.fetch_add(1, Ordering::Relaxed),
            Observation::Passed(_) => self.1.fetch_add(1, Ordering::Relaxed),
            _ => 0,
        };
    }
}

struct World {
    inboxes: Arc<FakeInboxes>,
    letters: Arc<Letters>,
    waits: Arc<Waits>,
    passed: AtomicI64,
    consume: Consume,
}

impl World {
    fn new(dead_letters: bool, most_stored: u32) -> Self {
        let time = Arc::new(ManualTime::default());
        let inboxes = FakeInboxes::new(time.clone());
        inboxes.bad().insert("bad".to_owned());
        let letters = Arc::new(Letters::default());
        let waits = Arc::new(Waits::default());
        let consume = Consume {
            inbox: Arc::new(inboxes.inbox(&consumer("a"), most_stored)),
            reader: Arc::new(read),
            dead_letters: dead_letters.then(|| letters.clone() as Arc<dyn DeadLetters>),
            tries: Tries::DEFAULT,
            timer: time,
            observer: waits.clone(),
        };
        Self {
            inboxes,
            letters,
            waits,
            passed: AtomicI64::new(0),
            consume,
        }
    }

    fn take(&self, events: impl IntoIterator<Item = Received>) -> Result<(), StoreError> {
        let records = events.into_iter().map(|event| event.record).collect();
        block_on(self.consume.take(records, &|next| {
            let before = self.passed.swap(next, Ordering::Relaxed);
            assert!(before <= next, "{before} came before {next}");
        }))
    }

    /// An operator lets the first record that is held be tried again.
    fn release(&self) {
        let held = self.inboxes.holds(None).remove(0);
        let retry = ResumeRequest {
            record: held.record,
            row_version: held.row_version,
            how: Resume::Retry,
        };
        self.inboxes.resume(&retry, false).expect("released");
    }

    fn passed(&self) -> i64 {
        self.passed.load(Ordering::Relaxed)
    }
}

/// The fixture's documents are the id and the key.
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

fn torn(key: &str, offset: i64) -> Received {
    let mut torn = event("torn", key, offset);
    torn.record.value = b"torn".to_vec();
    torn
}

#[test]
fn only_the_guilty_record_is_in_trouble() {
    let world = World::new(false, 100);
    let window = [
        event("e-1", "k", 1),
        event("bad", "k", 2),
        event("e-3", "l", 3),
        event("e-4", "k", 4),
        torn("m", 5),
        event("e-6", "m", 6),
        event("e-7", "l", 7),
        event("other", "l", 8),
    ];
    world.take(window).expect("taken");
    assert_eq!(world.inboxes.effects(), ["e-1", "e-3", "e-7"]);
    assert_eq!(world.passed(), 9);
    let holds = world.inboxes.holds(None);
    let held: Vec<_> = holds
        .iter()
        .map(|hold| (hold.record.offset, hold.behind))
        .collect();
    assert_eq!(held, [(2, 1), (5, 1)]);
}

/// Whoever watches hears that the partition goes on, though nothing was applied.
#[test]
fn what_nobody_subscribed_to_passes_too() {
    let world = World::new(false, 100);
    world.take([event("other", "l", 1)]).expect("taken");
    assert_eq!(world.passed(), 2);
    assert_eq!(world.waits.1.load(Ordering::Relaxed), 1);
}

#[test]
fn a_dead_letter_is_passed_only_when_it_is_acknowledged() {
    let world = World::new(true, 100);
    world.letters.failures.store(3, Ordering::Relaxed);
    let window = [event("bad", "k", 1), event("e-2", "k", 2), torn("k", 3)];
    world.take(window).expect("taken");
    assert_eq!(*world.letters.sent.lock().expect("fine"), [1, 3]);
    assert_eq!(world.waits.0.load(Ordering::Relaxed), 3);
    assert_eq!(world.inboxes.effects(), ["e-2"]);

    // One that never acknowledges is given up, and the record is kept here.
    world.letters.failures.store(u32::MAX, Ordering::Relaxed);
    world.take([torn("l", 4)]).expect("taken");
    let holds = world.inboxes.holds(None);
    assert_eq!(holds.len(), 1);
    assert_eq!(world.passed(), 5);
}

#[test]
fn a_store_that_is_away_is_waited_for_and_blames_nobody() {
    let world = World::new(false, 100);
    world.inboxes.go_away(50);
    world
        .take([event("e-1", "k", 1), event("e-2", "k", 2)])
        .expect("taken");
    assert_eq!(world.waits.0.load(Ordering::Relaxed), 50);
    assert_eq!(world.inboxes.effects(), ["e-1", "e-2"]);
    assert!(world.inboxes.holds(None).is_empty());
}

/// What every event needs may be away for as long as it likes.
#[test]
fn nobody_is_blamed_while_nobody_gets_through() {
    let world = World::new(false, 100);
    world.inboxes.be_late(50);
    let window = [event("e-1", "k", 1), event("e-2", "l", 2)];
    world.take(window).expect("taken");
    assert!(world.inboxes.holds(None).is_empty());
    assert_eq!(world.inboxes.effects().len(), 2);
}

/// One event alone says "later", and others get through: it is held, and keeps back its key alone.
#[test]
fn an_event_that_is_always_late_holds_up_no_other() {
    let world = World::new(false, 100);
    world.inboxes.bad().insert("late-1".to_owned());
    let others =
        (2..=8).map(|offset| event(&format!("e-{offset}"), &format!("k{}", offset % 4), offset));
    let first = event("late-1", "k0", 1);
    world
        .take([first].into_iter().chain(others))
        .expect("taken");
    let holds = world.inboxes.holds(None);
    let [held] = &holds[..] else {
        panic!("{holds:?}")
    };
    assert_eq!((held.record.offset, held.behind), (1, 2));
    assert_eq!(world.inboxes.effects(), ["e-2", "e-3", "e-5", "e-6", "e-7"]);
    assert_eq!(world.passed(), 9);
}

/// Events of several keys may be late, each for a reason of its own.
#[test]
fn several_that_are_always_late_hold_up_no_other() {
    for good in [2, 26] {
        let world = World::new(false, 100);
        let late = [("late-1", "k", 1), ("late-2", "l", 2), ("late-3", "m", 3)];
        let late = late.map(|(id, key, offset)| event(id, key, offset));
        for event in &late {
            world.inboxes.bad().insert(event.event_id.to_string());
        }
        // The first ones are of the same contract, the rest of another.
        let others = (4..30).map(|offset| {
            let kind = if offset < 4 + good { "e" } else { "tag" };
            event(&format!("{kind}-{offset}"), &format!("o{offset}"), offset)
        });
        world.take(late.into_iter().chain(others)).expect("taken");
        let held = world.inboxes.holds(None);
        let held: Vec<_> = held.iter().map(|hold| hold.record.offset).collect();
        assert_eq!(held, [1, 2, 3]);
        assert_eq!(world.inboxes.effects().len(), 26);
    }
}

/// What the events of one contract need may be away while those of others get through.
#[test]
fn no_contract_is_blamed_since_another_gets_through() {
    let world = World::new(false, 100);
    let late = ["late-1", "late-2"].map(|id| event(id, id, if id == "late-1" { 1 } else { 2 }));
    for event in &late {
        world.inboxes.bad().insert(event.event_id.to_string());
    }
    let others =
        (3..20).map(|offset| event(&format!("tag-{offset}"), &format!("o{offset}"), offset));
    let all: Vec<_> = late.into_iter().chain(others).collect();
    std::thread::scope(|scope| {
        let taking = scope.spawn(|| world.take(all));
        while world.waits.0.load(Ordering::Relaxed) < 50 {
            assert!(!taking.is_finished(), "{:?}", world.inboxes.holds(None));
            std::thread::yield_now();
        }
        world.inboxes.bad().clear();
        taking.join().expect("no panic").expect("taken");
    });
    assert!(world.inboxes.holds(None).is_empty());
    assert_eq!(world.inboxes.effects().len(), 19);
}

/// After a crash, or in a replay, a record may come that stood before one that is held.
#[test]
fn an_earlier_record_that_comes_later_blocks_nobody() {
    let world = World::new(false, 100);
    for event in [event("bad", "k", 2), event("e-1", "k", 1)] {
        let taken = block_on(world.consume.take(vec![event.record], &|_| ()));
        taken.expect("taken");
    }
    world.inboxes.bad().clear();
    world.release();
    block_on(world.consume.released("shop.events", 0)).expect("an answer");
    assert_eq!(world.inboxes.effects(), ["bad", "e-1"]);
}

/// What an operator released makes room for those that wait for it.
#[test]
fn a_full_store_is_emptied_by_a_release() {
    let world = World::new(false, 1);
    world.take([event("bad", "k", 1)]).expect("taken");
    world.inboxes.bad().clear();
    world.release();
    world.take([event("e-2", "k", 2)]).expect("taken");
    assert_eq!(world.inboxes.effects(), ["bad", "e-2"]);
}

/// What a handler needs may be away just when an operator lets records go: nobody has to do that again.
#[test]
fn what_was_released_waits_for_what_is_away() {
    let world = World::new(false, 100);
    let others = (2..=5).map(|offset| event(&format!("e-{offset}"), "k", offset));
    let records = [event("bad", "k", 1)].into_iter().chain(others);
    world.take(records).expect("taken");
    world.inboxes.bad().clear();
    world.inboxes.be_late(20);
    world.release();
    let look = || block_on(world.consume.released("shop.events", 0)).expect("an answer");
    let looks = std::iter::repeat_with(look).take(30);
    assert_eq!(
        looks.filter(|done| *done).count(),
        1,
        "it is no progress to fail"
    );
    assert!(world.inboxes.holds(None).is_empty());
    assert_eq!(world.inboxes.effects(), ["bad", "e-2", "e-3", "e-4", "e-5"]);
}

/// What waits behind a released record that cannot go yet is no progress, or the partition would never rest.
#[test]
fn those_behind_a_released_record_are_no_progress() {
    let world = World::new(false, 100);
    world.inboxes.bad().insert("late-1".to_owned());
    let others = [
        event("e-2", "k", 2),
        event("e-3", "l", 3),
        event("e-4", "l", 4),
        event("e-5", "m", 5),
        event("e-6", "m", 6),
        event("e-7", "n", 7),
    ];
    world
        .take([event("late-1", "k", 1)].into_iter().chain(others))
        .expect("taken");
    world.release();
    let done = block_on(world.consume.released("shop.events", 0)).expect("an answer");
    assert!(
        !done,
        "it would be asked again at once, for as long as the service is away"
    );
}
