//! Under every thread interleaving that Shuttle tries, a journal's subscribers get each committed
//! record once and in order. `barrier(n)`, which waits until record n is processed, must also
//! return if the journal closes, a sync fails (`Latched`) or the consumer fails (`Degraded`).
//!
//! `RUSTFLAGS="--cfg shuttle" cargo test -p outbound-journal --test model --target-dir
//! target/shuttle`
//!
//! The writer, subscriptions, producers and waiters run the production code on a real file with
//! stubbed syncs. Only locks, condition variables, channels and threads are replaced. A failing
//! schedule is printed and can be replayed.
#![cfg(shuttle)]
#![forbid(unsafe_code)]

use journal_core::Sequence;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use domain_core::instant::OccurredAt;
use outbound_journal::facts::{self, JournalFormatVersionChanged, Occurrence};
use outbound_journal::subscription::{
    BarrierError, ConsumerError, QueueBounds, SubscribeError, SubscriptionState,
};
use outbound_journal::{
    AppendOutcome, Consumer, Event, FileStorage, Journal, Limits, NewRecord, Refusal, Storage,
    SubscribeOptions, Subscription,
};
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::sync::Mutex;
use shuttle::{Config, Runner, thread};
use tempfile::tempdir;

/// Schedules tried by each of the two schedulers.
const SCHEDULES: usize = 2_000;

/// The number of ordering constraints that the PCT scheduler tries to hit at once.
const PCT_DEPTH: usize = 3;

/// A number of successful syncs that no test uses up.
const SYNCS_NEVER_FAIL: u64 = u64::MAX;

/// A queue size in records that no test fills.
const UNBOUNDED_QUEUE: u64 = u64::MAX;

/// Every sync succeeds until the one that is to fail.
struct Syncs {
    file: FileStorage,
    before_failure: u64,
}

impl Storage for Syncs {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        match self.before_failure.checked_sub(1) {
            Some(left) => {
                self.before_failure = left;
                Ok(())
            }
            None => Err(io::Error::other("the disk is gone")),
        }
    }

    fn sync_all(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Records its calls, and fails at a chosen one.
struct Recorder {
    calls: Mutex<Vec<Call>>,
    fails_at: Option<Call>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Event(u64),
    Online,
}

impl Recorder {
    fn failing_at(fails_at: Option<Call>) -> Arc<Recorder> {
        Arc::new(Recorder { calls: Mutex::new(Vec::new()), fails_at })
    }

    fn note(&self, call: Call) -> Result<(), ConsumerError> {
        if self.fails_at == Some(call) {
            return Err("it is to fail".into());
        }
        self.calls.lock().expect("unpoisoned").push(call);
        Ok(())
    }

    /// Returns the number of events received.
    /// Asserts that they arrived in order, once each, with at most one `online` call.
    fn events(&self) -> u64 {
        let calls = self.calls.lock().expect("unpoisoned").clone();
        let (online, events): (Vec<Call>, Vec<Call>) =
            calls.iter().partition(|call| **call == Call::Online);
        assert!(online.len() <= 1, "{calls:?}");
        let count = events.len() as u64;
        assert!(events.into_iter().eq((1..=count).map(Call::Event)), "{calls:?}");
        count
    }

    fn was_online(&self) -> bool {
        let calls = self.calls.lock().expect("unpoisoned");
        calls.contains(&Call::Online)
    }
}

impl Consumer for Recorder {
    fn apply(&self, sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        self.note(Call::Event(sequence.value()))
    }

    fn online(&self) -> Result<(), ConsumerError> {
        self.note(Call::Online)
    }
}

/// Runs a scenario under many schedules, each with a new journal whose first `syncs` syncs succeed.
fn try_interleavings(syncs: u64, scenario: impl Fn(&Arc<Journal>) + Send + Sync + 'static) {
    let dir = tempdir().expect("a directory");
    let scenario = Arc::new(scenario);
    let files = Arc::new(AtomicU64::new(0));
    let run = {
        let path = dir.path().to_owned();
        move || {
            let path = path.join(files.fetch_add(1, Ordering::Relaxed).to_string());
            let storage =
                |file| -> Box<dyn Storage> { Box::new(Syncs { file, before_failure: syncs }) };
            let opened =
                Journal::open_with_storage(&path, facts::registry(), Limits::default(), storage);
            let journal = Arc::new(opened.expect("it opens"));
            scenario(&journal);
            journal.close();
            std::fs::remove_file(path).expect("removable");
        }
    };

    let config = Config::new;
    Runner::new(RandomScheduler::new(SCHEDULES), config()).run(run.clone());
    Runner::new(PctScheduler::new(PCT_DEPTH, SCHEDULES), config()).run(run);
}

fn record() -> NewRecord {
    let event = JournalFormatVersionChanged {
        occurrence: Occurrence::at(OccurredAt::new(1, 0).expect("in range")),
        target: facts::SUPPORTED_FORMAT,
    };
    facts::registry().record_of(&event).expect("it is written")
}

fn append(journal: &Journal) -> AppendOutcome {
    journal.append(record()).wait()
}

/// Starts a thread that appends `count` records in turn, and returns how many were committed.
fn spawn_producer(journal: &Arc<Journal>, count: usize) -> thread::JoinHandle<u64> {
    let journal = Arc::clone(journal);
    thread::spawn(move || {
        (0..count).filter(|_| matches!(append(&journal), AppendOutcome::Committed { .. })).count()
            as u64
    })
}

fn subscribe(journal: &Journal, recorder: &Arc<Recorder>, queue_records: u64) -> Subscription {
    let options = SubscribeOptions {
        queue: QueueBounds { records: queue_records, bytes: u64::MAX },
        ..SubscribeOptions::default()
    };
    journal.subscribe(Arc::clone(recorder) as Arc<dyn Consumer>, options).expect("subscribed")
}

fn sequence(value: u64) -> Sequence {
    Sequence::new(value).expect("in range")
}

/// The cut-over is a subscription's switch from replaying the file to following new records.
#[test]
fn registration_and_cut_over_lose_and_repeat_nothing() {
    try_interleavings(SYNCS_NEVER_FAIL, |journal| {
        let producers = [spawn_producer(journal, 2), spawn_producer(journal, 2)];
        let (roomy, narrow) = (Recorder::failing_at(None), Recorder::failing_at(None));
        // One record fits the second queue, so that it falls behind and rejoins.
        let subscriptions =
            [subscribe(journal, &roomy, UNBOUNDED_QUEUE), subscribe(journal, &narrow, 1)];
        for subscription in &subscriptions {
            assert_eq!(subscription.barrier(sequence(4)), Ok(()));
            assert_eq!(subscription.processed_through(), 4);
        }

        for producer in producers {
            assert_eq!(producer.join().expect("it ends"), 2);
        }
        assert_eq!((roomy.events(), narrow.events()), (4, 4));
    });
}

/// Two threads close the journal while a third waits for a record that never comes. Each must
/// return only after the writer has ended, and so see the final number of records.
#[test]
fn close_and_subscriptions_wait_for_the_writer() {
    for by_callback in [false, true] {
        try_interleavings(SYNCS_NEVER_FAIL, move |journal| {
            let subscription = subscribe(journal, &Recorder::failing_at(None), UNBOUNDED_QUEUE);
            let waiting = {
                let journal = Arc::clone(journal);
                thread::spawn(move || {
                    let closed = subscription.barrier(sequence(4));
                    (closed, journal.head().records())
                })
            };

            let first = record();
            journal.append_with(first, {
                let journal = Arc::clone(journal);
                move |outcome| {
                    assert!(matches!(outcome, AppendOutcome::Committed { .. }));
                    if by_callback {
                        journal.close();
                    }
                }
            });

            let second = journal.append(record());
            let closing = || {
                let journal = Arc::clone(journal);
                thread::spawn(move || {
                    journal.close();
                    journal.head().records()
                })
            };
            let heads = [closing(), closing()].map(|closer| closer.join().expect("it ends"));

            let committed = match second.wait() {
                AppendOutcome::Committed { sequence } => sequence.value(),
                // The callback closed the journal first.
                AppendOutcome::Refused(Refusal::Closed) if by_callback => 1,
                other => panic!("{other:?}"),
            };
            assert_eq!(heads, [committed; 2]);

            let (closed, head) = waiting.join().expect("it ends");
            assert!(matches!(closed, Err(BarrierError::Closed { .. })), "{closed:?}");
            assert_eq!(head, committed);
        });
    }
}

/// Appends a record in response to each of the first records, and fails if the append is rejected.
struct Appending(Arc<Journal>);

impl Consumer for Appending {
    fn apply(&self, sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        if sequence.value() > 2 {
            return Ok(());
        }
        match append(&self.0) {
            AppendOutcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }
}

#[test]
fn a_consumer_that_is_refused_because_the_journal_closes_is_not_degraded() {
    try_interleavings(SYNCS_NEVER_FAIL, |journal| {
        let consumer = Arc::new(Appending(Arc::clone(journal)));
        let subscription =
            journal.subscribe(consumer, SubscribeOptions::default()).expect("subscribed");
        assert!(matches!(append(journal), AppendOutcome::Committed { .. }));
        journal.close();
        let closed = subscription.barrier(sequence(9));
        assert!(matches!(closed, Err(BarrierError::Closed { .. })), "{closed:?}");
    });
}

#[test]
fn a_consumer_registers_once() {
    try_interleavings(SYNCS_NEVER_FAIL, |journal| {
        let recorder = Recorder::failing_at(None);
        let register = || {
            let (journal, recorder) = (Arc::clone(journal), Arc::clone(&recorder));
            thread::spawn(move || {
                let subscribed = journal.subscribe(recorder, SubscribeOptions::default());
                matches!(subscribed, Err(SubscribeError::Duplicate))
            })
        };
        let refused = [register(), register()].map(|thread| thread.join().expect("it ends"));
        assert_eq!(refused.iter().filter(|refused| **refused).count(), 1);
    });
}

#[test]
fn latched_journal_delivers_only_committed_records() {
    // The second sync fails. The four appends need at least two, and record 5 never exists.
    try_interleavings(1, |journal| {
        let recorder = Recorder::failing_at(None);
        let producers = [spawn_producer(journal, 2), spawn_producer(journal, 2)];
        let subscription = subscribe(journal, &recorder, 1);
        let waiting = {
            let subscription = subscription.clone();
            thread::spawn(move || subscription.barrier(sequence(5)))
        };

        let committed: u64 =
            producers.into_iter().map(|producer| producer.join().expect("it ends")).sum();
        assert!(journal.failure().is_some());
        assert!(matches!(append(journal), AppendOutcome::Latched(_)));
        assert_eq!(journal.head().records(), committed);
        assert_eq!(subscription.barrier(sequence(committed)), Ok(()));
        assert_eq!(recorder.events(), committed);

        let ended = Err(BarrierError::Latched { head: committed });
        assert_eq!(waiting.join().expect("it ends"), ended);
    });
}

#[test]
fn barrier_wakes_on_progress_failure_and_close() {
    for fails_at in [Some(Call::Event(2)), Some(Call::Online), None] {
        try_interleavings(SYNCS_NEVER_FAIL, move |journal| {
            let recorder = Recorder::failing_at(fails_at);
            let subscription = subscribe(journal, &recorder, UNBOUNDED_QUEUE);
            let waiting = {
                let subscription = subscription.clone();
                thread::spawn(move || subscription.barrier(sequence(4)))
            };
            let producer = spawn_producer(journal, 3);
            assert_eq!(producer.join().expect("it ends"), 3);

            if fails_at.is_none() {
                journal.close();
            }

            match waiting.join().expect("it ends") {
                Err(BarrierError::Degraded { processed_through }) => {
                    assert!(fails_at.is_some());
                    assert_eq!(processed_through, recorder.events());
                    assert_eq!(subscription.state(), SubscriptionState::Degraded);
                }
                Err(BarrierError::Closed { .. }) => assert!(fails_at.is_none()),
                other => panic!("there are three records: {other:?}"),
            }

            if fails_at == Some(Call::Online) {
                assert!(!recorder.was_online());
            }
        });
    }
}
