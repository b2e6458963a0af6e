//! The statements that a store runs for an operator action.
//! [`crate::operator::execute`] decides which to run.
//!
//! Invariant: all calls belong to one transaction, which the store begins and ends. Each method
//! takes the locks that it needs, in the store's lock order, and holds them until the transaction
//! ends.

use super::PreviewCounts;
use super::{
    ActionContext, DeliveryStatus, DispositionRequest, EventDetails, PauseTarget, Refusal,
    ResumeRequest, Selection,
};
use crate::inbox::ports::ReplayRequest;
use crate::operator::RepublishApproval;
use crate::operator::actions::Rejection;
use crate::store::StoreError;
use async_trait::async_trait;
use domain_core::audit::AuditEntry;
use domain_core::authority::{Authority, Epoch};
use domain_core::bulk::{BulkState, BulkStep, Pace};
use domain_core::command::{Command, Receipt};
use domain_core::delivery::Disposition;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{CommandId, EventId, LogicalDestinationId};
use domain_core::instant::DatabaseInstant;
use serde_json::Value;

/// An action's outcome, or why it was rejected.
/// `None` means that the outcome is the action's own arguments.
pub type Applied = Result<Option<Value>, Refusal>;

/// Stored data is damaged, or was written by a later release. Retrying does not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidData(pub String);

impl From<InvalidData> for StoreError {
    fn from(InvalidData(what): InvalidData) -> Self {
        let unready = false;
        Self::Refused { what, unready }
    }
}

/// Idempotency records and the audit log.
#[async_trait]
pub trait CommandTransaction: Send {
    /// The store's own error, so that it can tell which transactions to retry.
    type Error: From<InvalidData> + Send;

    /// Records a command unless its id is in use.
    /// MUST wait for a concurrent transaction with the same id.
    async fn admit(&mut self, command: &Command) -> Result<Receipt, Self::Error>;

    /// The outcome of a finished command, as a JSON object.
    async fn saved_outcome(&mut self, id: &CommandId) -> Result<Option<String>, Self::Error>;

    /// Saves the outcome of the command that this transaction admitted.
    async fn complete(&mut self, command: &Command, outcome: &str) -> Result<(), Self::Error>;

    /// Appends an entry to the audit log.
    async fn audit(&mut self, entry: AuditEntry) -> Result<(), Self::Error>;

    /// Whether published schemas can be edited, so that a requeue of an invalid payload can
    /// succeed.
    async fn has_editable_schemas(&mut self) -> Result<bool, Self::Error>;
}

/// Changes to a destination or the whole outbox.
/// Each MUST invalidate the events that relays have fetched before it.
#[async_trait]
pub trait ControlTransaction: CommandTransaction {
    /// The current epoch.
    async fn epoch(&mut self) -> Result<Epoch, Self::Error>;

    /// Whether a destination has been published.
    async fn is_published(&mut self, name: &LogicalDestinationId) -> Result<bool, Self::Error>;

    /// Pauses or resumes delivery, and returns whether that changed anything.
    async fn set_paused(&mut self, pause: &PauseTarget, paused: bool) -> Result<bool, Self::Error>;

    /// The position of an event of a paused aggregate, if the store has noted one.
    async fn event_of_pause(&mut self, _key: &PartitionKey) -> Result<Option<i64>, Self::Error> {
        Ok(None)
    }

    /// Freezes or unfreezes appends, and returns whether that changed anything.
    async fn set_frozen(&mut self, frozen: bool) -> Result<bool, Self::Error>;

    /// Starts the next epoch if `expected` is current, appends are frozen and no event is pending
    /// or parked. Returns whether it did.
    async fn switch_epoch(&mut self, expected: i64, to: Authority) -> Result<bool, Self::Error>;

    /// Moves pending events to the destination's current lanes.
    async fn rebind(&mut self, destination: &LogicalDestinationId) -> Result<Applied, Self::Error>;
}

/// Changes to one event.
#[async_trait]
pub trait EventTransaction: CommandTransaction {
    /// Reads an event. From here on, no relay may open or settle a batch that contains it.
    async fn lock_event(&mut self, id: &EventId) -> Result<Option<StoredEvent>, Self::Error>;

    /// Whether event `id` can compensate `cause`: it exists, has `cause` as its causation id and
    /// the same tenant, and has not failed or been abandoned.
    async fn is_caused_by(
        &mut self,
        id: Option<&EventId>,
        cause: &EventId,
    ) -> Result<bool, Self::Error>;

    /// Whether the relay will accept an event's payload. It is called after the action's audit
    /// entry. A store that cannot validate payloads answers `true`.
    async fn has_valid_payload(&mut self, id: &EventId) -> Result<bool, Self::Error>;

    /// The hash of the event's schema, or `None` if the store does not have its contract.
    async fn schema_hash(&mut self, event: &StoredEvent) -> Result<Option<String>, Self::Error>;

    /// Writes an event's new status, and releases the events parked behind it if it no longer
    /// blocks them.
    async fn set_status(
        &mut self,
        event: &StoredEvent,
        status: DeliveryStatus,
    ) -> Result<(), Self::Error>;

    /// Like [`set_status`](Self::set_status), for a requeued event that another authority was to
    /// publish.
    async fn resend(
        &mut self,
        event: &StoredEvent,
        status: DeliveryStatus,
    ) -> Result<(), Self::Error>;

    /// Places or removes a legal hold.
    /// Returns whether that changed anything, or `None` if there is no such event.
    async fn set_legal_hold(
        &mut self,
        id: &EventId,
        held: bool,
    ) -> Result<Option<bool>, Self::Error>;
}

/// Changes for consumers.
#[async_trait]
pub trait InboxTransaction: CommandTransaction {
    /// Retries or skips a held record, if [`ResumeRequest::judge`] allows it.
    async fn resume(
        &mut self,
        request: &ResumeRequest,
        approved: bool,
    ) -> Result<Applied, Self::Error>;

    /// Creates a replay.
    async fn request_replay(
        &mut self,
        id: &CommandId,
        request: &ReplayRequest,
        context: &ActionContext,
    ) -> Result<Applied, Self::Error>;

    /// Approves, starts or cancels a replay.
    async fn step_replay(
        &mut self,
        id: &CommandId,
        step: BulkStep,
        context: &ActionContext,
    ) -> Result<Applied, Self::Error>;
}

/// Bulk actions.
#[async_trait]
pub trait BulkTransaction: CommandTransaction {
    /// Stores the matching events. Returns the counts for [`Selection::outcome`], or `None` if a
    /// concurrent transaction has used the id.
    async fn create_bulk(
        &mut self,
        id: &CommandId,
        selection: &Selection,
    ) -> Result<Option<PreviewCounts>, Self::Error>;

    /// Locks and reads a bulk action.
    async fn lock_bulk(&mut self, id: &CommandId) -> Result<Option<StoredBulk>, Self::Error>;

    /// The approval rule of a locked bulk action that is a republish.
    async fn republish_approval(
        &mut self,
        id: &CommandId,
    ) -> Result<Option<RepublishApproval>, Self::Error>;

    /// Whether the saved identities of two operators may belong to one person.
    async fn may_share_identity(&mut self, one: &str, other: &str) -> Result<bool, Self::Error>;

    /// Writes the state after a step, and the operator who approved or started the bulk action.
    async fn save_step(
        &mut self,
        id: &CommandId,
        step: BulkStep,
        state: BulkState,
        context: &ActionContext,
    ) -> Result<(), Self::Error>;

    /// Locks a running bulk action that no other transaction is working on.
    async fn next_bulk(&mut self) -> Result<Option<RunningBulk>, Self::Error>;

    /// Up to `limit` unprocessed items with their positions, in order.
    async fn next_items(
        &mut self,
        bulk: &RunningBulk,
        limit: u64,
    ) -> Result<Vec<(i64, BulkItem)>, Self::Error>;

    /// Puts a replacement in a locked event's place, marks the event as compensated and returns the
    /// replacement's id.
    async fn replace_event(
        &mut self,
        id: &CommandId,
        event: &StoredEvent,
    ) -> Result<Result<EventId, Rejection>, Self::Error>;

    /// Records why an event was left unchanged.
    async fn save_refusal(
        &mut self,
        id: &CommandId,
        position: i64,
        reason: String,
    ) -> Result<(), Self::Error>;

    /// Adds a batch to the totals, and charges it to the canary and the rate limit.
    async fn save_progress(
        &mut self,
        id: &CommandId,
        progress: &BulkProgress,
    ) -> Result<(), Self::Error>;
}

/// An event, with everything needed to validate and write a disposition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEvent {
    /// The event as operators see it.
    pub details: EventDetails,
    /// Its lane; `None` if another authority publishes it.
    pub lane: Option<i32>,
    /// When the lease expires, if the event is in flight.
    pub in_flight_until: Option<DatabaseInstant>,
    /// Whether its requeue horizon, the period in which it may be sent again, has passed.
    pub horizon_passed: bool,
    /// Whether its contract is ordered.
    pub ordered: bool,
    /// The aggregate's id.
    pub aggregate_id: String,
}

/// The facts that decide whether a bulk action can take a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBulk {
    /// Its state.
    pub state: BulkState,
    /// The disposition that it applies to each item.
    pub disposition: Disposition,
    /// The operator who approved it.
    pub approver: Option<String>,
}

/// A bulk action in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningBulk {
    /// Its id.
    pub id: CommandId,
    /// The disposition that it applies to each item.
    pub disposition: Disposition,
    /// Whether its items are held records rather than events.
    pub of_held_records: bool,
    /// Its rate limit, and its canary: the number of items after which it pauses.
    pub pace: Pace,
    /// The position of the last processed item.
    pub done_to: i64,
    /// The operator who started it, with the reason and approval.
    /// Each item's audit entry starts as a copy.
    pub audit: AuditEntry,
}

/// One item of a bulk action, in the version that the preview saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BulkItem {
    /// An event.
    Event(DispositionRequest),
    /// A held record.
    HeldRecord(ResumeRequest),
    /// The item has been deleted since the preview.
    Deleted,
}

/// The result of one batch of a bulk action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BulkProgress {
    /// The state after the batch.
    pub state: BulkState,
    /// The position of the last processed item.
    pub done_to: i64,
    /// Items that were changed.
    pub applied: i64,
    /// Items that had changed since the preview.
    pub conflicted: i64,
    /// Items that were rejected for another reason.
    pub failed: i64,
}

impl BulkProgress {
    /// The number of items in the batch.
    pub fn processed(&self) -> i64 {
        self.applied + self.conflicted + self.failed
    }
}
