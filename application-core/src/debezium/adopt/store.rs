//! The ports of an adoption. Every method is one transaction and may fail with [`StoreError`].

use super::{Mapping, Plan, Published, Route, Source, Table};
use crate::audit::ActionContext;
use crate::debezium::cutover::Ticket;
use crate::store::StoreError;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};

/// The rows of one table that one transaction releases. Each is a subtransaction, and more than 64 of those slow down
/// every PostgreSQL snapshot.
pub const RELEASE_BATCH: u32 = 60;
/// Counts of rows stop here.
pub const COUNT_LIMIT: u32 = 100_000;

/// Reads a table's definition and contents. It works before the schema is migrated.
#[async_trait]
pub trait TableInspector: Send + Sync {
    /// A table or view, or `None` if there is none of this name.
    async fn describe(&self, table: &str) -> Result<Option<Table>, StoreError>;

    /// The topics to which the table's rows are routed. It MAY sample a large table.
    async fn routed_topics(&self, table: &Table, route: &Route) -> Result<Vec<String>, StoreError>;
}

/// The rows that the triggers could not append at once. The relay's privileges are enough.
#[async_trait]
pub trait AdoptionQueue: Send + Sync {
    /// Every adopted table.
    async fn statuses(&self) -> Result<Vec<Status>, StoreError>;

    /// Appends or quarantines up to [`RELEASE_BATCH`] waiting rows of each table, in order. Returns their number, or
    /// `None` if no table is adopted. Several processes MAY call it at once.
    async fn release(&self) -> Result<Option<u32>, StoreError>;
}

/// An operator's access to quarantined rows. Changes are audited.
#[async_trait]
pub trait Quarantine: Send + Sync {
    /// The oldest quarantined rows of each table, at most `limit` in total.
    async fn list(&self, limit: u32) -> Result<Vec<QuarantinedRow>, StoreError>;

    /// Returns a table's quarantined and blocked rows to the queue, and counts them.
    async fn retry(&self, table: &str, action: &ActionContext) -> Result<u64, StoreError>;

    /// Deletes quarantined rows and unblocks their keys. Returns the ids that were found.
    async fn discard(
        &self,
        table: &str,
        ids: &[String],
        action: &ActionContext,
    ) -> Result<Vec<String>, StoreError>;
}

/// Installs and removes the trigger. Every method MUST be idempotent.
#[async_trait]
pub trait Capture: Send + Sync {
    /// Every reason why this database user cannot run the plan.
    async fn obstacles(&self, plan: &Plan, reads_slot: bool) -> Result<Vec<String>, StoreError>;

    /// Whether a relay holds a lease.
    async fn relay_is_running(&self) -> Result<bool, StoreError>;

    /// Installs the trigger in the state [`State::Holding`]. Without a source it activates the table and commits the
    /// cutover instead.
    async fn install(&self, plan: &Plan, ticket: Ticket) -> Result<Lock, StoreError>;

    /// Reverses [`install`](Self::install) while the state is [`State::Holding`].
    async fn uninstall(&self, table: &str) -> Result<Lock, StoreError>;

    /// Queues the rows that precede the trigger and are not `published`, activates the table and commits the cutover.
    /// Returns the number of those rows.
    async fn activate(
        &self,
        table: &str,
        published: Published,
        ticket: Ticket,
    ) -> Result<u64, StoreError>;

    /// Replaces an active table's mapping, repairs its trigger and retries its quarantined rows.
    async fn update(&self, plan: &Plan, action: &ActionContext) -> Result<Lock, StoreError>;

    /// Removes an active table's trigger and commits the cutover.
    async fn retire(&self, table: &str, ticket: Ticket) -> Result<Lock, StoreError>;

    /// What is left of the table's rows and of its destinations' events.
    async fn undelivered(&self, table: &str) -> Result<Undelivered, StoreError>;

    /// Deletes a retired adoption whose queue is empty.
    async fn forget(&self, table: &str) -> Result<(), StoreError>;
}

/// The logical replication slots of the database.
#[async_trait]
pub trait Slots: Send + Sync {
    /// Whether the database user may read and change slots.
    async fn check_privilege(&self) -> Result<bool, StoreError>;

    /// A slot's state.
    async fn slot(&self, name: &str) -> Result<Slot, StoreError>;

    /// Creates a `pgoutput` slot.
    async fn create_slot(&self, name: &str) -> Result<(), StoreError>;

    /// Moves a slot to the WAL position at which the table's trigger was removed, and returns that position.
    async fn advance_slot(&self, name: &str, table: &str) -> Result<u64, StoreError>;

    /// Drops a slot if it exists.
    async fn drop_slot(&self, name: &str) -> Result<(), StoreError>;
}

/// The result of an attempt that needs the table's lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Lock {
    /// The change is committed.
    Acquired,
    /// A transaction kept the table locked. Nothing was changed.
    Busy,
}

/// The state of a replication slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    /// It does not exist.
    Missing,
    /// No client streams from it.
    Idle,
    /// A client streams from it.
    InUse,
}

/// The state of an adopted table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum State {
    /// The handover is in progress, and new rows are queued.
    Holding,
    /// The relay publishes the table.
    Active,
    /// The trigger is removed, and the relay delivers the remaining rows.
    Returning,
}

/// An adopted table. The counts stop at [`COUNT_LIMIT`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The table's name when it was adopted.
    pub table: String,
    /// Its state.
    pub state: State,
    /// Its former connector.
    pub source: Option<Source>,
    /// How its rows become records.
    pub mapping: Mapping,
    /// Whether the trigger exists and is enabled, on every partition too.
    pub trigger_enabled: bool,
    /// Whether the former connector's slot exists.
    pub slot_exists: bool,
    /// Rows that are released automatically.
    pub waiting: u64,
    /// The age of the next of them.
    pub waiting_seconds: u64,
    /// Rows that need an operator.
    pub quarantined: u64,
    /// Rows behind a quarantined row with the same key.
    pub blocked: u64,
}

/// A row that cannot be published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QuarantinedRow {
    /// Its table.
    pub table: String,
    /// The value of its id column.
    pub id: String,
    /// Why, without the payload.
    pub reason: String,
    /// When it was queued, in RFC 3339 form.
    pub queued_at: String,
    /// The number of later rows with the same key.
    pub blocks: u64,
}

/// What the relay has not delivered for an adopted table.
#[derive(Debug, Clone, Copy)]
pub struct Undelivered {
    /// Rows are queued, or events are pending or parked.
    pub pending: bool,
    /// Events have failed and need an operator.
    pub failed: bool,
}
