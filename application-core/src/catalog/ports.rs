//! The store of the published catalog.

use super::model::{Catalog, Version};
use crate::store::StoreError;
use std::collections::BTreeMap;
use std::time::Duration;

/// Every method is idempotent, and MAY fail with any [`StoreError`]. A write leaves the
/// destinations and versions that it does not name as they are.
#[cfg_attr(test, mockall::automock)]
#[async_trait::async_trait]
pub trait CatalogStore: Send + Sync {
    /// The published catalog.
    async fn published(&self) -> Result<Catalog, StoreError>;

    /// Publishes the bindings and versions in one transaction, without their append rules. Added
    /// partitions are used only after the destination's consumer groups in `handover_groups` have
    /// caught up, which keeps each key in order. The store MUST refuse an edited version, because
    /// another process can publish after the comparison.
    async fn save(
        &self,
        catalog: &Catalog,
        handover_groups: &BTreeMap<String, Vec<String>>,
    ) -> Result<(), StoreError>;

    /// Publishes the versions in place of those with the same numbers. The store MUST refuse that
    /// outside a development database.
    async fn replace_versions(&self, catalog: &Catalog) -> Result<(), StoreError>;

    /// Sets which appends need a sequence or a validated payload.
    async fn save_append_rules(&self, catalog: &Catalog) -> Result<(), StoreError>;

    /// Sets the versions' own retention periods.
    async fn save_retention(
        &self,
        periods: &BTreeMap<Version, Option<Duration>>,
    ) -> Result<(), StoreError>;

    /// Spreads a destination's pending events over its partitions, unless any has been sent.
    async fn spread_unsent_events(&self, destination: &str) -> Result<(), StoreError>;

    /// The name of each published version, and whether it is retired.
    async fn retirements(&self) -> Result<Vec<(String, bool)>, StoreError>;
}
