//! The inputs and results of the scheduler that delivers a subscription's keys in parallel.

use super::Retry;
use std::time::Duration;

/// One period of ownership of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Assignment(pub(super) u64);

/// A record key within one assignment of its partition.
pub(super) type KeyId = (Assignment, Vec<u8>);

/// Whether an attempt is a record's first. The two classes are queued and limited separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Untried,
    Retry,
}

/// Where a record was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// From the database. The consumer's offset is already past it.
    Stored,
    /// From the broker.
    Fetched,
}

/// A buffered record.
#[derive(Debug)]
pub struct Entry<T> {
    /// Where it was read.
    pub origin: Origin,
    /// Its offset.
    pub offset: i64,
    /// Its size.
    pub bytes: usize,
    /// Failures that count against it; `None` if it has never failed.
    pub attempts: Option<u32>,
    /// The caller's data.
    pub item: T,
}

/// Permission to attempt one record. It must be returned through
/// [`finish`](super::Scheduler::finish) or [`defer`](super::Scheduler::defer).
#[derive(Debug)]
pub struct Task<T> {
    /// The record.
    pub entry: Entry<T>,
    pub(super) key: KeyId,
    /// Whether it is a trial request while the circuit breaker is open.
    pub(super) probe: bool,
    pub(super) started: Duration,
    /// How often the circuit had closed again when it started.
    pub(super) recoveries: u64,
}

/// The decision about a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// `None` if the event is to be held for an operator, or dead-lettered.
    pub retry: Option<Retry>,
    /// Set if the circuit has just opened: the receiver has been failing for this long.
    pub outage: Option<Duration>,
}

/// How a task ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The record was applied, a duplicate, or dead-lettered.
    Done,
    /// The record is in the database, and its key waits for it.
    Stored,
    /// The record had to be stored and there was no room.
    Full {
        /// Whether it had been sent to the receiver.
        attempted: bool,
    },
}

/// Why a partition makes no progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// The receiver asked for a pause.
    Throttled,
    /// The circuit is open.
    CircuitOpen,
    /// The partition's storage limit is reached.
    StorageFull,
}
