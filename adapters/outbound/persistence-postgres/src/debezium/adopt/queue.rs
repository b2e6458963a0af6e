//! The queue of rows that are waiting, quarantined or blocked.
//!
//! Invariant: an operator's change holds the lock that releases hold, so a key's rows keep their order.

use super::{text, undecodable};
use crate::PostgresStore;
use crate::errors::{Fault, Result};
use crate::operator::audit;
use crate::store::Tx;
use application_core::debezium::adopt::{
    AdoptionQueue, COUNT_LIMIT, Quarantine, QuarantinedRow, Status,
};
use application_core::operator::ports::ActionContext;
use application_core::store::StoreError;
use serde_json::json;
use sqlx::Row as _;
use sqlx::postgres::PgRow;

/// The most rows of one table that a transaction appends.
const ADMISSION_BATCH: i32 = 500;

pub(super) const NOTE_MISSED_ROWS: &str = "SELECT countersign.note_missed_rows($1)";

#[async_trait::async_trait]
impl AdoptionQueue for PostgresStore {
    async fn statuses(&self) -> Result<Vec<Status>, StoreError> {
        self.run(async |mut tx| {
            let status = sqlx::query(include_str!("status.sql")).bind(i64::from(COUNT_LIMIT));
            let rows = tx.all(status).await?;
            tx.commit().await?;
            let status = |row| serde_json::from_str(text(row)?).map_err(undecodable);
            rows.iter().map(status).collect()
        })
        .await
    }

    async fn note_missed_rows(&self, table: &str) -> Result<(), StoreError> {
        let note = || sqlx::query(NOTE_MISSED_ROWS).bind(table);
        self.statement(note).await.map(drop)
    }

    async fn unadopted_tables(&self) -> Result<Vec<String>, StoreError> {
        let tables =
            || sqlx::query("SELECT * FROM countersign.unadopted_tables() ORDER BY 1 LIMIT 20");
        let rows = self.statement(tables).await?;
        rows.iter().map(|row| Ok(text(row)?.to_owned())).collect()
    }

    async fn tables_with_missed_rows(&self) -> Result<Vec<String>, StoreError> {
        let tables = "SELECT a.name FROM countersign.outbox_adoption a \
                       WHERE a.missed_rows AND (SELECT bool_and(enabled) FROM countersign.adoption_triggers(a.name)) ORDER BY 1";
        self.run(async |mut tx| {
            let rows = tx.all(sqlx::query(tables)).await?;
            tx.commit().await?;
            rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
        })
        .await
    }

    async fn release(&self) -> Result<Option<u32>, StoreError> {
        let release = format!(
            "SELECT done FROM countersign.release_adopted_rows({ADMISSION_BATCH}) AS done WHERE done IS DISTINCT FROM 0"
        );
        let Some(row) = self.poll(&release).await?.pop() else {
            return Ok(Some(0));
        };
        let done: Option<i32> = row.try_get(0).map_err(Fault::from)?;
        Ok(done.map(i32::unsigned_abs))
    }
}

#[async_trait::async_trait]
impl Quarantine for PostgresStore {
    async fn list(&self, limit: u32) -> Result<Vec<QuarantinedRow>, StoreError> {
        self.run(async |mut tx| {
            let list = sqlx::query(
                "SELECT q.adoption, q.row_id, q.reason, \
                        to_char(q.queued_at AT TIME ZONE 'UTC', \
                        'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"'), \
                        (SELECT count(*) FROM countersign.outbox_adopted_row b \
                          WHERE (b.adoption, b.key_hash, b.state) = (q.adoption, \
                          q.key_hash, 'BLOCKED') AND q.topic IN (b.topic, '')) \
                   FROM countersign.outbox_adoption a \
                   JOIN countersign.outbox_adopted_row q ON q.adoption = a.name \
                  WHERE q.state = 'QUARANTINED' ORDER BY q.adoption, q.number LIMIT $1",
            );
            let rows = tx.all(list.bind(i64::from(limit))).await?;
            tx.commit().await?;
            let quarantined = |row: &PgRow| {
                Ok(QuarantinedRow {
                    table: row.try_get(0)?,
                    id: row.try_get(1)?,
                    reason: row.try_get(2)?,
                    queued_at: row.try_get(3)?,
                    blocks: row.try_get::<i64, _>(4)?.unsigned_abs(),
                })
            };
            rows.iter().map(quarantined).collect()
        })
        .await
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
            let rows = tx.all(discard.bind(table).bind(ids)).await?;
            let discarded = rows.iter().map(|row| row.try_get(0));
            let discarded = discarded.collect::<sqlx::Result<Vec<String>>>()?;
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
    Ok(tx.change(sqlx::query(retry).bind(table)).await?)
}
