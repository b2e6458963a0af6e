//! Durable storage for records that wait for a retry, when keys are delivered in parallel.
//!
//! Invariant: a record in backoff shares its storage and order with held records, so the inbox
//! stores later records of its key behind it.

use super::handler::Response;
use super::record::Record;
use crate::store::StoreError;
use domain_core::inbox::Trouble;
use domain_core::inbox::schedule::Retry;
use std::sync::Arc;
use std::time::Duration;

/// The result of storing a failed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldOutcome {
    /// The record is stored, and blocks later records of its key.
    Stored,
    /// The partition has reached the limit of stored records. Nothing changed.
    Full,
}

/// A stored record that may be attempted now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueRecord {
    /// The record.
    pub record: Record,
    /// The failed attempts that count toward its retry limit; `None` if it has never failed.
    pub attempts: Option<u32>,
    /// The time since its first failure.
    pub failing_for: Duration,
    /// Whether an operator released it from a hold.
    pub released: bool,
    /// The timestamp that the record had when it was fetched, unless it is `released`.
    pub record_time: Option<i64>,
}

/// Whether a partition has stored records that will be sent again without an operator: retrying or
/// released ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outstanding {
    /// It has none.
    Nothing,
    /// It has some, and the receiver responded to the last attempt of each.
    Answered,
    /// The last attempt of at least one got no response.
    Unanswered,
}

/// One consumer's records in backoff. Every call MAY be repeated after an error.
#[async_trait::async_trait]
pub trait RetryStore: Send + Sync {
    /// The same consumer's store for a replay's effect generation: the deduplication namespace in
    /// which the replay applies events.
    fn of_generation(&self, generation: i64) -> Arc<dyn RetryStore>;

    /// Stores a record with its failure.
    /// It is due again after `retry`; without a `retry`, it is held for an operator.
    async fn store_failure(
        &self,
        record: &Record,
        failure: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError>;

    /// Stores a record that its handler wants again after `delay`. That is no failure, and is
    /// reported only once the record is postponed beyond `patience` after the first time.
    async fn postpone(
        &self,
        record: &Record,
        delay: Duration,
        patience: Duration,
    ) -> Result<HoldOutcome, StoreError>;

    /// Counts an event that was dead-lettered because its handler gave it up. The circuit breaker
    /// ignores those, so the store reports them if they are widespread.
    async fn count_rejection(&self) -> Result<(), StoreError>;

    /// Returns up to `limit` records, in order per key, for the keys whose first record is due.
    /// Skips the ordering keys in `except`.
    async fn due(
        &self,
        topic: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError>;

    /// Deletes a stored record that has been dead-lettered.
    async fn discard(&self, record: &Record) -> Result<(), StoreError>;

    /// Called when the circuit breaker opens, with how long the receiver has been failing.
    /// Schedules new retries for the records that its failures put on hold during that time,
    /// because they were not at fault. A record that its handler gave up stays held.
    async fn reopen(&self, topic: &str, outage: Duration) -> Result<(), StoreError>;

    /// Whether the partition has records that will be sent again, so that a failing receiver still
    /// affects it.
    async fn outstanding(&self, topic: &str, partition: i32) -> Result<Outstanding, StoreError>;

    /// Whether another record is stored behind this one.
    async fn has_successor(&self, record: &Record) -> Result<bool, StoreError>;
}
