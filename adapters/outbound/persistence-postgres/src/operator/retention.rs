//! Deletion of old events and bulk actions.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::Retention;
use sqlx::Row as _;

pub(super) async fn remove_old(mut tx: Tx, retention: &Retention) -> Result<u64> {
    let remove = "SELECT countersign.remove_old($1 * interval '1 second', $2) AS removed";
    let remove = sqlx::query(remove)
        .bind(retention.older_than.as_secs_f64())
        .bind(i64::from(retention.limit));
    let removed = tx.all(remove).await?;
    let forget = "SELECT countersign.forget_selections($1 * interval '1 second', $2)";
    let forget = sqlx::query(forget)
        .bind(retention.older_than.as_secs_f64())
        .bind(i64::from(retention.limit));
    tx.all(forget).await?;
    tx.commit().await?;
    let removed = removed
        .first()
        .map_or(Ok(0), |row| row.try_get::<i64, _>("removed"))?;
    Ok(removed.unsigned_abs())
}
