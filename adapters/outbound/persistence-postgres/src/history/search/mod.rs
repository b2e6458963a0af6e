//! Event search, consumers' outcomes and audit search.
//! `R__07_history_event_search.sql` has the search, and `R__07_history_event_index.sql` its index.
//!
//! Invariant: the index only proposes candidates. Every result is checked against the event, and
//! events that are not indexed yet are scanned, so a search is complete whether or not the
//! background job has run.

mod compensations;

use self::compensations::Links;
use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::Result;
use crate::store::Tx;
use application_core::history::ports::search::{
    Compensations, ConsumerOutcome, ErasedEvents, EventQuery, EventSearch, FoundEvent, FoundPage,
    PausedAggregate, TailBatch,
};
use application_core::inbox::ports::{Consumer, DeadLetter};
use application_core::operator::ports::AuditCriteria;
use application_core::operator::ports::HeldRecord;
use application_core::operator::ports::InvalidData;
use application_core::operator::ports::PageRequest;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::store::StoreError;
use domain_core::audit::AuditRow;
use domain_core::consumption::Consumption;
use domain_core::delivery::State;
use domain_core::envelope::Envelope;
use domain_core::identity::{EventId, SYSTEM_SCOPE, TenantScope};
use domain_core::instant::DatabaseInstant;
use domain_core::tail::{Poll, TailCursor};
use serde_json::json;
use sqlx::QueryBuilder;
use std::collections::BTreeMap;

/// Ranges of 960 positions that one transaction indexes.
const INDEX_STEP: i32 = 25;
/// Positions (event numbers) that one poll of a *tail* reads. A tail follows new events, as
/// `tail -f` does.
const TAIL_BATCH: u16 = 1_000;

#[async_trait::async_trait]
impl EventSearch for PostgresStore {
    async fn search(&self, query: &EventQuery, page: PageRequest) -> Result<FoundPage, StoreError> {
        self.run(async |tx| search(tx, query, page).await).await
    }

    async fn outcomes(&self, positions: &[i64]) -> Result<Vec<ConsumerOutcome>, StoreError> {
        let find = || sqlx::query(include_str!("outcomes.sql")).bind(positions);
        Ok(self.run_query(find).await?.each(outcome)?)
    }

    async fn compensations(&self, position: i64) -> Result<Compensations, StoreError> {
        self.run(async |mut tx| {
            let links = Links::read(&mut tx, &[position]).await?;
            tx.commit().await.map(|()| links.of(position))
        })
        .await
    }

    /// Names the aggregate of each ordering key, from the `head` (the envelope without its payload)
    /// of one of its events.
    async fn paused_aggregates(
        &self,
        keys: &[&str],
    ) -> Result<BTreeMap<String, PausedAggregate>, StoreError> {
        let find =
            || sqlx::query(include_str!("../../operator/sql/paused_aggregates.sql")).bind(keys);
        let heads: Vec<(String, String)> = self.run_query(find).await?.all()?;

        let named = heads.into_iter().filter_map(|(key, head)| {
            let head = Envelope::read(&head).ok()?;
            let aggregate = PausedAggregate {
                name: format!("{} {}", head.aggregate_type, head.aggregate_id),
                tenant: TenantScope::from_stored(head.tenant_id.unwrap_or(SYSTEM_SCOPE)).ok()?,
                destination: head.destination.parse().ok()?,
            };
            Some((key, aggregate))
        });
        Ok(named.collect())
    }

    async fn idle_pauses(&self) -> Result<Vec<String>, StoreError> {
        let find = || sqlx::query(include_str!("../../operator/sql/idle_pauses.sql"));
        Ok(self.run_query(find).await?.each(|row| row.get("name"))?)
    }

    async fn event_at(&self, record: &HeldRecord) -> Result<Option<EventId>, StoreError> {
        let find = || {
            let find = sqlx::query(include_str!("event_at.sql"));
            find.bind(&record.topic).bind(record.partition).bind(record.offset)
        };
        Ok(self.run_query(find).await?.first(|row| row.id("event_id"))?)
    }

    async fn erasures(&self, query: &EventQuery) -> Result<Vec<ErasedEvents>, StoreError> {
        self.run(async |tx| {
            let find = sqlx::query(include_str!("erasures.sql")).bind(filter(query));
            tx.fetch_and_commit(find).await?.each(|row| {
                Ok(ErasedEvents {
                    erasure_id: row.get("erasure_id")?,
                    erased_at: row.instant("erased_micros")?,
                    events: row.count("events")?,
                })
            })
        })
        .await
    }

    async fn tail(
        &self,
        query: &EventQuery,
        cursor: Option<&TailCursor>,
        last: u32,
    ) -> Result<TailBatch, StoreError> {
        self.run(async |tx| match cursor {
            Some(cursor) => continue_tail(tx, query, cursor).await,
            None => start_tail(tx, query, last).await,
        })
        .await
    }
}

/// Does one step of indexing, and returns whether another is due.
pub(crate) async fn index(mut tx: Tx) -> Result<bool> {
    let step = sqlx::query("SELECT countersign.index_history($1)").bind(INDEX_STEP);
    let more = tx.scalar(step).await?;
    tx.commit().await.map(|()| more)
}

/// Records that a consumer sent an event to its dead-letter topic, and commits.
pub(crate) async fn record_dead_letter(
    tx: Tx,
    consumer: &Consumer,
    event_id: Option<&str>,
    letter: &DeadLetter,
) -> Result<()> {
    let record = sqlx::query("SELECT countersign.record_dead_letter($1, $2, $3, $4, $5, $6, $7)")
        .bind(consumer.id.as_str())
        .bind(consumer.effect_generation)
        .bind(event_id)
        .bind(letter.failure.class.as_str())
        .bind(&letter.failure.reason)
        .bind(letter.status.map(i32::from))
        .bind(&letter.topic);
    tx.fetch_and_commit(record).await.map(drop)
}

pub(crate) async fn search_audit(
    tx: Tx,
    criteria: &AuditCriteria,
    page: PageRequest,
) -> Result<Vec<AuditRow>> {
    let (cursor_comparison, direction, first_cursor) =
        if page.newest_first { (" < ", "DESC", i64::MAX) } else { (" > ", "ASC", 0) };

    // With several subjects, the expression keeps the planner from walking the whole log for the
    // sake of its order.
    let order = match criteria.subjects.as_deref() {
        Some([_, _, ..]) => "number + 0",
        _ => "number",
    };

    let mut query = QueryBuilder::new(include_str!("../../operator/sql/read_audit.sql"));
    // That file ends in the middle of a condition on the row's number, which the cursor completes.
    query.push(cursor_comparison).push_bind(page.cursor.unwrap_or(first_cursor));
    for (column, values) in [("subject", &criteria.subjects), ("act", &criteria.actions)] {
        match values.as_deref() {
            // Only equality lets the index return the rows in order.
            Some([only]) => query.push(format_args!(" AND {column} = ")).push_bind(only),
            Some(all) => query.push(format_args!(" AND {column} = ANY (")).push_bind(all).push(")"),
            None => continue,
        };
    }

    for (column, value) in [("operator", &criteria.operator), ("reference", &criteria.reference)] {
        if let Some(value) = value {
            query.push(format_args!(" AND {column} = "));
            query.push_bind(value);
        }
    }

    for (comparison, time) in [(">=", criteria.since), ("<", criteria.until)] {
        if let Some(time) = time {
            query.push(format_args!(" AND acted_at {comparison} timestamptz 'epoch' + CAST("));
            query.push_bind(format!("{} us", time.epoch_micros()));
            query.push(" AS interval)");
        }
    }

    query.push(format_args!(" ORDER BY {order} {direction} LIMIT "));
    query.push_bind(i64::from(page.limit));
    let found = tx.fetch_and_commit(query.build()).await?;
    found.each(|row| rows::audit(row, "acted_micros"))
}

/// Finds one page of events. The scan stops after two seconds, so a short page need not be the
/// last.
async fn search(mut tx: Tx, query: &EventQuery, page: PageRequest) -> Result<FoundPage> {
    let find = "SELECT * FROM countersign.search_events($1::jsonb, $2, $3, $4, interval '2 s')";
    let find = sqlx::query(find)
        .bind(filter(query))
        .bind(page.cursor)
        .bind(page.newest_first)
        .bind(i32::try_from(page.limit).unwrap_or(i32::MAX));
    let found = tx.fetch(find).await?;
    let found = found.row()?;
    let mut positions: Vec<i64> = found.get("positions")?;
    let mut links = Links::read(&mut tx, &positions).await?;

    // An operator can replace a failed event, which moves it. Show it before its replacement,
    // unless the search is by state or by event id, which can match one of the two without the
    // other.
    if query.state.is_none() && !names_an_event(&mut tx, query).await? {
        positions.sort_unstable();
        positions = links.restore_order(&mut tx, &positions).await?;
        if page.newest_first {
            positions.reverse();
        }
    }
    Ok(FoundPage { events: events(tx, positions, &links).await?, next: found.get("next")? })
}

/// Whether the query's aggregate may also be taken as an event id, and such an event exists.
async fn names_an_event(tx: &mut Tx, query: &EventQuery) -> Result<bool> {
    let find = sqlx::query("SELECT FROM countersign.outbox_event WHERE event_id = $1");
    Ok(query.or_event_id && tx.exists(find.bind(&query.aggregate)).await?)
}

/// Returns the `last` matching events, oldest first, and a cursor at the end of the outbox.
async fn start_tail(mut tx: Tx, query: &EventQuery, last: u32) -> Result<TailBatch> {
    let end = sqlx::query("SELECT coalesce(max(position), 0) FROM countersign.outbox_event");
    let after: i64 = tx.scalar(end).await?;
    let page = PageRequest { cursor: Some(after + 1), newest_first: true, limit: last };
    let mut events = search(tx, query, page).await?.events;
    events.reverse();
    let cursor = TailCursor { after, ..TailCursor::default() };
    Ok(TailBatch { events, cursor, more: false })
}

/// Reads the events committed since `cursor`, including those in its gaps, because positions commit
/// out of order. Each statement has its own snapshot, and `Poll` depends on their order.
async fn continue_tail(mut tx: Tx, query: &EventQuery, cursor: &TailCursor) -> Result<TailBatch> {
    // A gap can be filled only by the transactions that were open at an earlier poll, its
    // `writers`.
    let ended = sqlx::query("SELECT countersign.writers_ended($1)").bind(&cursor.writers);
    let writers_ended = tx.scalar(ended).await?;
    let ranges = cursor.gaps.iter().copied();
    let (lows, highs): (Vec<_>, Vec<_>) = ranges.chain([(cursor.after + 1, i64::MAX)]).unzip();
    let read =
        sqlx::query(include_str!("poll.sql")).bind(lows).bind(highs).bind(i64::from(TAIL_BATCH));
    let positions: Vec<i64> = tx.fetch(read).await?.each(|row| row.get("position"))?;
    let open = sqlx::query("SELECT countersign.open_writers()");
    let poll = Poll {
        writers_ended,
        truncated: positions.len() == usize::from(TAIL_BATCH),
        positions,
        open_writers: tx.scalar(open).await?,
    };

    // `passed` is how many of the positions the new cursor has moved over.
    let (cursor, passed) = cursor.advance(&poll);
    let matching = sqlx::query("SELECT countersign.matching_events($1, $2::jsonb)")
        .bind(&poll.positions[..passed])
        .bind(filter(query));
    let matching: Vec<i64> = tx.scalar(matching).await?;
    let links = Links::read(&mut tx, &matching).await?;
    Ok(TailBatch {
        events: events(tx, matching, &links).await?,
        cursor,
        more: passed == usize::from(TAIL_BATCH),
    })
}

/// The `filter` argument of `matching_events`.
fn filter(query: &EventQuery) -> String {
    fn names<T: AsRef<str>>(all: &[T]) -> Vec<&str> {
        all.iter().map(AsRef::as_ref).collect()
    }

    let filter = json!({
        "aggregate": query.aggregate,
        "event": query.aggregate.as_ref().filter(|_| query.or_event_id),
        "contract": query.contract.as_ref().map(|contract| contract.as_str()),
        "destinations": query.destinations.as_deref().map(names),
        "tenants": query.tenants.as_deref().map(names),
        "state": query.state.map(State::as_str),
        "since": query.since.map(DatabaseInstant::epoch_micros),
        "until": query.until.map(DatabaseInstant::epoch_micros),
    });
    filter.to_string()
}

/// Loads the events at these positions, and commits.
async fn events(tx: Tx, positions: Vec<i64>, links: &Links) -> Result<Vec<FoundEvent>> {
    let read = sqlx::query(include_str!("events.sql")).bind(positions);
    tx.fetch_and_commit(read).await?.each(|row| event(row, links))
}

fn event(row: Columns<'_>, links: &Links) -> Decoded<FoundEvent> {
    // An event with a corrupt envelope must still be listed.
    let head = Envelope::read(row.text("head")?).ok();
    let text = |field: fn(&Envelope<'_>) -> String| head.as_ref().map(field).unwrap_or_default();

    Ok(FoundEvent {
        event_id: row.id("event_id")?,
        position: row.get("position")?,
        appended_at: row.instant("created_at")?,
        state: row.variant("state", State::from_name)?,
        parked: row.get("parked")?,
        failure: rows::failure(row)?,
        contract: row.get("contract_id")?,
        destination: text(|head| head.destination.to_owned()),
        tenant: text(|head| head.tenant_id.unwrap_or(SYSTEM_SCOPE).to_owned()),
        aggregate_type: text(|head| head.aggregate_type.to_owned()),
        aggregate_id: text(|head| head.aggregate_id.to_string()),
        sequence: head.as_ref().map_or(0, |head| head.sequence.unsigned_abs()),
        compensations: links.of(row.get("position")?),
    })
}

fn outcome(row: Columns<'_>) -> Decoded<ConsumerOutcome> {
    let effect_generation = row.get("effect_generation")?;
    let topic: Option<String> = row.get("topic")?;
    let attempts: i32 = row.get("attempts")?;
    let past = serde_json::from_str(row.text("past")?)
        .map_err(|error| InvalidData(format!("past_failures: {error}")))?;

    let record = match topic {
        Some(topic) => Some(HeldRecord {
            consumer: Consumer { id: row.id("consumer_id")?, effect_generation },
            topic,
            partition: row.get("record_partition")?,
            offset: row.get("record_offset")?,
        }),
        None => None,
    };

    Ok(ConsumerOutcome {
        position: row.get("event_position")?,
        consumer: row.get("consumer_id")?,
        effect_generation,
        state: row.variant("state", Consumption::from_name)?,
        at: row.optional_instant("at_micros")?,
        reason: row.get("reason")?,
        record,
        attempts: attempts.unsigned_abs(),
        retry_at: row.optional_instant("retry_micros")?,
        past,
    })
}
