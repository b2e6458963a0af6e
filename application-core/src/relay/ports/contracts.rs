//! The relay's port for looking up contracts and validating payloads.

use crate::store::StoreError;
use crate::wire::InvalidPayload;
use std::time::Duration;

/// One version of a contract, as it is published in a store. It never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedContract {
    /// Its name.
    pub name: String,
    /// The version of its payload.
    pub version: u32,
    /// The destination's logical name.
    pub destination: String,
    /// The kind of aggregate that its events are about.
    pub aggregate: String,
    /// Whether an event waits for earlier events with the same ordering key.
    pub ordered: bool,
    /// For how long after its append an event may be sent again.
    pub requeue_horizon: Duration,
    /// The sensitivity level of its payload, such as `internal`.
    pub sensitivity: String,
    /// The exact text of its schema.
    pub schema: String,
}

/// The longest requeue horizon of any contract. An inbox keeps an event's id for this long after
/// its record has left the topic, so that it recognizes a resent event as a duplicate.
pub const LONGEST_HORIZON: Duration = Duration::from_hours(30 * 24);

/// The published contracts, by name and version.
#[async_trait::async_trait]
pub trait Contracts: Send + Sync {
    /// For how long after its append an event of the contract may be sent again; `None` when it is
    /// not known here yet.
    fn requeue_horizon(&self, contract_id: &str, version: u32) -> Option<Duration>;

    /// Checks a payload that was not prevalidated.
    ///
    /// # Errors
    /// The schema violations, with JSON pointers and without values.
    fn check(&self, contract_id: &str, version: u32, payload: &str) -> Result<(), InvalidPayload>;

    /// Reads the published contracts again, after one was not known.
    ///
    /// # Errors
    /// [`StoreError`]; the relay then waits instead of failing events while the store is
    /// unavailable.
    async fn refresh(&self) -> Result<(), StoreError>;
}
