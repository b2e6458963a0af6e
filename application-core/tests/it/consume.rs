//! The consumer advances its offset only after a record is applied, dead-lettered or held. A record
//! is *held* by storing it in the database for an operator. `Source::passed` advances the offset.

use crate::{outcome_unknown, refused, unavailable};
use application_core::BrokerError;
use application_core::clock::Timer;
use application_core::inbox::consume::DeadLetters;
use application_core::inbox::consume::{Consume, Observation, Observer, Reading, Source};
use application_core::inbox::ports::Decisions;
use application_core::inbox::ports::FailedAttempt;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, DeadLetter, HoldOutcome, Inbox, Received, Record,
};
use application_core::store::StoreError;
use async_trait::async_trait;
use conformance::suite::inbox::event;
use domain_core::inbox::{Answer, Tries, Trouble, TroubleClass};
use futures_executor::block_on;
use mockall::predicate::eq;
use mockall::{Sequence, mock};
use std::sync::Arc;
use std::time::Duration;

/// The offset of the one record that each test consumes.
const OFFSET: i64 = 7;

mock! {
    Inbox {}
    #[async_trait]
    impl Inbox for Inbox {
        async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError>;
        async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError>;
        async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError>;
        async fn forget(&self, older_than: Duration, most: u32) -> Result<u64, StoreError>;
        async fn attempt(&self, event: &Arc<Received>, info: AttemptInfo) -> Result<Answer, FailedAttempt>;
        async fn dead_lettered(&self, record: &Record, letter: &DeadLetter) -> Result<(), StoreError>;
        async fn decisions(&self, topic: &str, partition: i32) -> Result<Decisions, StoreError>;
        async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError>;
    }
}

mock! {
    DeadLetters {}
    #[async_trait]
    impl DeadLetters for DeadLetters {
        fn topic(&self) -> &str;
        async fn send(&self, record: &Record, failure: &Trouble, failing_for: Duration) -> Result<(), BrokerError>;
        fn failing(&self, record: &Record);
    }
}

mock! {
    Timer {}
    #[async_trait]
    impl Timer for Timer {
        async fn sleep(&self, duration: Duration);
    }
}

mock! {
    Source {}
    impl Source for Source {
        fn passed(&self, next: i64);
    }
}

struct NoObserver;

impl Observer for NoObserver {
    fn observe(&self, _: Observation<'_>) {}
}

/// Mocked ports whose calls must come in the order in which they are expected.
#[derive(Default)]
struct Ports {
    inbox: MockInbox,
    dead_letters: MockDeadLetters,
    timer: MockTimer,
    source: MockSource,
    order: Sequence,
}

impl Ports {
    fn expect_apply(&mut self, result: Result<Vec<Answer>, ApplyError>) {
        let call = self.inbox.expect_apply().once();
        call.in_sequence(&mut self.order).return_once(|_| result);
    }

    fn expect_hold(&mut self, result: Result<HoldOutcome, StoreError>) {
        let call = self.inbox.expect_hold().once();
        call.in_sequence(&mut self.order).return_once(|_, _| result);
    }

    fn expect_dead_letter(&mut self, result: Result<(), String>) {
        let call = self.dead_letters.expect_send().once();
        call.in_sequence(&mut self.order).return_const(result.map_err(BrokerError::from));
    }

    fn expect_backoff(&mut self, millis: u64) {
        let call = self.timer.expect_sleep().with(eq(Duration::from_millis(millis)));
        call.once().in_sequence(&mut self.order).return_const(());
    }

    /// The offset is reported for the record, and again at the end of the batch.
    fn expect_offset(&mut self) {
        let call = self.source.expect_passed().with(eq(OFFSET + 1));
        call.times(2).in_sequence(&mut self.order).return_const(());
    }

    /// The record fails in a way that is never retried, and all five attempts to dead-letter it
    /// fail too. The consumer then holds it instead.
    fn expect_poison_and_dead_letter_outage(&mut self) {
        self.expect_apply(Err(failure(TroubleClass::UnknownContract)));
        for millis in [100, 200, 400, 800, 1600] {
            self.expect_dead_letter(Err("not acknowledged".to_owned()));
            self.expect_backoff(millis);
        }
    }

    fn consume_one_record(mut self) -> Result<(), StoreError> {
        self.inbox.expect_erased().returning(|records| Ok(vec![false; records.len()]));
        self.inbox.expect_dead_lettered().returning(|_, _| Ok(()));
        self.dead_letters.expect_topic().return_const("dead".to_owned());
        self.dead_letters.expect_failing().return_const(());

        let event = Arc::new(event("event-1", "order-1", OFFSET));
        let records = vec![event.record.clone()];
        let consume = Consume {
            inbox: Arc::new(self.inbox),
            reader: Arc::new(move |_| Reading::Event(Arc::clone(&event))),
            dead_letters: Some(Arc::new(self.dead_letters)),
            tries: Tries::DEFAULT,
            timer: Arc::new(self.timer),
            observer: Arc::new(NoObserver),
        };
        block_on(consume.take(records, &self.source))
    }
}

fn failure(class: TroubleClass) -> ApplyError {
    ApplyError::Failed(Trouble::new(class, "cannot be applied"))
}

#[test]
fn retries_store_outage_with_capped_backoff_and_no_dead_letter() {
    let mut ports = Ports::default();
    // The backoff doubles from 100 ms, up to five seconds.
    for millis in [100, 200, 400, 800, 1600, 3200, 5000] {
        ports.expect_apply(Err(unavailable().into()));
        ports.expect_backoff(millis);
    }
    ports.expect_apply(Err(outcome_unknown().into()));
    ports.expect_backoff(5000);
    ports.expect_apply(Ok(vec![Answer::Applied]));
    ports.expect_offset();
    ports.consume_one_record().unwrap();
}

#[test]
fn dead_letters_after_the_last_handler_attempt() {
    let mut ports = Ports::default();
    // `Tries::DEFAULT` makes five attempts, with a backoff that doubles from 150 ms.
    for millis in [150, 300, 600, 1200] {
        ports.expect_apply(Err(failure(TroubleClass::HandlerFailed)));
        ports.expect_backoff(millis);
    }
    ports.expect_apply(Err(failure(TroubleClass::HandlerFailed)));
    ports.expect_dead_letter(Ok(()));
    ports.expect_offset();
    ports.consume_one_record().unwrap();
}

#[test]
fn retries_an_unconfirmed_hold_before_advancing_the_offset() {
    let mut ports = Ports::default();
    ports.expect_poison_and_dead_letter_outage();
    ports.expect_hold(Err(outcome_unknown()));
    ports.expect_backoff(100);
    ports.expect_hold(Ok(HoldOutcome::Stored));
    ports.expect_offset();
    ports.consume_one_record().unwrap();
}

#[test]
fn keeps_the_offset_when_dead_letter_and_hold_both_fail() {
    let mut ports = Ports::default();
    ports.expect_poison_and_dead_letter_outage();
    ports.expect_hold(Err(refused()));
    ports.source.expect_passed().never();
    let result = ports.consume_one_record();
    assert!(matches!(result, Err(StoreError::Refused { .. })));
}
