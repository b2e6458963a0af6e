//! Measures the backlog.
//!
//! Invariant: the cost is bounded by the number of lanes and adopted tables, whatever the size of
//! the backlog.

use crate::PostgresStore;
use application_core::jobs::ports::{Depth, FailedCount, Waiting};
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;
use std::time::Duration;

/// The most events that are counted per lane, per failure state, and of all parked events.
const COUNTED: i64 = 10_000;

impl PostgresStore {
    /// Measures the backlog.
    pub async fn depth(&self) -> Result<Depth, StoreError> {
        self.run(async |mut tx| {
            tx.require_visible_outbox().await?;

            let waiting = sqlx::query(include_str!("sql/depths.sql")).bind(COUNTED);
            let destinations = tx.fetch(waiting).await?.each(|row| {
                Ok(Waiting {
                    destination: row.get("destination")?,
                    events: row.count("events")?,
                    uncounted: row.count("uncounted")?,
                    age: Duration::from_secs_f64(row.get("age")?),
                })
            })?;

            let failed = sqlx::query(include_str!("sql/failed_events.sql")).bind(COUNTED);
            let failed = tx.fetch(failed).await?.each(|row| {
                Ok(FailedCount {
                    destination: row.get("destination")?,
                    state: row.get("state")?,
                    class: row.get("class")?,
                    events: row.count("events")?,
                })
            })?;
            let parked = sqlx::query(include_str!("sql/kept_back.sql")).bind(COUNTED);
            let parked = tx.fetch(parked).await?;
            let appends = "SELECT max(position) AS appends FROM countersign.outbox_event";
            let appends: Option<i64> = tx.fetch_and_commit(sqlx::query(appends)).await?.scalar()?;

            let parked = parked.row()?;
            Ok(Depth {
                destinations,
                failures: failed,
                parked: parked.count("parked")?,
                requeued: parked.count("requeued")?,
                appends: appends.map(i64::unsigned_abs),
            })
        })
        .await
    }
}
