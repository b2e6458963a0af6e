//! Lists, retries and skips held records: consumed records that have failed, and that wait in
//! `inbox_hold` for an operator. `trouble` is the failure's class, and `released` means that an
//! operator has asked for a retry. No statement here returns a payload.

use super::replays;
use crate::errors::{Fault, Result};
use crate::store::{Statement, Tx};
use application_core::inbox::ports::ReplayRequest;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{
    ActionContext, Applied, HeldRecord, Hold, InboxTransaction, ResumeRequest,
};
use domain_core::bulk::BulkStep;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::CommandId;
use domain_core::inbox::{Resume, TroubleClass};
use serde_json::Value;
use sqlx::QueryBuilder;

/// The oldest `limit` held records, or `only` the given one. `holds.sql` ends with a condition, to
/// which the rest is appended.
pub(super) async fn list(tx: Tx, only: Option<&HeldRecord>, limit: u32) -> Result<Vec<Hold>> {
    let mut holds = QueryBuilder::new(include_str!("sql/holds.sql"));
    if let Some(only) = only {
        let mut key = holds.push(" AND consumer_id = ").push_bind(only.consumer.id.as_str());
        key = key.push(" AND effect_generation = ").push_bind(only.consumer.effect_generation);
        key = key.push(" AND topic = ").push_bind(&only.topic);
        key = key.push(" AND partition = ").push_bind(only.partition);
        key.push(" AND record_offset = ").push_bind(only.offset);
    } else {
        holds.push(" ORDER BY stored_at, record_offset LIMIT ").push_bind(i64::from(limit));
    }
    tx.fetch_and_commit(holds.build()).await?.each(rows::hold)
}

#[async_trait::async_trait]
impl InboxTransaction for Tx {
    /// Retries or skips one record. It must still have the version that the operator saw, and a
    /// skip must be `approved`.
    async fn resume(&mut self, request: &ResumeRequest, approved: bool) -> Result<Applied> {
        // A skip ($6) applies to any held or retrying record. A retry applies to a held one, and to
        // a released one only if the operator has seen its current version ($7).
        let held = "SELECT envelope_sha256, event_id, contract_id, coalesce(trouble, 'HANDLER_FAILED') AS trouble, row_version \
                      FROM countersign.inbox_hold \
                     WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND record_offset = $5 \
                       AND (trouble IS NOT NULL AND (NOT released OR $6 OR row_version = $7) OR retry_at IS NOT NULL AND $6) FOR UPDATE";
        let held = named(held, &request.record)
            .bind(request.record.offset)
            .bind(request.how == Resume::Skip)
            .bind(request.row_version);
        let held = self.fetch(held).await?;
        let version = held.first(|row| row.get("row_version"))?;
        if let Err(refusal) = request.judge(approved, version) {
            return Ok(Err(refusal));
        }

        let held = held.row()?;
        let class = held.variant("trouble", TroubleClass::from_name)?;
        let sha256 = Sha256Digest::from_slice(held.get("envelope_sha256")?).map_err(|error| {
            Fault::Refused(format!("inbox_hold.envelope_sha256 is invalid: {error}"))
        })?;
        let mut outcome = request.outcome(held.get("event_id")?, class, sha256);

        match request.how {
            Resume::Retry => {
                // A record that was released before may be in backoff.
                let release = "UPDATE countersign.inbox_hold SET released = true, row_version = row_version + 1, attempts = 0, \
                                      retry_at = CASE WHEN retry_at > clock_timestamp() THEN clock_timestamp() ELSE retry_at END \
                                WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 \
                                  AND record_offset = $5";
                self.execute(named(release, &request.record).bind(request.record.offset)).await?;
                note_pause(self, request.record.consumer.id.as_str(), &mut outcome).await?;
            }
            Resume::Skip => {
                let skip = "SELECT encode(countersign.skip_record($1, $2, $3, $4, $5), 'hex')";
                let skip = named(skip, &request.record).bind(request.record.offset);
                let key_sha256 = self.scalar(skip).await?;
                ResumeRequest::describe_skipped(&mut outcome, held.get("contract_id")?, key_sha256);
            }
        }
        Ok(Ok(Some(outcome)))
    }

    async fn request_replay(
        &mut self,
        id: &CommandId,
        request: &ReplayRequest,
        context: &ActionContext,
    ) -> Result<Applied> {
        replays::request(self, id, request, request.selection.to_json(), context).await
    }

    async fn step_replay(
        &mut self,
        id: &CommandId,
        step: BulkStep,
        context: &ActionContext,
    ) -> Result<Applied> {
        replays::step(self, id, step, context).await
    }
}

/// Marks the outcome of a retry if the subscription is paused, because nothing is delivered then.
pub(super) async fn note_pause(tx: &mut Tx, consumer: &str, outcome: &mut Value) -> Result<()> {
    let paused =
        "SELECT FROM countersign.inbox_pause WHERE consumer_id = $1 AND resumed_at IS NULL";
    if tx.exists(sqlx::query(paused).bind(consumer)).await? {
        outcome["paused"] = true.into();
    }
    Ok(())
}

/// Binds a record's consumer, effect generation, topic and partition as `$1` to `$4`. The caller
/// binds the offset. The generation is 0 unless a replay applies events again.
pub(super) fn named<'q>(sql: &'static str, record: &'q HeldRecord) -> Statement<'q> {
    sqlx::query(sql)
        .bind(record.consumer.id.as_str())
        .bind(record.consumer.effect_generation)
        .bind(&record.topic)
        .bind(record.partition)
}
