//! The inbox: applies each event once, and stores the records that cannot be applied.
//!
//! Invariant: a handler's effects, the event's inbox row and the events that the handler appends
//! commit in one transaction. A held record blocks only its own key: later records of that key are
//! stored behind it.

use super::decisions::Decisions;
use super::groups::GroupStore;
use super::handler::{ApplyError, FailedAttempt};
use super::record::{Received, Record};
use super::replay::{Fate, Replay, ReplayReport, Selected};
use super::retry::HoldOutcome;
use super::topics::TopicStore;
use crate::store::StoreError;
use domain_core::identity::CommandId;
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
    async fn attempt(&self, event: &Arc<Received>) -> Result<Answer, FailedAttempt> {
        Ok(self.apply(std::slice::from_ref(event)).await?[0])
    }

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
    /// so that a restart does not deliver it again. A wrapper MUST forward it.
    async fn dead_lettered(&self, _record: &Record, _failure: &Trouble) -> Result<(), StoreError> {
        Ok(())
    }

    /// The records at or after a partition's checkpoint that are dead-lettered, skipped or stored.
    /// A wrapper MUST forward it.
    async fn decisions(&self, _topic: &str, _partition: i32) -> Result<Decisions, StoreError> {
        Ok(Decisions::default())
    }

    /// Whether each record, in the order given, is a copy of an event that an operator has erased
    /// from the outbox. A store MUST discard such a record instead of storing it, and answer its
    /// event as a duplicate instead of applying it. A wrapper MUST forward this method.
    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        Ok(vec![false; records.len()])
    }

    /// Ownership of consumer groups, if this store can tell itself from its copies.
    /// A wrapper MUST forward it.
    fn groups(&self) -> Option<&dyn GroupStore> {
        None
    }

    /// Topic and offset tracking, if this store supports it. A wrapper MUST forward it.
    fn topics(&self) -> Option<&dyn TopicStore> {
        None
    }

    /// Returns the next requested replay of these topics whose events have not been counted yet.
    async fn uncounted(&self, _topics: &[&str]) -> Result<Option<Replay>, StoreError> {
        Ok(None)
    }

    /// Returns the next running replay of these topics, and an inbox that applies events under its
    /// effect generation.
    async fn replay(
        &self,
        _topics: &[&str],
    ) -> Result<Option<(Replay, Arc<dyn Inbox>)>, StoreError> {
        Ok(None)
    }

    /// What has become of each of a replay's events, in the order given.
    async fn fates(
        &self,
        _replay: &CommandId,
        events: &[Selected],
    ) -> Result<Vec<Fate>, StoreError> {
        Ok(vec![Fate::Undelivered; events.len()])
    }

    /// Saves a replay's count, progress or failure.
    async fn report(&self, _replay: &CommandId, _report: &ReplayReport) -> Result<(), StoreError> {
        Ok(())
    }
}
