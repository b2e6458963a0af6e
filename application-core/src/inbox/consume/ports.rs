//! The ports that consuming needs besides the inbox: a record source, a decoder, a dead-letter
//! topic and an observer.

use crate::BrokerError;
use crate::inbox::ports::{Received, Record, Response};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::sync::Arc;
use std::time::Duration;

/// The result of decoding a record.
#[derive(Debug)]
pub enum Reading {
    /// An event to apply.
    Event(Arc<Received>),
    /// An event of a contract that the consumer has not subscribed to.
    NotSubscribed(Record),
    /// A record that is malformed or fails validation, with the reason.
    Unreadable(Record, Trouble),
}

/// Decodes and validates a record.
pub type Reader = dyn Fn(Record) -> Reading + Send + Sync;

/// The dead-letter topic, for subscriptions that do not need order across a failed record.
#[async_trait::async_trait]
pub trait DeadLetters: Send + Sync {
    /// The topic's name.
    fn topic(&self) -> &str;

    /// Sends a record with its failure, and returns once the broker has acknowledged it.
    /// `failing_for` is the time since its first failure.
    ///
    /// # Errors
    /// The record was not acknowledged. A retry may duplicate it, under the same dead-letter id.
    async fn send(
        &self,
        record: &Record,
        failure: &Trouble,
        failing_for: Duration,
    ) -> Result<(), BrokerError>;

    /// Notes that a batch stopped at this record, so that [`send`](Self::send) can report its first
    /// failure.
    fn failing(&self, record: &Record);
}

/// The source of one partition's records.
pub trait Source: Send + Sync {
    /// Reports that every record before this offset is finished, so the offset may be committed.
    fn passed(&self, next: i64);

    /// Returns further records that are ready, without waiting.
    fn more(&self) -> Vec<Record> {
        Vec::new()
    }

    /// Prepares a stored record for reading. Returns `false` if it has to stay stored for now.
    fn admit(&self, _record: &mut Record) -> bool {
        true
    }

    /// Whether a fetched record was dead-lettered, skipped or stored before this assignment.
    fn is_decided(&self, _record: &Record) -> bool {
        false
    }

    /// Whether to start no further batch.
    /// The records that are left are fetched again by the partition's next owner.
    fn is_stopping(&self) -> bool {
        false
    }
}

/// A closure is a source that receives offsets and has no further records.
impl<F: Fn(i64) + Send + Sync> Source for F {
    fn passed(&self, next: i64) {
        self(next);
    }
}

/// An occurrence in a partition, for logs, readiness and metrics. An `i32` is the partition.
#[derive(Debug, Clone, Copy)]
pub enum Observation<'o> {
    /// A batch was committed, with one result per event.
    Applied(i32, &'o [Answer]),
    /// All fetched records are finished, including the filtered ones.
    Passed(i32),
    /// The partition is stalled for this reason.
    Waits(i32, &'o str),
    /// A handler failed and will be retried.
    Retried(i32, &'o Trouble),
    /// A record went to the dead-letter topic.
    DeadLettered(&'o Record, &'o Trouble),
    /// A record is held and blocks its key.
    Held(&'o Record, &'o Trouble),
}

/// Receives observations.
pub trait Observer: Send + Sync {
    /// MUST return quickly.
    fn observe(&self, observation: Observation<'_>);

    /// The consumer group has given this member a new assignment.
    fn rebalanced(&self) {}

    /// An attempt to deliver a record has failed, whether it is then retried, held or
    /// dead-lettered. The response is that of an external receiver.
    #[doc(hidden)]
    fn attempt_failed(&self, _response: Option<&Response>) {}

    /// The number of attempts in flight has changed by so many.
    #[doc(hidden)]
    fn requests_opened(&self, _change: i32) {}

    /// A worker's handler or a webhook's request has ended after so long.
    #[doc(hidden)]
    fn handler_ran(&self, _time: Duration) {}

    /// Reports [`Observation::Retried`] together with its record.
    #[doc(hidden)]
    fn retried(&self, record: &Record, failure: &Trouble) {
        self.observe(Observation::Retried(record.partition, failure));
    }
}

/// Forwards to both observers.
impl<A: Observer + ?Sized, B: Observer + ?Sized> Observer for (Arc<A>, Arc<B>) {
    fn observe(&self, observation: Observation<'_>) {
        self.0.observe(observation);
        self.1.observe(observation);
    }

    fn rebalanced(&self) {
        self.0.rebalanced();
        self.1.rebalanced();
    }

    fn attempt_failed(&self, response: Option<&Response>) {
        self.0.attempt_failed(response);
        self.1.attempt_failed(response);
    }

    fn requests_opened(&self, change: i32) {
        self.0.requests_opened(change);
        self.1.requests_opened(change);
    }

    fn handler_ran(&self, time: Duration) {
        self.0.handler_ran(time);
        self.1.handler_ran(time);
    }

    fn retried(&self, record: &Record, failure: &Trouble) {
        self.0.retried(record, failure);
        self.1.retried(record, failure);
    }
}

impl Reading {
    pub(super) fn record(&self) -> &Record {
        match self {
            Self::Event(event) => &event.record,
            Self::NotSubscribed(record) | Self::Unreadable(record, _) => record,
        }
    }
}

pub(super) fn unsubscribed() -> Trouble {
    Trouble::new(
        TroubleClass::UnknownContract,
        "the consumer no longer subscribes to this record's contract; subscribe again or skip the record",
    )
}

/// An error and its causes on one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", crate::error_chain(cause)),
        None => error.to_string(),
    }
}
