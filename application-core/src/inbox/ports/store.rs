//! The inbox: applies each event once, and stores the records that cannot be applied.
//!
//! Invariant: a handler's effects, the event's inbox row and the events that the handler appends
//! commit in one transaction. A held record blocks only its own key: later records of that key are
//! stored behind it.

use super::dead_letter::DeadLetter;
use super::decisions::Decisions;
use super::handler::{ApplyError, AttemptInfo, FailedAttempt};
use super::record::{Received, Record};
use super::retry::HoldOutcome;
use crate::store::StoreError;
use domain_core::inbox::{Answer, Trouble};
use std::sync::Arc;
use std::time::Duration;

/// One consumer's inbox. Every method is idempotent, so a caller MAY repeat it after an error.
#[async_trait::async_trait]
pub trait Inbox: Send + Sync {
    /// Applies a non-empty prefix of `events`, in order and in one transaction, and returns one
    /// result per event of that prefix. An event whose key has a stored record is stored behind
    /// that record instead.
    ///
    /// # Errors
    /// [`ApplyError`]; nothing was applied, unless the commit's outcome is unknown.
    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError>;

    /// Applies one event. Unlike [`apply`](Self::apply), a failure carries the response of an
    /// external receiver.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    async fn attempt(
        &self,
        event: &Arc<Received>,
        info: AttemptInfo,
    ) -> Result<Answer, FailedAttempt>;

    /// Says whether further records wait for the attempts in flight. While none does, an inbox that
    /// polls for the outcomes of attempts MAY do so less often.
    fn set_backlog(&self, _has_backlog: bool) {}

    /// Stores a failed record and blocks its key until an operator retries or skips it. If the
    /// record is already stored, its failure is replaced.
    async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError>;

    /// Returns a batch of a partition's stored records that no hold blocks any more, in order per
    /// key.
    async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError>;

    /// Deletes up to `limit` inbox rows that are older than `older_than`, and returns their number.
    /// From then on a record from before that time fails as `FORGOTTEN`, because the inbox cannot
    /// tell whether it is a duplicate.
    async fn forget(&self, older_than: Duration, limit: u32) -> Result<u64, StoreError>;

    /// Records that the dead-letter topic has acknowledged a record, for the event's timeline and
    /// so that a restart does not deliver it again.
    async fn dead_lettered(&self, record: &Record, letter: &DeadLetter) -> Result<(), StoreError>;

    /// The records at or after a partition's checkpoint that are dead-lettered, skipped or stored.
    async fn decisions(&self, topic: &str, partition: i32) -> Result<Decisions, StoreError>;

    /// Whether each record, in the order given, is a copy of an event that an operator has erased
    /// from the outbox. A store MUST discard such a record instead of storing it, and answer its
    /// event as a duplicate instead of applying it.
    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError>;
}
