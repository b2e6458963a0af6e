//! Takes over an outbox table from the application's own poller, importing its rows through a view
//! inside the server. The steps of this cutover are:
//!
//! 1. `plan_rows` and `import_rows` copy the published rows while the poller runs
//!    (`Pass::History`).
//! 2. `set_fence` raises the *fence*, which rejects the poller's updates, and queues new rows.
//! 3. A second pass copies the other rows, and those that have changed.
//! 4. `switch` verifies the import and commits the cutover, and `clear` deletes its working data.
//!
//! Invariant: every change holds one lock and the runner's ticket, so a killed runner's last
//! transaction cannot overlap its successor's.

use super::handover::{busy, with_lock};
use super::{DEFAULT_PLANS, undecodable};
use crate::PostgresStore;
use crate::debezium::cutover;
use crate::errors::Result;
use crate::store::{Statement, Tx};
use application_core::debezium::adopt::{Lock, Pass, Plan, PolledRows};
use application_core::debezium::cutover::Ticket;
use application_core::store::StoreError;
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long a statement that reads the whole table may take.
const SCAN_DEADLINE: Duration = Duration::from_hours(6);
/// Row hashes are those of the rows' text, which must not depend on the session.
const STABLE_TEXT: &str = "SET LOCAL DateStyle = 'ISO'; SET LOCAL TimeZone = 'UTC'; SET LOCAL bytea_output = 'hex'; \
                           SET LOCAL IntervalStyle = 'postgres'; SET LOCAL extra_float_digits = 1";

#[async_trait::async_trait]
impl PolledRows for PostgresStore {
    /// Every reason why the view's rows cannot be imported.
    async fn view_obstacles(&self, plan: &Plan) -> Result<Vec<String>, StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            tx.simple(DEFAULT_PLANS).await?;
            let obstacles = query_with_plan("SELECT countersign.polled_obstacles($1::jsonb)", plan);
            tx.fetch_and_commit(obstacles).await?.scalars()
        })
        .await
    }

    /// The server's time since the Unix epoch, and a counter of the table's updates and deletes.
    async fn activity(&self, table: &str) -> Result<(Duration, u64), StoreError> {
        self.run(async |tx| {
            let activity = sqlx::query(
                "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint, \
                        sum(pg_stat_get_tuples_updated(relid) + \
                        pg_stat_get_tuples_deleted(relid))::bigint \
                   FROM (SELECT $1::regclass UNION SELECT relid \
                   FROM pg_partition_tree($1::regclass)) AS part (relid)",
            );
            let rows = tx.fetch_and_commit(activity.bind(table)).await?;
            let (millis, changes): (i64, i64) = rows.one()?;
            let now = Duration::from_millis(millis.unsigned_abs());
            Ok((now, changes.unsigned_abs()))
        })
        .await
    }

    /// Numbers the rows that this pass must import, from 1, and returns their count.
    async fn plan_rows(&self, plan: &Plan, pass: Pass, ticket: Ticket) -> Result<u64, StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            enter(&mut tx, ticket).await?;
            let planned =
                query_with_plan("SELECT countersign.plan_polled_rows($1::jsonb, $2)", plan);
            let planned: i64 = tx.scalar(planned.bind(pass == Pass::History)).await?;
            tx.commit().await.map(|()| planned.unsigned_abs())
        })
        .await
    }

    async fn import_rows(
        &self,
        plan: &Plan,
        pass: Pass,
        numbers: RangeInclusive<u64>,
        ticket: Ticket,
    ) -> Result<(), StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            enter(&mut tx, ticket).await?;
            // Every lookup is by key, in tables that grow faster than their statistics.
            tx.simple("SET LOCAL enable_seqscan = off").await?;
            let import = query_with_plan(
                "SELECT countersign.import_polled_rows($1::jsonb, $2, $3, $4)",
                plan,
            )
            .bind(pass == Pass::History)
            .bind(numbers.start().cast_signed())
            .bind(numbers.end().cast_signed());
            tx.execute(import).await?;
            tx.commit().await
        })
        .await
    }

    /// Raises the fence, or lowers it if `raised` is false. The table's state is `HOLDING` while
    /// the fence is up and the cutover has not committed.
    async fn set_fence(
        &self,
        plan: &Plan,
        raised: bool,
        ticket: Ticket,
    ) -> Result<Lock, StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            enter(&mut tx, ticket).await?;
            let held = "SELECT FROM countersign.outbox_adoption WHERE name = $1 \
                        AND state = 'HOLDING'";
            let is_raised = tx.exists(sqlx::query(held).bind(&plan.table)).await?;

            if is_raised != raised {
                let change = if raised {
                    install(plan)
                } else {
                    // The second argument is `keep_fence`.
                    sqlx::query("SELECT countersign.remove_polled_capture($1, false)::text")
                        .bind(&plan.table)
                };
                if with_lock(&mut tx, change).await?.is_none() {
                    return busy(tx).await;
                }

                // Lowering the fence deletes the queued rows. They are still in the application's
                // table, pending, where the poller finds them.
                let record = if raised {
                    "INSERT INTO countersign.outbox_adoption (name, state, mapping) \
                         VALUES ($1::jsonb ->> 'table', 'HOLDING', $1::jsonb -> 'mapping')"
                } else {
                    "WITH queued AS (DELETE FROM countersign.outbox_adopted_row \
                          WHERE adoption = $1::jsonb ->> 'table') \
                          DELETE FROM countersign.outbox_adoption \
                          WHERE name = $1::jsonb ->> 'table'"
                };
                tx.execute(query_with_plan(record, plan)).await?;
            }
            tx.commit().await.map(|()| Lock::Acquired)
        })
        .await
    }

    /// Compares the view's rows with the imported ones, activates the table and commits the
    /// cutover. Returns the number of rows by status.
    async fn switch(
        &self,
        plan: &Plan,
        ticket: Ticket,
    ) -> Result<BTreeMap<String, u64>, StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            enter(&mut tx, ticket).await?;
            let switch = "SELECT countersign.switch_polled_table($1::jsonb)::text";
            let counts: String = tx.scalar(query_with_plan(switch, plan)).await?;
            cutover::commit(&mut tx, ticket).await?;
            tx.commit().await?;
            serde_json::from_str(&counts).map_err(undecodable)
        })
        .await
    }

    /// Deletes one batch of the import's working data and, before the switch, its events. Returns
    /// the number of rows, which is zero once none is left.
    async fn clear(&self, ticket: Ticket) -> Result<u64, StoreError> {
        self.run_for(SCAN_DEADLINE, async |mut tx| {
            enter(&mut tx, ticket).await?;
            tx.simple("SET LOCAL enable_seqscan = off").await?;
            let drop_batch = "SELECT countersign.drop_polled_rows(ARRAY( \
                                  SELECT row_id FROM countersign.outbox_polled_row \
                                  ORDER BY row_id LIMIT 10000))";
            let dropped: i64 = tx.scalar(sqlx::query(drop_batch)).await?;
            if dropped == 0 {
                tx.simple("DELETE FROM countersign.outbox_polled_plan").await?;
            }
            tx.commit().await.map(|()| dropped.unsigned_abs())
        })
        .await
    }
}

/// Installs or repairs the fence and the trigger, and returns the WAL position of the change.
pub(super) fn install(plan: &Plan) -> Statement<'static> {
    query_with_plan("SELECT countersign.install_polled_capture($1::jsonb)::text", plan)
}

/// Begins a change: takes the import's lock, checks the ticket and applies the session settings.
async fn enter(tx: &mut Tx, ticket: Ticket) -> Result<()> {
    tx.simple(
        "SELECT pg_advisory_xact_lock('countersign.outbox_polled_row'::regclass::oid::integer, 0)",
    )
    .await?;
    cutover::enter(tx, ticket).await?;
    tx.simple(DEFAULT_PLANS).await?;
    Ok(tx.simple(STABLE_TEXT).await?)
}

/// A statement with the plan's JSON as `$1`.
fn query_with_plan(sql: &'static str, plan: &Plan) -> Statement<'static> {
    sqlx::query(sql).bind(json!(plan).to_string())
}
