//! Reading what waits, always from the first event of a lane (L3).
//!
//! Invariant: one statement, and so one snapshot, says what waits. Documents never change, and whoever lets events go or
//! keeps them back before they are read raises the lane's revision (L6).

use crate::errors::Fault;
use crate::store::Tx;
use application_core::relay::ports::{
    FetchRequest, Found, LaneRead, OutboxEvent, Revision, WaitingEvent,
};
use application_core::wire::{
    ContractFormat, DestinationFormat, EventFormat, EventFormats, Format, KeySource,
};
use domain_core::instant::DatabaseInstant;
use sqlx::Row as _;
use sqlx::postgres::PgRow;
use std::time::Duration;

/// Bytes of documents that one reading may bring, shared by its lanes; each brings one event at least.
const BYTES: usize = 16 << 20;

/// The most bytes that one lane fetches. Larger batches use more memory and drain no faster.
const LANE_BYTES: usize = 256 << 10;

/// Events of others that are passed on the way to the next; looking for it anew costs as much as a few of them.
const PASSED: i64 = 8;

pub(super) async fn read(
    mut tx: Tx,
    asks: &[FetchRequest],
) -> Result<(Vec<LaneRead>, EventFormats), Fault> {
    let mut formats = EventFormats::new();
    let mut reads = find(&mut tx, asks).await?;
    let bytes = LANE_BYTES.min(BYTES / reads.len().max(1));
    let mut wanted = Vec::new();
    for (index, (ask, read)) in reads.iter_mut().enumerate() {
        let first = fitting(&read.rest, ask.records, bytes);
        wanted.extend(read.rest.drain(..first).map(|found| (found, index)));
    }
    wanted.sort_by_key(|(found, _)| found.position);
    let positions: Vec<i64> = wanted.iter().map(|(found, _)| found.position).collect();
    if !positions.is_empty() {
        let (first, last): (Vec<_>, Vec<_>) = runs(&positions).into_iter().unzip();
        let query = sqlx::query(include_str!("sql/read_events.sql"))
            .bind(first)
            .bind(last)
            .bind(&positions);
        for row in &tx.all(query).await? {
            // After a failover, one lane's stale positions may overlap another lane's current ones.
            let position: i64 = row.try_get(0)?;
            if let Some(format) = row.try_get(11)? {
                formats.insert(position, event_format(row, format)?);
            }
            let first = positions.partition_point(|other| *other < position);
            for (found, index) in wanted[first..]
                .iter()
                .take_while(|(found, _)| found.position == position)
            {
                reads[*index].1.events.push(waiting_event(row, *found)?);
            }
        }
    }
    tx.commit().await?;
    let reads = reads.into_iter().map(|(_, read)| read);
    let mut reads: Vec<_> = reads.filter(|read| !read.events.is_empty()).collect();
    for read in &mut reads {
        // The plan brings them in order already; nothing promises that it always will.
        read.events.sort_by_key(|waiting| waiting.event.position);
    }
    Ok((reads, formats))
}

/// What waits in each lane and is not under way, all of it as the rest: no document is read yet.
async fn find<'a>(
    tx: &mut Tx,
    asks: &'a [FetchRequest],
) -> Result<Vec<(&'a FetchRequest, LaneRead)>, Fault> {
    let unread = |ask: &'a FetchRequest, revision, rest| {
        let (lane, events) = (ask.lane, Vec::new());
        (
            ask,
            LaneRead {
                lane,
                revision,
                events,
                rest,
            },
        )
    };
    let (mut reads, mut anew) = (Vec::new(), Vec::new());
    for ask in asks {
        match &ask.rest {
            Some((revision, rest)) => reads.push(unread(ask, *revision, rest.clone())),
            None => anew.push(ask),
        }
    }
    if anew.is_empty() {
        return Ok(reads);
    }
    let room = |ask: &&FetchRequest| {
        let under_way = i64::try_from(ask.under_way.len()).unwrap_or(0);
        under_way + i64::from(ask.records) + i64::from(ask.ahead)
    };
    let seen = |part: fn((i64, i64)) -> i64| -> Vec<Option<i64>> {
        anew.iter().map(|ask| Some(part(ask.seen?.last))).collect()
    };
    let query = sqlx::query(include_str!("sql/read_lanes.sql"))
        .bind(anew.iter().map(|ask| ask.lane).collect::<Vec<_>>())
        .bind(anew.iter().map(room).collect::<Vec<_>>())
        .bind(seen(|last| last.0))
        .bind(seen(|last| last.1));
    for row in &tx.all(query).await? {
        let lane: i32 = row.try_get("lane")?;
        if let Some(ask) = anew.iter().find(|ask| ask.lane == lane) {
            let (revision, mut rest) = lane_row(row)?;
            let mut under_way = ask.under_way.clone();
            under_way.sort_unstable();
            rest.retain(|found| under_way.binary_search(&found.position).is_err());
            reads.push(unread(ask, revision, rest));
        }
    }
    Ok(reads)
}

fn lane_row(row: &PgRow) -> Result<(Revision, Vec<Found>), Fault> {
    let positions: Vec<i64> = row.try_get("positions")?;
    let sizes: Vec<i32> = row.try_get("bytes")?;
    let since: Vec<Option<i64>> = row.try_get("since")?;
    // Enough of its hash to know it again.
    let [a, b, c, d, e, f, g, h, ..] = hash(row.try_get("envelope_sha256")?)?;
    let digest = i64::from_be_bytes([a, b, c, d, e, f, g, h]);
    let revision = Revision {
        acts: row.try_get("revision")?,
        last: (row.try_get("position")?, digest),
    };
    let found = positions.into_iter().zip(sizes).zip(since);
    let found = found.map(|((position, bytes), since)| Found {
        position,
        bytes: usize::try_from(bytes).unwrap_or_default(),
        since: since.map(DatabaseInstant::from_epoch_micros),
    });
    Ok((revision, found.collect()))
}

/// How many of the first are wanted and not too large together.
fn fitting(found: &[Found], records: u32, most: usize) -> usize {
    let mut bytes = 0;
    let fits = |found: &&Found| {
        let before = bytes;
        bytes += found.bytes;
        before < most
    };
    found.iter().take(records as usize).take_while(fits).count()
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

fn hash(stored: &[u8]) -> Result<[u8; 32], Fault> {
    let wrong = |_| Fault::Refused("a stored envelope hash is not 32 bytes long".to_owned());
    stored.try_into().map_err(wrong)
}

fn waiting_event(row: &PgRow, found: Found) -> Result<WaitingEvent, Fault> {
    let (created, now): (i64, i64) = (row.try_get(8)?, row.try_get(9)?);
    let since = found.since.map_or(created, DatabaseInstant::epoch_micros);
    Ok(WaitingEvent {
        event: OutboxEvent {
            position: row.try_get(0)?,
            event_id: row.try_get(1)?,
            key: row.try_get(2)?,
            envelope: row.try_get(3)?,
            envelope_sha256: hash(row.try_get(4)?)?,
            traceparent: row.try_get(5)?,
            tracestate: row.try_get(6)?,
        },
        vouched: row.try_get(7)?,
        // The database's clock may have been set back meanwhile.
        age: Duration::from_micros(now.saturating_sub(since).try_into().unwrap_or_default()),
        blocked: row.try_get(10)?,
    })
}

fn event_format(row: &PgRow, format: &str) -> Result<EventFormat, Fault> {
    let format = Format::from_name(format).ok_or_else(|| {
        Fault::Refused(
            "a pending event has a wire format that this release does not know; upgrade the relay"
                .to_owned(),
        )
    })?;
    let key = match row.try_get("has_own_key")? {
        true => KeySource::AggregateId,
        false => KeySource::Hash,
    };
    Ok(EventFormat {
        destination: DestinationFormat { format, key },
        contract: ContractFormat {
            event_type: row.try_get("event_type")?,
            tombstone: row.try_get("tombstone")?,
        },
    })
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
