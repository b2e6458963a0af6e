//! Republishes delivered events, as after the loss of their topic. A republish is a bulk action:
//! an operator previews a selection, and a background job then queues its events in batches.
//! `R__07_history_republish_preview.sql` has the selection, and `R__07_history_republish_steps.sql`
//! the work per ordering key.
//!
//! A `RunningBulk`'s `pace` limits its rate. Only the relay (`Authority::PollingV2`) can resend
//! events, and it sends them from lanes.
//!
//! Invariant: a batch commits with its progress and its audit entry, so work resumes after a crash
//! with the next event.

use crate::PostgresStore;
use crate::errors::Result;
use crate::operator::transaction::SELECTING;
use crate::operator::{audit, bulk};
use crate::store::Tx;
use application_core::history::ports::republish::{
    RepublishRefusal, RepublishSelection, RepublishStatus, Republisher,
};
use application_core::operator::execute::Effect;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{
    ActionContext, ActionOutcome, BulkProgress, BulkTransaction as _, ControlTransaction as _,
    Refusal,
};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::authority::Authority;
use domain_core::delivery::Disposition;
use domain_core::identity::CommandId;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Instant;

/// How many republished events cost as much as one item of another bulk action, which needs several
/// statements.
const EVENTS_PER_ITEM: u32 = 40;

#[async_trait::async_trait]
impl Republisher for PostgresStore {
    async fn preview(
        &self,
        id: &CommandId,
        context: &ActionContext,
        selection: &RepublishSelection,
    ) -> Result<Result<ActionOutcome, RepublishRefusal>, StoreError> {
        let command = selection.command(id, context);
        self.run_action(SELECTING, &command, context, id.as_str(), selection).await
    }

    async fn statuses(
        &self,
        bulks: &[&str],
    ) -> Result<BTreeMap<String, RepublishStatus>, StoreError> {
        self.run(async |tx| {
            let find = sqlx::query(include_str!("sql/republish_status.sql")).bind(bulks);
            let found = tx.fetch_and_commit(find).await?;
            let found =
                found.each(|row| Ok((row.get("bulk_id")?, RepublishStatus::from_row(row)?)));
            Ok(BTreeMap::from_iter(found?))
        })
        .await
    }
}

#[async_trait::async_trait]
impl Effect<Tx> for RepublishSelection {
    type Refusal = RepublishRefusal;

    /// Stores the selection and returns its preview.
    async fn apply(
        &self,
        tx: &mut Tx,
        id: &CommandId,
        _: &ActionContext,
    ) -> Result<Result<Value, Self::Refusal>> {
        if tx.epoch().await?.authority != Authority::PollingV2 {
            return Ok(Err(RepublishRefusal::NotPolling));
        }
        if let Some([destination]) = self.filter.events.destinations.as_deref()
            && !tx.is_published(destination).await?
        {
            return Ok(Err(Refusal::NoDestination.into()));
        }

        let create = sqlx::query(bulk::CREATE)
            .bind(id.as_str())
            .bind(Disposition::Requeue.as_str())
            .bind(self.filter.facts().to_string())
            .bind(i64::from(self.canary))
            .bind(i64::from(self.rate));
        // No row is inserted if another request has taken this id.
        if tx.execute(create).await? == 0 {
            return Ok(Err(Refusal::Conflict.into()));
        }

        let select =
            sqlx::query("SELECT * FROM countersign.select_republish($1)").bind(id.as_str());
        let counts = tx.fetch(select).await?;
        let counts = counts.row()?;
        let selected: Option<i64> = counts.get("selected")?;
        // The function reports a missing verification report as null, and a timeout as negative.
        match selected {
            None => return Ok(Err(RepublishRefusal::NoReport)),
            Some(0) => return Ok(Err(RepublishRefusal::NoEvents)),
            Some(..0) => return Ok(Err(RepublishRefusal::TimedOut)),
            Some(_) => {}
        }

        if !self.allows_reordering {
            // A count is null if the check was cut short. That is no certain harm, so it only warns.
            let reordered = "SELECT key, value::bigint \
                               FROM countersign.outbox_republish, jsonb_each_text(out_of_order) \
                              WHERE bulk_id = $1 AND value IS NOT NULL";
            let subscriptions = tx.all(sqlx::query(reordered).bind(id.as_str())).await?;
            if !subscriptions.is_empty() {
                return Ok(Err(RepublishRefusal::Reorders(subscriptions)));
            }
        }

        let mut outcome = self.arguments();
        outcome["bulkId"] = id.as_str().into();
        // `selected` counts the matching events, and `scopes` their ordering keys. `matched` also
        // has the later events of those keys, of which `past_horizon` are so old that they need an
        // approval.
        for (member, column) in [
            ("selected", "selected"),
            ("matched", "matched"),
            ("scopes", "scopes"),
            ("pastHorizon", "past_horizon"),
        ] {
            outcome[member] = counts.count(column)?.into();
        }
        Ok(Ok(outcome))
    }
}

/// Whether [`advance`] may have work.
/// An idle process asks this in a transaction that it needs anyway.
pub(crate) async fn any_active(tx: &mut Tx) -> Result<bool> {
    let active = "SELECT FROM countersign.outbox_republish r JOIN countersign.outbox_bulk b USING (bulk_id) \
                   WHERE NOT r.finished AND b.state <> 'PREVIEWED' LIMIT 1";
    tx.exists(sqlx::query(active)).await
}

/// Runs one batch of a republish, and returns the number of events that it processed, or 1 for
/// other progress.
pub(crate) async fn advance(store: &PostgresStore, items: u32) -> Result<u32, StoreError> {
    let started = Instant::now();
    let processed = store
        .run(async |mut tx| {
            let processed = run_batch(&mut tx, items.saturating_mul(EVENTS_PER_ITEM)).await?;
            tx.commit().await.map(|()| processed)
        })
        .await?;

    if processed > 0 {
        // The batch locked every lane and invalidated the relay's fetches. `next_batch_at` keeps
        // other processes out of this gap.
        #[expect(
            clippy::disallowed_methods,
            reason = "a pause in proportion to how long the locks were held"
        )]
        tokio::time::sleep(started.elapsed() / 2).await;
    }
    Ok(processed)
}

/// Queues up to `limit` events of the next republish, and saves its progress and audit entry.
/// Returns the same number as [`advance`], which is 0 if there is nothing to do now.
async fn run_batch(tx: &mut Tx, limit: u32) -> Result<u32> {
    let next = sqlx::query(include_str!("sql/next_republish.sql"));
    let next = tx.fetch(next).await?;
    let next = next.first(|row| Ok((rows::bulk(row)?, rows::running_bulk(row)?)))?;
    let Some((stored, bulk)) = next else {
        return Ok(0);
    };

    let allowed = bulk.pace.part(limit);
    if allowed == 0 {
        return Ok(0);
    }

    let batch = sqlx::query("SELECT * FROM countersign.republish_batch($1, $2)")
        .bind(bulk.id.as_str())
        .bind(allowed.cast_signed());
    let batch = tx.fetch(batch).await?;
    let batch = batch.row()?;
    let queued = batch.count("queued")?;
    let finished = batch.get("finished")?;
    // `started_to` is the highest number of an ordering key that has been started. `dropped`
    // counts, at the end, the previewed events that were not sent.
    let progress = BulkProgress {
        state: bulk.pace.after_republish(stored.state, queued, finished),
        done_to: batch.get("started_to")?,
        applied: queued.cast_signed(),
        conflicted: batch.get("dropped")?,
        failed: 0,
    };
    tx.save_progress(&bulk.id, &progress).await?;

    if queued > 0 {
        let details = json!({
            "events": queued,
            "firstPosition": batch.count("first_position")?,
            "lastPosition": batch.count("last_position")?,
        });

        let entry = AuditEntry {
            command: Some(bulk.id.to_string()),
            act: "republish".to_owned(),
            subject: bulk.id.to_string(),
            details: details.to_string(),
            ..bulk.audit
        };
        audit::write(tx, &entry).await?;
    }
    Ok(u32::try_from(batch.count("work")?).unwrap_or(u32::MAX))
}
