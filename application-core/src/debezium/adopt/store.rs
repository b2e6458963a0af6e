//! The database ports for adopting an existing outbox table, whose inserts a trigger then passes to
//! the relay. A queued row is *released* (appended as an event), or *quarantined* if it cannot be
//! published. Every method is one transaction and may fail with [`StoreError`].
//!
//! The *handover* from the table's Debezium connector runs as a cutover, which is irreversible once
//! it is *committed*. A plan's *source* is the connector's slot and publication.

use super::{Mapping, Plan, Published, Route, Source, Table};
use crate::audit::ActionContext;
use crate::debezium::cutover::Ticket;
use crate::store::StoreError;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};

/// A release of fewer rows than this has emptied the queues, or appends are frozen.
pub(crate) const RELEASE_BATCH: u32 = 60;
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

    /// Appends or quarantines waiting rows of each table in order, at least `RELEASE_BATCH` if
    /// there are that many. Returns their number, or `None` if no table is adopted. Several
    /// processes MAY call it at once.
    async fn release(&self) -> Result<Option<u32>, StoreError>;

    /// Records that a table may have missed rows, if its trigger is missing or disabled now.
    async fn note_missed_rows(&self, table: &str) -> Result<(), StoreError>;

    /// The tables that a former connector would have read, and that are not adopted.
    async fn unadopted_tables(&self) -> Result<Vec<String>, StoreError>;

    /// The tables whose triggers work again, and whose missed rows no operator has acknowledged.
    async fn tables_with_missed_rows(&self) -> Result<Vec<String>, StoreError>;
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
    /// Every reason why this database user cannot run the plan. `reads_slot` says whether the
    /// handover's remaining steps read the connector's replication slot.
    async fn obstacles(&self, plan: &Plan, reads_slot: bool) -> Result<Vec<String>, StoreError>;

    /// Whether a relay holds a lease.
    async fn relay_is_running(&self) -> Result<bool, StoreError>;

    /// Installs the trigger in the state [`State::Holding`]. Without a source it activates the
    /// table and commits the cutover instead.
    async fn install(&self, plan: &Plan, ticket: Ticket) -> Result<Lock, StoreError>;

    /// Reverses [`install`](Self::install) while the state is [`State::Holding`].
    async fn uninstall(&self, table: &str) -> Result<Lock, StoreError>;

    /// Queues the rows that precede the trigger and are not `published`, activates the table and
    /// commits the cutover. Returns the number of those rows.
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

    /// Whether the table still has undelivered rows, or its destinations undelivered events.
    async fn undelivered(&self, table: &str) -> Result<Undelivered, StoreError>;

    /// Deletes a retired adoption whose queue is empty.
    async fn forget(&self, table: &str) -> Result<(), StoreError>;
}

/// The logical replication slots of the database.
#[async_trait]
pub trait Slots: Replication {
    /// Whether the database user may read and change slots.
    async fn check_privilege(&self) -> Result<bool, StoreError>;

    /// A slot's state.
    async fn slot(&self, name: &str) -> Result<Slot, StoreError>;

    /// Creates a `pgoutput` slot.
    async fn create_slot(&self, name: &str) -> Result<(), StoreError>;

    /// Moves a slot to the WAL position at which the table's trigger was removed, and returns that
    /// position.
    async fn advance_slot(&self, name: &str, table: &str) -> Result<u64, StoreError>;

    /// Drops a slot if it exists.
    async fn drop_slot(&self, name: &str) -> Result<(), StoreError>;
}

/// Publications and the contents of slots.
/// The methods that planning calls MUST work without the migrated schema.
#[async_trait]
pub trait Replication: TableInspector {
    /// The tables that a connector with these filters reads through a publication.
    async fn coverage(
        &self,
        table: &str,
        publication: &str,
        schemas: &Filter,
        tables: &Filter,
    ) -> Result<Coverage, StoreError>;

    /// The prefixes of the logical decoding messages in a slot.
    /// It MAY sample, and MUST NOT disturb the slot's reader.
    async fn message_prefixes(
        &self,
        source: &Source,
        prefixes: &Filter,
    ) -> Result<Vec<String>, StoreError>;

    /// The adoption's name and the current name of a renamed table, given either.
    async fn renamed_table(&self, table: &str) -> Result<Option<(String, String)>, StoreError>;

    /// Whether a table's slot should have the failover option and lacks it or is missing. It should
    /// if it had the option before a handover, or if the connector is `configured` so and the
    /// server supports it.
    async fn lacks_failover(
        &self,
        table: &str,
        slot: &str,
        configured: bool,
    ) -> Result<bool, StoreError>;

    /// Creates a `pgoutput` slot with the failover option.
    async fn create_failover_slot(&self, name: &str) -> Result<(), StoreError>;

    /// The position of the next WAL record.
    async fn wal_end(&self) -> Result<u64, StoreError>;

    /// The name under which [`Capture::activate`] looks for a copy of this slot.
    async fn copy_name(&self, slot: &str) -> Result<String, StoreError>;

    /// Copies a slot, unless `from` is missing or `to` exists.
    async fn copy_slot(&self, from: &str, to: &str) -> Result<(), StoreError>;
}

/// A connector's pair of include and exclude lists, as anchored PostgreSQL expressions.
/// `include` takes precedence.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub include: Option<String>,
    pub exclude: Option<String>,
}

/// The relations that a connector reads and misses.
#[derive(Debug, Deserialize)]
pub struct Coverage {
    /// The table, or those of its partitions, whose inserts the publication lacks.
    pub unpublished: Vec<String>,
    /// The names under which the table is published that pass the filters.
    pub included: Vec<String>,
    /// The names under which the table is published that the filters reject.
    pub excluded: Vec<String>,
    /// Other tables that pass the filters.
    pub others: Vec<String>,
    /// Other tables that match the include list, but are not in the publication.
    pub unread: Vec<String>,
}

/// An operator's change to an adopted table that needs no new plan.
#[async_trait]
pub trait Repairs: Send + Sync {
    /// Clears the health warning about rows that were inserted without the trigger.
    async fn acknowledge_missed_rows(
        &self,
        table: &str,
        action: &ActionContext,
    ) -> Result<(), StoreError>;

    /// Replaces the trigger with that of another mode. In `queue` it queues each row for the relay
    /// to release. In `inline` it appends the event during the writer's commit if it can.
    async fn set_capture_mode(
        &self,
        table: &str,
        mode: &str,
        action: &ActionContext,
    ) -> Result<Lock, StoreError>;

    /// Renames a column in the queued rows and retries the quarantined ones. Returns the number of
    /// changed rows; with none, nothing is changed.
    async fn undo_rename(
        &self,
        table: &str,
        from: &str,
        to: &str,
        action: &ActionContext,
    ) -> Result<u64, StoreError>;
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
    /// Rows behind a quarantined row with the same topic and key.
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
    /// The number of later rows with the same topic and key.
    pub blocks: u64,
}

/// The undelivered work of an adopted table.
#[derive(Debug, Clone, Copy)]
pub struct Undelivered {
    /// Rows are queued, or events are pending or parked.
    pub pending: bool,
    /// Events have failed and need an operator.
    pub failed: bool,
}
