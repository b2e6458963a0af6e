//! Reads and updates one event for an operator action, such as a requeue, skip, compensation or
//! legal hold.

use super::{Tx, view};
use crate::errors::Result;
use application_core::operator::ports::{DeliveryStatus, EventTransaction, StoredEvent};
use domain_core::identity::EventId;
use sqlx::Row as _;

#[async_trait::async_trait]
impl EventTransaction for Tx<'_> {
    async fn lock_event(&mut self, id: &EventId) -> Result<Option<StoredEvent>> {
        view::event(&mut *self.0, id).await
    }

    async fn has_valid_payload(&mut self, _: &EventId) -> Result<bool> {
        Ok(true)
    }

    /// Whether the event `id` can compensate `cause`: it names that as its cause, has the same
    /// tenant, and has neither failed nor been abandoned.
    async fn is_caused_by(&mut self, id: Option<&EventId>, cause: &EventId) -> Result<bool> {
        let find = "SELECT 1 FROM outbox_event e JOIN outbox_head h USING (position) \
                     WHERE e.event_id = $1 AND h.head->>'causationId' = $2 \
                       AND h.head->>'tenantId' IS (SELECT c.head->>'tenantId' FROM outbox_event JOIN outbox_head c USING (position) \
                                                    WHERE event_id = $2) \
                       AND NOT EXISTS (SELECT 1 FROM outbox_delivery d WHERE d.position = e.position \
                                          AND d.state IN ('EXHAUSTED', 'HOLD', 'SKIPPED', 'COMPENSATED'))";
        let find = sqlx::query(find).bind(id.map(|id| id.as_str())).bind(cause.as_str());
        Ok(find.fetch_optional(&mut *self.0).await?.is_some())
    }

    async fn schema_hash(&mut self, event: &StoredEvent) -> Result<Option<String>> {
        let (contract, version) = &event.details.contract;
        let find = "SELECT schema_sha256 FROM outbox_contract WHERE contract_id = $1 AND payload_version = $2";
        let find = sqlx::query_scalar(find).bind(contract).bind(version);
        Ok(find.fetch_optional(&mut *self.0).await?)
    }

    async fn set_status(&mut self, event: &StoredEvent, status: DeliveryStatus) -> Result<()> {
        let details = &event.details;
        let (contract_id, _) = &details.contract;
        let write = sqlx::query(include_str!("../sql/dispose.sql"))
            .bind(details.position)
            .bind(status.state.as_str())
            .bind(status.generation)
            .bind(status.row_version)
            .bind(&details.key)
            .bind(event.ordered)
            .bind(contract_id)
            .bind(details.destination.as_str())
            .bind(details.tenant.as_str())
            .bind(&event.aggregate_id);
        self.change(write).await?;

        // Events are *parked* outside the queue while a failed event of their ordering key blocks
        // them. This queues those that nothing blocks any more.
        let release = sqlx::query(include_str!("../sql/release_scope.sql"));
        self.change(release.bind(&details.key)).await?;
        Ok(())
    }

    async fn resend(&mut self, event: &StoredEvent, status: DeliveryStatus) -> Result<()> {
        // Park the event, so that `set_status` queues it in order with the others of its key.
        let park =
            "INSERT INTO outbox_parked (partition_key_text, position, blocks) VALUES ($1, $2, $3)";
        let park = sqlx::query(park)
            .bind(&event.details.key)
            .bind(event.details.position)
            .bind(event.ordered);
        self.change(park).await?;
        self.set_status(event, status).await
    }

    async fn set_legal_hold(&mut self, id: &EventId, held: bool) -> Result<Option<bool>> {
        let find = sqlx::query("SELECT position FROM outbox_event WHERE event_id = $1");
        let Some(event) = find.bind(id.as_str()).fetch_optional(&mut *self.0).await? else {
            return Ok(None);
        };

        let change = sqlx::query(if held {
            "INSERT INTO outbox_legal_hold (position) VALUES ($1) ON CONFLICT DO NOTHING"
        } else {
            "DELETE FROM outbox_legal_hold WHERE position = $1"
        });
        let change = change.bind(event.try_get::<i64, _>("position")?);
        Ok(Some(self.change(change).await? > 0))
    }
}
