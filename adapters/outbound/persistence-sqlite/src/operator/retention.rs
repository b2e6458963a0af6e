//! Deletion of old events and bulk actions.

use crate::SqliteStore;
use crate::errors::Result;
use crate::store::commit;
use application_core::operator::ports::Retention;

/// Deletes resolved events that are older than the retention period, and returns their number.
pub(super) async fn remove_old(store: &SqliteStore, retention: &Retention) -> Result<u64> {
    let older_than = i64::try_from(retention.older_than.as_micros()).unwrap_or(i64::MAX);
    let mut tx = store.begin().await?;
    let remove =
        sqlx::query(include_str!("../sql/remove_old.sql")).bind(older_than).bind(retention.limit);
    let removed = remove.execute(&mut *tx).await?.rows_affected();

    for cleanup in [
        // Batches are kept for twice the period, and while an event in their range is stored.
        "DELETE FROM outbox_window \
          WHERE written_at < (SELECT now - 2 * $1 FROM outbox_clock) \
            AND NOT EXISTS (SELECT 1 FROM outbox_window o \
                              JOIN outbox_event e ON e.position BETWEEN o.first_position AND o.last_position \
                             WHERE o.window_id = outbox_window.window_id)",
        // A preview that was never applied expires.
        "UPDATE outbox_bulk SET state = 'CANCELLED' \
          WHERE state = 'PREVIEWED' AND selected_at < (SELECT now - $1 FROM outbox_clock)",
        "DELETE FROM outbox_bulk_item WHERE bulk_id IN ( \
            SELECT bulk_id FROM outbox_bulk \
             WHERE state IN ('DONE', 'CANCELLED') AND selected_at < (SELECT now - $1 FROM outbox_clock))",
    ] {
        sqlx::query(cleanup).bind(older_than).execute(&mut *tx).await?;
    }

    commit(tx).await?;
    Ok(removed)
}
