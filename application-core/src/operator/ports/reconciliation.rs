//! The storage of continuous reconciliation, which accounts for every event from its commit to its subscriptions.
//!
//! Invariant: a discrepancy stays open until its event arrives, is resolved or erased, or an operator acknowledges it.

pub use crate::health::accounts::{Account, NotChecked, Stall};

use crate::store::StoreError;
use async_trait::async_trait;
use domain_core::identity::LogicalDestinationId;
use domain_core::instant::DatabaseInstant;

/// Each method is one transaction and MAY fail with any [`StoreError`].
#[async_trait]
pub trait ReconciliationStore: Send + Sync {
    /// Checks a bounded number of a destination's events. Several processes MAY call it at once. A `compacted` topic
    /// can drop unread records, so an event that a subscription passed is then undecidable instead of missing.
    /// `end_offsets`, by partition, MUST have been read after the previous call returned, and MAY be empty.
    async fn advance(
        &self,
        destination: &str,
        compacted: bool,
        end_offsets: &[i64],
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
    pub const KINDS: [&str; 4] = [
        "NOT_PUBLISHED",
        "NOT_IN_TOPIC",
        "NOT_CONSUMED",
        "UNEXPLAINED",
    ];
}
