//! Operator views and actions for subscriptions.

use super::{audit, bulk_holds, finish, holds, replays};
use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::{Fault, Result};
use crate::jobs::topics::identity;
use crate::sessions::commands;
use crate::store::Tx;
use application_core::operator::execute;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::{Column as _, Row as _};
use application_core::operator::ports::{
    ActionContext, ActionOutcome, Applied, ControlTransaction as _, HeldRecord, PendingRetry,
    Refusal, SubscriptionAction, SubscriptionAdmin, SubscriptionStatus,
};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::identity::CommandId;
use serde_json::{Value, json};
use sqlx::Row as _;
use sqlx::postgres::PgRow;
use std::collections::BTreeMap;

#[async_trait::async_trait]
impl SubscriptionAdmin for PostgresStore {
    async fn execute(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &SubscriptionAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        let command = action.command(id, context);
        self.run_for(self.deadline + super::SELECTING, async |mut tx| {
            let known = commands::known(&mut tx, &command).await?;
            let applied = match known {
                Some(_) => Ok(None),
                None => apply(&mut tx, id, context, action).await?,
            };
            let (subject, applied) = (action.subject(id), applied.map(Option::unwrap_or_default));
            let result =
                execute::conclude(&mut tx, &command, known, context, subject, applied).await?;
            finish(tx, result).await
        })
        .await
    }

    async fn statuses(&self) -> Result<Vec<SubscriptionStatus>, StoreError> {
        self.run(async |mut tx| {
            let rows = tx
                .all(sqlx::query(include_str!("sql/subscriptions.sql")))
                .await?;
            let retries = retries(&mut tx, u32::MAX, 3).await?;
            tx.commit().await?;
            rows.iter().map(|row| status(row, &retries)).collect()
        })
        .await
    }

    async fn pending_retries(&self, limit: u32) -> Result<Vec<PendingRetry>, StoreError> {
        self.run(async |mut tx| {
            let retries = retries(&mut tx, limit, limit).await?;
            tx.commit().await?;
            Ok(retries)
        })
        .await
    }

    async fn hold_filters(&self, bulks: &[&str]) -> Result<BTreeMap<String, Value>, StoreError> {
        self.run(async |tx| {
            let filters = "SELECT filter::jsonb->>'records', bulk_id FROM countersign.outbox_bulk \
                            WHERE bulk_id = ANY ($1) AND filter::jsonb ? 'records'";
            let found = tx
                .fetch_and_commit(sqlx::query(filters).bind(bulks))
                .await?;
            found
                .0
                .iter()
                .map(|row| Ok((row.try_get("bulk_id")?, json_of(Some(row))?)))
                .collect()
        })
        .await
    }

    async fn failed_attempts(
        &self,
        record: &HeldRecord,
        entry: &AuditEntry,
    ) -> Result<Option<Vec<Value>>, StoreError> {
        self.run(async |mut tx| {
            audit::write(&mut tx, entry).await?;
            let read = holds::named(
                "SELECT countersign.failed_attempts($1, $2, $3, $4, $5)::text",
                record,
            );
            let rows = tx.all(read.bind(record.offset)).await?;
            match json_of(rows.first())? {
                Value::Array(attempts) => tx.commit().await.map(|()| Some(attempts)),
                _ => tx.rollback().await.map(|()| None),
            }
        })
        .await
    }
}

async fn apply(
    tx: &mut Tx,
    id: &CommandId,
    context: &ActionContext,
    action: &SubscriptionAction,
) -> Result<Applied> {
    let subject = action.subject(id);
    let (member, statement) = match action {
        SubscriptionAction::Select(selection) => {
            return bulk_holds::select(tx, id, selection, action.arguments()).await;
        }
        SubscriptionAction::Replay(request, _) => {
            return replays::request(tx, id, request, action.arguments()["scope"].take(), context)
                .await;
        }
        SubscriptionAction::Reset(_) => {
            let lock = "SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1 FOR NO KEY UPDATE";
            if tx.all(sqlx::query(lock).bind(subject)).await?.is_empty() {
                return Ok(Err(Refusal::NotHeld));
            }
            ("topics", include_str!("sql/reset_subscription.sql"))
        }
        SubscriptionAction::ForceHandover(destination) => {
            if !tx.is_published(destination).await? {
                return Ok(Err(Refusal::NoDestination));
            }
            let force = "WITH forced AS (DELETE FROM countersign.outbox_handover WHERE destination = $1 RETURNING *) \
                         SELECT json_agg(json_build_object('bindingRevision', binding_revision, 'groups', groups, \
                                                           'endOffsets', end_offsets))::text FROM forced";
            ("handovers", force)
        }
        _ => {
            return Err(Fault::Refused(format!(
                "this store does not support {}",
                action.name()
            )));
        }
    };
    let rows = tx.all(sqlx::query(statement).bind(subject)).await?;
    Ok(match json_of(rows.first())? {
        Value::Null => Err(Refusal::Unchanged),
        changed => Ok(Some(json!({ member: changed }))),
    })
}

/// Parses the JSON text in a row's first column; null if there is none.
fn json_of(row: Option<&PgRow>) -> Result<Value> {
    let text: Option<&str> = row.map_or(Ok(None), |row| row.try_get(0))?;
    serde_json::from_str(text.unwrap_or("null"))
        .map_err(|error| Fault::Refused(format!("stored JSON is invalid: {error}")))
}

async fn retries(tx: &mut Tx, limit: u32, per_subscription: u32) -> Result<Vec<PendingRetry>> {
    let query = sqlx::query(include_str!("sql/pending_retries.sql"))
        .bind(i64::from(limit))
        .bind(i64::from(per_subscription));
    tx.fetch(query).await?.each(|row| {
        Ok(PendingRetry {
            record: rows::held_record(row)?,
            event_id: row.get("event_id")?,
            attempts: row.get("attempts").map(i32::unsigned_abs)?,
            retry_at: row.instant("retry_micros")?,
        })
    })
}

fn status(row: &PgRow, retries: &[PendingRetry]) -> Result<SubscriptionStatus> {
    let (consumer, topic): (String, String) = (row.try_get("consumer_id")?, row.try_get("topic")?);
    let is_own = |retry: &&PendingRetry| {
        retry.record.consumer.id.as_str() == consumer && retry.record.topic == topic
    };
    let count = |column| row.try_get(column).map(i64::unsigned_abs);
    Ok(SubscriptionStatus {
        oldest_retries: retries.iter().filter(is_own).cloned().collect(),
        consumer,
        topic,
        group: row.try_get("group_id")?,
        identity: identity(row)?,
        state: row.try_get("state")?,
        reason: row.try_get("reason")?,
        unread: count("unread")?,
        stored: count("stored")?,
        held: count("held")?,
        retrying: count("retrying")?,
        reported_at: Columns(row).optional_instant("reported_at")?,
        loss: row.try_get("loss")?,
    })
}
