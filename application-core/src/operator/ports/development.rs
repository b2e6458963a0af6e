//! What the console of `countersign dev` shows without an audit entry, because `dev` prints
//! payloads anyway.
//!
//! Invariant: only a database that is marked for development discloses anything here.

use crate::inbox::ports::Consumer;
use crate::operator::ports::HeldRecord;
use crate::store::StoreError;
use domain_core::identity::EventId;
use serde_json::Value;
use std::fmt;

/// The reference, reason or approval ticket of an action on a development database, if the operator
/// gave none.
pub const DEFAULT_JUSTIFICATION: &str = "development";

/// Unaudited reads of a development database. Each MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait DevelopmentView: Send + Sync {
    /// Whether the database is marked for development.
    async fn is_marked(&self) -> Result<bool, StoreError>;

    /// An event's envelope. MUST be `None` unless the database is marked.
    async fn envelope(&self, event: &EventId) -> Result<Option<Vec<u8>>, StoreError>;

    /// A stored record's failed attempts, with their responses.
    /// MUST be empty unless the database is marked.
    async fn failed_attempts(&self, record: &HeldRecord) -> Result<Vec<Value>, StoreError>;

    /// The same for an event's records that the consumer no longer stores.
    async fn past_attempts(
        &self,
        event: &EventId,
        consumer: &Consumer,
    ) -> Result<Vec<Value>, StoreError>;
}

impl fmt::Debug for dyn DevelopmentView {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("DevelopmentView")
    }
}
