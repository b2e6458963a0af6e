//! Deletion of old events and bulk actions.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{Retention, RetentionStep};

/// Deletes a bounded number of resolved events, and cleans up old operator requests.
pub(super) async fn step(mut tx: Tx, retention: &Retention) -> Result<RetentionStep> {
    // An event whose pending or failed state is hidden by row-level security would look delivered.
    tx.require_visible_outbox().await?;

    // The limit is both the most events to delete and the most rows that each scan examines.
    let remove = "SELECT * FROM countersign.retention_step($1 * interval '1 second', $2, $2)";
    let forget = "SELECT countersign.forget_selections($1 * interval '1 second', $2)";
    let [remove, forget] = [remove, forget].map(|sql| {
        sqlx::query(sql).bind(retention.older_than.as_secs_f64()).bind(i64::from(retention.limit))
    });
    let rows = tx.fetch(remove).await?;
    tx.fetch_and_commit(forget).await?;
    let row = rows.row()?;
    Ok(RetentionStep { removed: row.count("removed")?, more: row.get("more")? })
}
