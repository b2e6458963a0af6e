//! Manages the rows captured from an adopted table (an application's own outbox table) until
//! `release` appends them as events. A row that cannot be appended is quarantined, and blocks later
//! rows of its key until an operator acts.
//!
//! Invariant: retrying and discarding take the same lock as `release`, so a key's rows keep their
//! order.

use super::undecodable;
use crate::PostgresStore;
use crate::columns::Rows;
use crate::errors::Result;
use crate::operator::audit;
use crate::store::Tx;
use application_core::debezium::adopt::{
    AdoptionQueue, COUNT_LIMIT, Quarantine, QuarantinedRow, Status,
};
use application_core::operator::ports::ActionContext;
use application_core::store::StoreError;
use serde_json::json;

/// The most rows of one table that a transaction appends.
const RELEASE_BATCH: i32 = 500;

/// Flags a table whose trigger is missing or disabled, because its rows were not captured.
pub(super) const NOTE_MISSED_ROWS: &str = "SELECT countersign.note_missed_rows($1)";

#[async_trait::async_trait]
impl AdoptionQueue for PostgresStore {
    async fn statuses(&self) -> Result<Vec<Status>, StoreError> {
        let status = || sqlx::query(include_str!("status.sql")).bind(i64::from(COUNT_LIMIT));
        let rows = self.run_query(status).await?;
        let statuses = rows.scalars()?.into_iter().map(serde_json::from_str);
        Ok(statuses.collect::<Result<_, _>>().map_err(undecodable)?)
    }

    async fn note_missed_rows(&self, table: &str) -> Result<(), StoreError> {
        let note = || sqlx::query(NOTE_MISSED_ROWS).bind(table);
        self.statement(note).await.map(drop)
    }

    /// Up to 20 tables that have appeared since an adoption, and whose rows nothing publishes.
    async fn unadopted_tables(&self) -> Result<Vec<String>, StoreError> {
        let tables =
            || sqlx::query("SELECT * FROM countersign.unadopted_tables() ORDER BY 1 LIMIT 20");
        Ok(self.statement(tables).await?.scalars()?)
    }

    /// The tables that are flagged for missed rows, and whose triggers are enabled again.
    async fn tables_with_missed_rows(&self) -> Result<Vec<String>, StoreError> {
        let tables = "SELECT a.name FROM countersign.outbox_adoption a \
                       WHERE a.missed_rows AND (SELECT bool_and(enabled) FROM countersign.adoption_triggers(a.name)) ORDER BY 1";
        Ok(self.run_query(|| sqlx::query(tables)).await?.scalars()?)
    }

    /// Appends a batch of queued rows as events, and returns their number; `None` if no table is
    /// adopted.
    async fn release(&self) -> Result<Option<u32>, StoreError> {
        let release = format!(
            "SELECT done FROM countersign.release_adopted_rows({RELEASE_BATCH}) AS done WHERE done IS DISTINCT FROM 0"
        );
        // A poll returns no row if it finds no work. Null means that no table is adopted.
        let row: Option<Option<i32>> = Rows(self.poll(&release).await?).optional_scalar()?;
        Ok(match row {
            None => Some(0),
            Some(released) => released.map(i32::unsigned_abs),
        })
    }
}

#[async_trait::async_trait]
impl Quarantine for PostgresStore {
    /// The quarantined rows, each with the number of rows that it blocks. Those have its key and
    /// its topic, or any topic if its own is empty.
    async fn list(&self, limit: u32) -> Result<Vec<QuarantinedRow>, StoreError> {
        let list = "SELECT q.adoption, q.row_id, q.reason, \
                           to_char(q.queued_at AT TIME ZONE 'UTC', \
                           'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"'), \
                           (SELECT count(*) FROM countersign.outbox_adopted_row b \
                             WHERE (b.adoption, b.key_hash, b.state) = (q.adoption, \
                             q.key_hash, 'BLOCKED') AND q.topic IN (b.topic, '')) \
                      FROM countersign.outbox_adoption a \
                      JOIN countersign.outbox_adopted_row q ON q.adoption = a.name \
                     WHERE q.state = 'QUARANTINED' ORDER BY q.adoption, q.number LIMIT $1";
        let rows = self.run_query(|| sqlx::query(list).bind(i64::from(limit))).await?;

        let quarantined = |(table, id, reason, queued_at, blocks)| QuarantinedRow {
            table,
            id,
            reason,
            queued_at,
            blocks: i64::unsigned_abs(blocks),
        };
        Ok(rows.all()?.into_iter().map(quarantined).collect())
    }

    async fn retry(&self, table: &str, action: &ActionContext) -> Result<u64, StoreError> {
        self.run(async |mut tx| {
            let rows = retry_all(&mut tx, table).await?;
            let entry = action.entry("retry_quarantine", table, &json!({ "rows": rows }));
            audit::write(&mut tx, &entry).await?;
            tx.commit().await.map(|()| rows)
        })
        .await
    }

    /// Deletes the quarantined rows with these ids, and unblocks the rows of their keys. Returns
    /// the ids that were deleted.
    async fn discard(
        &self,
        table: &str,
        ids: &[String],
        action: &ActionContext,
    ) -> Result<Vec<String>, StoreError> {
        self.run(async |mut tx| {
            tx.simple("SELECT countersign.lock_adopted_rows()").await?;
            let discard = sqlx::query(
                "WITH discarded AS (DELETE FROM countersign.outbox_adopted_row \
                                     WHERE adoption = $1 AND state = 'QUARANTINED' \
                                     AND row_id = ANY ($2) \
                                    RETURNING row_id, key_hash), \
                      unblocked AS (UPDATE countersign.outbox_adopted_row \
                      SET state = 'WAITING' \
                                     WHERE adoption = $1 AND state = 'BLOCKED' \
                                       AND key_hash IN (SELECT key_hash FROM discarded)) \
                 SELECT row_id FROM discarded",
            );
            let discarded: Vec<String> =
                tx.fetch(discard.bind(table).bind(ids)).await?.scalars()?;

            for id in &discarded {
                let entry = action.entry("discard_quarantined_row", table, &json!({ "id": id }));
                audit::write(&mut tx, &entry).await?;
            }
            tx.commit().await.map(|()| discarded)
        })
        .await
    }
}

/// Returns a table's quarantined and blocked rows to the queue, and counts them.
pub(super) async fn retry_all(tx: &mut Tx, table: &str) -> Result<u64> {
    tx.simple("SELECT countersign.lock_adopted_rows()").await?;
    let retry = "UPDATE countersign.outbox_adopted_row SET state = 'WAITING', reason = NULL \
                  WHERE adoption = $1 AND state IN ('QUARANTINED', 'BLOCKED')";
    Ok(tx.execute(sqlx::query(retry).bind(table)).await?)
}

impl PostgresStore {
    /// The adopted tables whose trigger does not fire under `session_replication_role = replica`.
    pub async fn origin_only_adoptions(&self) -> Result<Vec<String>, StoreError> {
        let list = || sqlx::query("SELECT countersign.origin_only_adoptions()");
        Ok(self.run_query(list).await?.scalars()?)
    }
}
