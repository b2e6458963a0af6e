//! Compares topics with the events that should be in them, and resends the missing ones.
//!
//! Invariant: an event counts as published only if a record has its id, key and exact value. Memory
//! use is one batch of records, and progress is saved after each batch.

mod sample;
mod verify;

pub use sample::{Mismatch, Setting, sample_topic};
pub use verify::Verifier;

use crate::history::ports::topic_reader::{
    Offsets, ReadFrom, TopicReadError, TopicReader, TopicRecord,
};
use crate::operator::ports::ActionContext;
use crate::store::StoreError;
use async_trait::async_trait;
use domain_core::hashing::{Sha256Digest, envelope_sha256};
use domain_core::identity::EventId;
use serde::Serialize;

/// The record header with the event id.
const ID_HEADER: &str = "id";

/// A stored set of events that have yet to be found in their topics.
#[async_trait]
pub trait ExpectedEvents: Send + Sync {
    /// The topics and the offsets to read from: where the last comparison ended, or with `rewind`,
    /// before the oldest event of the set.
    async fn topics(&self, rewind: bool) -> Result<Vec<(String, Offsets)>, StoreError>;

    /// Removes the events that match these records from the set, and saves the next offsets.
    async fn mark_found(
        &self,
        topic: &str,
        sightings: &[Sighting],
        next: &Offsets,
    ) -> Result<(), StoreError>;

    /// Moves the oldest events of the set to the relay's queue, in one audited transaction.
    async fn resend_missing(&self, context: &ActionContext) -> Result<Resent, StoreError>;
}

/// A record that carries an event id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    /// The `id` header.
    pub event_id: EventId,
    /// The record key.
    pub key: Option<Vec<u8>>,
    /// The envelope hash of the record value.
    pub value_sha256: Sha256Digest,
}

/// The state of a comparison.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Comparison {
    /// Events that were found.
    pub matched: u64,
    /// Missing events whose id was found with another key, value or topic.
    pub mismatched: u64,
    /// Events that were not found; a store may cap the count.
    pub missing: u64,
}

/// The result of resending.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Resent {
    /// Events queued for the relay.
    pub resent: u64,
    /// Events that could not be queued, because they were deleted from the outbox.
    pub lost: u64,
    /// Whether no missing event remains.
    pub finished: bool,
}

/// Why a comparison or resend stopped. Repeating it continues where it stopped.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A topic could not be read.
    #[error(transparent)]
    Topic(#[from] TopicReadError),
}

/// Looks for the expected events in their topics, and resends those that are missing.
pub(crate) struct Reconcile<'a> {
    /// Reads the topics.
    pub reader: &'a dyn TopicReader,
    /// The events to look for.
    pub expected: &'a dyn ExpectedEvents,
}

/// Where a comparison starts to read a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CompareFrom {
    /// Where the previous comparison stopped.
    LastComparison,
    /// Before the oldest event that has not been found.
    OldestMissing,
}

impl Reconcile<'_> {
    /// Reads each topic to its current end.
    ///
    /// # Errors
    /// The first [`ReconcileError`], after all topics were tried.
    pub(crate) async fn compare(&self, from: CompareFrom) -> Result<(), ReconcileError> {
        let rewind = from == CompareFrom::OldestMissing;
        let mut result = Ok(());
        for (topic, offsets) in self.expected.topics(rewind).await? {
            result = result.and(self.compare_topic(&topic, offsets).await);
        }
        result
    }

    /// Compares from before the oldest missing event, then resends every event that is still
    /// missing.
    ///
    /// # Errors
    /// [`ReconcileError`]. Nothing is resent unless the comparison was complete.
    pub(crate) async fn repair(&self, context: &ActionContext) -> Result<Resent, ReconcileError> {
        self.compare(CompareFrom::OldestMissing).await?;
        let mut total = Resent::default();
        while !total.finished {
            let batch = self.expected.resend_missing(context).await?;
            total.resent += batch.resent;
            total.lost += batch.lost;
            total.finished = batch.finished;
        }
        Ok(total)
    }

    async fn compare_topic(&self, topic: &str, mut next: Offsets) -> Result<(), ReconcileError> {
        let from = ReadFrom::Offsets(next.clone());
        let mut cursor = self.reader.read(topic, from).await?;
        while let Some(records) = cursor.next_batch().await? {
            next.extend(records.iter().map(|record| (record.partition, record.offset + 1)));
            let sightings: Vec<_> = records.into_iter().filter_map(sighting).collect();
            self.expected.mark_found(topic, &sightings, &next).await?;
        }
        Ok(())
    }
}

fn sighting(record: TopicRecord) -> Option<Sighting> {
    Some(Sighting {
        event_id: EventId::parse(record.header(ID_HEADER)?).ok()?,
        value_sha256: envelope_sha256(record.value.as_deref().unwrap_or_default()),
        key: record.key,
    })
}
