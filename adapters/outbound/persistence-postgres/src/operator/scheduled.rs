//! Scheduled events. `R__5_scheduling.sql` stores and moves them.

use super::subscriptions::json_of;
use crate::PostgresStore;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::operator::actions::Rejection;
use application_core::operator::ports::scheduled::{Schedule, ScheduleFilter, SchedulePage};
use application_core::store::StoreError;
use serde_json::{Value, json};
use sqlx::Row as _;

#[async_trait::async_trait]
impl Schedule for PostgresStore {
    async fn release_due(&self) -> Result<Option<u32>, StoreError> {
        self.run(async |mut tx| {
            let row = tx
                .one(sqlx::query("SELECT countersign.release_scheduled()"))
                .await?;
            tx.commit().await?;
            Ok(row.try_get::<Option<i32>, _>(0)?.map(i32::unsigned_abs))
        })
        .await
    }

    async fn stall(&self) -> Result<Option<String>, StoreError> {
        self.run(async |mut tx| {
            let row = tx
                .one(sqlx::query("SELECT countersign.schedule_stall()"))
                .await?;
            tx.commit().await?;
            Ok(row.try_get(0)?)
        })
        .await
    }

    async fn find(&self, filter: &ScheduleFilter, limit: u32) -> Result<SchedulePage, StoreError> {
        self.run(async |mut tx| {
            // The filter decides which index is useful.
            tx.simple("SET LOCAL plan_cache_mode = force_custom_plan")
                .await?;
            let find =
                sqlx::query(include_str!("sql/scheduled.sql")).bind(json!(filter).to_string());
            let row = tx
                .one(
                    find.bind(i64::from(limit))
                        .bind(SchedulePage::COUNTED.cast_signed()),
                )
                .await?;
            tx.commit().await?;
            serde_json::from_str(row.try_get(0)?).map_err(|error| {
                Fault::Refused(format!("cannot decode the scheduled events: {error}"))
            })
        })
        .await
    }
}

pub(super) async fn cancel(tx: &mut Tx, event: &str) -> Result<Result<Value, Rejection>> {
    let delete = "DELETE FROM countersign.outbox_scheduled WHERE event_id = $1 \
                  RETURNING json_build_object('contract', contract_id || '.v' || payload_version, 'dueAt', due_at)::text";
    Ok(
        match tx.all(sqlx::query(delete).bind(event)).await?.first() {
            None => Err(Rejection::NotFound(
                "No scheduled event has this ID. \
             If it has entered the outbox, `countersign events show` finds it."
                    .to_owned(),
            )),
            row => Ok(json_of(row)?),
        },
    )
}
