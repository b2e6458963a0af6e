//! The database port for CDC connectors: their publications, slots, unconfirmed events and
//! suspected data gaps. A connector's *role* is production or shadow.

use crate::history::ports::topic_reader::Offsets;
use crate::history::reconcile::{Comparison, ExpectedEvents};
use crate::store::StoreError;
use async_trait::async_trait;
use domain_core::cdc::{ConnectorRole, GapCause, Lsn};
use domain_core::instant::DatabaseInstant;
use std::collections::BTreeMap;
use std::time::Duration;

/// The properties that a connector must have. `None` accepts any value, and stands for a secret.
pub type ExpectedConfig = BTreeMap<String, Option<String>>;

/// Stores connectors and manages their publications and slots.
/// Every method is idempotent, and audits its changes.
#[async_trait]
pub trait CdcStore: Send + Sync {
    /// Inspects the server and the catalog for a connector of this role.
    async fn survey(
        &self,
        prefix: &str,
        role: ConnectorRole,
        policy: Policy,
    ) -> Result<Survey, StoreError>;

    /// The role's connector, unless it is retired and has no unresolved gap.
    async fn connector(&self, role: ConnectorRole) -> Result<Option<Connector>, StoreError>;

    /// A WAL position that follows every transaction committed so far.
    async fn current_lsn(&self) -> Result<Lsn, StoreError>;

    /// Stores a connector and creates its publication, unless the role has a live connector.
    async fn register(&self, new: &NewConnector) -> Result<(), StoreError>;

    /// Creates the connector's slot. MUST do nothing if it ever had one.
    async fn create_slot(&self, connector: &Connector) -> Result<(), StoreError>;

    /// Replaces the expected properties and the policy.
    async fn reconfigure(
        &self,
        connector: &Connector,
        config: &ExpectedConfig,
        policy: Policy,
    ) -> Result<(), StoreError>;

    /// Records Connect's offset and the slot's position, once verified to have no gap. Retention
    /// needs this as proof that the connector has passed an event.
    async fn checkpoint(
        &self,
        connector: &Connector,
        connect: Lsn,
        slot: Lsn,
    ) -> Result<(), StoreError>;

    /// Records a suspected gap, unless the connector has one.
    async fn report_gap(&self, connector: &Connector, cause: GapCause) -> Result<(), StoreError>;

    /// Stops marking events for the connector. MUST refuse the active connector.
    async fn begin_retirement(&self, connector: &Connector) -> Result<(), StoreError>;

    /// Drops the slot and the publication.
    /// Fails with [`StoreError::Unavailable`] while the slot is in use.
    async fn finish_retirement(&self, connector: &Connector) -> Result<(), StoreError>;

    /// The events that the connector must publish and that have not been found in its topics.
    fn pending(&self, connector: &Connector) -> Box<dyn ExpectedEvents>;
}

/// What the production connector may publish, given that no relay checks its events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Policy {
    /// Whether commit order is acceptable for ordered contracts.
    pub allow_ordered: bool,
    /// Whether events may be appended without the writer validating their payload.
    pub allow_unvalidated: bool,
}

/// The server and the catalog, as a connector would find them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// The live connector's name, or else a new unique name.
    pub name: String,
    /// The statement that creates the publication.
    pub publication: String,
    /// Whether `wal_level` is `logical`.
    pub logical: bool,
    /// Whether `max_slot_wal_keep_size` is set.
    pub wal_bounded: bool,
    /// The database's logical slots that belong to other systems.
    pub other_slots: Vec<String>,
    /// Each published destination and its topic.
    pub routes: Vec<(String, String)>,
    /// Why the catalog, recent events or an earlier connector rule out a production connector.
    pub blockers: Vec<String>,
}

/// A connector to register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewConnector {
    /// The name of the connector, its slot and its publication.
    pub name: String,
    /// Its role.
    pub role: ConnectorRole,
    /// Its properties.
    pub config: ExpectedConfig,
    /// Its policy.
    pub policy: Policy,
    /// Each topic, its destination (`None` for all) and its current end offsets.
    pub topics: Vec<(String, Option<String>, Offsets)>,
}

/// A connector as the database knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connector {
    /// Its key in the store.
    pub id: i32,
    /// The name of the connector, its slot and its publication.
    pub name: String,
    /// Its role.
    pub role: ConnectorRole,
    /// Its expected properties.
    pub config: ExpectedConfig,
    /// The epoch whose events it publishes, once activated.
    pub epoch: Option<i64>,
    /// Whether that epoch is current.
    pub active: bool,
    /// Whether its removal has begun.
    pub retiring: bool,
    /// The slot's consistent point, once the slot was created.
    pub start_lsn: Option<Lsn>,
    /// Whether the cluster or timeline differs from the one that the slot was created on.
    pub server_changed: bool,
    /// The suspected gap. A connector that had one is never trusted again.
    pub gap: Option<Gap>,
    /// Its replication slot, if that exists.
    pub slot: Option<Slot>,
    /// How its publication and triggers differ from what was created.
    pub drift: Vec<String>,
    /// How its topics compare with the outbox so far.
    pub comparison: Comparison,
    /// The lowest and highest positions of unconfirmed events.
    pub unconfirmed: Option<(i64, i64)>,
    /// The position of an unconfirmed event that the connector has already passed.
    pub overdue: Option<i64>,
    /// The age of the oldest unconfirmed event.
    pub lag: Duration,
    /// The time since Connect's offset and the slot were last seen to advance.
    pub offset_age: Duration,
}

/// A suspected data gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// Its first sign.
    pub cause: GapCause,
    /// When that was recorded.
    pub detected_at: DatabaseInstant,
    /// Whether a backfill has closed it.
    pub resolved: bool,
}

/// A logical replication slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    /// Whether a client streams from it.
    pub active: bool,
    /// Whether PostgreSQL has invalidated it.
    pub lost: bool,
    /// Its `confirmed_flush_lsn`; `None` while it is being created.
    pub confirmed_lsn: Option<Lsn>,
    /// The WAL that it keeps on disk.
    pub retained_bytes: u64,
}
