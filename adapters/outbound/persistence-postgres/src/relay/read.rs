//! Reading what waits, always from the first event of a lane (L3).
//!
//! Invariant: one statement, and so one snapshot, says what waits. Documents never change, and whoever lets events go or
//! keeps them back before they are read raises the lane's revision (L6).

use crate::errors::Fault;
use crate::session::Tx;
use application_core::ports::{Ask, LaneRead, OutboxEvent, Revision, WaitingEvent};
use sqlx::Row as _;
use sqlx::postgres::PgRow;
use std::collections::BTreeMap;
use std::time::Duration;

/// Bytes of documents that one reading may bring, shared by its lanes; each brings one event at least.
const BYTES: usize = 16 << 20;

/// Bytes that one lane may bring.
const LANE_BYTES: usize = 1 << 20;

/// Events of others that are passed on the way to the next; looking for it anew costs as much as a few of them.
const PASSED: i64 = 8;

/// Where an event waits.
struct Place {
    position: i64,
    lane: i32,
    acts: i64,
    /// How long it has waited, if an operator let it wait anew.
    age: Option<f64>,
}

pub(super) async fn read(mut tx: Tx, asks: &[Ask]) -> Result<Vec<LaneRead>, Fault> {
    let places = places(&mut tx, asks).await?;
    let positions: Vec<i64> = places.iter().map(|place| place.position).collect();
    let mut reads = BTreeMap::<i32, LaneRead>::new();
    if !positions.is_empty() {
        let (first, last): (Vec<_>, Vec<_>) = runs(&positions).into_iter().unzip();
        let query = sqlx::query(include_str!("../sql/read_events.sql"))
            .bind(first)
            .bind(last)
            .bind(&positions);
        for row in &tx.all(query).await? {
            let mut event = waiting_event(row)?;
            let Ok(found) = positions.binary_search(&event.event.position) else {
                continue;
            };
            let place = &places[found];
            if let Some(age) = place.age {
                event.age = seconds(age);
            }
            let read = reads.entry(place.lane).or_insert_with(|| LaneRead {
                lane: place.lane,
                revision: Revision {
                    acts: place.acts,
                    last: (0, 0),
                },
                events: Vec::new(),
            });
            read.events.push(event);
        }
    }
    tx.commit().await?;
    let mut reads: Vec<_> = reads.into_values().collect();
    for read in &mut reads {
        // The plan brings them in order already; nothing promises that it always will.
        read.events.sort_by_key(|waiting| waiting.event.position);
        if let Some(last) = read.events.last() {
            read.revision.last = (last.event.position, digest(&last.event));
        }
    }
    Ok(reads)
}

/// What the lanes bring, by position: the first that are not under way, as many as are wanted and not too large together.
async fn places(tx: &mut Tx, asks: &[Ask]) -> Result<Vec<Place>, Fault> {
    let mut asks: Vec<&Ask> = asks.iter().collect();
    asks.sort_unstable_by_key(|ask| ask.lane);
    let lanes: Vec<i32> = asks.iter().map(|ask| ask.lane).collect();
    let room =
        |ask: &&Ask| i64::from(ask.records) + i64::try_from(ask.under_way.len()).unwrap_or(0);
    let seen = |part: fn((i64, i64)) -> i64| -> Vec<Option<i64>> {
        asks.iter().map(|ask| Some(part(ask.seen?.last))).collect()
    };
    let query = sqlx::query(include_str!("../sql/read_lanes.sql"))
        .bind(lanes)
        .bind(asks.iter().map(room).collect::<Vec<i64>>())
        .bind(seen(|last| last.0))
        .bind(seen(|last| last.1));
    let most = LANE_BYTES.min(BYTES / asks.len().max(1));
    let mut places = Vec::new();
    for row in &tx.all(query).await? {
        let (lane, acts): (i32, i64) = (row.try_get(0)?, row.try_get(1)?);
        let (positions, sizes): (Vec<i64>, Vec<i32>) = (row.try_get(2)?, row.try_get(3)?);
        let ages: Vec<Option<f64>> = row.try_get(4)?;
        let Some(ask) = asks.iter().find(|ask| ask.lane == lane) else {
            continue;
        };
        let mut under_way = ask.under_way.clone();
        under_way.sort_unstable();
        let mut bytes = 0;
        let first = positions
            .into_iter()
            .zip(sizes.into_iter().zip(ages))
            .filter(|(position, _)| under_way.binary_search(position).is_err())
            .take(usize::try_from(ask.records).unwrap_or(usize::MAX))
            .take_while(|(_, (size, _))| {
                let before = bytes;
                bytes += usize::try_from(*size).unwrap_or_default();
                before < most
            });
        places.extend(first.map(|(position, (_, age))| Place {
            position,
            lane,
            acts,
            age,
        }));
    }
    places.sort_by_key(|place| place.position);
    Ok(places)
}

/// Ascending positions as runs from a first to a last, with few others in between.
fn runs(positions: &[i64]) -> Vec<(i64, i64)> {
    let mut runs: Vec<(i64, i64)> = Vec::new();
    for position in positions {
        match runs.last_mut() {
            Some((_, last)) if position - *last <= PASSED => *last = *position,
            _ => runs.push((*position, *position)),
        }
    }
    runs
}

/// Enough of its hash to know it again.
fn digest(event: &OutboxEvent) -> i64 {
    let [a, b, c, d, e, f, g, h, ..] = event.envelope_sha256;
    i64::from_be_bytes([a, b, c, d, e, f, g, h])
}

fn waiting_event(row: &PgRow) -> Result<WaitingEvent, Fault> {
    let hash: &[u8] = row.try_get(4)?;
    Ok(WaitingEvent {
        event: OutboxEvent {
            position: row.try_get(0)?,
            event_id: row.try_get(1)?,
            key: row.try_get(2)?,
            envelope: row.try_get(3)?,
            envelope_sha256: hash
                .try_into()
                .map_err(|_| Fault::Refused("a stored hash does not have 32 bytes".to_owned()))?,
            traceparent: row.try_get(5)?,
            tracestate: row.try_get(6)?,
        },
        vouched: row.try_get(7)?,
        age: seconds(row.try_get(8)?),
        blocked: row.try_get(9)?,
    })
}

/// The database's clock may have been set back meanwhile.
fn seconds(age: f64) -> Duration {
    Duration::try_from_secs_f64(age).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_lies_close_together_is_read_at_one_go() {
        assert_eq!(runs(&[]), []);
        assert_eq!(runs(&[1, 2, 2 + PASSED]), [(1, 2 + PASSED)]);
        assert_eq!(
            runs(&[1, 2, 3 + PASSED]),
            [(1, 2), (3 + PASSED, 3 + PASSED)]
        );
    }
}
