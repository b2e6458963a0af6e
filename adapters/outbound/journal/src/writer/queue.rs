//! Queues appends for the journal's writer thread, which takes them in batches.
//! A failed commit *latches* the queue: every later append is answered with that failure.
//!
//! Invariant: the queue is bounded in both records and memory. An oversized payload is dropped
//! immediately, and only its size is queued. A latched or closed queue accepts no more records.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use crate::append::{AppendOutcome, CommitFailure, NewRecord, Refusal, Ticket};
use crate::limits::Limits;
use crate::record::{self, EventType, EventVersion, MAX_RECORD_BYTES};
use crate::sync::{Condvar, Mutex, MutexGuard, thread};

/// The maximum number of consecutive yields without a new append.
const MAX_IDLE_YIELDS: u32 = 10;

/// The maximum total time to yield. On a busy machine each yield can last a whole time slice.
const MAX_YIELD_TIME: Duration = Duration::from_millis(1);

pub(crate) struct Pending {
    pub(crate) event_type: EventType,
    pub(crate) version: EventVersion,
    /// Empty when `payload_len` alone exceeds what a record may take.
    pub(crate) payload: Vec<u8>,
    pub(crate) payload_len: usize,
    /// Delivers the append's outcome to its caller.
    pub(crate) ticket: Ticket,
    // An upper bound on the bytes that this record adds to a batch.
    max_encoded_len: usize,
}

pub(crate) struct Queue {
    limits: Limits,
    state: Mutex<State>,
    work: Condvar,
}

struct State {
    pending: VecDeque<Pending>,
    admission: Admission,
}

enum Admission {
    Open,
    Closed,
    Latched(Arc<CommitFailure>),
}

impl Pending {
    pub(crate) fn new(record: NewRecord, ticket: Ticket) -> Pending {
        let NewRecord { event_type, version, payload } = record;
        let payload_len = payload.as_bytes().len();
        let name_len = event_type.as_str().len();
        let worst = record::worst_encoded_len(name_len, version.value(), payload_len);

        Pending {
            payload: if payload_len > MAX_RECORD_BYTES { Vec::new() } else { payload.into_bytes() },
            event_type,
            version,
            payload_len,
            ticket,
            max_encoded_len: worst.min(MAX_RECORD_BYTES),
        }
    }
}

impl Queue {
    pub(crate) fn new(limits: Limits) -> Queue {
        Queue {
            limits,
            state: Mutex::new(State { pending: VecDeque::new(), admission: Admission::Open }),
            work: Condvar::new(),
        }
    }

    /// Queues a record, or rejects it immediately.
    pub(crate) fn push(&self, pending: Pending) {
        // Outcomes run callbacks, so deliver them after releasing the lock.
        let (pending, outcome) = {
            let mut state = self.lock();
            match &state.admission {
                Admission::Open if state.pending.len() < self.limits.max_queued_records => {
                    let was_empty = state.pending.is_empty();
                    state.pending.push_back(pending);
                    drop(state);

                    // The writer sleeps only while the queue is empty. If it were woken under the
                    // lock, it would have to sleep again until the lock is free.
                    if was_empty {
                        self.work.notify_one();
                    }
                    return;
                }
                Admission::Open => (pending, AppendOutcome::Refused(Refusal::QueueFull)),
                Admission::Closed => (pending, AppendOutcome::Refused(Refusal::Closed)),
                Admission::Latched(failure) => {
                    let failure = Arc::clone(failure);
                    (pending, AppendOutcome::Latched(failure))
                }
            }
        };
        pending.ticket.answer(outcome);
    }

    /// The number of queued records.
    pub(crate) fn waiting(&self) -> usize {
        self.lock().pending.len()
    }

    /// Waits for records and takes as many as one batch holds; `None` once closed and empty.
    ///
    /// While fewer than `expected` are queued, yields to other threads for as long as more records
    /// arrive, so that producers that were just acknowledged can share the next sync.
    pub(crate) fn next_batch(&self, expected: usize) -> Option<Vec<Pending>> {
        let mut state = self.lock();
        while state.pending.is_empty() {
            if !matches!(state.admission, Admission::Open) {
                return None;
            }
            state = self.work.wait(state).unwrap_or_else(PoisonError::into_inner);
        }

        let mut idle = 0;
        let begun = Instant::now();
        while state.pending.len() < expected
            && idle < MAX_IDLE_YIELDS
            && begun.elapsed() < MAX_YIELD_TIME
        {
            let before = state.pending.len();
            drop(state);
            thread::yield_now();
            state = self.lock();
            idle = if state.pending.len() > before { 0 } else { idle + 1 };
        }

        let mut bytes = 0;
        let taken = state
            .pending
            .iter()
            .take(self.limits.max_batch_records)
            .take_while(|pending| {
                bytes += pending.max_encoded_len;
                bytes <= self.limits.max_batch_bytes
            })
            .count();
        Some(state.pending.drain(..taken).collect())
    }

    /// Stops accepting records. Queued records are still committed.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        if matches!(state.admission, Admission::Open) {
            state.admission = Admission::Closed;
        }
        self.work.notify_one();
    }

    /// Stops accepting records and returns the queued ones.
    pub(crate) fn latch(&self, failure: &Arc<CommitFailure>) -> Vec<Pending> {
        let mut state = self.lock();
        state.admission = Admission::Latched(Arc::clone(failure));
        state.pending.drain(..).collect()
    }

    pub(crate) fn failure(&self) -> Option<Arc<CommitFailure>> {
        match &self.lock().admission {
            Admission::Latched(failure) => Some(Arc::clone(failure)),
            Admission::Open | Admission::Closed => None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
