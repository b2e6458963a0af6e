//! Decodes the SQL stores' rows for events, their delivery attempts and the outbox's status.
//!
//! The column `head` has the metadata of an event's JSON envelope. `blocks` counts the events that
//! are parked behind a failed one, and `scopes` counts aggregates.

use super::{Decoded, Row, unknown};
use crate::operator::ports::{
    Attempt, AttemptEnd, DeliveryStatus, EventDetails, EventSummary, Group, Groups, InvalidData,
    Minute, OutboxStatus, Page, PauseTarget, StoredEvent,
};
use domain_core::authority::{Authority, Epoch};
use domain_core::capacity::BacklogSample;
use domain_core::delivery::State;
use domain_core::envelope::Envelope;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::{EventId, SYSTEM_SCOPE, TenantScope};
use std::time::Duration;

/// The lane that is shown for an event that has none, because the relay does not publish it.
const NO_LANE: i32 = -1;

/// One event. The store fills in the partition, the offset and the database user, if it has them.
pub fn event<'r>(row: impl Row<'r>, id: &EventId) -> Decoded<StoredEvent> {
    let head = Envelope::read(row.text("head")?)
        .map_err(|error| InvalidData(format!("event {id} has an invalid envelope: {error}")))?;
    let lane: Option<i32> = row.get("lane")?;

    Ok(StoredEvent {
        details: EventDetails {
            position: row.get("position")?,
            lane: lane.unwrap_or(NO_LANE),
            destination: head.destination.parse()?,
            partition: None,
            tenant: TenantScope::from_stored(head.tenant_id.unwrap_or(SYSTEM_SCOPE))?,
            contract: (head.contract_id.to_owned(), head.payload_version),
            sensitivity: row.get("sensitivity")?,
            aggregate: aggregate(&head),
            key: row.get("partition_key_text")?,
            created_at: row.instant("created_at")?,
            created_by: None,
            delivery: delivery_status(row)?,
            failure: failure(row)?,
            offset: None,
            blocks: row.count("blocks")?,
        },
        lane,
        in_flight_until: row.optional_instant("in_flight_until")?,
        horizon_passed: row.get("horizon_passed")?,
        ordered: row.get("ordered")?,
        aggregate_id: head.aggregate_id.to_string(),
    })
}

/// A page of events. `further` is where a bounded scan stopped; if nothing matched, it is in a row
/// with no event id.
pub fn page<'r>(rows: impl Iterator<Item = impl Row<'r>>, limit: u32) -> Decoded<Page> {
    let mut rows = rows.peekable();
    let further: Option<i64> = rows.peek().map_or(Ok(None), |row| row.get("further"))?;
    let mut events = Vec::new();
    for row in rows {
        let id: Option<&str> = row.get("event_id")?;
        if id.is_some() {
            events.push(summary(row)?);
        }
    }

    let next = match events.last() {
        Some(last) if events.len() == limit as usize => Some(last.position),
        _ => further,
    };
    Ok(Page { events, next })
}

/// Groups of failed events. Every row repeats `more`, which says that the scan stopped early.
pub fn groups<'r>(rows: impl Iterator<Item = impl Row<'r>>) -> Decoded<Groups> {
    let mut rows = rows.peekable();
    let more = rows.peek().map_or(Ok(false), |row| row.get("more"))?;
    let groups = rows.map(|row| {
        Ok(Group {
            class: row.optional_variant("failure_class", FailureClass::from_name)?,
            destination: row.id("destination")?,
            contract: row.id("contract_id")?,
            count: row.count("events")?,
            blocks: row.count("blocks")?,
            first: row.instant("first")?,
            last: row.instant("last")?,
        })
    });
    let groups = groups.collect::<Decoded<_>>()?;
    Ok(Groups { groups, more })
}

/// Delivery attempts, oldest first, from rows in the opposite order.
pub fn attempts<'r>(rows: impl DoubleEndedIterator<Item = impl Row<'r>>) -> Decoded<Vec<Attempt>> {
    let attempts = rows.rev().map(|row| {
        // `phase` is null until a result is recorded, and `LATE` if that came after the lease.
        let phase: Option<&str> = row.get("phase")?;
        let end = match phase {
            None => AttemptEnd::Unknown,
            Some(phase) if row.get("acknowledged")? => {
                AttemptEnd::Acknowledged { offset: row.offset("at_offset")?, late: phase == "LATE" }
            }
            Some(_) => {
                AttemptEnd::NotAcknowledged { failure: failure(row)?, others: row.count("others")? }
            }
        };

        let sent_at = row.instant("sent_at")?;
        Ok(Attempt { sent_at, end })
    });
    attempts.collect()
}

/// The status of the outbox, from a backlog sample.
pub fn outbox<'r>(
    row: impl Row<'r>,
    epoch: Epoch,
    pauses: Vec<PauseTarget>,
) -> Decoded<OutboxStatus> {
    Ok(OutboxStatus {
        epoch,
        pauses,
        backlog: BacklogSample {
            at: row.instant("at")?,
            unresolved: row.count("unresolved")?,
            oldest: row.optional_instant("oldest")?,
            store_bytes: row.count("store_bytes")?,
        },
        exhausted: row.count("exhausted")?,
        held: row.count("held")?,
        aggregates: row.count("scopes")?,
    })
}

/// Throughput per minute, oldest first. The column `minute` counts back from now.
pub fn minutes<'r>(
    rows: impl Iterator<Item = impl Row<'r>>,
) -> Decoded<[Minute; Minute::REPORTED]> {
    let mut minutes = [Minute::default(); Minute::REPORTED];
    for row in rows {
        let minutes_ago: i32 = row.get("minute")?;
        // A minute in the future, or before the reported ones, is ignored.
        let index_from_end = usize::try_from(minutes_ago).unwrap_or(usize::MAX);
        if let Some(minute) = minutes.iter_mut().nth_back(index_from_end) {
            let took: Option<i64> = row.get("took")?;
            minute.sent = row.count("sent")?;
            minute.took = took.map(|took| Duration::from_micros(took.max(0).unsigned_abs()));
        }
    }
    Ok(minutes)
}

/// The current epoch: the period in which one system (the authority) publishes the outbox.
pub fn epoch<'r>(row: impl Row<'r>) -> Decoded<Epoch> {
    Ok(Epoch {
        number: row.get("epoch")?,
        authority: row.variant("authority", Authority::from_name)?,
        frozen: row.get("frozen")?,
    })
}

/// The target of a pause. The table `outbox_fence` has an older name for a pause.
pub fn pause<'r>(row: impl Row<'r>) -> Decoded<PauseTarget> {
    let kind = row.text("kind")?;
    let name = row.text("name")?;
    PauseTarget::from_parts(kind, name)
        .ok_or_else(|| unknown("outbox_fence.kind or name", &format!("{kind} {name}")))
}

fn summary<'r>(row: impl Row<'r>) -> Decoded<EventSummary> {
    Ok(EventSummary {
        event_id: row.id("event_id")?,
        position: row.get("position")?,
        destination: row.id("destination")?,
        tenant: TenantScope::from_stored(row.text("tenant_scope")?)?,
        contract: row.id("contract_id")?,
        // An event with a damaged envelope must still be listed.
        aggregate: Envelope::read(row.text("head")?)
            .map_or_else(|_| String::new(), |head| aggregate(&head)),
        key: row.get("partition_key_text")?,
        delivery: delivery_status(row)?,
        since: row.instant("written_at")?,
        failure: failure(row)?,
        blocks: row.count("blocks")?,
    })
}

fn aggregate(head: &Envelope<'_>) -> String {
    format!("{} {}", head.aggregate_type, head.aggregate_id)
}

fn delivery_status<'r>(row: impl Row<'r>) -> Decoded<DeliveryStatus> {
    // A pending event that has never failed has no delivery row.
    let state = row.optional_variant("state", State::from_name)?;
    Ok(DeliveryStatus {
        generation: row.get("delivery_generation")?,
        row_version: row.get("row_version")?,
        state: state.unwrap_or(State::Ready),
    })
}

/// An event's or batch's failure, if it has one.
pub fn failure<'r>(row: impl Row<'r>) -> Decoded<Option<Failure>> {
    let Some(class) = row.optional_variant("failure_class", FailureClass::from_name)? else {
        return Ok(None);
    };
    let certainty = row.optional_variant("certainty", Certainty::from_name)?;
    let certainty = certainty.unwrap_or(Certainty::Indeterminate);
    Ok(Some(Failure::stored(certainty, class, row.get("reason")?)))
}
