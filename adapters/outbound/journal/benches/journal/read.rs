//! How fast a journal in the page cache is validated at start-up and replayed by a subscriber.

use journal_core::Sequence;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use outbound_journal::subscription::ConsumerError;
use outbound_journal::{Consumer, Event, Journal, Limits, SubscribeOptions, facts};

use crate::figures::{Figures, median};
use crate::{Extent, event};

/// Counts the events it receives.
#[derive(Default)]
struct Counting(AtomicU64);

impl Consumer for Counting {
    fn apply(&self, _sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn open(path: &Path) -> Journal {
    Journal::open(path, facts::registry(), Limits::default()).expect("it opens")
}

pub(crate) fn measure(folder: &Path, extent: &Extent, figures: &mut Figures) {
    let path = folder.join("history");
    fill(&path, extent.records);

    let (mut validated, mut replayed) = (Vec::new(), Vec::new());
    let mut bytes = 0;
    for _ in 0..extent.readings {
        let begun = Instant::now();
        let journal = open(&path);
        validated.push(begun.elapsed().as_secs_f64());
        let head = journal.head();
        assert_eq!(head.records(), extent.records);
        bytes = head.end_offset();

        let consumer = Arc::new(Counting::default());
        let begun = Instant::now();
        let subscription = journal
            .subscribe(Arc::clone(&consumer) as Arc<dyn Consumer>, SubscribeOptions::default())
            .expect("subscribed");
        let last = head.sequence().expect("records");
        // Blocks until the consumer has applied the last record.
        subscription.barrier(last).expect("it gets there");
        replayed.push(begun.elapsed().as_secs_f64());
        assert_eq!(consumer.0.load(Ordering::Relaxed), extent.records);
    }

    let records = extent.records as f64;
    let (validation, replay) = (median(validated), median(replayed));
    figures.value("validation_rate", records / validation, "records/s");
    figures.value("validation_bytes", bytes as f64 / validation / 1e6, "MB/s");
    figures.value("replay_rate", records / replay, "records/s");
}

/// Appends without waiting for each record, as many at once as the queue takes.
fn fill(path: &Path, records: u64) {
    let journal = open(path);
    // Below the append queue's limit.
    let at_once = 8_000;

    let mut number = 0;
    while number < records {
        let until = records.min(number + at_once);
        let appends: Vec<_> =
            (number..until).map(|number| journal.append_event(&event(number))).collect();
        for append in appends {
            // The final count verifies that every append was committed.
            _ = append.wait();
        }
        number = until;
    }
}
