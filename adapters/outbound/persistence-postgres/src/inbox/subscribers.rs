//! Finds the subscriptions that accept a contract (an event type).

use crate::PostgresStore;
use application_core::store::StoreError;

impl PostgresStore {
    /// The subscriptions and Rust consumers whose current filter on the destination's topic accepts
    /// the contract.
    #[doc(hidden)]
    pub async fn subscribers(
        &self,
        destination: &str,
        contract: &str,
    ) -> Result<Vec<String>, StoreError> {
        // A filter gets `until_offsets` when it is replaced, and `*` accepts every contract.
        let read = "SELECT DISTINCT f.consumer_id FROM countersign.inbox_filter f \
                      JOIN countersign.outbox_destination d ON d.topic = f.topic \
                     WHERE d.destination = $1 AND f.until_offsets IS NULL AND f.contracts && ARRAY[$2, '*']";
        let query = || sqlx::query(read).bind(destination).bind(contract);
        let rows: Vec<(String,)> = self.run_query(query).await?.all()?;
        Ok(rows.into_iter().map(|(name,)| name).collect())
    }
}
