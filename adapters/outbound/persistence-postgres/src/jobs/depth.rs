//! Measures the outbox's backlog: the pending events of each destination, the failed ones, those
//! that are *parked* behind a failure or pause, and those that an operator has requeued.
//!
//! Invariant: the cost is bounded by the number of lanes and of the application's own outbox tables
//! that the relay reads, whatever the size of the backlog.

use crate::PostgresStore;
use application_core::jobs::ports::{Depth, FailedCount, Waiting};
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;
use std::time::Duration;

/// The most events that are counted per lane, per failure state, and of all parked events.
const COUNT_LIMIT: i64 = 10_000;

impl PostgresStore {
    /// Measures the backlog.
    pub async fn depth(&self) -> Result<Depth, StoreError> {
        self.run(async |mut tx| {
            // Row-level security could otherwise make the backlog look empty.
            tx.require_visible_outbox().await?;

            let waiting = sqlx::query(include_str!("sql/depths.sql")).bind(COUNT_LIMIT);
            let destinations = tx.fetch(waiting).await?.each(|row| {
                Ok(Waiting {
                    destination: row.get("destination")?,
                    events: row.count("events")?,
                    uncounted: row.count("uncounted")?,
                    age: Duration::from_secs_f64(row.get("age")?),
                })
            })?;

            let failed = sqlx::query(include_str!("sql/failed_events.sql")).bind(COUNT_LIMIT);
            let failed = tx.fetch(failed).await?.each(|row| {
                Ok(FailedCount {
                    destination: row.get("destination")?,
                    state: row.get("state")?,
                    class: row.get("class")?,
                    events: row.count("events")?,
                })
            })?;
            let parked = sqlx::query(include_str!("sql/kept_back.sql")).bind(COUNT_LIMIT);
            let parked = tx.fetch(parked).await?;
            // Events are numbered from a sequence, so the highest position approximates their
            // total.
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
