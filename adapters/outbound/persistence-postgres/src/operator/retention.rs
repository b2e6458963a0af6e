//! Deletion of old events and bulk actions.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{Retention, RetentionStep};

pub(super) async fn remove_old(tx: Tx, retention: &Retention) -> Result<u64> {
    let remove =
        "SELECT countersign.remove_old($1 * interval '1 second', $2) AS removed, false AS more";
    Ok(run(tx, remove, retention).await?.removed)
}

pub(super) async fn step(tx: Tx, retention: &Retention) -> Result<RetentionStep> {
    let step = "SELECT * FROM countersign.retention_step($1 * interval '1 second', $2, $2)";
    run(tx, step, retention).await
}

async fn run(mut tx: Tx, remove: &'static str, retention: &Retention) -> Result<RetentionStep> {
    // An event whose pending or failed state is hidden would look delivered.
    tx.require_visible_outbox().await?;

    let forget = "SELECT countersign.forget_selections($1 * interval '1 second', $2)";
    let [remove, forget] = [remove, forget].map(|sql| {
        sqlx::query(sql).bind(retention.older_than.as_secs_f64()).bind(i64::from(retention.limit))
    });
    let rows = tx.fetch(remove).await?;
    tx.fetch_and_commit(forget).await?;
    let row = rows.row()?;
    Ok(RetentionStep { removed: row.count("removed")?, more: row.get("more")? })
}
