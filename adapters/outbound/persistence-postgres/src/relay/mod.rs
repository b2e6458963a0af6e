//! The relay's store port on PostgreSQL.
//!
//! Invariant: every write locks its lanes in ascending order, and checks the lease only after that.

pub(crate) mod catalog;
mod entries;
mod first_placement;
mod read;
mod write;

use crate::PostgresStore;
use crate::errors::Fault;
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, RelayStore, WriteOutcome,
};
use application_core::store::StoreError;
use application_core::wire::EventFormats;
use domain_core::identity::{ClaimToken, LogicalDestinationId};
use domain_core::lane::Lane;
use sqlx::Row as _;
use sqlx::postgres::PgRow;
use std::time::Duration;

#[async_trait::async_trait]
impl RelayStore for PostgresStore {
    async fn lease(&self, lease: &LeaseRequest) -> Result<Vec<Lane>, StoreError> {
        let token = &lease.token.as_bytes()[..];
        // A leaving worker with no batch in flight ends its lease at once.
        let duration = if lease.leaving && lease.busy.is_empty() {
            Duration::ZERO
        } else {
            lease.duration
        };
        self.run(async |mut tx| {
            // Refuses the lease while the position sequence is behind the stored events (L9).
            tx.simple("SELECT countersign.check_consistency()").await?;
            let renew = sqlx::query(include_str!("sql/renew_worker.sql"))
                .bind(token)
                .bind(&lease.worker)
                .bind(lease.workers)
                .bind(duration.as_secs_f64())
                .bind(lease.leaving);
            tx.change(renew).await?;
            let share = sqlx::query(include_str!("sql/share_lanes.sql"))
                .bind(token)
                .bind(&lease.busy)
                .bind(lease.leaving);
            let held = tx.all(share).await?;
            tx.commit().await?;
            held.iter().map(held_lane).collect()
        })
        .await
    }

    async fn read(&self, requests: &[FetchRequest]) -> Result<Vec<FetchedLane>, StoreError> {
        let (reads, formats) = self.read_formatted(requests).await?;
        if !formats.is_empty() {
            let reason = "pending events have a wire format that `RelayStore::read` cannot return; a store that wraps this one must forward `read_formatted`";
            return Err(Fault::Refused(reason.to_owned()).into());
        }
        Ok(reads)
    }

    async fn read_formatted(
        &self,
        requests: &[FetchRequest],
    ) -> Result<(Vec<FetchedLane>, EventFormats), StoreError> {
        // In-flight events are still queued, so the probe would scan dead rows only to find them.
        let idle = requests.iter().all(|request| request.under_way.is_empty());
        if idle && !self.any_waits().await? {
            return Ok(Default::default());
        }
        self.run(async |tx| read::fetch(tx, requests).await).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        self.run(async |tx| write::write(tx, token, entries).await)
            .await
    }
}

fn held_lane(row: &PgRow) -> Result<Lane, Fault> {
    let destination: String = row.try_get("destination")?;
    let destination = LogicalDestinationId::parse(destination).map_err(|error| {
        Fault::Refused(format!(
            "table outbox_lane has an invalid destination: {error}"
        ))
    })?;
    Ok(Lane {
        number: row.try_get("lane")?,
        destination,
        partition: row.try_get("partition")?,
    })
}
