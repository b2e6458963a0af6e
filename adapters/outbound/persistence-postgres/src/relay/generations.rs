//! Reads the *delivery generation* of events by their position in the outbox. It counts an event's
//! deliveries, and rises when the event is deliberately sent again, so that a broker that
//! deduplicates can tell that from a retry. Events in their first delivery are left out.

use crate::PostgresStore;
use application_core::relay::ports::{DeliveryGeneration, DeliveryGenerations};
use application_core::store::StoreError;
use std::collections::BTreeMap;

#[async_trait::async_trait]
impl DeliveryGenerations for PostgresStore {
    async fn generations(
        &self,
        positions: &[i64],
    ) -> Result<BTreeMap<i64, DeliveryGeneration>, StoreError> {
        let query = || sqlx::query(include_str!("sql/generations.sql")).bind(positions);
        let generations = self.run_query(query).await?.each(|row| {
            let generation =
                DeliveryGeneration { number: row.get("number")?, resent_at: row.get("resent_at")? };
            Ok((row.get("position")?, generation))
        })?;
        Ok(BTreeMap::from_iter(generations))
    }
}
