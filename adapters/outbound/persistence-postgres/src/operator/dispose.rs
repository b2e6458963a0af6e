//! Locks and updates one event for an operator action, such as a requeue, skip, compensation or
//! legal hold.

use super::{compensation, view};
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::{DeliveryStatus, EventTransaction, StoredEvent};
use domain_core::identity::EventId;

#[async_trait::async_trait]
impl EventTransaction for Tx {
    async fn lock_event(&mut self, id: &EventId) -> Result<Option<StoredEvent>> {
        // Locking the event's lane keeps the relay out. An event that was appended under another
        // publisher has no lane yet, so the range then covers all lanes.
        let lock = "SELECT FROM countersign.outbox_event_lane e JOIN countersign.outbox_lane l \
                    ON l.lane BETWEEN coalesce(e.lane, 0) AND coalesce(e.lane, 2147483647) \
                 WHERE e.event_id = $1 ORDER BY l.lane FOR NO KEY UPDATE OF l";
        self.execute(sqlx::query(lock).bind(id.as_str())).await?;
        view::event(self, id).await
    }

    async fn has_valid_payload(&mut self, id: &EventId) -> Result<bool> {
        compensation::is_valid(self, id).await
    }

    /// Whether event `id` can compensate for `cause`: it names `cause` as its causation id, has the
    /// same tenant, and has not failed or been abandoned. `head` is an envelope without its
    /// payload.
    async fn is_caused_by(&mut self, id: Option<&EventId>, cause: &EventId) -> Result<bool> {
        let find = "SELECT FROM countersign.outbox_status e, countersign.outbox_status cause \
                     WHERE e.event_id = $1 AND cause.event_id = $2 AND e.head::json->>'causationId' = $2 \
                       AND e.head::json->>'tenantId' IS NOT DISTINCT FROM cause.head::json->>'tenantId' \
                       AND e.state NOT IN ('EXHAUSTED', 'HOLD', 'SKIPPED', 'COMPENSATED')";
        let find = sqlx::query(find).bind(id.map(|id| id.as_str())).bind(cause.as_str());
        self.exists(find).await
    }

    async fn schema_hash(&mut self, event: &StoredEvent) -> Result<Option<String>> {
        let (contract, version) = &event.details.contract;
        let find = "SELECT (SELECT schema_sha256 FROM countersign.outbox_contract WHERE contract_id = $1 AND payload_version = $2)";
        let find = sqlx::query(find).bind(contract).bind(i64::from(*version));
        self.scalar(find).await
    }

    async fn set_status(&mut self, event: &StoredEvent, status: DeliveryStatus) -> Result<()> {
        let details = &event.details;
        let (contract, _version) = &details.contract;
        let write = sqlx::query(include_str!("sql/dispose.sql"))
            .bind(event.lane)
            .bind(details.position)
            .bind(status.state.as_str())
            .bind(status.generation)
            .bind(status.row_version)
            .bind(&details.key)
            .bind(event.ordered)
            .bind(contract)
            .bind(details.destination.as_str())
            .bind(details.tenant.as_str())
            .bind(&event.aggregate_id);
        self.execute(write).await?;

        // Later events of its ordering key (its *scope*) were set aside while it had failed. They
        // return to their lane, unless they are still blocked.
        let release = sqlx::query("SELECT countersign.release_scope($1)").bind(&details.key);
        self.execute(release).await?;
        Ok(())
    }

    async fn resend(&mut self, event: &StoredEvent, _: DeliveryStatus) -> Result<()> {
        let resend = sqlx::query("SELECT countersign.resend(ARRAY[$1])");
        self.execute(resend.bind(event.details.position)).await?;
        Ok(())
    }

    /// Returns whether the hold has changed, or `None` if there is no such event.
    async fn set_legal_hold(&mut self, id: &EventId, held: bool) -> Result<Option<bool>> {
        let find = "SELECT position FROM countersign.outbox_event WHERE event_id = $1";
        let find = sqlx::query(find).bind(id.as_str());
        let Some((position,)) = self.optional::<(i64,)>(find).await? else {
            return Ok(None);
        };

        let change = if held {
            "INSERT INTO countersign.outbox_legal_hold (position) VALUES ($1) ON CONFLICT DO NOTHING"
        } else {
            "DELETE FROM countersign.outbox_legal_hold WHERE position = $1"
        };
        let change = sqlx::query(change).bind(position);
        Ok(Some(self.execute(change).await? > 0))
    }
}
