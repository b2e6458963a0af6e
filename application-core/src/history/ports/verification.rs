//! Storage for verifications, which compare a topic with the events recorded as delivered to it.
//!
//! A run fills an *expected set* with the delivered events, removes those that it finds in the
//! topic, and classifies the rest. An event is named by its *position*, its number in the outbox.
//! An event is *undecidable* if the evidence allows no verdict on it.
//!
//! Invariant: each method is one transaction of bounded size.
//! The set of expected events lives in the store.

pub use super::reports::{
    Verification, VerificationItem, VerificationReports, VerificationRequest,
};

use crate::relay::ports::OutboxEvent;
use crate::store::StoreError;
use crate::wire::EventFormat;
use async_trait::async_trait;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, EventId};
use domain_core::instant::DatabaseInstant;
use domain_core::verification::{Absence, CleanupRule, TopicFacts, UnmatchedEvent};

/// The worker's side. It reads payloads, so it needs the relay's privileges.
#[async_trait]
pub trait VerificationQueue: Send + Sync {
    /// Leases one verification, or the oldest, unless it is finished or leased.
    /// Every run starts from the beginning.
    async fn claim(
        &self,
        id: Option<&CommandId>,
    ) -> Result<Option<ClaimedVerification>, StoreError>;
}

/// One attempt at a verification.
/// Each method renews the lease, and MUST fail if another run has taken over.
#[async_trait]
pub trait VerificationRun: Send + Sync {
    /// The next delivered events in position order, or `None` after the last. A page may be empty.
    async fn next_delivered(&mut self) -> Result<Option<Vec<DeliveredEvent>>, StoreError>;

    /// Adds events to the expected set.
    async fn expect(&mut self, events: &[(i64, RecordDigest)]) -> Result<(), StoreError>;

    /// Looks up the latest acknowledgement of every expected event. It may take many transactions.
    async fn locate(&mut self) -> Result<(), StoreError>;

    /// Removes one expected event per identical record. Notes the ids of the other records and, if
    /// the topic is `compacted`, the expected events that any of the records supersede.
    async fn observe(
        &mut self,
        records: &[ObservedRecord],
        compacted: bool,
    ) -> Result<(), StoreError>;

    /// The store's time and the next events left in the expected set. Empty after the last.
    async fn next_unmatched(
        &mut self,
    ) -> Result<(DatabaseInstant, Vec<UnmatchedEvent>), StoreError>;

    /// Counts the absent events by position, and adds the problems to the report.
    async fn record(&mut self, absences: &[(i64, Absence)]) -> Result<(), StoreError>;

    /// Marks these events as undecidable if no observed record had their key.
    /// [`Self::record`] then ignores them.
    async fn record_unknown(&mut self, positions: &[i64]) -> Result<(), StoreError>;

    /// Saves the topic's current retention and start offsets, and returns every rule that the
    /// destination's topics have had. `filled` lists the partitions that are known to have records.
    async fn cleanup_rules(
        &mut self,
        facts: Option<&TopicFacts>,
        filled: &[i32],
    ) -> Result<Vec<CleanupRule>, StoreError>;

    /// For a verification of recent events: the time, in Unix milliseconds, from which their
    /// records are expected.
    fn recent_from(&self) -> Option<i64>;

    /// Whether any event is left in the expected set.
    async fn has_unmatched(&mut self) -> Result<bool, StoreError>;

    /// Reports those of the records that name the verified destination and have no event, unless
    /// the event was erased or may have expired. It also reports a record whose id belongs to a
    /// scheduled event with other content. A record's fingerprint is its envelope's hash in
    /// hexadecimal, or else its sequence and time, separated by a space.
    async fn record_unexplained(
        &mut self,
        records: &[OutboxRecord],
        fingerprints: &[Option<String>],
    ) -> Result<(), StoreError>;

    /// Ends the run and discards its expected set.
    async fn end(&mut self, end: RunEnd<'_>) -> Result<(), StoreError>;
}

/// A leased verification.
pub struct ClaimedVerification {
    /// The topic to read.
    pub topic: String,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// Its storage.
    pub run: Box<dyn VerificationRun>,
}

/// An event that is recorded as delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveredEvent {
    /// The event. Its envelope is loaded only if it has a `format`.
    pub event: OutboxEvent,
    /// Its wire format, unless it is a plain envelope with the hashed key.
    pub format: Option<EventFormat>,
}

/// The hashes by which an event and a record are compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordDigest {
    /// The hash of the key, value and headers.
    pub content: Sha256Digest,
    /// The hash of the key, unless it is null.
    pub key: Option<Sha256Digest>,
    /// Whether the value is null.
    pub tombstone: bool,
    /// The record timestamp in Unix milliseconds. An event has one only if its payload sets it.
    pub timestamp: Option<i64>,
}

/// A record of the topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedRecord {
    /// Its hashes.
    pub digest: RecordDigest,
    /// The event id that it carries.
    pub event_id: Option<EventId>,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
}

/// A record that an outbox published, as its event id and destination show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxRecord {
    /// The destination that it names.
    pub destination: String,
    /// The event id that it carries.
    pub event_id: EventId,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its timestamp in Unix milliseconds.
    pub timestamp: Option<i64>,
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunEnd<'a> {
    /// The report is complete.
    Done {
        /// Whether the topic existed.
        topic_exists: bool,
    },
    /// It failed for this reason, and may be claimed again after a pause.
    Retry(&'a str),
    /// It failed permanently for this reason.
    Failed(&'a str),
}
