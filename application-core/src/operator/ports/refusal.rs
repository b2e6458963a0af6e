//! The reasons why an operator action is rejected.
//!
//! Invariant: a message names no command-line flag or route, because every interface shows it.

use super::DeliveryStatus;
use domain_core::authority::Epoch;
use domain_core::bulk::BulkState;
use domain_core::delivery::State;
use domain_core::instant::DatabaseInstant;

/// Why an action was rejected. Nothing was changed or audited, and its id can be used again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The id belongs to another command.
    #[error("this idempotency key was already used for a different request; use a new key")]
    Conflict,
    /// The event does not exist, or a selection matches none.
    #[error("no matching event was found; check the event id or filter")]
    NoEvent,
    /// The destination has not been published.
    #[error("the destination is not published in this database; check its name")]
    NoDestination,
    /// The held record or subscription does not exist.
    #[error(
        "no matching held record or subscription was found; the record may already have been retried or skipped"
    )]
    NotHeld,
    /// The record was retried and held again since the operator read it.
    #[error(
        "the record was retried and failed again (now row version {0}); review it and repeat the request"
    )]
    HeldAgain(i64),
    /// The event has changed since the operator read it.
    #[error(
        "the event has changed since it was read (now {}, generation {}, row version {}); review it and repeat the request",
        .0.state, .0.generation, .0.row_version
    )]
    Changed(DeliveryStatus),
    /// The event's state does not allow the disposition.
    #[error("this action is not allowed for an event in state {0}{remedy}", remedy = match .0 {
        State::LegacyRecordedUnverified => "; accept it, or requeue it once the publication authority is POLLING_V2",
        _ => "",
    })]
    State(State),
    /// The event is in a batch whose lease expires at this time.
    #[error("the relay is sending the event; try again when its batch has finished")]
    InFlight(DatabaseInstant),
    /// The event is too old to be sent again.
    #[error(
        "the event is older than its contract's requeue horizon and cannot be sent again; skip or compensate it"
    )]
    HorizonPassed,
    /// The compensating event is missing or invalid, or has another causation id or tenant.
    #[error(
        "the compensating event must exist in this outbox, have this event's id as its causation_id and the same tenant, and be valid"
    )]
    NoCompensation,
    /// A destructive action lacks an approval.
    #[error(
        "this action needs an approval: an approval reference for one event or record, or a second operator's approval for a bulk action or replay"
    )]
    NoApproval,
    /// The action would change nothing.
    #[error("the requested state is already in effect; nothing was changed")]
    Unchanged,
    /// Transactions that appended events are still open.
    #[error(
        "timed out waiting for open transactions that appended events; try again when they have finished"
    )]
    Busy,
    /// A change of authority would strand events.
    #[error(
        "the outbox is not drained; freeze appends, wait for pending events and resolve failed events before switching the publication authority"
    )]
    NotDrained,
    /// The bulk action or replay does not exist, or its state does not allow the step.
    #[error("{}", match .0 {
        Some(state) => format!("this step is not allowed while the bulk action or replay is {}", state.as_str()),
        None => "the bulk action or replay was not found; check its id".to_owned(),
    })]
    Bulk(Option<BulkState>),
    /// The consumer has not counted the replay's records.
    #[error(
        "the consumer has not counted the replay's records yet; check that it is running, then try again"
    )]
    Uncounted,
    /// The expected epoch is not the current one.
    #[error("the current epoch is {}, not the expected one; check the outbox status and repeat the request", .0.number)]
    Epoch(Epoch),
}

impl Refusal {
    /// Whether the event has changed since it was read, as opposed to being unsuitable for the
    /// action.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::NoEvent | Self::Changed(_) | Self::State(_) | Self::InFlight(_))
    }
}
