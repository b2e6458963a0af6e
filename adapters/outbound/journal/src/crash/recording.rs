//! Records the real writer's writes and syncs, in order, against an in-memory disk.
//!
//! The writer runs to completion on the calling thread. The first batch is queued in advance and
//! each sync queues the next, so the recording is deterministic.

use journal_core::ChainHead;
use std::io;
use std::sync::{Arc, Mutex};

use tempfile::tempdir;

use crate::append::{AppendOutcome, NewRecord, Ticket};
use crate::claim::Claim;
use crate::limits::Limits;
use crate::opened_file::{Access, OpenedFile};
use crate::pde::Integer;
use crate::published::Published;
use crate::record::{EventType, EventVersion, Payload};
use crate::storage::Storage;
use crate::writer::{Pending, Queue, Writer};

/// One written batch, and the journal's state at the time.
pub(super) struct Batch {
    /// The file's length before the batch, all of it synced.
    pub(super) durable: usize,
    /// Where the batch ends.
    pub(super) end: usize,
    /// Records that had been acknowledged before its sync returned.
    pub(super) acknowledged: u64,
    /// Whether its sync returned success.
    pub(super) synced: bool,
}

/// Everything that one writer wrote.
pub(super) struct Recording {
    /// Every byte written, in file order.
    pub(super) bytes: Vec<u8>,
    /// Where each record ends.
    pub(super) ends: Vec<usize>,
    pub(super) batches: Vec<Batch>,
}

/// The recording in progress.
#[derive(Default)]
struct Tape {
    bytes: Vec<u8>,
    /// How many of the bytes are synced.
    durable: usize,
    /// The sequence number of the last acknowledged record.
    acknowledged: u64,
    batches: Vec<Batch>,
}

/// The in-memory disk, which also feeds the writer's queue.
struct Recorder {
    tape: Arc<Mutex<Tape>>,
    published: Arc<Published>,
    queue: Arc<Queue>,
    /// The batches still to come.
    coming: std::vec::IntoIter<Vec<NewRecord>>,
}

impl Recorder {
    /// Queues the next batch, or closes the queue after the last.
    fn queue_next_batch(&mut self) {
        let Some(records) = self.coming.next() else {
            return self.queue.close();
        };

        for record in records {
            let tape = Arc::clone(&self.tape);
            let ticket = Ticket::new(move |outcome| {
                if let AppendOutcome::Committed { sequence } = outcome {
                    tape.lock().expect("unpoisoned").acknowledged = sequence.value();
                }
            });
            self.queue.push(Pending::new(record, ticket));
        }
    }

    /// Locks the tape, and asserts that readers can see only synced records.
    fn tape(&self) -> std::sync::MutexGuard<'_, Tape> {
        let tape = self.tape.lock().expect("unpoisoned");
        assert!(
            self.published.head().end_offset() <= tape.durable as u64,
            "a head was published before its bytes were synced"
        );
        tape
    }
}

impl Storage for Recorder {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let mut tape = self.tape();
        assert_eq!(offset, tape.bytes.len() as u64, "the journal only grows");
        assert_eq!(tape.durable, tape.bytes.len(), "one batch at a time");
        tape.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn sync_data(&mut self) -> io::Result<()> {
        // The last batch is the one whose sync fails.
        let synced = self.coming.len() > 0;
        self.queue_next_batch();

        let mut tape = self.tape();
        let batch = Batch {
            durable: tape.durable,
            end: tape.bytes.len(),
            acknowledged: tape.acknowledged,
            synced,
        };
        tape.batches.push(batch);
        if !synced {
            return Err(io::Error::other("planted"));
        }

        tape.durable = tape.bytes.len();
        Ok(())
    }

    fn sync_all(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A record with `filler` bytes of padding.
fn record(number: usize, filler: usize) -> NewRecord {
    let payload = Payload::encode(|values| {
        values
            .integer(Some(Integer::from(number as u64)))
            // Non-zero, so that an unwritten sector always differs from the data.
            .bytes(Some(&vec![0x5a; filler]));
    });
    NewRecord {
        event_type: EventType::literal("Numbered"),
        version: EventVersion::ONE,
        payload: payload.expect("canonical"),
    }
}

/// Appends batches, each given as (record count, padding bytes). The last batch's sync fails.
pub(super) fn record_writer(batches: &[(usize, usize)]) -> Recording {
    // A writer needs exclusive access to a real file, although nothing is written to it.
    let folder = tempdir().expect("a folder");
    let path = folder.path().join("claimed");
    let opened_file = OpenedFile::open(&path, Access::Write).expect("a file to claim");
    let claim = Claim::take(&path, opened_file.location.identity, Arc::new(opened_file.file))
        .expect("free");

    let queue = Arc::new(Queue::new(Limits::default()));
    let published = Arc::new(Published::new(ChainHead::EMPTY));
    let tape = Arc::new(Mutex::new(Tape::default()));
    let coming: Vec<Vec<NewRecord>> = batches
        .iter()
        .map(|(count, filler)| (0..*count).map(|number| record(number, *filler)).collect())
        .collect();

    let mut recorder = Recorder {
        tape: Arc::clone(&tape),
        published: Arc::clone(&published),
        queue: Arc::clone(&queue),
        coming: coming.into_iter(),
    };
    recorder.queue_next_batch();
    Writer::new(claim, Box::new(recorder), queue, published).run();

    let tape = std::mem::take(&mut *tape.lock().expect("unpoisoned"));
    Recording { ends: ends(&tape.bytes), bytes: tape.bytes, batches: tape.batches }
}

/// Where records end, by their headers alone.
fn ends(bytes: &[u8]) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        // A header is a type code and the length of the body in two bytes.
        at += 3 + usize::from(u16::from_le_bytes([bytes[at + 1], bytes[at + 2]]));
        ends.push(at);
    }
    assert_eq!(at, bytes.len(), "whole records");
    ends
}
