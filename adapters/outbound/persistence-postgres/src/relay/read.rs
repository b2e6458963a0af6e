//! Fetches the pending events of a worker's lanes, in two statements. [`super::short_queue`] is
//! tried first.
//!
//! 1. `read_lanes()` scans the head of each lane's queue and returns positions and sizes. A lane
//!    that still has prefetched positions (`rest`) from its previous fetch skips this step.
//! 2. `read_events.sql` loads the envelopes of the events that fit into the next batch.
//!
//! Invariant: the first statement's snapshot alone decides which events are pending. The second may
//! see a later one, which is safe: envelopes are immutable, and any action that requeues or pauses
//! events in between changes the lane's [`Revision`], so that the write that precedes sending the
//! batch is rejected as stale.

use super::formats::{FormatRow, load_layouts};
use crate::PostgresStore;
use crate::columns::{Columns, from_row};
use crate::errors::Fault;
use crate::literal::integers;
use crate::store::Tx;
use application_core::relay::ports::{
    EventRef, FetchRequest, FetchedLane, OutboxEvent, PendingEvent, Revision,
};
use application_core::store::StoreError;
use application_core::wire::{Encoders, EventFormats};
use domain_core::instant::DatabaseInstant;
use sqlx::FromRow as _;
use sqlx::postgres::PgRow;
use std::time::Duration;

/// The envelope bytes that all lanes of one fetch share.
const MAX_FETCH_BYTES: usize = 16 << 20;

/// A lane's last event may exceed its share of `MAX_FETCH_BYTES`.
/// At this total, other lanes wait for the next fetch.
const MAX_TOTAL_BYTES: usize = 20 << 20;

/// The envelope bytes of one lane. Larger batches use more memory and drain no faster.
const MAX_LANE_BYTES: usize = 256 << 10;

/// Positions at most this far apart are loaded by one range scan, since skipping a few rows is
/// cheaper than another index lookup.
const MAX_RANGE_GAP: i64 = 8;

/// The pending events at the head of one lane, without those in flight.
struct LaneHead<'a> {
    request: &'a FetchRequest,
    revision: Revision,
    events: Vec<EventRef>,
}

/// One lane's scan: an array element for each pending event. `last_position` and `last_digest`
/// identify the last event, to detect a failover that has lost it and reused its position.
struct LaneRow {
    lane: i32,
    revision: i64,
    positions: Vec<i64>,
    bytes: Vec<i32>,
    /// When each event was requeued, if it was.
    since_micros: Vec<Option<i64>>,
    last_position: i64,
    last_digest: i64,
}
from_row!(LaneRow: lane, revision, positions, bytes, since_micros, last_position, last_digest);

/// A row of `outbox_relay_event`, with the database's time.
pub(super) struct EventRow<'r> {
    position: i64,
    event_id: &'r str,
    ordering_key: &'r str,
    envelope_bytes: Vec<u8>,
    envelope_sha256: Vec<u8>,
    traceparent: Option<&'r str>,
    tracestate: Option<&'r str>,
    /// Whether the writer has validated the payload, so that the relay need not.
    prevalidated: bool,
    created_micros: i64,
    now_micros: i64,
    blocked: bool,
    format: FormatRow<'r>,
}
from_row!(
    EventRow<'r>:
    position, event_id, ordering_key, envelope_bytes, envelope_sha256, traceparent, tracestate,
    prevalidated, created_micros, now_micros, blocked; format
);

pub(super) async fn fetch(
    store: &PostgresStore,
    requests: &[FetchRequest],
) -> Result<(Vec<FetchedLane>, EventFormats), StoreError> {
    let load = async |tx, rows: Vec<PgRow>| {
        load_batches(tx, store.encoders, lane_heads(requests, &rows)?).await
    };
    store.run_after(&scan_statement(requests), load).await
}

/// The call that scans the lanes without prefetched events. It is empty if there are none.
fn scan_statement(requests: &[FetchRequest]) -> String {
    if requests.iter().all(|request| request.rest.is_some()) {
        return String::new();
    }
    format!("SELECT * FROM countersign.read_lanes({})", scan_arguments(requests))
}

/// The arguments of `read_lanes()`, as parallel arrays: the lanes, their scan limits, and the
/// position and digest of the last event that each has seen, or zeros.
pub(super) fn scan_arguments(requests: &[FetchRequest]) -> String {
    let to_scan = || requests.iter().filter(|request| request.rest.is_none());
    let seen = || to_scan().map(|request| request.seen.map_or((0, 0), |revision| revision.last));
    format!(
        "{}, {}, {}, {}",
        integers(to_scan().map(|request| request.lane)),
        integers(to_scan().map(scan_limit)),
        integers(seen().map(|(position, _)| position)),
        integers(seen().map(|(_, digest)| digest)),
    )
}

/// Loads each lane's next batch, and commits.
async fn load_batches(
    mut tx: Tx,
    encoders: Option<Encoders>,
    mut heads: Vec<LaneHead<'_>>,
) -> Result<(Vec<FetchedLane>, EventFormats), Fault> {
    let max_bytes = MAX_LANE_BYTES.min(MAX_FETCH_BYTES / heads.len().max(1));
    let mut lanes = Vec::new();
    let mut selected = Vec::new();
    let mut total = 0;

    // The lanes with the oldest events go first, so that none waits forever.
    heads.sort_by_key(|head| head.events.first().map(|event| event.position));
    for (index, mut head) in heads.into_iter().enumerate() {
        let max_bytes = max_bytes.min(MAX_TOTAL_BYTES.saturating_sub(total));
        let length = batch_length(&head.events, head.request.records, max_bytes);
        total += head.events[..length].iter().map(|event| event.bytes).sum::<usize>();
        selected.extend(head.events.drain(..length).map(|event| (event, index)));
        lanes.push(FetchedLane {
            lane: head.request.lane,
            revision: head.revision,
            events: Vec::new(),
            rest: head.events,
        });
    }

    let formats = load_events(&mut tx, encoders, selected, &mut lanes).await?;
    tx.commit().await?;

    // A lane without events is returned only if the byte limit kept its events out.
    lanes.retain(|lane| {
        !lane.events.is_empty() || (total >= MAX_TOTAL_BYTES && !lane.rest.is_empty())
    });
    lanes.sort_by_key(|lane| lane.lane);
    for lane in &mut lanes {
        // The statement has no ORDER BY, although today's plan returns the rows in order.
        lane.events.sort_by_key(|pending| pending.event.position);
    }
    Ok((lanes, formats))
}

/// Takes each lane's head from its prefetched events, or else from the rows of the scan.
fn lane_heads<'a>(
    requests: &'a [FetchRequest],
    rows: &[PgRow],
) -> Result<Vec<LaneHead<'a>>, Fault> {
    let prefetched = requests.iter().filter_map(|request| {
        let (revision, events) = request.rest.clone()?;
        Some(LaneHead { request, revision, events })
    });
    let mut heads: Vec<_> = prefetched.collect();

    for row in rows {
        let row = LaneRow::from_row(row)?;
        if let Some(request) = requests.iter().find(|request| request.lane == row.lane) {
            heads.push(row.into_head(request));
        }
    }
    Ok(heads)
}

/// Loads each selected event into the element of `lanes` that its index names, and returns the wire
/// formats.
async fn load_events(
    tx: &mut Tx,
    encoders: Option<Encoders>,
    mut selected: Vec<(EventRef, usize)>,
    lanes: &mut [FetchedLane],
) -> Result<EventFormats, Fault> {
    let mut formats = EventFormats::new();
    if selected.is_empty() {
        return Ok(formats);
    }

    selected.sort_by_key(|(event, _)| event.position);
    let positions: Vec<_> = selected.iter().map(|(event, _)| event.position).collect();
    let (starts, ends): (Vec<_>, Vec<_>) = scan_ranges(&positions).into_iter().unzip();
    let query =
        sqlx::query(include_str!("sql/read_events.sql")).bind(starts).bind(ends).bind(&positions);
    let rows = tx.fetch(query).await?.0;
    load_layouts(tx, encoders, &rows).await?;

    for row in &rows {
        let position: i64 = Columns(row).get("position")?;
        // Two lanes can select one position: after a failover, one of them may have prefetched it
        // from the old primary.
        let first = positions.partition_point(|other| *other < position);
        let same_position = |(event, _): &&(EventRef, usize)| event.position == position;
        for (event, index) in selected[first..].iter().take_while(same_position) {
            let pending = EventRow::from_row(row)?.into_pending(event.since, &mut formats)?;
            lanes[*index].events.push(pending);
        }
    }
    Ok(formats)
}

/// The number of queue rows to scan: for the next batch (`records`) and to prefetch (`ahead`).
/// In-flight events count, because they stay queued until they are settled.
fn scan_limit(request: &FetchRequest) -> i32 {
    let rows = request.in_flight.len() + request.records as usize + request.ahead as usize;
    i32::try_from(rows).unwrap_or(i32::MAX)
}

/// How many events go into the next batch.
/// The last one may exceed `max_bytes`, so that a large event is still sent.
fn batch_length(events: &[EventRef], max_events: u32, max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |event: &&EventRef| {
        let before = bytes;
        bytes += event.bytes;
        before < max_bytes
    };
    events.iter().take(max_events as usize).take_while(fits).count()
}

/// Groups ascending positions into inclusive ranges.
fn scan_ranges(positions: &[i64]) -> Vec<(i64, i64)> {
    let mut ranges: Vec<(i64, i64)> = Vec::new();
    for &position in positions {
        match ranges.last_mut() {
            Some((_, end)) if position - *end <= MAX_RANGE_GAP => *end = position,
            _ => ranges.push((position, position)),
        }
    }
    ranges
}

fn sha256(stored: &[u8]) -> Result<[u8; 32], Fault> {
    let invalid = |_| Fault::Refused("a stored envelope hash is not 32 bytes long".to_owned());
    stored.try_into().map_err(invalid)
}

impl LaneRow {
    fn into_head(self, request: &FetchRequest) -> LaneHead<'_> {
        let mut in_flight = request.in_flight.clone();
        in_flight.sort_unstable();
        let columns = self.positions.into_iter().zip(self.bytes).zip(self.since_micros);
        let events = columns
            .map(|((position, bytes), since)| EventRef {
                position,
                bytes: usize::try_from(bytes).unwrap_or_default(),
                since: since.map(DatabaseInstant::from_epoch_micros),
            })
            .filter(|event| in_flight.binary_search(&event.position).is_err());

        LaneHead {
            request,
            revision: Revision {
                acts: self.revision,
                last: (self.last_position, self.last_digest),
            },
            events: events.collect(),
        }
    }
}

impl EventRow<'_> {
    /// Also adds the event's wire format to `formats`.
    pub(super) fn into_pending(
        self,
        requeued_at: Option<DatabaseInstant>,
        formats: &mut EventFormats,
    ) -> Result<PendingEvent, Fault> {
        formats.extend(self.format.decode()?.map(|format| (self.position, format)));
        let since = requeued_at.map_or(self.created_micros, DatabaseInstant::epoch_micros);

        // The age is zero if the database's clock has been set back.
        let age = u64::try_from(self.now_micros.saturating_sub(since)).unwrap_or(0);
        Ok(PendingEvent {
            event: OutboxEvent {
                position: self.position,
                event_id: self.event_id.to_owned(),
                key: self.ordering_key.to_owned(),
                envelope: self.envelope_bytes,
                envelope_sha256: sha256(&self.envelope_sha256)?,
                traceparent: self.traceparent.map(str::to_owned),
                tracestate: self.tracestate.map(str::to_owned),
            },
            prevalidated: self.prevalidated,
            age: Duration::from_micros(age),
            blocked: self.blocked,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_nearby_positions_into_one_range() {
        let near = 2 + MAX_RANGE_GAP;
        let far = near + 1;
        assert_eq!(scan_ranges(&[]), []);
        assert_eq!(scan_ranges(&[1, 2, near]), [(1, near)]);
        assert_eq!(scan_ranges(&[1, 2, far]), [(1, 2), (far, far)]);
    }
}
