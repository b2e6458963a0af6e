//! Requests to requeue, hold, skip, compensate or accept events (dispositions), and the rules that
//! allow them.
//!
//! An event is *unverified* if another system (authority) than the relay was to publish it, and
//! there is no proof that it did.

use super::{Filter, Refusal};
use domain_core::delivery::{Disposition, State};
use domain_core::failure::Failure;
use domain_core::identity::{CommandId, EventId};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};

/// The message for a requeue that gets `Refusal::State(State::Hold)`.
/// That happens only if the payload is invalid.
pub const FUTILE_REQUEUE: &str = "A requeue cannot help: it sends the same bytes, which would fail again with INVALID_PAYLOAD. \
    Publish a contract version that accepts the payload and compensate the event, or skip it.";

/// An operator's request to change one event.
/// It is rejected if the event has changed since the operator read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DispositionRequest {
    /// The event.
    pub event_id: EventId,
    /// The delivery generation that the operator saw; 1 for an event that never failed.
    pub generation: i64,
    /// The row version that the operator saw; 0 for an event that never failed.
    pub row_version: i64,
    /// The action to take, such as requeue or skip.
    pub disposition: Disposition,
    /// The event that takes its place, for [`Disposition::Compensate`]: it MUST be in this outbox,
    /// and name this one as its cause.
    pub compensating_event: Option<EventId>,
}

/// The events and settings of a bulk action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// The events to select.
    pub filter: Filter,
    /// The action to take on each event. [`Disposition::Compensate`] is rejected, because it needs
    /// a contract version; `bulk compensate` creates that bulk action.
    pub disposition: Disposition,
    /// Pause after this many events; 0 for no pause.
    pub canary: u32,
    /// Maximum events per second; 0 for no limit.
    pub rate: u32,
}

/// An event's delivery state and version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryStatus {
    /// The current delivery generation. A requeue increments it.
    pub generation: i64,
    /// The row version, which every change increments.
    pub row_version: i64,
    /// The delivery state.
    pub state: State,
}

/// The size of a bulk action when it is previewed.
#[derive(Debug, Clone, Copy)]
pub struct PreviewCounts {
    /// The matching events.
    pub matched: u64,
    /// Their aggregates.
    pub aggregates: u64,
    /// The events parked behind them.
    pub parked: u64,
}

impl PreviewCounts {
    /// Adds the counts to an action's JSON outcome, under their stored names.
    pub fn add_to(self, outcome: &mut Value) {
        outcome["matched"] = self.matched.into();
        outcome["scopes"] = self.aggregates.into();
        outcome["waiting"] = self.parked.into();
    }
}

impl Selection {
    /// Whether unverified events may be selected. Another publisher has usually sent them, so a
    /// bulk requeue includes them only when it names their state.
    pub fn includes_unverified(&self) -> bool {
        self.filter.state.is_some() || self.disposition == Disposition::AcceptLegacy
    }

    /// The preview, as the API returns it.
    pub fn outcome(&self, id: &CommandId, counts: PreviewCounts) -> Value {
        let mut outcome = self.facts();
        outcome["bulkId"] = id.as_str().into();
        counts.add_to(&mut outcome);
        outcome
    }

    /// The arguments, as the request stores them.
    pub(super) fn facts(&self) -> Value {
        json!({
            "disposition": self.disposition.as_str(),
            "canary": self.canary,
            "rate": self.rate,
            "events": self.filter.facts(),
        })
    }
}

impl DispositionRequest {
    /// The event's status after the disposition.
    /// The caller checks that a compensating event exists.
    ///
    /// `approved` says that the request has an approval. `in_flight_until` is set while a relay may
    /// be sending the event, and `horizon_passed` once it is past its requeue horizon.
    pub fn judge(
        &self,
        approved: bool,
        current: DeliveryStatus,
        in_flight_until: Option<DatabaseInstant>,
        horizon_passed: bool,
    ) -> Result<DeliveryStatus, Refusal> {
        if self.disposition.is_destructive() && !approved {
            return Err(Refusal::NoApproval);
        }
        if let Some(until) = in_flight_until {
            return Err(Refusal::InFlight(until));
        }
        if (current.generation, current.row_version) != (self.generation, self.row_version) {
            return Err(Refusal::Changed(current));
        }

        let state = current.state.after(self.disposition).ok_or(Refusal::State(current.state))?;
        if self.disposition == Disposition::Requeue && horizon_passed {
            // An unverified event may never have been sent, so an approval can override the
            // horizon.
            if !self.is_resend(current.state) {
                return Err(Refusal::HorizonPassed);
            }
            if !approved {
                return Err(Refusal::NoApproval);
            }
        }

        let is_requeued = state == State::Ready;
        Ok(DeliveryStatus {
            generation: if is_requeued { current.generation + 1 } else { current.generation },
            row_version: current.row_version + 1,
            state,
        })
    }

    /// Whether this hands the relay an event that another authority was to publish. A store MUST
    /// reject that with [`Refusal::State`] unless the relay is the publication authority.
    pub(crate) fn is_resend(&self, state: State) -> bool {
        (self.disposition, state) == (Disposition::Requeue, State::LegacyRecordedUnverified)
    }

    /// The outcome of the disposition.
    pub fn outcome(
        &self,
        before: DeliveryStatus,
        after: DeliveryStatus,
        failure: Option<&Failure>,
    ) -> Value {
        json!({
            "eventId": self.event_id.as_str(),
            "before": before.state.as_str(),
            "state": after.state.as_str(),
            "deliveryGeneration": after.generation,
            "rowVersion": after.row_version,
            "failure": failure.map(ToString::to_string),
            "compensatingEventId": self.compensating(),
        })
    }

    pub(super) fn compensating(&self) -> Option<&str> {
        self.compensating_event.as_ref().map(|event| event.as_str())
    }
}
