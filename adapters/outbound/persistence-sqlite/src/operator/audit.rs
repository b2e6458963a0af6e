//! The audit log, in which each row's hash covers the previous row.
//! SQLite's single writer serializes the appends.

use crate::SqliteStore;
use crate::columns::Columns;
use crate::errors::{Fault, Result};
use application_core::operator::ports::{AuditFilter, rows};
use domain_core::audit::{AuditEntry, AuditRow};
use domain_core::hashing::Sha256Digest;
use domain_core::instant::DatabaseInstant;
use sqlx::sqlite::SqliteRow;
use sqlx::{QueryBuilder, Row as _, SqliteConnection};

/// Appends an entry to the chain.
pub(crate) async fn write(tx: &mut SqliteConnection, entry: AuditEntry) -> Result<()> {
    let now = sqlx::query("SELECT now FROM outbox_clock").fetch_one(&mut *tx).await?;
    let now = DatabaseInstant::from_epoch_micros(now.try_get("now")?);
    let before = sqlx::query("SELECT * FROM outbox_audit ORDER BY number DESC LIMIT 1")
        .fetch_optional(&mut *tx)
        .await?;
    let before = before.as_ref().map(read_row).transpose()?;
    let row = AuditRow::after(before.as_ref(), now, entry);
    let entry = row.entry;

    let write =
        "INSERT INTO outbox_audit VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13)";
    let write = sqlx::query(write)
        .bind(row.number)
        .bind(row.acted_at.epoch_micros())
        .bind(entry.operator)
        .bind(entry.permission)
        .bind(entry.reason_code)
        .bind(entry.reason)
        .bind(entry.reference)
        .bind(entry.approval)
        .bind(entry.command)
        .bind(entry.act)
        .bind(entry.subject)
        .bind(entry.details)
        .bind(&row.seal.as_bytes()[..]);
    write.execute(tx).await?;
    Ok(())
}

/// A page of audit rows, after the row number `from` in the filter's direction.
pub(super) async fn read(
    store: &SqliteStore,
    filter: &AuditFilter,
    from: Option<i64>,
    limit: u32,
) -> Result<Vec<AuditRow>> {
    let (cursor_comparison, order, first_cursor) = if filter.newest_first {
        (" < ", " ORDER BY number DESC LIMIT ", i64::MAX)
    } else {
        (" > ", " ORDER BY number LIMIT ", 0)
    };

    let mut rows = QueryBuilder::new("SELECT * FROM outbox_audit WHERE number");
    rows.push(cursor_comparison).push_bind(from.unwrap_or(first_cursor));
    if let Some(subject) = &filter.subject {
        rows.push(" AND subject = ").push_bind(subject);
    }
    if let Some(operator) = &filter.operator {
        rows.push(" AND operator = ").push_bind(operator);
    }

    rows.push(order).push_bind(limit);
    let rows = rows.build().fetch_all(store.reads()).await?;
    rows.iter().map(read_row).collect()
}

/// Decodes a row, and fails unless its `seal`, the chained hash, has the length of a SHA-256 hash.
fn read_row(row: &SqliteRow) -> Result<AuditRow> {
    Sha256Digest::from_slice(row.try_get("seal")?)
        .map_err(|error| Fault::refused(format!("outbox_audit.seal is invalid: {error}")))?;
    Ok(rows::audit(Columns(row), "acted_at")?)
}
