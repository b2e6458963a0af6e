//! Moves an application's outbox table from Debezium to the relay and back, by installing or
//! removing the trigger that captures its rows. The *barrier* is the WAL position of that change. A
//! table is `HOLDING` until the connector's unpublished rows are recovered from its slot, then
//! `ACTIVE`, and `RETURNING` once the trigger is removed.
//!
//! Such a move is a *cutover*. Its `Ticket` identifies the process that runs it: `cutover::enter`
//! fails if another has taken over, and `cutover::commit` marks the point of no return.
//!
//! Invariant: the table is locked only to create or drop the trigger, and writers queue behind a
//! lock request for at most [`LOCK_WAIT`] at a time.

use super::DEFAULT_PLANS;
use crate::PostgresStore;
use crate::columns::Rows;
use crate::debezium::cutover;
use crate::errors::{Fault, Result};
use crate::store::{Statement, Tx};
use application_core::debezium::adopt::{Capture, Lock, Plan, Published, Slot, Slots, Undelivered};
use application_core::debezium::cutover::Ticket;
use application_core::operator::ports::ActionContext;
use application_core::store::StoreError;
use serde_json::json;
use sqlx::AssertSqlSafe;
use std::time::Duration;

/// How long one attempt waits for the table lock.
/// It exceeds the second after which autovacuum yields its lock.
const LOCK_WAIT: Duration = Duration::from_millis(1500);
/// How long decoding a slot may take. Its connector may have been down for days.
const DECODE_DEADLINE: Duration = Duration::from_secs(6 * 3600);
/// How long creating a slot may wait for the server's open transactions.
pub(super) const CREATE_DEADLINE: Duration = Duration::from_secs(60);

const INSUFFICIENT_PRIVILEGE: &str = "42501";
const UNDEFINED_OBJECT: &str = "42704";

/// Deletes the rows that the trigger has queued for a `HOLDING` table, provided that the
/// connector's slot or its copy still has them too.
const DISCARD_ROWS_STILL_IN_SLOT: &str = "DELETE FROM countersign.outbox_adopted_row WHERE adoption = $1 AND EXISTS ( \
    SELECT FROM countersign.outbox_adoption a JOIN pg_replication_slots s \
        ON s.slot_name IN (a.source ->> 'slot', countersign.slot_copy_name(a.source ->> 'slot')) \
     WHERE a.name = $1 AND a.state = 'HOLDING' AND s.wal_status <> 'lost')";
/// Deletes a table's *adoption*, its row of state, unless it is active or still has queued rows.
const DELETE_IF_EMPTY: &str = "DELETE FROM countersign.outbox_adoption WHERE name = $1 AND state <> 'ACTIVE' \
    AND NOT EXISTS (SELECT FROM countersign.outbox_adopted_row WHERE adoption = $1)";

#[async_trait::async_trait]
impl Capture for PostgresStore {
    async fn obstacles(&self, plan: &Plan, reads_slot: bool) -> Result<Vec<String>, StoreError> {
        let check = || sqlx::query(include_str!("obstacles.sql")).bind(json!(plan).to_string());
        let rows = self.statement(|| check().bind(reads_slot)).await?;
        Ok(rows.scalars()?)
    }

    async fn relay_is_running(&self) -> Result<bool, StoreError> {
        let running =
            "SELECT FROM countersign.outbox_worker WHERE lease_until > clock_timestamp() LIMIT 1";
        Ok(!self.statement(|| sqlx::query(running)).await?.is_empty())
    }

    /// Installs the trigger and records the table as `HOLDING`. If it has no connector, the table
    /// becomes `ACTIVE` and the cutover commits.
    async fn install(&self, plan: &Plan, ticket: Ticket) -> Result<Lock, StoreError> {
        self.run(async |mut tx| {
            cutover::enter(&mut tx, ticket).await?;
            // `unadopted_tables` lists those that have appeared since an earlier adoption, and
            // whose rows nothing publishes.
            let unadopted =
                sqlx::query("SELECT FROM countersign.unadopted_tables() AS name WHERE name = $1");
            let was_unpublished = tx.exists(unadopted.bind(&plan.table)).await?;

            let Some(barrier) = with_lock(&mut tx, install(plan)).await? else {
                return busy(tx).await;
            };

            // The connector may have run since an earlier attempt, so the slot is the only record
            // of what it missed.
            tx.execute(sqlx::query(DISCARD_ROWS_STILL_IN_SLOT).bind(&plan.table)).await?;

            // Without a connector (`source`) there is nothing to recover, so it is active at once.
            let adopt = sqlx::query(
                "INSERT INTO countersign.outbox_adoption (name, state, mapping, source, barrier) \
                 VALUES ($1, CASE WHEN $3::jsonb IS NULL THEN 'ACTIVE' ELSE 'HOLDING' END, \
                 $2::jsonb, $3::jsonb, $4::pg_lsn) \
                 ON CONFLICT (name) DO UPDATE SET (state, mapping, source, barrier) \
                                                = (excluded.state, excluded.mapping, \
                                                excluded.source, excluded.barrier)",
            )
            .bind(&plan.table)
            .bind(json!(plan.mapping).to_string())
            .bind(plan.source.as_ref().map(|source| json!(source).to_string()))
            .bind(barrier);
            tx.execute(adopt).await?;

            if plan.source.is_none() {
                // There is no slot from which to recover the rows that were written without a
                // trigger.
                let missed = "UPDATE countersign.outbox_adoption SET missed_rows = true \
                              WHERE name = $1 AND $2";
                tx.execute(sqlx::query(missed).bind(&plan.table).bind(was_unpublished)).await?;
                cutover::commit(&mut tx, ticket).await?;
            }
            tx.commit().await.map(|()| Lock::Acquired)
        })
        .await
    }

    /// Reverses `install`, if the table is still `HOLDING`.
    async fn uninstall(&self, table: &str) -> Result<Lock, StoreError> {
        self.run(async |mut tx| {
            let held = "SELECT FROM countersign.outbox_adoption WHERE name = $1 \
                        AND state = 'HOLDING' FOR UPDATE";
            if tx.exists(sqlx::query(held).bind(table)).await? {
                if with_lock(&mut tx, remove(table)).await?.is_none() {
                    return busy(tx).await;
                }
                // Rows that the slot has lost stay queued, for the relay to publish.
                let returning = "UPDATE countersign.outbox_adoption \
                                 SET state = 'RETURNING' WHERE name = $1";
                for change in [DISCARD_ROWS_STILL_IN_SLOT, DELETE_IF_EMPTY, returning] {
                    tx.execute(sqlx::query(change).bind(table)).await?;
                }
            }
            tx.commit().await.map(|()| Lock::Acquired)
        })
        .await
    }

    /// Queues the slot's rows that the connector has not `published`, makes the table `ACTIVE` and
    /// commits the cutover. Returns the number of those rows.
    async fn activate(
        &self,
        table: &str,
        published: Published,
        ticket: Ticket,
    ) -> Result<u64, StoreError> {
        let lsn = |lsn: Option<u64>| lsn.map(|lsn| lsn.to_string());
        self.run_for(DECODE_DEADLINE, async |mut tx| {
            // Decoding reads only flushed WAL, and the barrier's commit may have been asynchronous.
            let unflushed = "SELECT FROM countersign.outbox_adoption WHERE name = $1 \
                           AND barrier > pg_current_wal_flush_lsn()";
            if tx.exists(sqlx::query(unflushed).bind(table)).await? {
                return Err(Fault::Unavailable("the WAL is not flushed yet".to_owned()));
            }

            // Queue the slot's rows that follow the last one that the connector has published.
            let queue = sqlx::query(
                "SELECT countersign.queue_unpublished_rows($1, \
                 '0/0'::pg_lsn + $2::numeric, $3, '0/0'::pg_lsn + $4::numeric, $5)",
            )
            .bind(table)
            .bind(lsn(published.commit_lsn))
            .bind(published.transaction)
            .bind(lsn(published.lsn))
            .bind(published.rows_at_lsn);
            let queued: i64 = tx.scalar(queue).await?;

            let activate = "UPDATE countersign.outbox_adoption SET state = 'ACTIVE' \
                            WHERE name = $1";
            tx.execute(sqlx::query(activate).bind(table)).await?;
            cutover::commit(&mut tx, ticket).await?;
            tx.commit().await.map(|()| queued.unsigned_abs())
        })
        .await
    }

    async fn update(&self, plan: &Plan, action: &ActionContext) -> Result<Lock, StoreError> {
        self.update_adoption(plan, action).await
    }

    /// Starts the move back to Debezium: removes an active table's trigger and commits the cutover.
    async fn retire(&self, table: &str, ticket: Ticket) -> Result<Lock, StoreError> {
        self.run(async |mut tx| {
            let Some(barrier) = with_lock(&mut tx, remove(table)).await? else {
                return busy(tx).await;
            };
            let retire = "UPDATE countersign.outbox_adoption \
                          SET state = 'RETURNING', barrier = $2::pg_lsn \
                           WHERE name = $1 AND state = 'ACTIVE'";
            tx.execute(sqlx::query(retire).bind(table).bind(barrier)).await?;
            cutover::commit(&mut tx, ticket).await?;
            tx.commit().await.map(|()| Lock::Acquired)
        })
        .await
    }

    async fn undelivered(&self, table: &str) -> Result<Undelivered, StoreError> {
        let undelivered = || sqlx::query(include_str!("undelivered.sql")).bind(table);
        let (pending, failed) = self.statement(undelivered).await?.one()?;
        Ok(Undelivered { pending, failed })
    }

    async fn forget(&self, table: &str) -> Result<(), StoreError> {
        self.statement(|| sqlx::query(DELETE_IF_EMPTY).bind(table)).await.map(drop)
    }
}

#[async_trait::async_trait]
impl Slots for PostgresStore {
    /// Whether the database user may read and change replication slots.
    async fn check_privilege(&self) -> Result<bool, StoreError> {
        self.run(async |mut tx| {
            // Managed services grant this through their own roles, so only a call can tell. The
            // privilege is checked before the slot is looked up, and no slot can have this name.
            let probe = tx.simple("SELECT pg_replication_slot_advance('-', '0/1')").await;
            let code = match &probe {
                Err(error) => error.as_database_error().and_then(|error| error.code()),
                Ok(()) => None,
            };

            match code.as_deref() {
                Some(INSUFFICIENT_PRIVILEGE) => Ok(false),
                Some(UNDEFINED_OBJECT) => Ok(true),
                _ => Ok(probe.map(|()| true)?),
            }
        })
        .await
    }

    async fn slot(&self, name: &str) -> Result<Slot, StoreError> {
        let slot = "SELECT active FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database()";
        let rows = self.statement(|| sqlx::query(slot).bind(name)).await?;
        Ok(match rows.optional_scalar()? {
            None => Slot::Missing,
            Some(false) => Slot::Idle,
            Some(true) => Slot::InUse,
        })
    }

    async fn create_slot(&self, name: &str) -> Result<(), StoreError> {
        let create = "SELECT FROM pg_create_logical_replication_slot($1::name, 'pgoutput')";
        let create = |tx: Tx| tx.fetch_and_commit(sqlx::query(create).bind(name));
        self.run_for(CREATE_DEADLINE, create).await.map(drop)
    }

    /// Moves a slot to the table's barrier, and returns that position.
    async fn advance_slot(&self, name: &str, table: &str) -> Result<u64, StoreError> {
        self.run_for(DECODE_DEADLINE, async |mut tx| {
            let advance = sqlx::query(
                "SELECT (barrier - '0/0')::bigint, \
                        (pg_replication_slot_advance(slot_name, greatest(barrier, \
                        confirmed_flush_lsn))).end_lsn >= barrier \
                   FROM countersign.outbox_adoption, pg_replication_slots WHERE name = $2 \
                   AND slot_name = $1",
            );
            let advanced: Option<(i64, bool)> = tx.optional(advance.bind(name).bind(table)).await?;
            let Some((barrier, is_reached)) = advanced else {
                return Err(Fault::Refused(format!("replication slot {name} was dropped")));
            };

            tx.commit().await?;
            if is_reached {
                Ok(barrier.unsigned_abs())
            } else {
                Err(Fault::Unavailable("the WAL is not flushed yet".to_owned()))
            }
        })
        .await
    }

    async fn drop_slot(&self, name: &str) -> Result<(), StoreError> {
        let remove = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
                       WHERE slot_name = $1 AND database = current_database()";
        self.statement(|| sqlx::query(remove).bind(name)).await.map(drop)
    }
}

impl PostgresStore {
    /// Like [`Self::run_query`], with the planner settings for catalog queries.
    pub(super) async fn statement<'q>(
        &self,
        statement: impl Fn() -> Statement<'q> + Sync,
    ) -> Result<Rows, StoreError> {
        self.run(async |mut tx| {
            tx.simple(DEFAULT_PLANS).await?;
            tx.fetch_and_commit(statement()).await
        })
        .await
    }
}

/// The statement that installs the trigger and returns the barrier. A mapping with a view is that
/// of a table that the application's own poller has published.
pub(super) fn install(plan: &Plan) -> Statement<'_> {
    if plan.mapping.view.is_some() {
        return super::polled::install(plan);
    }
    sqlx::query("SELECT countersign.install_capture($1, $2)::text")
        .bind(&plan.table)
        .bind(&plan.mapping.key.column)
}

/// The statement that removes the trigger and returns the barrier. It serves both kinds of table,
/// and keeps the *fence*, which rejects a former poller's updates so that it sends no row again.
fn remove(table: &str) -> Statement<'_> {
    sqlx::query("SELECT countersign.remove_polled_capture($1, keep_fence => true)::text")
        .bind(table)
}

/// Runs a statement that locks the table, and returns its barrier; `None` if the lock was not
/// granted in time.
pub(super) async fn with_lock(tx: &mut Tx, statement: Statement<'_>) -> Result<Option<String>> {
    let limit = format!("SET LOCAL lock_timeout = {}", LOCK_WAIT.as_millis());
    tx.simple(AssertSqlSafe(limit)).await?;
    match tx.fetch(statement).await {
        Err(error) if Fault::is_timeout(&error) => Ok(None),
        rows => rows?.scalar().map(Some),
    }
}

/// Ends a failed attempt, and leaves the writers that queued behind it some time before the next
/// one.
pub(super) async fn busy(mut tx: Tx) -> Result<Lock> {
    tx.simple("ROLLBACK; SELECT pg_sleep(1)").await?;
    tx.release();
    Ok(Lock::Busy)
}
