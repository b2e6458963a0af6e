//! Operator actions on replays: request, approve, start and cancel. The consumer runs the replay.
//!
//! A *replay* reads a range of a topic again. In `inbox_replay`, `scope` is that selection, `fates`
//! counts its events by outcome, and `trouble` is a problem to show. A replay that *reprocesses*
//! events, although they were applied before, has an *effect generation* above 0.

use crate::columns::Columns;
use crate::errors::Result;
use crate::inbox::discard_cancelled_holds;
use crate::store::Tx;
use application_core::inbox::ports::{Consumer, ReplayRequest, ReplayStatus};
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::operator::ports::{ActionContext, Applied, InvalidData, Refusal};
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::hashing::Sha256Digest;
use domain_core::identity::CommandId;
use serde_json::json;

/// The latest replays, or only the given one. `lock` is a locking clause, or empty.
async fn find(
    tx: &mut Tx,
    only: Option<&CommandId>,
    limit: u32,
    lock: &str,
) -> Result<Vec<ReplayStatus>> {
    let replays = format!(
        "SELECT * FROM countersign.inbox_replay WHERE $1::text IS NULL OR replay_id = $1 \
          ORDER BY asked_at DESC LIMIT $2 {lock}"
    );
    let replays = sqlx::query(sqlx::AssertSqlSafe(replays))
        .bind(only.map(|only| only.as_str()))
        .bind(i64::from(limit));
    tx.fetch(replays).await?.each(decode_status)
}

pub(super) async fn list(
    mut tx: Tx,
    only: Option<&CommandId>,
    limit: u32,
) -> Result<Vec<ReplayStatus>> {
    let replays = find(&mut tx, only, limit, "").await?;
    tx.commit().await?;
    Ok(replays)
}

pub(super) async fn unstarted_reprocessing(tx: Tx, limit: u32) -> Result<Vec<ReplayStatus>> {
    let find = "SELECT * FROM countersign.inbox_replay WHERE state = 'PREVIEWED' AND effect_generation > 0 \
                 ORDER BY asked_at DESC LIMIT $1";
    let found = tx.fetch_and_commit(sqlx::query(find).bind(i64::from(limit)));
    found.await?.each(decode_status)
}

fn decode_status(row: Columns<'_>) -> Decoded<ReplayStatus> {
    let matched: Option<i64> = row.get("matched")?;
    let counted = match matched {
        None => None,
        Some(matched) => {
            let sha256 = Sha256Digest::from_slice(row.get("sha256")?)
                .map_err(|error| InvalidData(format!("inbox_replay.sha256 is invalid: {error}")))?;
            Some((matched.unsigned_abs(), sha256))
        }
    };

    let fates = row.get::<Option<&str>>("fates")?.map(serde_json::from_str).transpose();
    let fates =
        fates.map_err(|error| InvalidData(format!("inbox_replay.fates is invalid: {error}")))?;

    Ok(ReplayStatus {
        id: row.id("replay_id")?,
        consumer: Consumer {
            id: row.id("consumer_id")?,
            effect_generation: row.get("effect_generation")?,
        },
        topic: row.get("topic")?,
        state: row.variant("state", BulkState::from_name)?,
        asked_by: row.get("asked_by")?,
        approver: row.get("approver")?,
        counted,
        fates,
        left: row.get::<Option<i64>>("records_left")?.map(i64::unsigned_abs),
        problem: row.get("trouble")?,
    })
}

/// Creates a replay, which the consumer counts but does not start. Reprocessing takes an unused
/// effect generation. If two requests take the same one, a unique index makes the later transaction
/// retry.
pub(super) async fn request(
    tx: &mut Tx,
    id: &CommandId,
    request: &ReplayRequest,
    selection: serde_json::Value,
    context: &ActionContext,
) -> Result<Applied> {
    let insert = "INSERT INTO countersign.inbox_replay (replay_id, consumer_id, effect_generation, topic, scope, rate, asked_by) \
                  SELECT $1, $2, CASE WHEN $3 THEN 1 + coalesce(max(effect_generation), 0) ELSE 0 END, $4, $5, $6, $7 \
                    FROM countersign.inbox_replay WHERE consumer_id = $2 \
                  RETURNING effect_generation";
    let insert = sqlx::query(insert)
        .bind(id.as_str())
        .bind(request.consumer.as_str())
        .bind(request.reprocess)
        .bind(&request.topic)
        .bind(selection.to_string())
        .bind(i64::from(request.rate))
        .bind(context.operator.as_str());
    let generation: i64 = tx.scalar(insert).await?;

    Ok(Ok(Some(json!({
        "replayId": id.as_str(),
        "consumer": request.consumer.as_str(),
        "effectGeneration": generation,
        "topic": request.topic,
        "scope": selection,
    }))))
}

/// Applies an operator's step, such as an approval or a start, if the replay's state allows it.
/// Only a cancellation has details to return.
pub(super) async fn step(
    tx: &mut Tx,
    id: &CommandId,
    step: BulkStep,
    context: &ActionContext,
) -> Result<Applied> {
    let replay = find(tx, Some(id), 1, "FOR UPDATE").await?.pop();
    let Some(mut replay) = replay else {
        return Ok(Err(Refusal::Bulk(None)));
    };

    // The two-person rule compares this operator with the requester or the approver. If they may be
    // one person under two names, the earlier name is replaced, so that the rule sees it.
    let earlier = match step {
        BulkStep::Approve => Some(&mut replay.asked_by),
        _ => replay.approver.as_mut(),
    };
    if let Some(earlier) = earlier {
        let name = super::identities::resolve(tx, earlier, context.operator.as_str()).await?;
        *earlier = name.into();
    }

    let after = match replay.after(step, &context.operator) {
        Ok(after) => after,
        Err(refusal) => return Ok(Err(refusal)),
    };

    let write = "UPDATE countersign.inbox_replay \
                    SET state = $2, approver = CASE WHEN $3 THEN $4 ELSE approver END, \
                        trouble = CASE WHEN $2 NOT IN ('PAUSED', 'CANCELLED') THEN trouble END, \
                        started_at = coalesce(started_at, CASE $2 WHEN 'RUNNING' THEN clock_timestamp() END) \
                  WHERE replay_id = $1";
    let write = sqlx::query(write)
        .bind(id.as_str())
        .bind(after.as_str())
        .bind(step == BulkStep::Approve)
        .bind(context.operator.as_str());
    tx.execute(write).await?;
    if step != BulkStep::Cancel {
        return Ok(Ok(None));
    }

    let given_up = discard_cancelled_holds(tx, replay.consumer.id.as_str()).await?;
    Ok(Ok(Some(json!({
        "replayId": id.as_str(),
        "step": step.as_str(),
        "heldRecordsGivenUp": given_up,
    }))))
}
