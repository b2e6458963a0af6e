//! Reads payloads and responses for the console of `countersign dev`, as the schema's owner.
//!
//! Invariant: each query joins the development mark, so it finds nothing in another database.

use super::holds;
use crate::PostgresStore;
use application_core::inbox::ports::Consumer;
use application_core::operator::ports::HeldRecord;
use application_core::operator::ports::development::DevelopmentView;
use application_core::store::StoreError;
use domain_core::identity::EventId;
use serde_json::Value;

const ENVELOPE: &str = "SELECT envelope_bytes \
                          FROM countersign.outbox_event, countersign.outbox_development \
                         WHERE event_id = $1";
const FAILURES: &str = "SELECT (SELECT failures::text \
                          FROM countersign.inbox_hold, countersign.outbox_development \
                         WHERE (consumer_id, effect_generation, topic, partition, record_offset) \
                             = ($1, $2, $3, $4, $5))";
const PAST_ATTEMPTS: &str = "SELECT (SELECT countersign.past_attempts(position, $2, $3)::text \
                               FROM countersign.outbox_event, countersign.outbox_development \
                              WHERE event_id = $1)";

#[async_trait::async_trait]
impl DevelopmentView for PostgresStore {
    async fn is_marked(&self) -> Result<bool, StoreError> {
        self.is_development().await
    }

    async fn envelope(&self, event: &EventId) -> Result<Option<Vec<u8>>, StoreError> {
        let read = || sqlx::query(ENVELOPE).bind(event.as_str());
        Ok(self.run_query(read).await?.optional_scalar()?)
    }

    async fn failed_attempts(&self, record: &HeldRecord) -> Result<Vec<Value>, StoreError> {
        let read = || holds::named(FAILURES, record).bind(record.offset);
        Ok(elements(self.run_query(read).await?.json()?))
    }

    async fn past_attempts(
        &self,
        event: &EventId,
        consumer: &Consumer,
    ) -> Result<Vec<Value>, StoreError> {
        let read = || {
            sqlx::query(PAST_ATTEMPTS)
                .bind(event.as_str())
                .bind(consumer.id.as_str())
                .bind(consumer.effect_generation)
        };
        Ok(elements(self.run_query(read).await?.json()?))
    }
}

/// The elements of an array. Null has none.
fn elements(array: Value) -> Vec<Value> {
    match array {
        Value::Array(elements) => elements,
        _ => Vec::new(),
    }
}
