//! The store's port for operator queries about the outbox and held records.
//!
//! Invariant: no call reads a payload or changes anything, and its work is bounded however many
//! events have failed.

use super::failures::{FailingContract, FailingField};
use super::notes::EventNotes;
use super::{AuditCriteria, PageRequest};
use super::{DeliveryStatus, Filter, HeldRecord, Hold, PauseTarget};
use crate::inbox::ports::ReplayStatus;
use crate::store::StoreError;
use domain_core::audit::AuditRow;
use domain_core::authority::Epoch;
use domain_core::bulk::BulkState;
use domain_core::capacity::BacklogSample;
use domain_core::delivery::Disposition;
use domain_core::failure::{Failure, FailureClass};
use domain_core::identity::{CommandId, ContractId, EventId, LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

/// An event's metadata and delivery status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventDetails {
    /// Its position in the outbox.
    pub position: i64,
    /// Its lane: the part of the outbox that goes to one partition.
    pub lane: i32,
    /// Its destination.
    pub destination: LogicalDestinationId,
    /// Its partition; `None` in a store with one lane for all partitions.
    pub partition: Option<i32>,
    /// Its tenant.
    pub tenant: TenantScope,
    /// Its contract and version.
    pub contract: (String, u32),
    /// The contract's sensitivity level.
    pub sensitivity: String,
    /// The aggregate's type and id.
    pub aggregate: String,
    /// Its record key.
    pub key: String,
    /// When it was appended.
    pub created_at: DatabaseInstant,
    /// The database user that appended it; `None` in a store without users.
    pub created_by: Option<String>,
    /// Its delivery status.
    pub delivery: DeliveryStatus,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
    /// The offset, if the broker reported one, even in a late acknowledgement.
    pub offset: Option<i64>,
    /// Events parked behind it, up to [`EventSummary::COUNTED`].
    pub blocks: u64,
}

/// An event's delivery attempts and operator actions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventHistory {
    /// The latest [`EventHistory::MOST`] attempts, oldest first.
    pub attempts: Vec<Attempt>,
    /// The latest [`EventHistory::MOST`] audit rows about it, oldest first.
    pub decisions: Vec<AuditRow>,
    /// The failed event that it is parked behind.
    pub waits_for: Option<EventId>,
    /// The widest pause that covers it.
    pub paused_by: Option<PauseTarget>,
}

impl EventHistory {
    /// The maximum number of attempts, and of audit rows.
    pub const MOST: u32 = 50;

    /// The compensating event, if an operator named one.
    pub fn compensating(&self) -> Option<EventId> {
        let decided = self.decisions.iter().rev().find_map(|row| {
            let outcome: serde_json::Value = serde_json::from_str(&row.entry.details).ok()?;
            Some(outcome["compensatingEventId"].as_str()?.to_owned())
        });
        EventId::parse(decided?).ok()
    }
}

/// A delivery attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// When its batch was opened.
    pub sent_at: DatabaseInstant,
    /// Its result.
    pub end: AttemptEnd,
}

/// The result of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptEnd {
    /// No result is recorded: the batch is in flight, or its worker crashed.
    Unknown,
    /// The broker acknowledged the event.
    Acknowledged {
        /// The offset, if the broker reported one.
        offset: Option<i64>,
        /// Whether that came after the lease, and changed no state.
        late: bool,
    },
    /// The batch ended without an acknowledgement of the event.
    NotAcknowledged {
        /// Why the batch ended.
        failure: Option<Failure>,
        /// Other unacknowledged events of the batch, one of which may have caused the failure.
        others: u64,
    },
}

impl AttemptEnd {
    /// Whether the broker rejected one of several events, without saying which.
    pub fn may_blame_another_event(&self) -> bool {
        matches!(self, Self::NotAcknowledged { failure: Some(failure), others: 1.. }
            if failure.class.is_of_a_record())
    }
}

/// An entry in a list: an event that has failed at some time, or the first event of a paused
/// aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventSummary {
    /// Its id.
    pub event_id: EventId,
    /// Its position in the outbox.
    pub position: i64,
    /// Its destination.
    pub destination: LogicalDestinationId,
    /// Its tenant.
    pub tenant: TenantScope,
    /// Its contract.
    pub contract: ContractId,
    /// The aggregate's type and id.
    pub aggregate: String,
    /// Its ordering key.
    pub key: String,
    /// Its delivery status.
    pub delivery: DeliveryStatus,
    /// When it entered this state.
    pub since: DatabaseInstant,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
    /// Events parked behind it, up to [`EventSummary::COUNTED`].
    pub blocks: u64,
}

impl EventSummary {
    /// The count at which counting parked events stops.
    pub const COUNTED: u32 = 1_000;
}

/// A page of events, ordered by position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The events. A short or empty page is not necessarily the last.
    pub events: Vec<EventSummary>,
    /// The cursor for the next page; `None` on the last.
    pub next: Option<i64>,
}

/// The status of the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxStatus {
    /// The current epoch, which names the system that publishes the outbox.
    pub epoch: Epoch,
    /// The first 1,000 pauses.
    pub pauses: Vec<PauseTarget>,
    /// The unresolved events.
    pub backlog: BacklogSample,
    /// How many of them are `EXHAUSTED`.
    pub exhausted: u64,
    /// How many of them are in `HOLD`.
    pub held: u64,
    /// Aggregates with failed events, up to [`EventSummary::COUNTED`].
    pub aggregates: u64,
}

impl OutboxStatus {
    /// The number of failed events.
    pub fn failed_events(&self) -> u64 {
        self.exhausted + self.held
    }
}

/// The throughput of one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Minute {
    /// Events whose acknowledgement was recorded.
    pub sent: u64,
    /// The latency from append to acknowledgement for a sampled event, if one is still stored.
    pub took: Option<Duration>,
}

impl Minute {
    /// The number of minutes reported.
    pub const REPORTED: usize = 60;
}

/// Failed events, grouped by cause, destination and contract.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    /// Up to 100 groups, largest first.
    pub groups: Vec<Group>,
    /// Whether the scan stopped early, so that groups may be missing or undercounted.
    pub more: bool,
}

/// Failed events with the same cause, destination and contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The failure class; `None` if an operator held them.
    pub class: Option<FailureClass>,
    /// Their destination.
    pub destination: LogicalDestinationId,
    /// Their contract.
    pub contract: ContractId,
    /// How many; counting may stop at a thousand.
    pub count: u64,
    /// Events parked behind the first 100 of them, up to 1,000.
    pub blocks: u64,
    /// When the first failed.
    pub first: DatabaseInstant,
    /// When the last failed.
    pub last: DatabaseInstant,
}

/// The progress of a bulk action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BulkStatus {
    /// Its id.
    pub id: CommandId,
    /// Its state.
    pub state: BulkState,
    /// The disposition.
    pub disposition: Disposition,
    /// The filter.
    pub filter: Filter,
    /// The approver.
    pub approver: Option<String>,
    /// Events that matched.
    pub matched: u64,
    /// Aggregates that they belong to.
    pub aggregates: u64,
    /// Other events that were parked in those aggregates at the time of the preview.
    pub waiting: u64,
    /// Events that were changed.
    pub applied: u64,
    /// Events that had changed since the preview.
    pub conflicted: u64,
    /// Events that were rejected for another reason.
    pub failed: u64,
    /// The first 100 conflicted or failed events that still exist, each with the reason.
    pub refusals: Vec<(EventId, String)>,
}

impl BulkStatus {
    /// The number of bulk actions in a list.
    pub const LISTED: u32 = 100;

    /// Reduces all bulk actions, newest first, to the result of [`OperatorView::bulks`].
    pub fn listed(
        mut bulks: Vec<Self>,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        limit: u32,
    ) -> Vec<Self> {
        fn is_within<T: PartialEq>(own: Option<&[T]>, allowed: Option<&[T]>) -> bool {
            allowed.is_none_or(|allowed| {
                own.is_some_and(|own| own.iter().all(|name| allowed.contains(name)))
            })
        }

        let mut visible: u32 = 0;
        bulks.retain(|bulk| {
            let is_visible = is_within(bulk.filter.destinations.as_deref(), destinations)
                && is_within(bulk.filter.tenants.as_deref(), tenants);
            if !is_visible {
                return false;
            }
            visible += 1;
            let needs_second_operator =
                bulk.state == BulkState::Previewed && bulk.disposition.is_destructive();
            visible <= limit || needs_second_operator
        });
        bulks
    }
}

/// A filter on the audit log. An absent field matches every row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// The subject.
    pub subject: Option<String>,
    /// The operator.
    pub operator: Option<String>,
    /// Whether to read backwards.
    pub newest_first: bool,
}

impl AuditFilter {
    /// The entries about one event, newest first.
    pub fn for_event(id: &EventId) -> Self {
        Self { subject: Some(id.to_string()), operator: None, newest_first: true }
    }
}

/// Read-only queries for operators. Each method MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait OperatorView: Send + Sync {
    /// An event's details, if it exists.
    async fn event_details(&self, event_id: &EventId) -> Result<Option<EventDetails>, StoreError>;

    /// An event's history; empty if it does not exist.
    async fn history(&self, event_id: &EventId) -> Result<EventHistory, StoreError>;

    /// The legal hold and the failures of the event at a position.
    async fn notes(&self, position: i64) -> Result<EventNotes, StoreError>;

    /// The database's name and the address of its server, which are known even while it is
    /// unavailable.
    fn location(&self) -> Option<(String, String)>;

    /// Up to `limit` matching events after a position, oldest first.
    async fn events(&self, filter: &Filter, after: i64, limit: u32) -> Result<Page, StoreError>;

    /// The first event of up to `limit` blocked or paused aggregates, after a position, oldest
    /// first. `None` matches every destination or tenant.
    async fn blocked_aggregates(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        after: i64,
        limit: u32,
    ) -> Result<Page, StoreError>;

    /// The status of the outbox. Counting stops at `enough`.
    async fn outbox(&self, enough: u64) -> Result<OutboxStatus, StoreError>;

    /// The latest cutover: a planned change of the system that publishes the outbox.
    async fn cutover(&self) -> Result<Option<super::Cutover>, StoreError>;

    /// Whether a requeue of the event would be rejected for its age.
    async fn is_past_horizon(&self, event_id: &EventId) -> Result<bool, StoreError>;

    /// Whether published schemas can be edited, so that a requeue of an invalid payload can
    /// succeed.
    async fn has_editable_schemas(&self) -> Result<bool, StoreError>;

    /// The age in seconds of an unresolved suspicion that CDC has missed events.
    async fn cdc_gap_seconds(&self) -> Result<Option<u64>, StoreError>;

    /// Throughput in the minutes up to now, oldest first.
    async fn minutes(&self) -> Result<[Minute; Minute::REPORTED], StoreError>;

    /// Groups of failed events. `None` matches every destination or tenant.
    async fn groups(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Groups, StoreError>;

    /// The contracts of which a large share of events has failed.
    async fn failing_contracts(&self) -> Result<Vec<FailingContract>, StoreError>;

    /// The fields that make a contract's payloads invalid, in up to 1,000 events.
    /// `None` matches every tenant.
    async fn failing_fields(
        &self,
        destination: &LogicalDestinationId,
        contract: &ContractId,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Vec<FailingField>, StoreError>;

    /// Up to `limit` bulk actions whose filters are within these destinations and tenants, newest
    /// first and without their refusals. A store MAY add older ones that wait for a second operator.
    async fn bulks(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        limit: u32,
    ) -> Result<Vec<BulkStatus>, StoreError>;

    /// The latest `limit` replays that reprocess events and have not started.
    async fn unstarted_reprocessing(&self, limit: u32) -> Result<Vec<ReplayStatus>, StoreError>;

    /// A bulk action, if it exists.
    async fn bulk(&self, bulk: &CommandId) -> Result<Option<BulkStatus>, StoreError>;

    /// Up to `limit` held records, oldest first, or only the given one.
    async fn holds(&self, only: Option<&HeldRecord>, limit: u32) -> Result<Vec<Hold>, StoreError>;

    /// Up to `limit` replays, newest first, or only the given one.
    async fn replays(
        &self,
        only: Option<&CommandId>,
        limit: u32,
    ) -> Result<Vec<ReplayStatus>, StoreError>;

    /// Up to `limit` audit rows, starting after row `from` or at one end of the log.
    async fn audit(
        &self,
        filter: &AuditFilter,
        from: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditRow>, StoreError>;

    /// A page of matching audit rows.
    async fn search_audit(
        &self,
        criteria: &AuditCriteria,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, StoreError>;
}
