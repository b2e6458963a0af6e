//! Delivery by key: receivers outside the database, and durable storage for events in backoff.
//!
//! Invariant: a record in backoff shares its storage and order with held records, so the inbox stores later records of
//! its key behind it.

use super::{ApplyError, Held, Received, Record};
use crate::store::StoreError;
use domain_core::inbox::Trouble;
use domain_core::inbox::schedule::{FailureKind, Retry};
use std::time::Duration;

/// A receiver whose effects are outside the inbox's transaction, such as a webhook.
#[async_trait::async_trait]
pub trait Endpoint: Send + Sync {
    /// Delivers one event within a bounded time.
    ///
    /// # Errors
    /// [`ApplyError::Failed`] if the event was rejected, otherwise [`ApplyError::Later`]. It MAY have been processed.
    async fn send(&self, event: &Received) -> Result<(), FailedAttempt>;
}

/// Why one event was not applied.
#[derive(Debug)]
pub struct FailedAttempt {
    /// The cause, free of payloads.
    pub error: ApplyError,
    /// The receiver's response, if there was one.
    pub response: Option<Response>,
}

/// An unsuccessful response.
#[derive(Clone)]
pub struct Response {
    /// Its HTTP status.
    pub status: u16,
    /// What it means for scheduling.
    pub kind: FailureKind,
    /// The start of its body, without NUL. It may quote the payload, so it MUST NOT be logged.
    pub excerpt: String,
}

/// A stored record that may be attempted now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueRecord {
    /// The record.
    pub record: Record,
    /// Failures that count against it; `None` if it has never failed.
    pub attempts: Option<u32>,
    /// The time since its first failure.
    pub failing_for: Duration,
    /// Whether an operator released it from a hold.
    pub released: bool,
}

/// One consumer's records in backoff. Every call MAY be repeated after an error.
#[async_trait::async_trait]
pub trait RetryStore: Send + Sync {
    /// Stores a record with its failure: until `retry` is due, or without one, held for an operator.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn store_failure(
        &self,
        record: &Record,
        trouble: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<Held, StoreError>;

    /// Returns up to `limit` records, in order per key, of keys whose first record is due and that are not in `except`.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn due(
        &self,
        topic: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError>;

    /// Deletes a stored record that has been dead-lettered.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn discard(&self, record: &Record) -> Result<(), StoreError>;

    /// Gives a new retry schedule to the records that the receiver's failures put on hold during the last `outage`.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn reopen(&self, topic: &str, outage: Duration) -> Result<(), StoreError>;
}

impl<E: Into<ApplyError>> From<E> for FailedAttempt {
    fn from(error: E) -> Self {
        Self {
            error: error.into(),
            response: None,
        }
    }
}

impl std::fmt::Debug for Response {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Response")
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}
