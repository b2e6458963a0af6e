//! Operator actions and queries.
//! [`execute`] holds the rules; these modules hold the statements and the lock order.
//!
//! Invariant: locks are taken in this order: the *gate* (whether appends are frozen, and who
//! publishes), the lanes, the events' delivery rows, the operator's session, and the audit log.

mod actions;
pub(crate) mod audit;
pub(crate) mod bulk;
mod bulk_holds;
mod compensation;
mod copies;
mod development;
mod dispose;
mod export;
mod failures;
pub(crate) mod gate;
mod holds;
pub(crate) mod identities;
mod listed;
mod pauses;
mod records;
mod replays;
mod retention;
mod retired_contracts;
mod retirement;
mod retries;
mod scheduled;
mod subscriptions;
pub(crate) mod transaction;
pub(crate) mod view;

use crate::PostgresStore;
use crate::history::republish;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::operator::execute;
use application_core::operator::ports::export::ExportPage;
use application_core::operator::ports::identity::OperatorIdentity;
use application_core::operator::ports::listed::ListedSelection;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, OperatorAction, OperatorStore, Refusal, Retention, RetentionStep,
};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CommandId, EventId};
use std::time::Duration;
use transaction::SELECTING;

#[async_trait::async_trait]
impl OperatorStore for PostgresStore {
    async fn perform(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &OperatorAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        let extra = match action {
            OperatorAction::Select(_) => SELECTING,
            _ => Duration::ZERO,
        };
        let command = action.command(id, context);
        self.run_action(extra, &command, context, &action.subject(id), action).await
    }

    async fn invoke(
        &self,
        id: &CommandId,
        context: &ActionContext,
        invocation: &Invocation,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let command = invocation.command(id, context);
        let subject = invocation.subject();
        self.run_action(SELECTING, &command, context, subject, invocation).await
    }

    async fn select_listed(
        &self,
        id: &CommandId,
        context: &ActionContext,
        selection: &ListedSelection,
    ) -> Result<Result<ActionOutcome, Rejection>, StoreError> {
        let command = selection.command(id, context);
        self.run_action(SELECTING, &command, context, id.as_str(), selection).await
    }

    /// Advances the running bulk actions and republishes, in steps of up to `most` items, and
    /// returns how many were processed.
    async fn advance(&self, most: u32) -> Result<u32, StoreError> {
        let step = self.run(async |mut tx| {
            // Every relay polls here, and a refused statement would be an error in the server's
            // log.
            let allowed = "SELECT WHERE has_table_privilege('countersign.outbox_bulk', 'SELECT') \
                              AND has_any_column_privilege('countersign.outbox_bulk', 'UPDATE')";
            if !tx.exists(sqlx::query(allowed)).await? {
                tx.commit().await?;
                return Err(crate::errors::Fault::Unready(
                    "the database user lacks the role countersign_operator".to_owned(),
                ));
            }

            let processed = execute::advance_bulk(&mut tx, most).await?;
            let republishing = republish::any_active(&mut tx).await?;
            tx.commit().await.map(|()| (processed, republishing))
        });

        match step.await? {
            (processed, true) => Ok(processed + republish::advance(self, most).await?),
            (processed, false) => Ok(processed),
        }
    }

    async fn note(&self, entry: &AuditEntry) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            audit::write(&mut tx, entry).await?;
            tx.commit().await
        })
        .await
    }

    async fn end_session(
        &self,
        session: Sha256Digest,
        remaining: Duration,
    ) -> Result<(), StoreError> {
        // The margin covers a replica whose clock is behind.
        let end = "WITH expired AS (DELETE FROM countersign.operator_ended_session \
                                     WHERE expires_at < now() - interval '1 hour') \
                   INSERT INTO countersign.operator_ended_session \
                   VALUES ($1, now() + $2 * interval '1 second') ON CONFLICT DO NOTHING";
        let end = || sqlx::query(end).bind(&session.as_bytes()[..]).bind(remaining.as_secs_f64());
        self.run_query(end).await.map(drop)
    }

    async fn has_session_ended(&self, session: Sha256Digest) -> Result<bool, StoreError> {
        // A literal lets every request's check take one round trip.
        let find = format!(
            "SELECT FROM countersign.operator_ended_session WHERE digest = decode('{session}', 'hex')"
        );
        Ok(!self.look_up(&find).await?.is_empty())
    }

    async fn record_identity(&self, identity: &OperatorIdentity) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            identities::record(&mut tx, identity).await?;
            tx.commit().await
        })
        .await
    }

    async fn share_identity(&self, one: &str, other: &str) -> Result<bool, StoreError> {
        self.run(async |mut tx| {
            let same = identities::compare(&mut tx, one, other).await?;
            tx.commit().await.map(|()| same == Some(true))
        })
        .await
    }

    async fn document(
        &self,
        event_id: &EventId,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let read = "SELECT countersign.document($1)";
        self.run(async |tx| audit::read_document(tx, read, event_id, entry).await).await
    }

    async fn export_bulk(
        &self,
        bulk: &CommandId,
        after: i64,
        entry: &AuditEntry,
    ) -> Result<ExportPage, StoreError> {
        self.run(async |tx| export::page(tx, bulk, after, entry).await).await
    }

    async fn retention_step(&self, retention: &Retention) -> Result<RetentionStep, StoreError> {
        self.run(async |tx| retention::step(tx, retention).await).await
    }
}
