//! Tells a new subscription from a known one, and finds the one that it may be a new name for
//! (`R__05_inbox_subscriptions_new.sql`).

use crate::PostgresStore;
use application_core::store::StoreError;

impl PostgresStore {
    /// Whether a subscription of this name has run in the database.
    #[doc(hidden)]
    pub async fn is_known_subscription(&self, name: &str) -> Result<bool, StoreError> {
        let ask = || sqlx::query("SELECT countersign.is_known_subscription($1)").bind(name);
        Ok(self.run_query(ask).await?.scalar()?)
    }

    /// The name and group of a subscription that is not `configured`, but reads any of these
    /// contracts in the topic.
    #[doc(hidden)]
    pub async fn unconfigured_subscription(
        &self,
        topic: &str,
        contracts: &[String],
        configured: &[&str],
    ) -> Result<Option<(String, String)>, StoreError> {
        let find = "SELECT * FROM countersign.unconfigured_subscription($1, $2, $3)";
        let find = || sqlx::query(find).bind(topic).bind(contracts).bind(configured);
        Ok(self.run_query(find).await?.optional()?)
    }
}
