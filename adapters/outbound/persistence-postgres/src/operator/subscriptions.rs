//! Operator views and actions for subscriptions.

use super::transaction::SELECTING;
use super::{audit, bulk_holds, holds, records, replays};
use crate::PostgresStore;
use crate::columns::{Columns, Rows, parse_json};
use crate::errors::{Fault, Result};
use crate::jobs::topics::identity;
use crate::store::Tx;
use application_core::operator::execute::Effect;
use application_core::operator::ports::InvalidData;
use application_core::operator::ports::records::{RecordPage, RecordSearch, VersionedRetry};
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::operator::ports::{
    ActionContext, ActionOutcome, ControlTransaction as _, DeliveryCounts, DeliveryHistory,
    HeldRecord, Hold, LatestReceipt, PendingRetry, Refusal, RetryDetails, SubscriptionAction,
    SubscriptionAdmin, SubscriptionStatus,
};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::identity::CommandId;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// How many of a subscription's oldest retrying records its status shows.
const RETRIES_PER_STATUS: u32 = 3;

#[async_trait::async_trait]
impl SubscriptionAdmin for PostgresStore {
    async fn execute(
        &self,
        id: &CommandId,
        context: &ActionContext,
        action: &SubscriptionAction,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        let command = action.command(id, context);
        self.run_action(SELECTING, &command, context, action.subject(id), action).await
    }

    async fn statuses(&self) -> Result<Vec<SubscriptionStatus>, StoreError> {
        self.run(async |mut tx| {
            let read = sqlx::query(include_str!("sql/subscriptions.sql"));
            let rows = tx.fetch(read).await?;
            let retries = retries(&mut tx, u32::MAX, RETRIES_PER_STATUS).await?;
            tx.commit().await?;
            rows.each(|row| status(row, &retries))
        })
        .await
    }

    async fn filtered_counts(&self) -> Result<BTreeMap<(String, String), u64>, StoreError> {
        let read = "SELECT consumer_id, topic, filtered FROM countersign.inbox_subscription";
        let rows = self.run_query(|| sqlx::query(read)).await?;
        let count = |(consumer, topic, filtered)| ((consumer, topic), i64::unsigned_abs(filtered));
        Ok(rows.all()?.into_iter().map(count).collect())
    }

    async fn delivery_history(&self) -> Result<BTreeMap<String, DeliveryHistory>, StoreError> {
        let read = || sqlx::query(include_str!("sql/delivery_history.sql"));
        let rows = self.run_query(read).await?;
        let minutes = rows.each(|row| {
            let counts =
                DeliveryCounts { applied: row.count("applied")?, failed: row.count("failed")? };
            Ok(SubscriptionMinute {
                subscription: row.get("consumer_id")?,
                minute: row.get("minute")?,
                counts,
            })
        })?;

        let mut all = BTreeMap::new();
        for SubscriptionMinute { subscription, minute, counts } in minutes {
            let history = all.entry(subscription).or_insert([DeliveryCounts::default(); _]);
            history[minute.unsigned_abs() as usize] = counts;
        }
        Ok(all)
    }

    /// The consumers that deduplicate events through the database but have no subscription, each
    /// with its latest event.
    async fn receive_only_consumers(&self) -> Result<Vec<LatestReceipt>, StoreError> {
        let read = "SELECT coalesce(json_agg(json_build_object('consumer', consumer_id, 'event_id', event_id, \
                               'received_micros', (extract(epoch FROM received_at) * 1000000)::bigint)), '[]')::text \
                      FROM countersign.receive_only_consumers()";
        self.run(async |tx| {
            let rows = tx.fetch_and_commit(sqlx::query(read)).await?;
            serde_json::from_value(rows.json()?)
                .map_err(|error| Fault::Refused(format!("cannot decode the receipts: {error}")))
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

    async fn search_held(&self, search: &RecordSearch) -> Result<RecordPage<Hold>, StoreError> {
        self.run(async |tx| records::held(tx, search).await).await
    }

    async fn search_retrying(
        &self,
        search: &RecordSearch,
    ) -> Result<RecordPage<VersionedRetry>, StoreError> {
        self.run(async |tx| records::retrying(tx, search).await).await
    }

    async fn retry_details(&self, records: &[HeldRecord]) -> Result<Vec<RetryDetails>, StoreError> {
        self.run(async |tx| {
            let query = sqlx::query(include_str!("sql/retry_details.sql"))
                .bind(Vec::from_iter(records.iter().map(|record| record.consumer.id.as_str())))
                .bind(Vec::from_iter(
                    records.iter().map(|record| record.consumer.effect_generation),
                ))
                .bind(Vec::from_iter(records.iter().map(|record| record.topic.as_str())))
                .bind(Vec::from_iter(records.iter().map(|record| record.partition)))
                .bind(Vec::from_iter(records.iter().map(|record| record.offset)));
            let rows = tx.fetch_and_commit(query).await?;
            rows.iter().map(retry_details).collect()
        })
        .await
    }

    /// The filters of those bulk actions that are about held records, by id.
    async fn hold_filters(&self, bulks: &[&str]) -> Result<BTreeMap<String, Value>, StoreError> {
        let filters = "SELECT filter::jsonb->>'records', bulk_id FROM countersign.outbox_bulk \
                        WHERE bulk_id = ANY ($1) AND filter::jsonb ? 'records'";
        let rows = self.run_query(|| sqlx::query(filters).bind(bulks)).await?;
        let entry = |(filter, bulk)| Ok((bulk, parse_json(filter)?));
        rows.all()?.into_iter().map(entry).collect()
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
            let attempts = tx.fetch(read.bind(record.offset)).await?.json()?;
            match attempts {
                Value::Array(attempts) => tx.commit().await.map(|()| Some(attempts)),
                _ => tx.rollback().await.map(|()| None),
            }
        })
        .await
    }
}

#[async_trait::async_trait]
impl Effect<Tx> for SubscriptionAction {
    type Refusal = Refusal;

    async fn apply(
        &self,
        tx: &mut Tx,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Refusal>> {
        let applied = match self {
            Self::Select(selection) => {
                bulk_holds::select(tx, id, selection, None, self.arguments()).await?
            }
            Self::Replay(request, _) => {
                // The audit log's `scope` is the range of the topic to read again.
                let selection = self.arguments()["scope"].take();
                replays::request(tx, id, request, selection, context).await?
            }
        };
        Ok(applied.map(Option::unwrap_or_default))
    }
}

/// Lets a subscription continue after its Kafka cluster changed, or its topic was truncated past
/// its offset. An unknown subscription is refused as `NotHeld`.
pub(super) async fn reset(tx: &mut Tx, consumer: &str) -> Result<Result<Value, Refusal>> {
    let lock =
        "SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1 FOR NO KEY UPDATE";
    if !tx.exists(sqlx::query(lock).bind(consumer)).await? {
        return Ok(Err(Refusal::NotHeld));
    }
    let reset = sqlx::query(include_str!("sql/reset_subscription.sql")).bind(consumer);
    changes("topics", &tx.fetch(reset).await?)
}

/// Ends a destination's pending *handovers*, in which new partitions wait for consumers to finish
/// reading the old ones.
pub(super) async fn force_handover(
    tx: &mut Tx,
    destination: &str,
) -> Result<Result<Value, Refusal>> {
    match destination.parse() {
        Ok(name) if tx.is_published(&name).await? => {}
        _ => return Ok(Err(Refusal::NoDestination)),
    }
    let force = "WITH forced AS (DELETE FROM countersign.outbox_handover WHERE destination = $1 RETURNING *) \
                 SELECT json_agg(json_build_object('bindingRevision', binding_revision, 'groups', groups, \
                                                   'endOffsets', end_offsets))::text FROM forced";
    changes("handovers", &tx.fetch(sqlx::query(force).bind(destination)).await?)
}

/// The outcome of a statement that returns its changes as JSON, or null if it made none.
fn changes(member: &str, rows: &Rows) -> Result<Result<Value, Refusal>> {
    Ok(match rows.json()? {
        Value::Null => Err(Refusal::Unchanged),
        changed => Ok(json!({ member: changed })),
    })
}

async fn retries(tx: &mut Tx, limit: u32, per_subscription: u32) -> Result<Vec<PendingRetry>> {
    let query = sqlx::query(include_str!("sql/pending_retries.sql"))
        .bind(i64::from(limit))
        .bind(i64::from(per_subscription));
    tx.fetch(query).await?.each(records::pending_retry)
}

struct SubscriptionMinute {
    subscription: String,
    /// The index in a [`DeliveryHistory`].
    minute: i32,
    counts: DeliveryCounts,
}

fn retry_details(row: Columns<'_>) -> Result<RetryDetails> {
    Ok(RetryDetails {
        aggregate: row.get("aggregate")?,
        tenant: row.get("tenant_scope")?,
        contract: row.get("contract")?,
        in_outbox: row.get("in_outbox")?,
        failures: serde_json::from_str(row.text("failures")?)
            .map_err(|error| Fault::Refused(format!("stored JSON is invalid: {error}")))?,
    })
}

fn status(row: Columns<'_>, retries: &[PendingRetry]) -> Decoded<SubscriptionStatus> {
    let consumer: String = row.get("consumer_id")?;
    let topic: String = row.get("topic")?;
    let is_own = |retry: &&PendingRetry| {
        retry.record.consumer.id.as_str() == consumer && retry.record.topic == topic
    };

    Ok(SubscriptionStatus {
        oldest_retries: retries.iter().filter(is_own).cloned().collect(),
        consumer,
        topic,
        group: row.get("group_id")?,
        identity: identity(row)?,
        state: row.get("state")?,
        reason: row.get("reason")?,
        stalls: serde_json::from_str(row.get("stalls")?)
            .map_err(|error| InvalidData(format!("column stalls is invalid: {error}")))?,
        has_workers: row.get("has_workers")?,
        is_paused: row.get("is_paused")?,
        partitions: row.count("partitions")?,
        unread: row.count("unread")?,
        stored: row.count("stored")?,
        held: row.count("held")?,
        retrying: row.count("retrying")?,
        reported_at: row.optional_instant("reported_at")?,
        loss: row.get("loss")?,
    })
}
