//! The writer thread, which implements group commit.
//!
//! Each round drains the queue, rejects invalid records, encodes and chains the rest, writes them
//! with one positioned write, syncs once, publishes the head and delivers the outcomes. The next
//! batch accumulates during the sync, so disk speed sets the batch size without a timer. Producers
//! that await each record append again as soon as they are acknowledged. The writer yields to them
//! before taking the next batch; otherwise they would split into two groups that wait for each
//! other's syncs.
//!
//! *Publishing* the head makes the records visible to readers. A *ticket* delivers one append's
//! outcome to its caller.
//!
//! Invariant: a head is published only after its bytes are synced. A failed, short or interrupted
//! write or sync ends the writer. Its batch becomes `Uncertain`, queued records become `Latched`
//! and are never written, and nothing is retried, repaired or truncated.

mod queue;

use journal_core::{ChainHead, Sequence};
use std::mem;
use std::sync::Arc;

use crate::append::{AppendOutcome, CommitFailure, Refusal, Ticket};
use crate::claim::Claim;
use crate::published::Published;
use crate::record::{self, NotWritten};
use crate::storage::Storage;
use crate::subscription::Batch;

pub(crate) use queue::{Pending, Queue};

pub(crate) struct Writer {
    /// Exclusive write access to the file.
    claim: Claim,
    storage: Box<dyn Storage>,
    queue: Arc<Queue>,
    published: Arc<Published>,
    head: ChainHead,
    batch: Vec<u8>,
    // Declared last so that it is dropped last: the file is released before the end is signalled.
    _end: End,
}

/// Signals the writer's end when dropped.
struct End(Arc<Published>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Writer {
    pub(crate) fn new(
        claim: Claim,
        storage: Box<dyn Storage>,
        queue: Arc<Queue>,
        published: Arc<Published>,
    ) -> Writer {
        let head = published.head();
        Writer {
            claim,
            storage,
            queue,
            _end: End(Arc::clone(&published)),
            published,
            head,
            batch: Vec::new(),
        }
    }

    /// Commits batches until the queue is closed and empty, or a commit fails.
    pub(crate) fn run(mut self) {
        let mut expected_records = 0;
        while let Some(pending) = self.queue.next_batch(expected_records) {
            let (head, tickets) = self.encode(pending);
            if tickets.is_empty() {
                continue;
            }

            match self.store() {
                Ok(()) => {
                    self.publish(head);
                    // The next batch should have the queued records, and one more from each
                    // producer that is answered now.
                    expected_records = self.queue.waiting() + tickets.len();
                    for (ticket, sequence) in tickets {
                        ticket.answer(AppendOutcome::Committed { sequence });
                    }
                }
                Err(failure) => {
                    let failure = Arc::new(failure);
                    let waiting = self.latch(&failure);
                    for (ticket, _) in tickets {
                        ticket.answer(AppendOutcome::Uncertain(Arc::clone(&failure)));
                    }
                    for pending in waiting {
                        let failure = Arc::clone(&failure);
                        pending.ticket.answer(AppendOutcome::Latched(failure));
                    }
                    return;
                }
            }
        }
    }

    /// Encodes the batch that follows the head.
    /// Answers rejected records, and returns the tickets of the others.
    fn encode(&mut self, pending: Vec<Pending>) -> (ChainHead, Vec<(Ticket, Sequence)>) {
        self.batch.clear();
        let mut head = self.head;
        let mut tickets = Vec::with_capacity(pending.len());
        for record in pending {
            let written = record::write(
                &mut self.batch,
                &head,
                &record.event_type,
                record.version,
                &record.payload,
                record.payload_len,
            );

            match written {
                Ok((sequence, after)) => {
                    head = after;
                    tickets.push((record.ticket, sequence));
                }
                Err(refused) => record.ticket.answer(AppendOutcome::Refused(match refused {
                    NotWritten::Oversize { sequence, size } => Refusal::Oversize { sequence, size },
                    NotWritten::Exhausted => Refusal::Exhausted,
                })),
            }
        }
        (head, tickets)
    }

    fn publish(&mut self, head: ChainHead) {
        let batch =
            Batch { before: self.head, after: head, bytes: Arc::new(mem::take(&mut self.batch)) };
        self.head = head;
        self.published.publish(&batch);
        // The buffer is used again unless a subscription has yet to read it.
        self.batch = Arc::into_inner(batch.bytes).unwrap_or_default();
    }

    fn store(&mut self) -> Result<(), CommitFailure> {
        let offset = self.head.end_offset();
        let bytes = self.batch.len();
        let written = self
            .storage
            .write_at(&self.batch, offset)
            .map_err(|source| CommitFailure::Write { offset, bytes, source })?;
        if written != bytes {
            return Err(CommitFailure::ShortWrite { offset, bytes, written });
        }
        self.storage.sync_data().map_err(CommitFailure::Sync)
    }

    /// Latches the journal and returns the queued records, which will never be written.
    fn latch(&mut self, failure: &Arc<CommitFailure>) -> Vec<Pending> {
        // Latch the file first, so that no open succeeds once a caller can see the failure.
        self.claim.latch();
        let waiting = self.queue.latch(failure);
        self.published.latch();
        waiting
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let failure = Arc::new(CommitFailure::WriterEnded);
            for pending in self.latch(&failure) {
                let failure = Arc::clone(&failure);
                pending.ticket.answer(AppendOutcome::Latched(failure));
            }
        }
    }
}
