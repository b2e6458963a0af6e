//! A blocked, slow or failing consumer of a journal must not affect the writer or other consumers.
//! A subscription replays the file, gets one `Online` call when it has caught up, and stops as
//! `Degraded` if it fails. A `Hold` blocks a callback until the test releases it.
//! `Call::Event` holds a record's sequence number and then the number in its payload.

use journal_core::Sequence;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;

use outbound_journal::subscription::{
    BarrierError, ConsumerError, QueueBounds, SubscribeError, SubscriptionState,
};
use outbound_journal::{AppendOutcome, Consumer, Event, Journal, SubscribeOptions, Subscription};
use tempfile::tempdir;

use crate::hooked::{self, Hooks, until};
use crate::numbered::{committed, numbered, open};
use crate::recorder::{
    Call, Hold, Recorder, await_release, events, sequence, subscribe, wait_until_processed,
};

fn append(journal: &Journal, numbers: impl IntoIterator<Item = i64>) {
    for number in numbers {
        committed(journal.append(numbered(number)).wait());
    }
}

/// The calls expected by a consumer that went online just before record `from`.
fn online_before(from: u64, through: u64) -> Vec<Call> {
    let mut calls = events(1..from);
    calls.push(Call::Online);
    calls.extend(events(from..=through));
    calls
}

#[test]
fn blocked_callbacks_do_not_stall_the_writer_or_other_subscriptions() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    let blocked = [(); 2].map(|()| {
        let (hold, block) = Hold::new();
        let recorder = Recorder::reacting(move |call| {
            if call == Call::Event(2, 2) {
                block();
            }
            Ok(())
        });
        let subscription = subscribe(&journal, &recorder);
        (hold, recorder, subscription)
    });
    for (_, recorder, _) in &blocked {
        recorder.await_calls(1);
    }

    append(&journal, 1..=2);
    for (hold, ..) in &blocked {
        hold.await_entry();
    }

    let free = Recorder::new();
    let subscription = subscribe(&journal, &free);
    append(&journal, 3..=50);
    assert_eq!(wait_until_processed(&subscription, 50), Ok(()));

    for (hold, recorder, subscription) in &blocked {
        assert_eq!(subscription.processed_through(), 1);
        assert_eq!(subscription.state(), SubscriptionState::Online);
        hold.release();
        assert_eq!(wait_until_processed(subscription, 50), Ok(()));
        assert_eq!(recorder.calls(), online_before(1, 50));
    }
}

#[test]
fn a_consumer_that_falls_behind_reads_on_from_the_file_and_stays_online() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let journal =
        hooked::open_with(&path, crate::numbered::registry(), Hooks::unsynced()).expect("it opens");
    let (hold, block) = Hold::new();
    let recorder = Recorder::reacting(move |call| {
        if matches!(call, Call::Event(1 | 500, _)) {
            block();
        }
        Ok(())
    });

    let options = SubscribeOptions {
        queue: QueueBounds { records: 10, bytes: u64::MAX },
        ..SubscribeOptions::default()
    };
    let subscription = journal.subscribe(recorder.clone(), options).expect("subscribed");
    recorder.await_calls(1);

    // The queue of ten overflows while the consumer is blocked in record 1.
    append(&journal, 1..=500);
    hold.await_entry();
    hold.release();

    // It overflows again while the consumer is on its way to record 500, or blocked there.
    append(&journal, 501..=1_000);
    hold.await_entry();
    assert_eq!(subscription.state(), SubscriptionState::Online);
    assert_eq!(subscription.processed_through(), 499);
    hold.release();

    // These few fit into the queue.
    append(&journal, 1_001..=1_005);
    assert_eq!(wait_until_processed(&subscription, 1_005), Ok(()));
    assert_eq!(recorder.calls(), online_before(1, 1_005));
}

/// All instances compare equal.
#[derive(PartialEq, Eq)]
struct Twin;

impl Consumer for Twin {
    fn apply(&self, _sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        Err("it takes nothing".into())
    }
}

#[test]
fn identifies_consumers_by_arc_and_rejects_duplicates() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    append(&journal, 1..=1);
    let twins = [Arc::new(Twin), Arc::new(Twin)];
    assert!(twins[0] == twins[1]);

    for twin in &twins {
        let subscribe = || journal.subscribe(twin.clone(), SubscribeOptions::default());
        let subscription = subscribe().expect("another consumer");
        assert!(matches!(subscribe(), Err(SubscribeError::Duplicate)));
        assert_eq!(
            wait_until_processed(&subscription, 1),
            Err(BarrierError::Degraded { processed_through: 0 })
        );
        assert!(matches!(subscribe(), Err(SubscribeError::Duplicate)));
    }
}

#[test]
fn replay_starts_at_the_requested_record_without_a_gap() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    append(&journal, 1..=3);

    let from = |replay_from| {
        let recorder = Recorder::new();
        let options =
            SubscribeOptions { replay_from: sequence(replay_from), ..SubscribeOptions::default() };
        let subscribed = journal.subscribe(recorder.clone(), options);
        subscribed.map(|subscription| (recorder, subscription))
    };
    // The next record is number 4, so starting at 5 would skip it.
    let gap = from(5).map(|_| ());
    assert!(matches!(&gap, Err(SubscribeError::Range(range)) if range.next == 4), "{gap:?}");

    let started = [2, 4].map(|first| (first, from(first).expect("without a gap")));
    for (first, (recorder, subscription)) in &started {
        assert!(subscription.processed_through() >= first - 1);
        // The records from `first` through 3, and `Online`.
        let replayed = 4 - *first as usize;
        recorder.await_calls(replayed + 1);
    }

    append(&journal, 4..=5);
    for (first, (recorder, subscription)) in &started {
        assert_eq!(wait_until_processed(subscription, 5), Ok(()));
        let expected = &online_before(4, 5)[*first as usize - 1..];
        assert_eq!(recorder.calls(), expected);
    }
}

#[test]
fn a_callback_may_append_and_wait_but_not_for_itself() {
    /// For each record, waits on its own subscription for the previous record and for this one, and
    /// stores the results. It appends another record until there are three.
    struct Echo {
        journal: Arc<Journal>,
        own: OnceLock<Subscription>,
        barrier_results: Mutex<Vec<Result<(), BarrierError>>>,
    }

    impl Consumer for Echo {
        fn apply(&self, sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
            let own = self.own.wait();
            let mut barrier_results = self.barrier_results.lock().map_err(|_| "poisoned")?;
            if let Some(before) =
                sequence.value().checked_sub(1).and_then(|n| Sequence::new(n).ok())
            {
                barrier_results.push(own.barrier(before));
            }

            barrier_results.push(own.barrier(sequence));
            if sequence.value() < 3 {
                committed(self.journal.append(numbered(0)).wait());
            }
            Ok(())
        }
    }

    let dir = tempdir().expect("a directory");
    let journal = Arc::new(open(&dir.path().join("j")).expect("it opens"));
    append(&journal, 1..=1);

    let echo = Arc::new(Echo {
        journal: Arc::clone(&journal),
        own: OnceLock::new(),
        barrier_results: Mutex::default(),
    });
    let subscription =
        journal.subscribe(echo.clone(), SubscribeOptions::default()).expect("subscribed");
    assert!(echo.own.set(subscription.clone()).is_ok());
    assert_eq!(wait_until_processed(&subscription, 3), Ok(()));

    // Record 1 has no predecessor, so it contributes only the first result.
    let previous = Ok(());
    let current = Err(BarrierError::OwnCallback);
    assert_eq!(
        *echo.barrier_results.lock().expect("unpoisoned"),
        [current, previous, current, previous, current]
    );
    // The consumer holds the journal, so that dropping would not end it.
    journal.close();
}

#[test]
fn closing_ends_delivery_and_wakes_waiters() {
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    let (hold, block) = Hold::new();
    let recorder = Recorder::reacting(move |call| {
        if call == Call::Event(2, 2) {
            block();
        }
        Ok(())
    });

    let subscription = subscribe(&journal, &recorder);
    recorder.await_calls(1);
    append(&journal, 1..=3);
    hold.await_entry();
    journal.close();

    let closed = Err(BarrierError::Closed { processed_through: 1 });
    assert_eq!(wait_until_processed(&subscription, 3), closed);
    assert_eq!(wait_until_processed(&subscription, 1), Ok(()));

    hold.release();
    await_release(&recorder);
    assert_eq!(recorder.calls(), online_before(1, 2));

    let late = journal.subscribe(Recorder::new(), SubscribeOptions::default());
    assert!(matches!(late, Err(SubscribeError::Closed)), "{late:?}");
}

#[test]
fn a_consumer_that_is_refused_because_the_journal_closes_is_not_degraded() {
    let dir = tempdir().expect("a directory");
    let journal = Arc::new(open(&dir.path().join("j")).expect("it opens"));

    let (hold, block) = Hold::new();
    let recorder = Recorder::reacting({
        let journal = Arc::downgrade(&journal);
        move |call| {
            if call == Call::Event(1, 1) {
                block();
                let journal = journal.upgrade().ok_or("it is gone")?;
                return match journal.append(numbered(3)).wait() {
                    AppendOutcome::Refused(refusal) => Err(refusal.into()),
                    other => panic!("{other:?}"),
                };
            }
            Ok(())
        }
    });
    let subscription = subscribe(&journal, &recorder);

    append(&journal, 1..=1);
    hold.await_entry();

    // Block the writer in a callback.
    // The journal then rejects appends, while subscriptions continue.
    let (writer, in_callback) = Hold::new();
    journal.append_with(numbered(2), {
        let journal = Arc::clone(&journal);
        move |_| {
            journal.close();
            in_callback();
        }
    });

    writer.await_entry();
    hold.release();
    await_release(&recorder);
    assert_ne!(subscription.state(), SubscriptionState::Degraded);

    writer.release();
    let closed = Err(BarrierError::Closed { processed_through: 0 });
    assert_eq!(wait_until_processed(&subscription, 1), closed);
}

#[test]
fn a_callback_may_close_the_journal() {
    let dir = tempdir().expect("a directory");
    let journal = Arc::new(open(&dir.path().join("j")).expect("it opens"));
    append(&journal, 1..=2);

    let recorder = Recorder::reacting({
        let journal = Arc::clone(&journal);
        move |call| {
            if call == Call::Event(1, 1) {
                journal.close();
            }
            Ok(())
        }
    });
    let subscription = subscribe(&journal, &recorder);
    let closed = wait_until_processed(&subscription, 2);
    assert!(matches!(closed, Err(BarrierError::Closed { .. })), "{closed:?}");
    assert_eq!(recorder.await_calls(1), events(1..=1));

    open(&dir.path().join("j")).expect("the file is free");
}

#[test]
fn a_file_that_changed_under_a_subscription_degrades_it_alone() {
    let dir = tempdir().expect("a directory");
    let path = dir.path().join("j");
    let journal = open(&path).expect("it opens");
    append(&journal, 1..=3);
    let record_len = journal.head().end_offset() / 3;
    let file = File::options().write(true).open(&path).expect("it opens");

    // Damages the last byte of the second record.
    file.write_all_at(&[0xff], 2 * record_len - 1).expect("written");
    let recorder = Recorder::new();
    let subscription = subscribe(&journal, &recorder);
    assert_eq!(
        wait_until_processed(&subscription, 2),
        Err(BarrierError::Degraded { processed_through: 1 })
    );
    assert_eq!(recorder.calls(), events(1..=1));
    append(&journal, 4..=4);

    std::fs::remove_file(&path).expect("removable");
    let without_file = journal.subscribe(Recorder::new(), SubscribeOptions::default());
    assert!(matches!(without_file, Err(SubscribeError::Reader(_))));
}

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Log;

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut log = LOG.lock().unwrap_or_else(PoisonError::into_inner);
        log.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A consumer whose name selects how it fails.
struct Failing(&'static str);

impl Consumer for Failing {
    fn name(&self) -> &str {
        self.0
    }

    fn apply(&self, sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        match (self.0, sequence.value()) {
            ("refusing", 2) => Err("no room in the model".into()),
            ("panicking", 2) => panic!("an index went wrong"),
            _ => Ok(()),
        }
    }

    fn online(&self) -> Result<(), ConsumerError> {
        match self.0 {
            "unready" => Err("the port is taken".into()),
            "panicking-online" => panic!("not even that"),
            _ => Ok(()),
        }
    }
}

#[test]
fn every_failure_keeps_the_cursor_and_logs_its_context() {
    tracing_subscriber::fmt().with_ansi(false).with_writer(|| Log).init();
    let dir = tempdir().expect("a directory");
    let journal = open(&dir.path().join("j")).expect("it opens");
    append(&journal, 1..=1);

    // The consumer's name, its state and last processed record when it fails, and the logged cause.
    let failures = [
        ("refusing", "Online", 1, "no room in the model"),
        ("panicking", "Online", 1, "an index went wrong"),
        ("unready", "CatchingUp", 1, "the port is taken"),
        ("panicking-online", "CatchingUp", 1, "not even that"),
    ];

    let online = Recorder::new();
    let healthy = subscribe(&journal, &online);
    let subscribed = failures.map(|(name, state, ..)| {
        let consumer = Arc::new(Failing(name));
        let address = format!("{:p}", Arc::as_ptr(&consumer));
        let subscription =
            journal.subscribe(consumer, SubscribeOptions::default()).expect("subscribed");

        // Record 2 must come after the `online` call, so wait for that before appending it.
        let settled = match state {
            "Online" => SubscriptionState::Online,
            _ => SubscriptionState::Degraded,
        };
        until("it is online or degraded", || subscription.state() == settled);
        (subscription, address)
    });

    append(&journal, 2..=2);
    for ((name, state, processed_through, cause), (subscription, address)) in
        failures.into_iter().zip(subscribed)
    {
        let degraded = Err(BarrierError::Degraded { processed_through });
        assert_eq!(wait_until_processed(&subscription, 2), degraded, "{name}");
        let line = logged(name);

        let fields = [
            format!("consumer=\"{name}\""),
            format!("identity={address}"),
            format!("state={state}"),
            format!("processed_through={processed_through}"),
            cause.to_owned(),
        ];
        for field in fields {
            assert!(line.contains(&field), "{field} is missing: {line}");
        }
    }
    assert_eq!(wait_until_processed(&healthy, 2), Ok(()));
}

/// Waits for the one log line that names this consumer, which is written after it degrades.
fn logged(consumer: &str) -> String {
    let started = std::time::Instant::now();
    loop {
        let log = LOG.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let log = String::from_utf8(log).expect("text");
        let named = format!("consumer=\"{consumer}\"");
        let mut lines = log.lines().filter(|line| line.contains(&named));
        if let Some(line) = lines.next() {
            assert!(lines.next().is_none(), "logged once: {log}");
            return line.to_owned();
        }
        assert!(started.elapsed() < hooked::TIMEOUT, "{consumer} is not in {log}");
        thread::yield_now();
    }
}
