//! The outcome of an append, and its delivery to the caller.
//!
//! Invariant: every append ends in exactly one [`AppendOutcome`], even if the writer thread dies.
//! `Committed` means synced. An unknown result is reported as `Uncertain`, never as a failure.
//! Dropping an [`Append`] does not cancel it.

use journal_core::Sequence;
use std::fmt;
use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use crate::record::{EventType, EventVersion, Payload};
use crate::schema;
use crate::sync::{Mutex, thread};

/// A record to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRecord {
    /// The event's stable name.
    pub event_type: EventType,
    /// The payload's persistent version.
    pub version: EventVersion,
    /// The encoded payload object.
    pub payload: Payload,
}

/// How an append ended.
#[derive(Debug)]
#[must_use = "the append may have been rejected; check the outcome"]
pub enum AppendOutcome {
    /// The record is written and synced, and readers see it.
    Committed {
        /// The record's position in the journal.
        sequence: Sequence,
    },
    /// The record was rejected and used no sequence number. The journal remains usable.
    Refused(Refusal),
    /// Writing or syncing the record's batch failed, and the journal is latched. Whether the record
    /// is in the file is unknown until another process opens it.
    Uncertain(Arc<CommitFailure>),
    /// An earlier failure latched the journal. The record was not written.
    Latched(Arc<CommitFailure>),
}

/// Why a record was rejected before it was assigned a sequence number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The registry does not know the event, or its codec refuses the payload.
    #[error("the record does not match any schema in the journal's registry")]
    Schema(#[source] schema::Error),
    /// The record would exceed [`crate::MAX_RECORD_BYTES`] at the next sequence number.
    #[error("record {sequence} would be {size} bytes, which exceeds the limit of 1024")]
    Oversize {
        /// The sequence the record would have got.
        sequence: Sequence,
        /// Bytes it would take at that sequence, header included.
        size: usize,
    },
    /// The append queue has reached its bound in [`crate::Limits`].
    #[error("the append queue is full; retry later or raise the queue limit")]
    QueueFull,
    /// The journal was closed.
    #[error("the journal is closed")]
    Closed,
    /// The journal holds the last possible sequence.
    #[error("the journal has used its last sequence number; start a new journal")]
    Exhausted,
}

/// The failure that *latched* a journal: after it, this process appends no more records to the
/// file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitFailure {
    /// A write failed.
    #[error("cannot write {bytes} bytes at offset {offset}")]
    Write {
        /// File offset of the batch.
        offset: u64,
        /// Size of the batch.
        bytes: usize,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A write was partial, for example because the disk is full.
    #[error("short write at offset {offset}: {written} of {bytes} bytes; check for a full disk")]
    ShortWrite {
        /// File offset of the batch.
        offset: u64,
        /// Size of the batch.
        bytes: usize,
        /// Bytes written.
        written: usize,
    },
    /// A sync failed.
    #[error("cannot sync the journal file to disk")]
    Sync(#[source] io::Error),
    /// The writer thread ended unexpectedly.
    #[error("the writer thread ended unexpectedly")]
    WriterEnded,
}

/// An in-flight append. Await it, or block with [`Append::wait`].
#[must_use = "the record is appended regardless, but the outcome is lost unless this is awaited"]
pub struct Append {
    slot: Arc<Slot>,
}

/// Delivers the outcome of one append to its caller.
pub(crate) struct Ticket {
    answer: Option<Box<dyn FnOnce(AppendOutcome) + Send>>,
}

/// The state that an [`Append`] shares with its [`Ticket`].
type Slot = Mutex<SlotState>;

#[derive(Default)]
struct SlotState {
    outcome: Option<AppendOutcome>,
    /// The task that waits for the outcome.
    waker: Option<Waker>,
}

impl Append {
    /// Creates a pending append and the ticket that completes it.
    pub(crate) fn pending() -> (Append, Ticket) {
        let slot = Arc::new(Slot::default());
        let filled = Arc::clone(&slot);
        let ticket = Ticket::new(move |outcome| {
            let waker = {
                let mut slot = filled.lock().unwrap_or_else(PoisonError::into_inner);
                slot.outcome = Some(outcome);
                slot.waker.take()
            };
            if let Some(waker) = waker {
                waker.wake();
            }
        });
        (Append { slot }, ticket)
    }

    /// Blocks the calling thread until the append ended. Not for async tasks.
    pub fn wait(mut self) -> AppendOutcome {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let mut context = Context::from_waker(&waker);
        loop {
            match Pin::new(&mut self).poll(&mut context) {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => thread::park(),
            }
        }
    }
}

struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Future for Append {
    type Output = AppendOutcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<AppendOutcome> {
        let mut slot = self.slot.lock().unwrap_or_else(PoisonError::into_inner);
        match slot.outcome.take() {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                slot.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl fmt::Debug for Append {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Append").finish_non_exhaustive()
    }
}

impl Ticket {
    pub(crate) fn new(answer: impl FnOnce(AppendOutcome) + Send + 'static) -> Ticket {
        Ticket { answer: Some(Box::new(answer)) }
    }

    pub(crate) fn answer(mut self, outcome: AppendOutcome) {
        self.deliver(outcome);
    }

    fn deliver(&mut self, outcome: AppendOutcome) {
        if let Some(answer) = self.answer.take() {
            // A panic in one caller's callback must not prevent the other outcomes from being
            // delivered. The panic hook has already reported it.
            _ = catch_unwind(AssertUnwindSafe(move || answer(outcome)));
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.answer.is_some() {
            let failure = Arc::new(CommitFailure::WriterEnded);
            self.deliver(AppendOutcome::Uncertain(failure));
        }
    }
}
