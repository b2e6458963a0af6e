//! Stores and advances erasures, which delete an aggregate's or tenant's events after a preview and
//! an approval. The counting and deleting start in `R__07_history_erasure_job.sql`.
//!
//! An operator's `request` creates an erasure, and each `step`, such as its approval, changes its
//! state. Those run through `run_action`, which deduplicates them by command id, audits them, and
//! calls an [`Effect`] of this file. Its first argument is extra time, of which they need none.
//! `advance` then does the counting or deleting in bounded steps.
//!
//! Invariant: an erasure's row is locked before the relay's lanes and the audit log.

use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::{Fault, Result};
use crate::operator::identities;
use crate::store::Tx;
use application_core::history::ports::erasure::{
    Erasure, ErasureOffset, ErasureRefusal, ErasureStepCommand, ErasureStore, ErasureSubject,
};
use application_core::operator::execute::Effect;
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::operator::ports::{ActionContext, ActionOutcome, InvalidData, Refusal};
use application_core::store::StoreError;
use domain_core::erasure::{ErasureState, ErasureStep};
use domain_core::identity::{AggregateId, CommandId, TenantScope};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The limit for one step, which may scan an adopted table or events that are not indexed yet.
const STEP_DEADLINE: Duration = Duration::from_secs(120);

#[async_trait::async_trait]
impl ErasureStore for PostgresStore {
    async fn request(
        &self,
        id: &CommandId,
        context: &ActionContext,
        subject: &ErasureSubject,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        let command = subject.command(id, context);
        let result =
            self.run_action(Duration::ZERO, &command, context, id.as_str(), subject).await?;
        let is_new_request = result.as_ref().is_ok_and(|outcome| !outcome.again);
        if is_new_request {
            // Most previews need only this step. If it fails, the background job repeats it.
            drop(self.advance_erasure(Some(id), self.deadline).await);
        }
        Ok(result)
    }

    async fn step(
        &self,
        id: &CommandId,
        context: &ActionContext,
        request: &ErasureStepCommand,
    ) -> Result<Result<ActionOutcome, ErasureRefusal>, StoreError> {
        let command = request.command(id, context);
        let subject = request.erasure.as_str();
        self.run_action(Duration::ZERO, &command, context, subject, request).await
    }

    async fn advance(&self, id: Option<&CommandId>) -> Result<bool, StoreError> {
        self.advance_erasure(id, STEP_DEADLINE).await
    }

    async fn erasures(
        &self,
        id: Option<&CommandId>,
        aggregate: Option<&AggregateId>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Vec<Erasure>, StoreError> {
        self.run(async |tx| {
            let query = sqlx::query(include_str!("erasures.sql"))
                .bind(id.map(|id| id.as_str()))
                .bind(aggregate.map(|id| id.as_str()))
                .bind(tenants.map(|all| Vec::from_iter(all.iter().map(|name| name.as_str()))));
            tx.fetch_and_commit(query).await?.each(erasure)
        })
        .await
    }

    async fn offsets(
        &self,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<ErasureOffset>, StoreError> {
        let offsets = "SELECT number, topic, topic_id, partition, record_offset, event_id FROM countersign.outbox_erased_offset \
                        WHERE erasure_id = $1 AND number > $2 ORDER BY number LIMIT $3";
        self.run(async |tx| {
            let query = sqlx::query(offsets).bind(id.as_str()).bind(after).bind(i64::from(limit));
            tx.fetch_and_commit(query).await?.each(|row| {
                Ok(ErasureOffset {
                    number: row.get("number")?,
                    topic: row.get("topic")?,
                    topic_id: row.get("topic_id")?,
                    partition: row.get("partition")?,
                    offset: row.offset("record_offset")?,
                    event_id: row.get("event_id")?,
                })
            })
        })
        .await
    }
}

impl PostgresStore {
    /// Sets the retention period of each contract version, by id and version.
    /// `None` restores the profile's period.
    pub async fn publish_retention(
        &self,
        periods: &BTreeMap<(String, u32), Option<Duration>>,
    ) -> Result<(), StoreError> {
        let publish = "SELECT countersign.publish_retention($1, $2, ARRAY(SELECT unnest($3::float8[]) * interval '1 second'))";
        let (contracts, versions): (Vec<_>, Vec<_>) =
            periods.keys().map(|(id, version)| (id.as_str(), version.cast_signed())).unzip();
        let seconds: Vec<_> =
            periods.values().map(|period| period.map(|period| period.as_secs_f64())).collect();
        self.run(async |tx| {
            let publish = sqlx::query(publish).bind(&contracts).bind(&versions).bind(&seconds);
            tx.fetch_and_commit(publish).await.map(drop)
        })
        .await
    }

    /// Does one step of counting or deleting, and returns whether more work remains.
    async fn advance_erasure(
        &self,
        id: Option<&CommandId>,
        deadline: Duration,
    ) -> Result<bool, StoreError> {
        self.run_for(deadline, async |mut tx| {
            // Every relay polls here, and a refused statement would be an error in the server's
            // log.
            let allowed = "SELECT WHERE \
                           has_function_privilege('countersign.advance_erasure(text)', 'EXECUTE')";
            if !tx.exists(sqlx::query(allowed)).await? {
                tx.commit().await?;
                let missing = "the database user lacks the role countersign_operator";
                return Err(Fault::Unready(missing.to_owned()));
            }

            let advance = sqlx::query("SELECT countersign.advance_erasure($1) AS more");
            let rows = tx.fetch_and_commit(advance.bind(id.map(|id| id.as_str()))).await?;
            Ok(rows.first(|row| row.get("more"))? == Some(true))
        })
        .await
    }
}

#[async_trait::async_trait]
impl Effect<Tx> for ErasureSubject {
    type Refusal = Refusal;

    async fn apply(
        &self,
        tx: &mut Tx,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Self::Refusal>> {
        let (aggregate, aggregate_type) = self.aggregate();
        let insert = sqlx::query(include_str!("request.sql"))
            .bind(id.as_str())
            .bind(aggregate.map(|id| id.as_str()))
            .bind(aggregate_type.map(|name| name.as_str()))
            .bind(self.tenant().map(|tenant| tenant.as_str()))
            .bind(context.operator.as_str())
            .bind(context.reference.as_str());
        tx.execute(insert).await?;
        Ok(Ok(self.outcome(id)))
    }
}

#[async_trait::async_trait]
impl Effect<Tx> for ErasureStepCommand {
    type Refusal = ErasureRefusal;

    async fn apply(
        &self,
        tx: &mut Tx,
        _: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Self::Refusal>> {
        let id = self.erasure.as_str();
        let operator = context.operator.as_str();
        let lock = "SELECT state, requested_by, approved_by FROM countersign.outbox_erasure WHERE erasure_id = $1 FOR NO KEY UPDATE";
        let row = tx.fetch(sqlx::query(lock).bind(id)).await?;
        let row = row.row()?;
        let before = row.variant("state", ErasureState::from_name)?;

        // An earlier operator who may be this one under another name gets this one's name, so that
        // the two-person rule sees them as the same.
        let requester = identities::resolve(tx, row.text("requested_by")?, operator).await?;
        let approver: Option<&str> = row.get("approved_by")?;
        let approver = match approver {
            Some(approver) => Some(identities::resolve(tx, approver, operator).await?),
            None => None,
        };

        let state = match before.after(self.step, operator, requester, approver) {
            Ok(state) => state.as_str(),
            Err(error) => return Ok(Err(ErasureRefusal::Step(error))),
        };

        let is_apply_step = self.step == ErasureStep::Apply;
        if is_apply_step && !self.discard_undelivered {
            let find = sqlx::query("SELECT countersign.erasure_undelivered($1)").bind(id);
            if let Some(events) = tx.scalar(find).await? {
                return Ok(Err(ErasureRefusal::Undelivered(events)));
            }
        }

        let step = sqlx::query(include_str!("step.sql")).bind(id).bind(state).bind(operator);
        tx.execute(step.bind(self.discard_undelivered)).await?;
        let mut outcome = json!({ "erasureId": id, "state": state });
        if is_apply_step && self.discard_undelivered {
            outcome["discardUndelivered"] = true.into();
        }
        Ok(Ok(outcome))
    }
}

fn erasure(row: Columns<'_>) -> Decoded<Erasure> {
    let invalid = |error| InvalidData(format!("table outbox_erasure has invalid counts: {error}"));
    let counts = |column| serde_json::from_str(row.text(column)?).map_err(invalid);
    // The keys of this JSON object are `TENANT AGGREGATE_TYPE`, and its values count events.
    let matches: BTreeMap<String, u64> =
        serde_json::from_str(row.text("matches")?).map_err(invalid)?;
    let matches = matches.iter().filter_map(|(name, events)| {
        let (tenant, aggregate_type) = name.split_once(' ')?;
        Some((tenant.to_owned(), aggregate_type.to_owned(), *events))
    });

    let tenant: Option<&str> = row.get("tenant_scope")?;
    Ok(Erasure {
        id: row.id("erasure_id")?,
        state: row.variant("state", ErasureState::from_name)?,
        aggregate: row.get("aggregate_id")?,
        aggregate_sha256: row.get("aggregate_sha256")?,
        aggregate_type: row.get("aggregate_type")?,
        tenant: tenant.map(TenantScope::from_stored).transpose()?,
        requested_by: row.get("requested_by")?,
        requested_at: row.instant("requested_at")?,
        reference: row.get("reference")?,
        approved_by: row.get("approved_by")?,
        applied_by: row.get("applied_by")?,
        finished_at: row.optional_instant("finished_at")?,
        waiting_for: row.get("waiting_for")?,
        matches: matches.collect(),
        preview: counts("preview")?,
        erased: counts("erased")?,
        offsets: row.count("offsets")?,
        remaining: row.get("remaining")?,
    })
}
