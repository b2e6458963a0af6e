//! Implements the relay's store on SQLite. All pending events are in one lane. Operator actions
//! increment the lane's *revision* (`Revision::acts`), which invalidates earlier fetches.
//!
//! Invariant: repeating a stored write succeeds. Any other write needs the lease, or it is
//! `Fenced`. A write that is based on a fetch needs that fetch's revision, or it is `Stale`.

use crate::SqliteStore;
use crate::errors::Fault;
use crate::store::commit;
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, OutboxEvent, PendingEvent, RelayStore,
    Revision, WriteOutcome,
};
use application_core::store::StoreError;
use domain_core::failure::Failure;
use domain_core::identity::{ClaimToken, LogicalDestinationId};
use domain_core::lane::Lane;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqliteConnection};
use std::time::Duration;

/// The size limit of one fetch. A fetch always returns at least one event.
const MAX_FETCH_BYTES: i64 = 1 << 20;

#[async_trait::async_trait]
impl RelayStore for SqliteStore {
    async fn lease(
        &self,
        request: &LeaseRequest,
        _: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        Ok(Leased { lanes: lease(self, request).await?, ..Leased::default() })
    }

    async fn read(&self, requests: &[FetchRequest], _: Activity) -> Result<Fetched, StoreError> {
        match requests.first() {
            Some(request) => {
                Ok(Fetched { lanes: read(self, request).await?, ..Fetched::default() })
            }
            None => Ok(Fetched::default()),
        }
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        Ok(write(self, token, entries).await?)
    }
}

async fn lease(store: &SqliteStore, lease: &LeaseRequest) -> Result<Vec<Lane>, Fault> {
    // A leaving worker with no batch in flight releases the lane.
    let keeps_lane = !lease.leaving || !lease.busy.is_empty();
    let duration = if keeps_lane { lease.duration } else { Duration::ZERO };
    let mut tx = store.begin().await?;
    let leased = sqlx::query(include_str!("sql/lease.sql"))
        .bind(lease.token.as_bytes().to_vec())
        .bind(&lease.worker)
        .bind(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX / 2))
        .bind(lease.leaving);
    let leased = leased.fetch_all(&mut *tx).await?;
    commit(tx).await?;

    let lane = |row: &SqliteRow| {
        Ok(Lane {
            number: row.try_get("lane")?,
            // The one lane serves every destination, so this name is a placeholder.
            destination: LogicalDestinationId::parse("all").expect("a name"),
            partition: 0,
        })
    };
    leased.iter().map(lane).collect()
}

/// Fetches in one statement, and so one snapshot, always from the first pending event.
async fn read(store: &SqliteStore, request: &FetchRequest) -> Result<Vec<FetchedLane>, Fault> {
    let rows = sqlx::query(include_str!("sql/read.sql"))
        .bind(json_list(&request.in_flight))
        .bind(request.records)
        .bind(MAX_FETCH_BYTES);
    let rows = rows.fetch_all(store.reads()).await?;
    let Some(first) = rows.first() else {
        return Ok(Vec::new());
    };

    Ok(vec![FetchedLane {
        rest: Vec::new(),
        lane: request.lane,
        revision: Revision {
            acts: first.try_get("revision")?,
            // An open file cannot be replaced by a restored copy, so there is no rollback to
            // detect.
            last: (0, 0),
        },
        events: rows.iter().map(pending_event).collect::<Result<_, _>>()?,
    }])
}

fn pending_event(row: &SqliteRow) -> Result<PendingEvent, Fault> {
    let hash: &[u8] = row.try_get("envelope_sha256")?;
    // The clock may have been set back meanwhile.
    let age = u64::try_from(row.try_get::<i64, _>("age")?).unwrap_or(0);

    Ok(PendingEvent {
        event: OutboxEvent {
            position: row.try_get("position")?,
            event_id: row.try_get("event_id")?,
            key: row.try_get("partition_key_text")?,
            envelope: row.try_get("envelope_bytes")?,
            envelope_sha256: hash.try_into().map_err(|_| {
                Fault::refused("the envelope hash of a stored event is not 32 bytes long")
            })?,
            traceparent: row.try_get("traceparent")?,
            tracestate: row.try_get("tracestate")?,
        },
        prevalidated: row.try_get("vouched")?,
        age: Duration::from_micros(age),
        blocked: row.try_get("blocked")?,
    })
}

async fn write(
    store: &SqliteStore,
    token: ClaimToken,
    entries: &[LaneWrite],
) -> Result<Vec<WriteOutcome>, Fault> {
    let mut tx = store.begin().await?;
    let lane = "SELECT revision, owner IS $1 AND lease_until > (SELECT now FROM outbox_clock) AS held FROM outbox_lane";
    let lane = sqlx::query(lane).bind(token.as_bytes().to_vec()).fetch_one(&mut *tx).await?;
    let has_lease = lane.try_get("held")?;
    let revision = lane.try_get("revision")?;
    let mut written = Vec::new();
    for entry in entries {
        written.push(write_entry(&mut tx, entry, has_lease, revision).await?);
    }

    commit(tx).await?;
    Ok(written)
}

async fn write_entry(
    tx: &mut SqliteConnection,
    entry: &LaneWrite,
    has_lease: bool,
    current_revision: i64,
) -> Result<WriteOutcome, Fault> {
    match entry {
        LaneWrite::Settle { batch_id, positions, offsets, producer, failure, .. } => {
            // A batch that is not recorded as opened predates a restore, and its positions may now
            // belong to other events.
            let settles = has_lease && is_opened(tx, *batch_id).await?;
            // A `LATE` result is recorded, but its events stay pending.
            let phase = if settles { "SETTLED" } else { "LATE" };
            let result = Some(BatchResult { offsets, producer, failure: failure.as_ref() });

            // Repeating a recorded settlement changes nothing.
            if record_batch(tx, *batch_id, phase, positions, result).await? && settles {
                let dequeue = "DELETE FROM outbox_waiting WHERE position IN (SELECT value FROM json_each($1))";
                sqlx::query(dequeue).bind(json_list(positions)).execute(tx).await?;
            }
            return Ok(if has_lease { WriteOutcome::Done } else { WriteOutcome::Fenced });
        }
        _ if !has_lease => return Ok(WriteOutcome::Fenced),
        LaneWrite::Open { batch_id, revision, .. } if revision.acts != current_revision => {
            return Ok(if is_opened(tx, *batch_id).await? {
                WriteOutcome::Done
            } else {
                WriteOutcome::Stale
            });
        }
        LaneWrite::Park { revision, .. } | LaneWrite::Trouble { revision, .. }
            if revision.acts != current_revision =>
        {
            return Ok(WriteOutcome::Stale);
        }
        LaneWrite::Open { batch_id, positions, .. } => {
            record_batch(tx, *batch_id, "OPENED", positions, None).await?;
        }
        LaneWrite::Park { positions, .. } => park(tx, positions).await?,
        // The event has failed, and waits outside the lane for an operator.
        LaneWrite::Trouble { position, state, failure, .. } => {
            let mark_failed = sqlx::query(include_str!("sql/failed_events.sql"))
                .bind(position)
                .bind(state.as_str())
                .bind(failure.certainty.as_str())
                .bind(failure.class.as_str())
                .bind(&failure.reason);
            mark_failed.execute(&mut *tx).await?;
            park(tx, &[*position]).await?;
        }
    }
    Ok(WriteOutcome::Done)
}

async fn is_opened(tx: &mut SqliteConnection, batch_id: [u8; 16]) -> Result<bool, Fault> {
    let opened = "SELECT 1 FROM outbox_window WHERE window_id = $1 AND phase = 'OPENED'";
    let opened = sqlx::query(opened).bind(batch_id.to_vec());
    Ok(opened.fetch_optional(tx).await?.is_some())
}

/// The broker's answer to a batch.
#[derive(Clone, Copy)]
struct BatchResult<'a> {
    offsets: &'a [i64],
    producer: &'a str,
    failure: Option<&'a Failure>,
}

/// Records a batch's phase, and returns whether the row is new.
async fn record_batch(
    tx: &mut SqliteConnection,
    batch_id: [u8; 16],
    phase: &str,
    positions: &[i64],
    result: Option<BatchResult<'_>>,
) -> Result<bool, Fault> {
    let failure = result.and_then(|result| result.failure);
    let write = sqlx::query(include_str!("sql/write_batch.sql"))
        .bind(batch_id.to_vec())
        .bind(phase)
        .bind(positions.iter().min())
        .bind(positions.iter().max())
        .bind(json_list(positions))
        .bind(result.map(|result| json_list(result.offsets)))
        .bind(result.map(|result| result.producer))
        .bind(failure.map(|failure| failure.certainty.as_str()))
        .bind(failure.map(|failure| failure.class.as_str()))
        .bind(failure.map(|failure| &failure.reason));
    Ok(write.execute(tx).await?.rows_affected() == 1)
}

/// Moves events out of the lane, to wait for a failure or pause of their ordering key to end.
/// Events that have already left it are unaffected.
async fn park(tx: &mut SqliteConnection, positions: &[i64]) -> Result<(), Fault> {
    let park = sqlx::query(include_str!("sql/park.sql")).bind(json_list(positions));
    park.execute(tx).await?;
    Ok(())
}

/// Encodes numbers as one JSON parameter.
fn json_list(numbers: &[i64]) -> String {
    serde_json::json!(numbers).to_string()
}
