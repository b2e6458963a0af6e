//! A journal consumer for tests, which records its calls and runs a test-defined reaction. It gets
//! one call per event, and one `Online` call when it has caught up with the journal.

use journal_core::Sequence;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use outbound_journal::subscription::{BarrierError, ConsumerError, SubscriptionState};
use outbound_journal::{Consumer, Event, Journal, SubscribeOptions, Subscription};

use crate::hooked::{TIMEOUT, until};
use crate::numbered::Numbered;

/// One call that a consumer received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// The sequence and the number. The number is 0 for events other than [`Numbered`].
    Event(u64, i64),
    Online,
}

type Reaction = dyn Fn(Call) -> Result<(), ConsumerError> + Send + Sync;

pub(crate) struct Recorder {
    calls: Mutex<Vec<Call>>,
    more: Condvar,
    reaction: Box<Reaction>,
}

impl Recorder {
    pub(crate) fn new() -> Arc<Recorder> {
        Recorder::reacting(|_| Ok(()))
    }

    /// Runs `reaction` before each call is recorded.
    pub(crate) fn reacting(
        reaction: impl Fn(Call) -> Result<(), ConsumerError> + Send + Sync + 'static,
    ) -> Arc<Recorder> {
        Arc::new(Recorder {
            calls: Mutex::new(Vec::new()),
            more: Condvar::new(),
            reaction: Box::new(reaction),
        })
    }

    pub(crate) fn calls(&self) -> Vec<Call> {
        self.calls.lock().expect("unpoisoned").clone()
    }

    /// Waits until `count` calls are recorded, and returns all calls.
    pub(crate) fn await_calls(&self, count: usize) -> Vec<Call> {
        let calls = self.calls.lock().expect("unpoisoned");
        let (calls, waited) = self
            .more
            .wait_timeout_while(calls, TIMEOUT, |calls| calls.len() < count)
            .expect("unpoisoned");
        assert!(!waited.timed_out(), "received only {calls:?}");
        calls.clone()
    }

    fn note(&self, call: Call) -> Result<(), ConsumerError> {
        (self.reaction)(call)?;
        self.calls.lock().expect("unpoisoned").push(call);
        self.more.notify_all();
        Ok(())
    }
}

impl Consumer for Recorder {
    fn apply(&self, sequence: Sequence, event: &dyn Event) -> Result<(), ConsumerError> {
        let number = event.downcast_ref::<Numbered>().map_or(0, |it| it.number);
        self.note(Call::Event(sequence.value(), number))
    }

    fn online(&self) -> Result<(), ConsumerError> {
        self.note(Call::Online)
    }
}

/// Subscribes from the first record on, to everything.
pub(crate) fn subscribe(journal: &Journal, consumer: &Arc<Recorder>) -> Subscription {
    let consumer = Arc::clone(consumer) as Arc<dyn Consumer>;
    journal.subscribe(consumer, SubscribeOptions::default()).expect("subscribed")
}

/// Waits until the subscription has dropped its consumer, after which there are no more calls.
pub(crate) fn await_release(consumer: &Arc<Recorder>) {
    until("the consumer is dropped", || Arc::strong_count(consumer) == 1);
}

pub(crate) fn await_online(subscription: &Subscription) {
    until("the subscription is online", || subscription.state() == SubscriptionState::Online);
}

pub(crate) fn sequence(value: u64) -> Sequence {
    Sequence::new(value).expect("in range")
}

/// Waits until the subscription has processed record `minimum`, or can no longer reach it.
pub(crate) fn wait_until_processed(
    subscription: &Subscription,
    minimum: u64,
) -> Result<(), BarrierError> {
    let (answer, answered) = channel();
    let subscription = subscription.clone();
    thread::spawn(move || answer.send(subscription.barrier(sequence(minimum))));
    answered.recv_timeout(TIMEOUT).expect("the barrier timed out")
}

/// The calls expected for these sequence numbers, where each event's number equals its sequence.
pub(crate) fn events(sequences: impl IntoIterator<Item = u64>) -> Vec<Call> {
    sequences.into_iter().map(|place| Call::Event(place, place as i64)).collect()
}

/// Blocks a callback until the test releases it.
pub(crate) struct Hold {
    entered: Receiver<()>,
    go: Sender<()>,
}

impl Hold {
    /// Returns the hold and the function for the callback to call.
    pub(crate) fn new() -> (Hold, impl Fn() + Send + Sync + 'static) {
        let (enter, entered) = channel();
        let (go, proceed) = channel();
        let proceed = Mutex::new(proceed);
        let held = move || {
            // Do not block after the test has ended.
            if enter.send(()).is_ok() {
                _ = proceed.lock().expect("unpoisoned").recv();
            }
        };
        (Hold { entered, go }, held)
    }

    pub(crate) fn await_entry(&self) {
        self.entered.recv_timeout(TIMEOUT).expect("it is called");
    }

    pub(crate) fn release(&self) {
        self.go.send(()).expect("a callback is blocked");
    }
}
