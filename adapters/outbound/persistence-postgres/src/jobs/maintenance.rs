//! Background maintenance that a process runs beside the relay, once a second.
//!
//! Invariant: each call does a bounded amount of work, and any number of processes may call at
//! once.

use crate::PostgresStore;
use crate::store::Tx;
use application_core::health::{AppendObstacle, LaneHead};
use application_core::jobs::ports::{Depth, MaintenanceStore, TruncatePolicy};
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;
use domain_core::lane::Lane;
use std::time::Duration;

#[async_trait::async_trait]
impl MaintenanceStore for PostgresStore {
    async fn maintain(&self, truncate: TruncatePolicy) -> Result<(), StoreError> {
        // Whether drained partitions of the queue table may be truncated. Null means "unless there
        // is a standby".
        let may_truncate = match truncate {
            TruncatePolicy::Auto => None,
            TruncatePolicy::Always => Some(true),
            TruncatePolicy::Never => Some(false),
        };
        let maintain = || sqlx::query("SELECT countersign.maintain($1)").bind(may_truncate);
        self.run_query(maintain).await?;

        // Delete unused rows of the table in which appends lock their aggregates. That needs a
        // transaction of its own, because an append waits for the deletion of its lock's row.
        self.look_up("SELECT countersign.trim_aggregate_locks()").await.map(drop)
    }

    /// Sets the retention period of these destinations, and returns the period for other events.
    async fn declare_retention(
        &self,
        destinations: &[String],
        period: Duration,
    ) -> Result<Duration, StoreError> {
        let declare = "SELECT date_part('epoch', countersign.declare_retention($1, $2 * interval '1 second'))";
        let declare = || sqlx::query(declare).bind(destinations).bind(period.as_secs_f64());
        Ok(Duration::from_secs_f64(self.run_query(declare).await?.scalar()?))
    }

    async fn depth(&self) -> Result<Depth, StoreError> {
        PostgresStore::depth(self).await
    }

    async fn index_history(&self) -> Result<bool, StoreError> {
        self.run(crate::history::search::index).await
    }

    async fn append_obstacles(&self) -> Result<Vec<AppendObstacle>, StoreError> {
        let read = async |mut tx: Tx| {
            let rows = tx.fetch(sqlx::query(include_str!("sql/append_obstacles.sql"))).await?;
            if !rows.row()?.get::<bool>("is_published")? {
                // Row-level security can also make the catalog look empty. Report that instead.
                tx.require_visible_outbox().await?;
            }
            tx.commit().await.map(|()| rows)
        };

        let rows = self.run(read).await?;
        let row = rows.row()?;
        let mut obstacles = Vec::new();
        if row.get("is_read_only")? {
            obstacles.push(AppendObstacle::ReadOnly(row.get("writer")?));
        }
        if !row.get::<bool>("is_published")? {
            obstacles.push(AppendObstacle::NothingPublished);
        }
        Ok(obstacles)
    }

    /// The first pending event of each lane that may be sent.
    async fn lane_heads(&self) -> Result<Vec<LaneHead>, StoreError> {
        let heads = || sqlx::query(include_str!("sql/lane_heads.sql"));
        Ok(self.run_query(heads).await?.each(|row| {
            let lane = Lane {
                number: row.get("lane")?,
                destination: row.id("destination")?,
                partition: row.get("partition")?,
            };
            let position = row.get("position")?;
            Ok(LaneHead { lane, position })
        })?)
    }
}
