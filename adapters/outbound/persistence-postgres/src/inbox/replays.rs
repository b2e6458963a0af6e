//! The consumer's side of replays, which read a range of a topic again. It first counts a requested
//! replay's records for the operator's preview, and then reports its progress once an operator has
//! started it.
//!
//! In `inbox_replay`, `scope` is the operator's selection, `parts` the offset ranges that the count
//! found (null until then), and `trouble` a problem to show. An effect generation above 0 means
//! that the replay also reprocesses events that were applied before.

use super::erased;
use super::handle::PostgresInbox;
use crate::columns::Columns;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{
    Consumer, Fate, OffsetRange, Replay, ReplayReport, ReplaySelection, Selected,
};
use application_core::inbox::ports::{ContractFilter, ReplayStore};
use application_core::operator::ports::InvalidData;
use application_core::operator::ports::rows::Decoded;
use application_core::store::StoreError;
use domain_core::identity::CommandId;
use domain_core::identity::ContractId;
use domain_core::topic::TopicIdentity;
use serde_json::{Value, json};

#[async_trait::async_trait]
impl ReplayStore for PostgresInbox {
    async fn uncounted(&self, topics: &[&str]) -> Result<Option<Replay>, StoreError> {
        if !self.may_have_replays() {
            return Ok(None);
        }
        self.store.run(async |tx| uncounted(tx, self, topics).await).await
    }

    async fn running(&self, topics: &[&str]) -> Result<Option<Replay>, StoreError> {
        if !self.may_have_replays() {
            return Ok(None);
        }
        self.store.run(async |tx| running(tx, self, topics).await).await
    }

    async fn fates(
        &self,
        replay: &CommandId,
        events: &[Selected],
    ) -> Result<Vec<Fate>, StoreError> {
        self.store.run(async |tx| fates(tx, self, replay, events).await).await
    }

    async fn report(&self, replay: &CommandId, report: &ReplayReport) -> Result<(), StoreError> {
        self.store.run(async |tx| self::report(tx, replay, report).await).await
    }

    /// Ties a replay to the observed cluster id and topic id, unless it is tied already. Returns
    /// the stored ids, so that the caller can notice a recreated topic.
    async fn pin_replay(
        &self,
        replay: &CommandId,
        observed: &TopicIdentity,
    ) -> Result<TopicIdentity, StoreError> {
        let pin = "UPDATE countersign.inbox_replay \
                  SET cluster_id = coalesce(cluster_id, $2), \
                  topic_id = coalesce(topic_id, $3) \
                WHERE replay_id = $1 RETURNING cluster_id, topic_id";
        let pin = || {
            sqlx::query(pin)
                .bind(replay.as_str())
                .bind(&observed.cluster_id)
                .bind(&observed.topic_id)
        };
        let (cluster_id, topic_id) = self.store.run_query(pin).await?.one()?;
        Ok(TopicIdentity { cluster_id, topic_id })
    }

    async fn replay_filter(
        &self,
        replay: &CommandId,
    ) -> Result<Option<ContractFilter>, StoreError> {
        let filter = "SELECT scope::jsonb->>'contract', \
                  (scope::jsonb->>'payloadVersion')::bigint \
                    FROM countersign.inbox_replay WHERE replay_id = $1";
        let filter = || sqlx::query(filter).bind(replay.as_str());
        let (contract, version): (Option<String>, Option<i64>) =
            self.store.run_query(filter).await?.one()?;
        let Some(contract) = contract else {
            return Ok(None);
        };

        let invalid = || Fault::Refused(format!("replay {replay} has an invalid contract filter"));
        let version = version.map(u32::try_from).transpose();
        Ok(Some(ContractFilter {
            contract: ContractId::parse(contract).map_err(|_| invalid())?,
            version: version.map_err(|_| invalid())?,
        }))
    }
}

/// The next replay to count. Untried replays come first, and failed ones follow in random order so
/// that none starves.
async fn uncounted(
    tx: Tx,
    inbox: &PostgresInbox,
    topics: &[&str],
) -> Result<Option<Replay>, Fault> {
    let next = "SELECT *, false AS is_finished FROM countersign.inbox_replay \
                 WHERE consumer_id = $1 AND topic = ANY ($2) AND state = 'PREVIEWED' AND parts IS NULL \
                 ORDER BY trouble IS NOT NULL, CASE WHEN trouble IS NULL THEN asked_at END, random() LIMIT 1";
    let next = sqlx::query(next).bind(inbox.consumer.id.as_str()).bind(topics);
    let rows = tx.fetch_and_commit(next).await?;
    rows.first(|row| decode_replay(row, inbox))
}

/// The next replay to consume.
async fn running(
    mut tx: Tx,
    inbox: &PostgresInbox,
    topics: &[&str],
) -> Result<Option<Replay>, Fault> {
    // A member may have held more records before it noticed that its replay was cancelled.
    discard_cancelled_holds(&mut tx, inbox.consumer.id.as_str()).await?;
    let next = sqlx::query(include_str!("sql/running_replay.sql"))
        .bind(inbox.consumer.id.as_str())
        .bind(topics);
    let rows = tx.fetch_and_commit(next).await?;
    rows.first(|row| decode_replay(row, inbox))
}

/// Deletes the held records of cancelled reprocessing replays, which no consumer will retry.
/// Returns their number.
pub(crate) async fn discard_cancelled_holds(tx: &mut Tx, consumer: &str) -> Result<u64, Fault> {
    let held = "DELETE FROM countersign.inbox_hold h USING countersign.inbox_replay r \
                 WHERE r.consumer_id = $1 AND r.effect_generation > 0 AND r.state = 'CANCELLED' \
                   AND h.consumer_id = r.consumer_id AND h.effect_generation = r.effect_generation";
    Ok(tx.execute(sqlx::query(held).bind(consumer)).await?)
}

fn decode_replay(row: Columns<'_>, inbox: &PostgresInbox) -> Decoded<Replay> {
    let damaged = || {
        InvalidData(
            "a replay's stored range (inbox_replay.scope) is invalid; cancel the replay".to_owned(),
        )
    };
    let json = |text: &str| serde_json::from_str::<Value>(text).map_err(|_| damaged());

    let parts = match row.get::<Option<&str>>("parts")? {
        None => None,
        Some(parts) => {
            let parts = json(parts)?;
            let parts = parts
                .as_array()
                .ok_or_else(damaged)?
                .iter()
                .map(OffsetRange::from_json)
                .collect::<Option<_>>();
            Some(parts.ok_or_else(damaged)?)
        }
    };

    let id = CommandId::parse(row.get::<String>("replay_id")?);
    Ok(Replay {
        id: id.map_err(|error| InvalidData(format!("inbox_replay: {error}")))?,
        consumer: Consumer {
            id: inbox.consumer.id.clone(),
            effect_generation: row.get("effect_generation")?,
        },
        topic: row.get("topic")?,
        selection: ReplaySelection::from_json(&json(row.get("scope")?)?).ok_or_else(damaged)?,
        rate: u32::try_from(row.get::<i64>("rate")?).unwrap_or(u32::MAX),
        parts,
        is_finished: row.get("is_finished")?,
    })
}

/// Whether the replay delivers each event, and if not, why.
async fn fates(
    mut tx: Tx,
    inbox: &PostgresInbox,
    replay: &CommandId,
    events: &[Selected],
) -> Result<Vec<Fate>, Fault> {
    let records = Vec::from_iter(events.iter().map(|event| (&event.record, event.id.as_deref())));
    let erased = erased::erased(&mut tx, &inbox.consumer, &records).await?;

    let states = sqlx::query(include_str!("sql/replayed.sql"))
        .bind(replay.as_str())
        .bind(Vec::from_iter(events.iter().map(|event| event.tenant.as_str())))
        .bind(Vec::from_iter(events.iter().map(|event| event.id.as_deref())))
        .bind(Vec::from_iter(events.iter().map(|event| event.record.scope())));
    let states: Vec<Option<String>> = tx.fetch_and_commit(states).await?.scalars()?;

    let fates = erased.into_iter().zip(states).map(|(is_erased, state)| match state.as_deref() {
        _ if is_erased => Fate::Erased,
        Some("APPLIED") => Fate::Applied,
        Some("SKIPPED") => Fate::Skipped,
        Some("HELD") => Fate::Held,
        Some("RETRYING") => Fate::Retrying,
        Some("BLOCKED") => Fate::Blocked,
        Some("DELIVERED") => Fate::Delivered,
        _ => Fate::Undelivered,
    });
    Ok(fates.collect())
}

/// Saves the result of a count, or a running replay's progress or end. `fates` counts its events by
/// the result of [`fates`]. Each update checks the state, so a late report changes nothing.
async fn report(mut tx: Tx, replay: &CommandId, report: &ReplayReport) -> Result<(), Fault> {
    let report = match report {
        ReplayReport::Counted { parts, matched, sha256, lost, fates } => {
            let parts: Vec<_> = parts.iter().map(|part| part.to_json()).collect();
            let counted = "UPDATE countersign.inbox_replay SET parts = $2, matched = $3, sha256 = $4, trouble = $5, fates = $6 \
                            WHERE replay_id = $1 AND state = 'PREVIEWED' AND parts IS NULL";
            sqlx::query(counted)
                .bind(replay.as_str())
                .bind(Value::from(parts).to_string())
                .bind(i64::try_from(*matched).unwrap_or(i64::MAX))
                .bind(&sha256.as_bytes()[..])
                .bind(lost)
                .bind(json!(fates).to_string())
        }
        ReplayReport::Uncounted(problem) => {
            let uncounted = "UPDATE countersign.inbox_replay SET trouble = $2 \
                              WHERE replay_id = $1 AND state = 'PREVIEWED' AND parts IS NULL";
            sqlx::query(uncounted).bind(replay.as_str()).bind(problem)
        }
        ReplayReport::Left { records, problem } => {
            let left = "UPDATE countersign.inbox_replay SET records_left = $2, trouble = $3 \
                         WHERE replay_id = $1 AND state = 'RUNNING'";
            sqlx::query(left)
                .bind(replay.as_str())
                .bind(i64::try_from(*records).unwrap_or(i64::MAX))
                .bind(problem)
        }
        ReplayReport::Done(fates) => {
            // Once a replay has reported its progress (`records_left`), its `trouble` can only say
            // that it was stalled, which no longer applies. An earlier problem is kept.
            let done = "UPDATE countersign.inbox_replay SET state = 'DONE', fates = $2, \
                               trouble = CASE WHEN records_left IS NULL THEN trouble END \
                         WHERE replay_id = $1 AND state = 'RUNNING'";
            sqlx::query(done).bind(replay.as_str()).bind(json!(fates).to_string())
        }
        ReplayReport::Lost { running, what } => {
            // A late count must not cancel a replay that another member has already counted.
            let ended = "UPDATE countersign.inbox_replay SET state = 'CANCELLED', trouble = $2 \
                          WHERE replay_id = $1 AND CASE WHEN $3 THEN state = 'RUNNING' \
                                                        ELSE state = 'PREVIEWED' AND parts IS NULL END";
            sqlx::query(ended).bind(replay.as_str()).bind(what).bind(running)
        }
    };

    tx.execute(report).await?;
    tx.commit().await
}
