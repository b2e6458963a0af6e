//! Statements that list, retry and skip held records. No payload reaches the caller.
//!
//! In `inbox_hold`, `scope` is the ordering key and `trouble` the failure class, which is null for
//! a record that only waits behind a held one. `released` means that an operator asked for a retry.

use super::Tx;
use crate::SqliteStore;
use crate::columns::{Columns, Statement, fetch};
use crate::errors::Result;
use application_core::inbox::ports::Record;
use application_core::inbox::ports::ReplayRequest;
use application_core::operator::ports::ActionContext;
use application_core::operator::ports::Refusal;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{
    Applied, HeldRecord, Hold, InboxTransaction, ResumeRequest,
};
use domain_core::bulk::BulkStep;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::CommandId;
use domain_core::inbox::{Resume, TroubleClass};
use sqlx::{QueryBuilder, Row as _};

/// The oldest held records, or `only` one, each with the number of records behind it (up to 1,000).
pub(super) async fn list(
    store: &SqliteStore,
    only: Option<&HeldRecord>,
    limit: u32,
) -> Result<Vec<Hold>> {
    let mut holds = QueryBuilder::new(
        "SELECT *, (SELECT count(*) FROM (SELECT 1 FROM inbox_hold b WHERE b.consumer_id = h.consumer_id \
            AND b.effect_generation = h.effect_generation AND b.topic = h.topic AND b.scope = h.scope \
            AND b.rowid > h.rowid LIMIT 1000)) AS behind, stored_at AS since \
         FROM inbox_hold h WHERE trouble IS NOT NULL",
    );
    if let Some(only) = only {
        let mut key = holds.push(" AND consumer_id = ").push_bind(only.consumer.id.as_str());
        key = key.push(" AND effect_generation = ").push_bind(only.consumer.effect_generation);
        key = key.push(" AND topic = ").push_bind(&only.topic);
        key = key.push(" AND partition = ").push_bind(only.partition);
        key.push(" AND record_offset = ").push_bind(only.offset);
    } else {
        holds.push(" ORDER BY stored_at, record_offset LIMIT ").push_bind(limit);
    }
    fetch(store.reads(), holds.build()).await?.each(rows::hold)
}

#[async_trait::async_trait]
impl InboxTransaction for Tx<'_> {
    async fn resume(&mut self, request: &ResumeRequest, approved: bool) -> Result<Applied> {
        // A record that is already released can still be skipped (`$6`), or be retried by an
        // operator who has seen its current version (`$7`).
        let held = "SELECT * FROM inbox_hold WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 \
                       AND partition = $4 AND record_offset = $5 AND trouble IS NOT NULL AND (NOT released OR $6 OR row_version = $7)";
        let held = partition_query(held, &request.record)
            .bind(request.record.offset)
            .bind(request.how == Resume::Skip)
            .bind(request.row_version);
        let held = held.fetch_optional(&mut *self.0).await?;
        let version = held.as_ref().map(|row| row.try_get("row_version"));
        if let Err(refusal) = request.judge(approved, version.transpose()?) {
            return Ok(Err(refusal));
        }

        let held = held.ok_or(sqlx::Error::RowNotFound)?;
        let value: &[u8] = held.try_get("record_value")?;
        let sha256 = Record::sha256_of(value);

        let change = match request.how {
            Resume::Retry => {
                let release = "UPDATE inbox_hold SET released = true, row_version = row_version + 1 \
                                WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 \
                                  AND record_offset = $5";
                partition_query(release, &request.record).bind(request.record.offset)
            }
            Resume::Skip => {
                // Recording the event id keeps a replay from applying it.
                let mark_applied = "INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256) \
                             SELECT $1, $2, $3, $4, $5 WHERE $4 IS NOT NULL ON CONFLICT DO NOTHING";
                let mark_applied = sqlx::query(mark_applied)
                    .bind(request.record.consumer.id.as_str())
                    .bind(request.record.consumer.effect_generation)
                    .bind(Record::tenant_of(value))
                    .bind(held.try_get::<Option<&str>, _>("event_id")?)
                    .bind(&sha256.as_bytes()[..]);
                self.change(mark_applied).await?;

                // Duplicates of the record are skipped too.
                let skip = "DELETE FROM inbox_hold WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 \
                               AND partition = $4 AND scope = $5 AND record_value = $6";
                let scope: &[u8] = held.try_get("scope")?;
                partition_query(skip, &request.record).bind(scope).bind(value)
            }
        };
        self.change(change).await?;

        let class = Columns(&held).variant("trouble", TroubleClass::from_name)?;
        let mut outcome = request.outcome(held.try_get("event_id")?, class, sha256);
        if request.how == Resume::Skip {
            let key: Option<&[u8]> = held.try_get("record_key")?;
            let key_sha256 = key.map(|key| Sha256Digest::of(key).to_hex());
            ResumeRequest::describe_skipped(&mut outcome, held.try_get("contract_id")?, key_sha256);
        }
        Ok(Ok(Some(outcome)))
    }

    // This store does not support replays.

    async fn request_replay(
        &mut self,
        _: &CommandId,
        _: &ReplayRequest,
        _: &ActionContext,
    ) -> Result<Applied, Self::Error> {
        Ok(Err(Refusal::Bulk(None)))
    }

    async fn step_replay(
        &mut self,
        _: &CommandId,
        _: BulkStep,
        _: &ActionContext,
    ) -> Result<Applied, Self::Error> {
        Ok(Err(Refusal::Bulk(None)))
    }
}

/// Binds a record's consumer, generation, topic and partition.
fn partition_query<'q>(sql: &'static str, record: &'q HeldRecord) -> Statement<'q> {
    sqlx::query(sql)
        .bind(record.consumer.id.as_str())
        .bind(record.consumer.effect_generation)
        .bind(&record.topic)
        .bind(record.partition)
}
