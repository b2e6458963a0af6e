//! Moves events that were appended under an assumed partition count to their real partitions.
//!
//! A destination gets new lanes when its partition count changes. The SQL function `rebind` moves
//! pending events from the old lanes to those.
//!
//! Invariant: the newest events move first, and new lanes wait for the old ones, so stopping
//! anywhere keeps the order.

use crate::PostgresStore;
use application_core::store::StoreError;

/// Events moved per transaction.
const BATCH: i64 = 5_000;

impl PostgresStore {
    /// Reassigns a destination's pending events to its current partitions, unless a relay has sent
    /// any of its events.
    ///
    /// # Errors
    /// [`StoreError`]. Events that were not moved are delivered to the partition that they had.
    pub async fn place_unsent_events(&self, destination: &str) -> Result<(), StoreError> {
        let step = async |mut tx: crate::store::Tx| {
            // Waits for a batch that is being opened, and invalidates the events that a relay has
            // fetched.
            let lock =
                "UPDATE countersign.outbox_lane SET revision = revision + 1 WHERE destination = $1";
            tx.execute(sqlx::query(lock).bind(destination)).await?;
            // `outbox_window` has a row for each batch that a relay has begun to send. If there is
            // one, the query returns no row, and otherwise the number of moved events.
            let rebind = "SELECT countersign.rebind($1, $2) WHERE NOT EXISTS ( \
                            SELECT FROM countersign.outbox_lane l JOIN countersign.outbox_window w ON w.lane = l.lane \
                             WHERE l.destination = $1)";
            let rebind = sqlx::query(rebind).bind(destination).bind(BATCH);
            tx.fetch_and_commit(rebind).await?.optional_scalar::<i64>()
        };
        while self.run(step).await? == Some(BATCH) {}
        Ok(())
    }
}
