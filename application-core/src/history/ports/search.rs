//! Ports for searching events in all states, following new events, and searching the audit log.
//!
//! Invariant: no call reads a payload.

use crate::inbox::ports::DeadLetterNote;
use crate::operator::ports::HeldRecord;
use crate::operator::ports::PageRequest;
use crate::store::StoreError;
use domain_core::consumption::Consumption;
use domain_core::delivery::State;
use domain_core::failure::Failure;
use domain_core::identity::{ContractId, EventId, LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;
use domain_core::tail::TailCursor;
use std::collections::BTreeMap;

/// Searches stored events. Each method MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait EventSearch: Send + Sync {
    /// A page of matching events. One that a bulk compensation has replaced directly precedes its
    /// replacement, and does not count towards the limit.
    /// The store MUST bound the call's duration, and MAY return a short page for that.
    async fn search(&self, filter: &EventQuery, page: PageRequest)
    -> Result<FoundPage, StoreError>;

    /// The outcomes of the events at these positions in the consumers that use this store: one
    /// entry per event and consumer.
    async fn outcomes(&self, positions: &[i64]) -> Result<Vec<ConsumerOutcome>, StoreError>;

    /// How the event at this position relates to a compensation.
    async fn compensations(&self, position: i64) -> Result<Compensations, StoreError>;

    /// The aggregates whose ordering keys are or were paused, by key. It MUST omit one that has no
    /// stored event, and MAY omit one whose older events are deleted.
    async fn paused_aggregates(
        &self,
        keys: &[&str],
    ) -> Result<BTreeMap<String, PausedAggregate>, StoreError>;

    /// Up to 1,000 paused ordering keys that the list of blocked aggregates omits, because no event
    /// waits to represent them.
    async fn idle_pauses(&self) -> Result<Vec<String>, StoreError>;

    /// The event that this outbox published at a record's offset. It MAY search only recent batches.
    async fn event_at(&self, record: &HeldRecord) -> Result<Option<EventId>, StoreError>;

    /// The erasures that removed events with the query's aggregate or event id, oldest first. Only
    /// the query's ids, destinations and tenants apply.
    async fn erasures(&self, filter: &EventQuery) -> Result<Vec<ErasedEvents>, StoreError>;

    /// The matching events that have committed since `cursor`.
    /// Without a cursor, the latest `last` of them.
    async fn tail(
        &self,
        filter: &EventQuery,
        cursor: Option<&TailCursor>,
        last: u32,
    ) -> Result<TailBatch, StoreError>;
}

/// A filter on stored events. An absent field matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventQuery {
    /// The aggregate's id, whatever its type. Any text is allowed.
    pub aggregate: Option<String>,
    /// Whether an event also matches if `aggregate` is its event id.
    pub or_event_id: bool,
    /// The contract.
    pub contract: Option<ContractId>,
    /// One of these destinations.
    pub destinations: Option<Vec<LogicalDestinationId>>,
    /// One of these tenants.
    pub tenants: Option<Vec<TenantScope>>,
    /// The state.
    pub state: Option<State>,
    /// Appended at or after this time.
    pub since: Option<DatabaseInstant>,
    /// Appended before this time.
    pub until: Option<DatabaseInstant>,
}

/// A page of search results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundPage {
    /// The events. A short or empty page is not necessarily the last.
    pub events: Vec<FoundEvent>,
    /// The cursor for the next page; `None` on the last.
    pub next: Option<i64>,
}

/// Newly committed events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TailBatch {
    /// The events, ordered by position.
    pub events: Vec<FoundEvent>,
    /// The cursor for the next call.
    pub cursor: TailCursor,
    /// Whether more events can be read at once.
    pub more: bool,
}

/// An event in any state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundEvent {
    /// Its id.
    pub event_id: EventId,
    /// Its position in the outbox.
    pub position: i64,
    /// When it was appended.
    pub appended_at: DatabaseInstant,
    /// Its state.
    pub state: State,
    /// Whether it is pending behind a failed event, a pause or a republish of its aggregate.
    pub parked: bool,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
    /// Its contract.
    pub contract: String,
    /// Its destination. This and the following fields are empty or zero if its envelope is corrupt.
    pub destination: String,
    /// Its tenant.
    pub tenant: String,
    /// The aggregate's type.
    pub aggregate_type: String,
    /// The aggregate's id.
    pub aggregate_id: String,
    /// The aggregate's version.
    pub sequence: u64,
    /// The event that it replaces, and the one that replaces it.
    pub compensations: Compensations,
}

/// The aggregate behind the ordering key of a pause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PausedAggregate {
    /// Its type, a space and its id.
    pub name: String,
    /// Its tenant.
    pub tenant: TenantScope,
    /// Its destination.
    pub destination: LogicalDestinationId,
}

/// An event's neighbours in a chain of compensations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compensations {
    /// The failed event that this one replaces.
    pub replaces: Option<Compensation>,
    /// The event that replaces this one.
    pub replaced_by: Option<Compensation>,
}

/// An operator's replacement of one event by another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compensation {
    /// The other event.
    pub event_id: String,
    /// The operator.
    pub operator: String,
    /// When it was replaced.
    pub at: DatabaseInstant,
    /// The bulk action that appended the replacement. `None` if the application did.
    pub bulk: Option<String>,
}

/// The matching events that one erasure removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasedEvents {
    /// The erasure's id.
    pub erasure_id: String,
    /// When the last of them was erased.
    pub erased_at: DatabaseInstant,
    /// Their number.
    pub events: u64,
}

/// An event's state at one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerOutcome {
    /// The event's position.
    pub position: i64,
    /// The consumer's name.
    pub consumer: String,
    /// The effect generation; 0 for live delivery.
    pub effect_generation: i64,
    /// The state.
    pub state: Consumption,
    /// When the record was applied, stored, dead-lettered or skipped.
    pub at: Option<DatabaseInstant>,
    /// The latest failure, if the record is retrying, held or dead-lettered; or why no outcome is
    /// recorded.
    pub reason: Option<String>,
    /// The stored record, if there is one.
    pub record: Option<HeldRecord>,
    /// Failed attempts of the stored record.
    pub attempts: u32,
    /// The time of the next attempt.
    pub retry_at: Option<DatabaseInstant>,
    /// The failures that came before this state.
    pub past: PastFailures,
}

/// An event's failures at one consumer, apart from those of a record that is still stored. Stores
/// return it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct PastFailures {
    /// The failed attempts without their excerpts, oldest first, in the form of a stored record's.
    pub attempts: Vec<serde_json::Value>,
    /// The latest dead letter, even if a replay has applied the event since.
    pub dead_letter: Option<DeadLetterNote>,
}
