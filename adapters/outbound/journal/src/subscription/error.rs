//! Errors of subscribing and of waiting for a subscription.

use journal_core::ReplayBeyondHead;
use std::io;

use crate::error::OpenError;

/// A consumer was not subscribed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The same `Arc` was subscribed before; a degraded subscription counts too.
    #[error("the consumer is already subscribed to this journal")]
    Duplicate,
    /// The replay would start after the next record.
    #[error("the replay's start is beyond the end of the journal")]
    Range(#[source] ReplayBeyondHead),
    /// The journal was closed.
    #[error("the journal is closed")]
    Closed,
    /// The file could not be opened for the subscription's reader.
    #[error("cannot open the journal for the subscription")]
    Reader(#[source] OpenError),
    /// The subscription's thread could not be started.
    #[error("cannot start the subscription's thread")]
    Thread(#[source] io::Error),
}

/// A subscription did not reach a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BarrierError {
    /// The subscription is degraded and will not advance.
    #[error(
        "the subscription is degraded: it stopped on an error after record {processed_through}"
    )]
    Degraded {
        /// The last record that it processed.
        processed_through: u64,
    },
    /// A write or sync failed, and the journal ends before the record.
    #[error("the journal stopped after {head} records because a write or sync failed")]
    Latched {
        /// The number of records in the journal.
        head: u64,
    },
    /// The journal was closed before the subscription reached the record.
    #[error(
        "the journal was closed when the subscription had processed records through {processed_through}"
    )]
    Closed {
        /// The subscription's cursor at that time. A running callback may still advance it by one.
        processed_through: u64,
    },
    /// The subscription's own callback would wait for itself.
    #[error("a callback cannot wait for its own subscription, because that would deadlock")]
    OwnCallback,
}
