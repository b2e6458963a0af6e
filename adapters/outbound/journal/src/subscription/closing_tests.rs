//! Closes the journal at points in a subscription's life that the public API cannot select.

use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use domain_core::instant::OccurredAt;
use tempfile::tempdir;

use super::*;
use crate::append::AppendOutcome;
use crate::facts::{self, JournalFormatVersionChanged, Occurrence};
use crate::journal::Journal;
use crate::limits::Limits;
use crate::schema::Event;
use crate::subscription::BarrierError;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Collects the sequence numbers that it receives.
#[derive(Default)]
struct Collector(Mutex<Vec<u64>>);

impl Consumer for Collector {
    fn apply(&self, sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        self.0.lock().expect("unpoisoned").push(sequence.value());
        Ok(())
    }
}

fn journal_of(records: usize, path: &Path) -> Journal {
    let journal = Journal::open(path, facts::registry(), Limits::default()).expect("it opens");
    let event = JournalFormatVersionChanged {
        occurrence: Occurrence::at(OccurredAt::new(1, 0).expect("in range")),
        target: facts::SUPPORTED_FORMAT,
    };
    for _ in 0..records {
        let outcome = journal.append_event(&event).wait();
        assert!(matches!(outcome, AppendOutcome::Committed { .. }), "{outcome:?}");
    }
    journal
}

/// Registers a subscription without starting its thread, so that the test decides when it runs.
fn registered(journal: &Journal, consumer: &Arc<Collector>, replay_from: u64) -> Worker {
    let consumer = Arc::clone(consumer) as Arc<dyn Consumer>;
    let options = SubscribeOptions {
        replay_from: Sequence::new(replay_from).expect("in range"),
        ..SubscribeOptions::default()
    };
    let file = journal.location.reopen().expect("it is there");
    Worker::registered(journal, consumer, options, file).expect("a seat")
}

#[test]
fn closing_stops_a_replay_before_its_first_record() {
    let dir = tempdir().expect("a directory");
    // The first record of the file is either the first to deliver, or one to skip.
    for replay_from in [1, 3] {
        let journal = journal_of(3, &dir.path().join(replay_from.to_string()));
        let collector = Arc::new(Collector::default());
        let mut worker = registered(&journal, &collector, replay_from);
        journal.close();
        assert!(matches!(worker.follow(), Err(Halt::Closed)));
        assert_eq!(worker.scanner.head().records(), 1, "it read no further");
        assert!(collector.0.lock().expect("unpoisoned").is_empty());
    }
}

#[test]
fn closing_wakes_barrier_waiters() {
    let dir = tempdir().expect("a directory");
    let journal = journal_of(1, &dir.path().join("j"));
    // A seat is a subscription's index. This one never runs, so a barrier, which waits for it to
    // process a record, blocks.
    let seat = registered(&journal, &Arc::new(Collector::default()), 1).seat();
    let waiting = thread::spawn({
        let published = Arc::clone(&journal.published);
        let may_wait = true;
        move || published.barrier(seat, Sequence::FIRST, may_wait)
    });

    let begun = Instant::now();
    while !journal.published.is_awaited(seat) {
        assert!(begun.elapsed() < TIMEOUT, "no thread entered the barrier");
        thread::yield_now();
    }

    journal.close();
    let closed = Err(BarrierError::Closed { processed_through: 0 });
    assert_eq!(waiting.join().expect("it ended"), closed);
}
