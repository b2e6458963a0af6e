//! The store's port for reconciliation, which checks that each committed event reached its topic
//! and subscriptions. An account holds the counts for one destination or subscription.
//!
//! Invariant: a discrepancy stays open until its event arrives, is resolved or erased, or an
//! operator acknowledges it.

pub use crate::health::accounts::{Account, NotChecked, Stall};

use crate::store::StoreError;
use async_trait::async_trait;
use domain_core::identity::LogicalDestinationId;
use domain_core::instant::DatabaseInstant;
use domain_core::topic::TopicIdentity;
use domain_core::verification::Cleanup;
use std::time::Instant;

/// Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait]
pub trait ReconciliationStore: Send + Sync {
    /// Checks up to `events` new events of each account of a destination.
    /// Several processes MAY call it at once.
    async fn advance(
        &self,
        destination: &str,
        topic: &WatchedTopic<'_>,
        events: u32,
    ) -> Result<Step, StoreError>;

    /// The accounts of all destinations and subscriptions.
    async fn accounts(&self) -> Result<Vec<Account>, StoreError>;

    /// A page of discrepancies: unexplained records first, then missing events, oldest first.
    async fn discrepancies(
        &self,
        filter: &DiscrepancyFilter,
        limit: u32,
    ) -> Result<Vec<Discrepancy>, StoreError>;
}

/// A destination's topic as a relay sees it.
#[derive(Debug, Clone)]
pub struct WatchedTopic<'a> {
    /// Its name.
    pub name: &'a str,
    /// Compaction can drop unread records, so an event that a subscription passed is undecidable
    /// instead of missing.
    pub compacted: bool,
    /// Other outboxes publish to it under the same destination name, so a record without an event
    /// is normal.
    pub shared: bool,
    /// Its offsets, if they were read for this step.
    pub bounds: Option<LogBounds>,
}

/// Both ends of each partition's log, in partition order.
#[derive(Debug, Clone)]
pub struct LogBounds {
    /// When the first request for them was sent.
    pub read_at: Instant,
    /// Identifies the topic that the offsets belong to. A recreated topic has another identity.
    pub identity: TopicIdentity,
    /// The first retained offsets, or 0 if the brokers do not report the topic's retention.
    pub starts: Vec<i64>,
    /// The offsets after the last records, committed or not.
    pub ends: Vec<i64>,
    /// The settings under which records are deleted now.
    pub cleanup: Cleanup,
    /// A number that changes with the configured size limits, if there are any, whether or not they
    /// are reached.
    pub size_limit: Option<i64>,
}

/// The result of [`ReconciliationStore::advance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Nothing more can be checked now.
    CaughtUp,
    /// Another step is due at once.
    Behind,
}

/// Selects discrepancies. An absent member matches all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiscrepancyFilter {
    /// The destinations.
    pub destinations: Option<Vec<LogicalDestinationId>>,
    /// The subscription.
    pub subscription: Option<String>,
    /// One of [`Discrepancy::KINDS`].
    pub kind: Option<String>,
    /// The event id.
    pub event: Option<String>,
    /// Selects acknowledged discrepancies instead of open ones.
    pub acknowledged: bool,
    /// The [`Discrepancy::cursor`] after which the page starts.
    pub after: Option<String>,
}

/// A missing event, or a record without an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discrepancy {
    /// Its place in the list.
    pub cursor: String,
    /// One of [`Self::KINDS`].
    pub kind: String,
    /// The event's id.
    pub event_id: String,
    /// The event's destination.
    pub destination: String,
    /// The subscription that lacks the event.
    pub subscription: Option<String>,
    /// The topic of the record, if there is or was one.
    pub topic: Option<String>,
    /// Its partition.
    pub partition: Option<i32>,
    /// Its offset.
    pub offset: Option<i64>,
    /// When the discrepancy was found.
    pub found_at: DatabaseInstant,
    /// When a repair last resent the event.
    pub resent_at: Option<DatabaseInstant>,
}

impl Discrepancy {
    /// The kinds of discrepancy.
    pub const KINDS: [&str; 4] = ["NOT_PUBLISHED", "NOT_IN_TOPIC", "NOT_CONSUMED", "UNEXPLAINED"];
}
