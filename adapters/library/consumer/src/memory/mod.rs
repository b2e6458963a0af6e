//! Divides the consumers' memory budget, so that a backlog stays in its source instead of in
//! memory.
//!
//! The process has one budget, of which each consumer gets an equal [`Share`]. Half of a share
//! holds prefetched records, which the source can drop and fetch again. The rest holds the records
//! that the partitions' workers have taken, and is divided by `pool`. An eighth of the share is
//! reserved for *stored* records, which are read back from the inbox for a retry, because
//! delivering those frees storage. A worker that has to read past a slow key may also borrow
//! (`loan`).
//!
//! Invariant: a worker never gives a record back, so a rewind repeats no record that is finished or
//! in flight.

mod buffer;
mod loan;
mod pool;

pub use buffer::{Buffer, Position};
pub(crate) use loan::Loan;
pub(crate) use pool::{Account, Pool};

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

const DEFAULT_BUDGET: usize = 256 << 20;

/// The consumers of this process that are running.
static CONSUMERS: AtomicUsize = AtomicUsize::new(0);

/// Tells the source that a buffer has room, or that its worker is waiting for records.
#[derive(Default)]
pub struct Wakeup(OnceLock<Box<dyn Fn() + Send + Sync>>);

impl Wakeup {
    /// Sets the source's callback, which must not block. Only the first call has an effect.
    pub fn set(&self, callback: impl Fn() + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(callback));
    }

    pub(crate) fn wake(&self) {
        if let Some(callback) = self.0.get() {
            callback();
        }
    }
}

/// Counts a consumer as running until it is dropped.
pub struct Running(());

impl Running {
    pub fn start() -> Self {
        CONSUMERS.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        CONSUMERS.fetch_sub(1, Relaxed);
    }
}

/// One session's part of the budget. A consumer has a second session while it replays.
pub struct Share {
    budget: usize,
    sessions: Arc<AtomicUsize>,
}

impl Share {
    pub(crate) fn new(budget: Option<usize>, sessions: &Arc<AtomicUsize>) -> Self {
        sessions.fetch_add(1, Relaxed);
        Self { budget: budget.unwrap_or(DEFAULT_BUDGET), sessions: Arc::clone(sessions) }
    }

    /// This many eighths of the share, which shrinks as consumers and sessions start.
    fn eighths(&self, count: usize) -> usize {
        let parts = CONSUMERS.load(Relaxed).max(1) * self.sessions.load(Relaxed);
        (self.budget / parts / 8).max(1) * count
    }

    /// The budget of the whole process.
    pub(crate) fn budget(&self) -> usize {
        self.budget
    }

    /// The bytes for records that wait in the partitions' buffers.
    pub fn prefetched(&self) -> usize {
        self.eighths(4)
    }

    /// The bytes for records that the workers have taken from those buffers.
    pub(crate) fn fetched(&self) -> usize {
        self.eighths(3)
    }

    /// The bytes for records that are read back from the inbox.
    pub(crate) fn stored(&self) -> usize {
        self.eighths(1)
    }

    /// The size of one fetch, which is wasted when a partition is paused.
    /// A broker always returns at least one batch.
    pub fn fetch_bytes(&self) -> usize {
        (self.eighths(1) / 2).clamp(64 << 10, 1 << 20)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.sessions.fetch_sub(1, Relaxed);
    }
}
