//! Statements for the switch between the relay and CDC.
//!
//! The outbox's gate holds an epoch number, the authority that publishes in that epoch, and whether
//! appends are frozen.
//!
//! | State | Step | Next state |
//! |---|---|---|
//! | open, epoch N | the cutover freezes appends | frozen, epoch N |
//! | frozen, with pending or parked events | `switch` returns `false` | unchanged |
//! | frozen and drained | `switch` | frozen, epoch N + 1 under the new authority, with its sentinel appended |
//! | frozen, epoch N + 1 | the cutover resumes appends | open, epoch N + 1 |
//!
//! Only `switch` is in this file; the order of the steps is in
//! `application_core::debezium::cutover`. It also returns `false` if appends are not frozen, and
//! fails if the cutover was aborted or taken over by another process.
//!
//! Invariant: the new epoch, its sentinel, its audit entry and the cutover's point of no return
//! commit together.

use super::{commit, enter, enter_gate};
use crate::PostgresStore;
use crate::errors::Result;
use crate::operator::audit;
use crate::store::Tx;
use application_core::debezium::cutover::Ticket;
use application_core::debezium::cutover::publisher::{
    OutboxFacts, SENTINEL_CONTRACT, SENTINEL_DESTINATION, Sentinel, SwitchStore,
};
use application_core::operator::ports::{ActionContext, ControlTransaction as _};
use application_core::store::StoreError;
use domain_core::authority::Authority;
use serde_json::json;

const SENTINEL_SCHEMA: &str = r#"{"$schema":"https://json-schema.org/draft/2020-12/schema","type":"object","additionalProperties":false,"required":["cutover"],"properties":{"cutover":{"type":"integer","minimum":1,"maximum":9007199254740991}}}"#;

#[async_trait::async_trait]
impl SwitchStore for PostgresStore {
    async fn outbox_facts(&self) -> Result<OutboxFacts, StoreError> {
        self.run(async |mut tx| {
            let read = sqlx::query(include_str!("facts.sql")).bind(SENTINEL_DESTINATION);
            let rows = tx.fetch(read).await?;
            let epoch = tx.epoch().await?;
            tx.commit().await?;

            let row = rows.row()?;
            Ok(OutboxFacts {
                epoch,
                pending: row.get("pending")?,
                blocked: row.get("blocked")?,
                paused: row.get("paused")?,
                relay_running: row.get("relay_running")?,
                topics: row.get("topics")?,
                sentinel_topic: row.get("sentinel_topic")?,
            })
        })
        .await
    }

    async fn publish_sentinel_contract(&self) -> Result<(), StoreError> {
        let publish = "SELECT countersign.publish_contract($1, 1, $2, 'cutover', \
                       false, '7 days', 'internal', $3) \
                        WHERE NOT EXISTS (SELECT FROM countersign.outbox_contract \
                        WHERE contract_id = $1)";
        let publish = || {
            sqlx::query(publish)
                .bind(SENTINEL_CONTRACT)
                .bind(SENTINEL_DESTINATION)
                .bind(SENTINEL_SCHEMA)
        };
        self.run_query(publish).await.map(drop)
    }

    async fn append_sentinel(&self, ticket: Ticket, event_id: &str) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            enter(&mut tx, ticket).await?;
            append(&mut tx, ticket, event_id).await?;
            tx.commit().await
        })
        .await
    }

    async fn sentinel(&self, event_id: &str) -> Result<Option<Sentinel>, StoreError> {
        let read = || sqlx::query("SELECT * FROM countersign.sentinel_status($1)").bind(event_id);
        Ok(self.run_query(read).await?.first(|row| {
            Ok(Sentinel {
                state: row.get("state")?,
                envelope_sha256: row.get("envelope_sha256")?,
                earlier_pending: row.get("earlier_pending")?,
            })
        })?)
    }

    async fn switch(
        &self,
        ticket: Ticket,
        action: &ActionContext,
        to: Authority,
        sentinel: &str,
    ) -> Result<bool, StoreError> {
        self.run_for(self.deadline * 2, async |mut tx| {
            enter_gate(&mut tx, ticket, self.deadline).await?;
            let before = tx.epoch().await?.number;
            if !tx.switch_epoch(before, to).await? {
                return tx.rollback().await.map(|()| false);
            }

            if to == Authority::Cdc {
                tx.execute(sqlx::query("SELECT countersign.cdc_activate()")).await?;
            }

            append(&mut tx, ticket, sentinel).await?;
            commit(&mut tx, ticket).await?;
            let details = json!({
                "before": before,
                "authority": to.as_str(),
                "cutover": ticket.id,
                "sentinel": sentinel,
            });
            audit::write(&mut tx, &action.entry("switch_epoch", "outbox", &details)).await?;
            tx.commit().await.map(|()| true)
        })
        .await
    }
}

async fn append(tx: &mut Tx, ticket: Ticket, event_id: &str) -> Result<()> {
    let append = sqlx::query("SELECT countersign.append_sentinel($1, $2)");
    tx.execute(append.bind(ticket.id).bind(event_id)).await?;
    Ok(())
}
