//! The delivery generations of requeued and resent events.

use crate::PostgresStore;
use application_core::relay::ports::{DeliveryGeneration, DeliveryGenerations};
use application_core::store::StoreError;
use sqlx::Row as _;
use std::collections::BTreeMap;

#[async_trait::async_trait]
impl DeliveryGenerations for PostgresStore {
    async fn generations(
        &self,
        positions: &[i64],
    ) -> Result<BTreeMap<i64, DeliveryGeneration>, StoreError> {
        self.run(async |mut tx| {
            let query = sqlx::query(include_str!("sql/generations.sql")).bind(positions);
            let rows = tx.all(query).await?;
            tx.commit().await?;
            let mut generations = BTreeMap::new();
            for row in rows {
                let generation = DeliveryGeneration {
                    number: row.try_get("number")?,
                    resent_at: row.try_get("resent_at")?,
                };
                generations.insert(row.try_get("position")?, generation);
            }
            Ok(generations)
        })
        .await
    }
}
