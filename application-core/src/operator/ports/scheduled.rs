//! The store's port for events that enter the outbox later.

use crate::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::identity::EventId;
use serde::{Deserialize, Serialize};

/// Each method MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait Schedule: Send + Sync {
    /// Moves a bounded number of due events to the outbox, or defers them.
    /// Returns how many; `None` if none is due.
    async fn release_due(&self) -> Result<Option<u32>, StoreError>;

    /// Why due events are not entering the outbox, if that needs an operator.
    async fn stall(&self) -> Result<Option<String>, StoreError>;

    /// The matching events, earliest first.
    async fn find(&self, filter: &ScheduleFilter, limit: u32) -> Result<SchedulePage, StoreError>;

    /// Audits the access and returns an event's envelope.
    /// Returns `None`, and audits nothing, if it is not scheduled.
    async fn envelope(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError>;
}

/// Selects scheduled events. `None` matches all.
#[derive(Debug, Default, Serialize)]
pub struct ScheduleFilter {
    /// An event id.
    pub event: Option<String>,
    /// A schedule key. It may name a person, so it MUST NOT be logged or audited.
    pub key: Option<String>,
    /// An aggregate id.
    pub aggregate: Option<String>,
    /// A contract's name.
    pub contract: Option<String>,
    /// The due time and number of the previous page's last event.
    pub after: Option<(i64, i64)>,
    pub(crate) destinations: Option<Vec<String>>,
    pub(crate) tenants: Option<Vec<String>>,
}

/// A page of scheduled events.
#[derive(Debug, Default, Deserialize)]
pub struct SchedulePage {
    /// The matches from this page onwards, up to [`Self::COUNTED`].
    pub count: u64,
    /// The page.
    pub events: Vec<ScheduledEvent>,
}

impl SchedulePage {
    /// Where counting stops.
    pub const COUNTED: u64 = 100_000;
}

/// A scheduled event, without its payload.
#[derive(Debug, Deserialize)]
pub struct ScheduledEvent {
    /// Its id.
    pub event_id: String,
    /// When it is due, since the Unix epoch.
    pub due_micros: i64,
    /// Orders events that are due at the same time.
    pub number: i64,
    /// `SCHEDULED`, `DUE`, `FAILED` or `SUSPENDED`.
    pub state: String,
    /// `NAME.vN`.
    pub contract: String,
    /// Its aggregate's type and id, separated by a space.
    pub aggregate: String,
    /// Its tenant.
    pub tenant: Option<String>,
    /// The key that it was scheduled under.
    pub schedule_key: Option<String>,
    /// Its destination.
    pub destination: String,
    /// Its contract's sensitivity level.
    pub sensitivity: Option<String>,
    /// The database user that scheduled it.
    pub created_by: String,
    /// Why it could not enter the outbox.
    pub failure: Option<String>,
}
