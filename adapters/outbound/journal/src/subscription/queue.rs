//! The committed records that one subscription has not yet read.
//!
//! Invariant: the queue stays within its bounds and has no gaps. It holds either all unread records
//! committed since it was joined, or none.

use std::collections::VecDeque;

use super::batch::Batch;

/// The limits of one consumer's queue. Subscriptions that queue the same records share the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueBounds {
    /// The maximum number of records.
    pub records: u64,
    /// The maximum size in bytes, as stored in the file.
    pub bytes: u64,
}

/// 65,536 records or 8 MiB.
impl Default for QueueBounds {
    fn default() -> QueueBounds {
        QueueBounds { records: 65_536, bytes: 8 << 20 }
    }
}

pub(crate) struct Queue {
    bounds: QueueBounds,
    state: State,
}

enum State {
    /// The queue collects every commit.
    Joined(VecDeque<Batch>),
    /// The queue overflowed, so records must be read from the file.
    Behind,
    /// The subscription has failed or ended, so nothing is queued any more.
    Left,
}

/// The result of reading from the queue.
pub(crate) enum Taken {
    /// The next committed records.
    Batch(Batch),
    /// The queue is empty.
    Nothing,
    /// The queue had overflowed and now accepts records again.
    /// Those committed so far must be read from the file.
    Rejoined,
}

impl Queue {
    /// A queue that collects commits from now on.
    pub(crate) fn joined(bounds: QueueBounds) -> Queue {
        Queue { bounds, state: State::Joined(VecDeque::new()) }
    }

    /// Adds a batch, or clears the queue if the batch does not fit.
    pub(crate) fn offer(&mut self, batch: &Batch) {
        let State::Joined(waiting) = &mut self.state else {
            return;
        };

        // Batches are contiguous, so the journal's positions before the oldest batch and after the
        // new one give the queue's size.
        let first = waiting.front().unwrap_or(batch).before;
        let records = batch.after.records() - first.records();
        let bytes = batch.after.end_offset() - first.end_offset();
        if records > self.bounds.records || bytes > self.bounds.bytes {
            self.state = State::Behind;
        } else {
            waiting.push_back(batch.clone());
        }
    }

    pub(crate) fn take(&mut self) -> Taken {
        match &mut self.state {
            State::Joined(waiting) => waiting.pop_front().map_or(Taken::Nothing, Taken::Batch),
            State::Behind => {
                self.state = State::Joined(VecDeque::new());
                Taken::Rejoined
            }
            State::Left => Taken::Nothing,
        }
    }

    /// Drops the queued records and accepts no more.
    pub(crate) fn leave(&mut self) {
        self.state = State::Left;
    }
}
