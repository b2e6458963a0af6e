//! Fetches a few pending events in one round trip, which is the usual case under light traffic.
//!
//! The message has no parameters, so its rows are text and each envelope doubles in size. A longer
//! queue is therefore left to [`super::read`].
//!
//! A fetch returns its `Revision`, by which a later write notices an operator action (`acts`) or a
//! failover that has lost its `last` event.
//!
//! Invariant: the result is either all that `read` would return from the same snapshot, or nothing.

use super::formats::lookup;
use super::read::{EventRow, scan_arguments};
use crate::PostgresStore;
use crate::columns::from_row;
use crate::errors::Fault;
use crate::literal::integers;
use application_core::relay::ports::{FetchRequest, FetchedLane, Revision};
use application_core::store::StoreError;
use application_core::wire::EventFormats;
use domain_core::instant::DatabaseInstant;
use sqlx::FromRow as _;
use sqlx::postgres::PgRow;
use std::collections::BTreeMap;

/// A queue is short if its events are within these two limits.
const MAX_EVENTS: u32 = 128;
const MAX_BYTES: u32 = 128 << 10;
/// With more events in flight, the queue is unlikely to be short, and trying would waste a scan.
const MAX_IN_FLIGHT: usize = 64;

type Fetched = (Vec<FetchedLane>, EventFormats);

/// Whether `any_pending()` has already found events. It is several times cheaper than an empty scan.
#[derive(Clone, Copy)]
pub(super) enum Probe {
    Needed,
    Done,
}

/// The columns of `fetch_short_queue()` that are not an event's.
struct QueueRow<'r> {
    lane: i32,
    revision: i64,
    last_position: i64,
    last_digest: i64,
    /// When the event was requeued, if it was.
    since_micros: Option<i64>,
    /// False if the queue is too long, so that the row has no event.
    is_loaded: bool,
    wire_format: Option<&'r str>,
}
from_row!(QueueRow<'r>: lane, revision, last_position, last_digest, since_micros, is_loaded, wire_format);

/// `None` if the queue is long, or an event's wire format is not cached yet.
pub(super) async fn fetch(
    store: &PostgresStore,
    requests: &[FetchRequest],
    probe: Probe,
) -> Result<Option<Fetched>, StoreError> {
    let in_flight = || {
        requests
            .iter()
            .flat_map(|request| request.in_flight.iter().map(|position| (request.lane, *position)))
    };
    let in_flight_count = in_flight().count();
    // Prefetched events (`rest`) also show that the queue is long.
    if in_flight_count > MAX_IN_FLIGHT || requests.iter().any(|request| request.rest.is_some()) {
        return Ok(None);
    }

    // PostgreSQL evaluates this filter once, before the scan. Events in flight are still queued, so
    // it would always find those.
    let filter = match probe {
        Probe::Needed if in_flight_count == 0 => "WHERE countersign.any_pending()",
        _ => "",
    };

    let max_events = requests.iter().map(|request| request.records).fold(MAX_EVENTS, u32::min);
    let query = format!(
        "SELECT * FROM countersign.fetch_short_queue({}, {}, {}, {max_events}, {MAX_BYTES}) {filter}",
        scan_arguments(requests),
        integers(in_flight().map(|(lane, _)| lane)),
        integers(in_flight().map(|(_, position)| position)),
    );
    Ok(decode(&store.look_up(&query).await?.0)?)
}

fn decode(rows: &[PgRow]) -> Result<Option<Fetched>, Fault> {
    let mut lanes = BTreeMap::new();
    let mut formats = EventFormats::new();
    for row in rows {
        let queued = QueueRow::from_row(row)?;
        if !queued.is_loaded || queued.wire_format.is_some_and(|name| lookup(name).is_none()) {
            return Ok(None);
        }

        let lane = lanes.entry(queued.lane).or_insert_with(|| FetchedLane {
            lane: queued.lane,
            revision: Revision {
                acts: queued.revision,
                last: (queued.last_position, queued.last_digest),
            },
            events: Vec::new(),
            rest: Vec::new(),
        });

        let since = queued.since_micros.map(DatabaseInstant::from_epoch_micros);
        lane.events.push(EventRow::from_row(row)?.into_pending(since, &mut formats)?);
    }

    for lane in lanes.values_mut() {
        lane.events.sort_by_key(|pending| pending.event.position);
    }
    Ok(Some((lanes.into_values().collect(), formats)))
}
