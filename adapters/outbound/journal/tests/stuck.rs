//! A blocked subscriber must neither slow down a million journal appends nor make memory grow, and
//! must get every record once it is released. This is a separate binary so that its memory can be
//! measured.
//!
//! Syncs are left out: they take most of an append's time and would hide what a subscriber costs.
#![forbid(unsafe_code)]

use journal_core::Sequence;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use domain_core::instant::OccurredAt;
use outbound_journal::facts::{self, JournalFormatVersionChanged, Occurrence};
use outbound_journal::subscription::ConsumerError;
use outbound_journal::{
    AppendOutcome, Consumer, Event, FileStorage, Journal, Limits, NewRecord, Storage,
    SubscribeOptions,
};
use rustix::time::{ClockId, clock_gettime};
use tempfile::tempdir;

const APPENDS: u64 = 1_000_000;
/// The number of appends that are timed together.
const SLICE: u64 = 10_000;

/// More than enough to read all of them on a slow machine.
const CATCHING_UP: Duration = Duration::from_secs(300);

struct Unsynced(FileStorage);

impl Storage for Unsynced {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Blocks in its first event until released, then counts events.
struct Stuck {
    entered: Sender<()>,
    go: Mutex<Receiver<()>>,
    last_sequence: AtomicU64,
}

impl Consumer for Stuck {
    fn apply(&self, sequence: Sequence, _event: &dyn Event) -> Result<(), ConsumerError> {
        if sequence == Sequence::FIRST {
            self.entered.send(())?;
            let go = self.go.lock().unwrap_or_else(PoisonError::into_inner);
            go.recv()?;
        }

        let before = self.last_sequence.swap(sequence.value(), Ordering::Relaxed);
        if before + 1 == sequence.value() {
            Ok(())
        } else {
            Err(format!("record {sequence} came after {before}").into())
        }
    }
}

fn open(path: &Path) -> Journal {
    let (batch_records, batch_bytes, queued_records) = (4_096, 1 << 20, SLICE as usize);
    let limits = Limits::new(batch_records, batch_bytes, queued_records).expect("valid");
    let storage = |file| Box::new(Unsynced(file)) as Box<dyn Storage>;
    Journal::open_with_storage(path, facts::registry(), limits, storage).expect("it opens")
}

/// Appends one slice, waits for its commit, and returns the CPU time used, which other load on the
/// machine does not affect. If an append waited for the subscriber, this would never return.
fn append(journal: &Journal, record: &NewRecord) -> f64 {
    let begun = processor_time();
    for _ in 1..SLICE {
        drop(journal.append(record.clone()));
    }
    let last = journal.append(record.clone()).wait();
    assert!(matches!(last, AppendOutcome::Committed { .. }), "{last:?}");
    processor_time() - begun
}

/// Seconds that all threads of this process have run.
fn processor_time() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The process's resident memory in bytes.
#[cfg(target_os = "linux")]
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("readable");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    1_024 * kib.expect("there").parse::<u64>().expect("a number")
}

#[cfg(not(target_os = "linux"))]
fn resident() -> u64 {
    0
}

#[test]
fn a_stuck_subscriber_changes_neither_append_rate_nor_memory_and_misses_nothing() {
    let dir = tempdir().expect("a directory");
    let (alone, subscribed) = (open(&dir.path().join("a")), open(&dir.path().join("s")));
    let (entered, stuck) = channel();
    let (go, proceed) = channel();
    let consumer =
        Arc::new(Stuck { entered, go: Mutex::new(proceed), last_sequence: AtomicU64::new(0) });
    let subscription =
        subscribed.subscribe(consumer.clone(), SubscribeOptions::default()).expect("subscribed");

    let event = JournalFormatVersionChanged {
        occurrence: Occurrence::at(OccurredAt::new(1, 0).expect("in range")),
        target: facts::SUPPORTED_FORMAT,
    };
    let record = facts::registry().record_of(&event).expect("it is written");

    let mut ratios = Vec::new();
    let mut baseline_memory = None;
    for slice in 0..APPENDS / SLICE {
        let seconds_with_subscriber = append(&subscribed, &record);
        // Compare adjacent slices, because CPU speed varies. A sample is enough.
        if slice % 4 == 0 {
            ratios.push(seconds_with_subscriber / append(&alone, &record));
        }
        if slice == 0 {
            stuck.recv_timeout(Duration::from_secs(20)).expect("the consumer is called");
        }

        // By then its queue has been full once.
        if slice == APPENDS / SLICE / 10 {
            baseline_memory = Some(resident());
        }
    }

    let grown = resident().saturating_sub(baseline_memory.expect("measured"));
    ratios.sort_by(f64::total_cmp);
    let median = ratios[ratios.len() / 2];
    println!(
        "processor time with a stuck subscriber to that without: {median:.3}; memory grew {grown} bytes"
    );
    // The records after the baseline take over 100 MB, so keeping them would far exceed 8 MiB.
    assert!(grown < 8 << 20, "memory grew by {grown} bytes");
    assert!(median < 1.2, "appends took {median} times as long");

    // Once it is released, the subscriber receives every record, in order.
    assert_eq!(subscription.processed_through(), 0);
    go.send(()).expect("it is stuck");
    let last = Sequence::new(APPENDS).expect("in range");
    let (answer, answered) = channel();
    thread::spawn(move || answer.send(subscription.barrier(last)));
    assert_eq!(answered.recv_timeout(CATCHING_UP), Ok(Ok(())));
    assert_eq!(consumer.last_sequence.load(Ordering::Relaxed), APPENDS);
}
