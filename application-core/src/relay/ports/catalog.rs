//! The published contracts and destinations, which appends are checked against.

use super::PublishedContract;
use crate::store::StoreError;
use crate::wire::Formats;
use domain_core::identity::TenantMode;
use std::collections::BTreeMap;
use std::time::Duration;

/// A store's catalog of contracts.
#[async_trait::async_trait]
pub trait Catalog: Send + Sync {
    /// Publishes everything, with the wire formats, in one transaction. Repeating a publication
    /// changes nothing.
    ///
    /// # Errors
    /// MUST be [`StoreError::Refused`], with nothing published, if a published contract version
    /// would change or the store cannot honour a format.
    async fn publish(&self, publication: &Publication, formats: &Formats)
    -> Result<(), StoreError>;

    /// Every published contract version.
    async fn contracts(&self) -> Result<Vec<PublishedContract>, StoreError>;
}

/// Contracts with their destinations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Publication {
    /// Every destination that the contracts name.
    pub destinations: Vec<Destination>,
    /// The contracts.
    pub contracts: Vec<PublishedContract>,
    /// By destination, the consumer groups that must finish the old partitions before added ones
    /// are used.
    pub handover_groups: BTreeMap<String, Vec<String>>,
    /// How long a change of topic or partition count waits for open transactions that have
    /// appended.
    pub wait: Duration,
}

/// A destination and its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// The logical name.
    pub name: String,
    /// The topic.
    pub topic: String,
    /// The topic's partition count. SQLite always has one queue for all partitions.
    pub partitions: i32,
    /// The largest payload. SQLite applies the limit to the whole envelope.
    pub maximum_payload_bytes: i32,
    /// Whether events must name a tenant.
    pub tenants: TenantMode,
}
