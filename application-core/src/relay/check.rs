//! Validates an event before the relay sends it. A corrupt or invalid one goes to HOLD, an expired
//! one to EXHAUSTED. A *pin* is the registry schema that a wire format such as Avro uses.
//!
//! Invariant: a published event has the bytes that its writer committed, and satisfies its schema.

use super::render::{UNPINNED, render};
use crate::relay::ports::{Contracts, OutboxEvent, PendingEvent};
use crate::wire::{EventFormat, WireRecord};
use domain_core::delivery::State;
use domain_core::envelope::{Envelope, LayoutError};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::identity::SYSTEM_SCOPE;
use std::time::Duration;

/// The fraction of the requeue horizon, as numerator and denominator, after which a pending event
/// becomes EXHAUSTED. The remaining quarter leaves an operator time to requeue it.
pub const GIVE_UP_AFTER: (u32, u32) = (3, 4);

/// The record of an event that has a wire format, or the state and failure of a rejected event.
pub(super) type Verdict = Result<Option<WireRecord>, (State, Failure)>;

/// Why a stored envelope is not the one that was appended.
#[derive(Debug, thiserror::Error)]
enum IntegrityError {
    #[error(
        "the stored envelope does not match its SHA-256 hash; the row was changed or corrupted"
    )]
    Hash,
    #[error("the stored envelope is not valid UTF-8")]
    NotUtf8,
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error("the envelope's event id differs from its row's event id")]
    EventId,
}

/// Validates one event. `None` when its contract is not known yet.
pub(super) fn validate(
    pending: &PendingEvent,
    format: Option<&EventFormat>,
    contracts: &dyn Contracts,
) -> Option<Verdict> {
    let envelope = match read_verified(&pending.event) {
        Ok(envelope) => envelope,
        Err(error) => return Some(hold(FailureClass::RecordIntegrity, error.to_string())),
    };
    let contract = envelope.contract_id;
    let version = envelope.payload_version;

    if format.is_some_and(EventFormat::lacks_pin) {
        return Some(hold(FailureClass::InvalidContract, UNPINNED.to_owned()));
    }

    // Without a wire format, the envelope itself is sent, and there is no record to build.
    let rendered = format.map(|format| render(&pending.event, &envelope, format));
    let (record, ordering_key) = match rendered {
        None => (None, None),
        Some(Ok(rendered)) => (Some(rendered.record), rendered.ordering_key),
        // Encoding with the registry schema (the pin) stops at the first bad field.
        // The contract's check lists all.
        Some(Err(error))
            if format.is_some_and(|format| format.destination.format.pin().is_some()) =>
        {
            // Return `None` if the contract is not known yet.
            contracts.requeue_horizon(contract, version)?;
            let findings = contracts.check(contract, version, envelope.payload).err();
            return Some(hold(
                FailureClass::InvalidPayload,
                findings.map_or_else(|| error.to_string(), |invalid| invalid.0),
            ));
        }
        Some(Err(error)) => return Some(hold(FailureClass::InvalidPayload, error.to_string())),
    };

    // A wire format may define the ordering key. Otherwise it derives from the aggregate.
    let expected_key = ordering_key.unwrap_or_else(|| aggregate_key(&envelope));
    if expected_key.as_str() != pending.event.key {
        let reason = "the stored ordering key does not match the envelope's aggregate";
        return Some(hold(FailureClass::RecordIntegrity, reason.to_owned()));
    }

    let horizon = contracts.requeue_horizon(contract, version)?;
    // A payload that its writer has validated is not checked again.
    if !pending.prevalidated
        && let Err(reason) = contracts.check(contract, version, envelope.payload)
    {
        return Some(hold(FailureClass::InvalidPayload, reason.0));
    }

    let (numerator, denominator) = GIVE_UP_AFTER;
    if pending.age >= horizon * numerator / denominator {
        return Some(Err((State::Exhausted, too_old(pending.age))));
    }
    Some(Ok(record))
}

/// Parses the stored envelope, and checks it against the row's hash and event id.
fn read_verified(event: &OutboxEvent) -> Result<Envelope<'_>, IntegrityError> {
    if envelope_sha256(&event.envelope).as_bytes() != &event.envelope_sha256 {
        return Err(IntegrityError::Hash);
    }
    let document = std::str::from_utf8(&event.envelope).map_err(|_| IntegrityError::NotUtf8)?;
    let envelope = Envelope::read(document)?;
    if envelope.event_id != event.event_id {
        return Err(IntegrityError::EventId);
    }
    Ok(envelope)
}

fn aggregate_key(envelope: &Envelope<'_>) -> PartitionKey {
    PartitionKey::derive(
        envelope.tenant_id.unwrap_or(SYSTEM_SCOPE),
        envelope.destination,
        envelope.aggregate_type,
        &envelope.aggregate_id,
    )
}

/// The state and failure of an event whose contract version is not published.
pub(super) fn unknown_contract() -> (State, Failure) {
    let reason = "the event's contract version is not published; run `countersign contracts publish`, then requeue the event";
    let failure = Failure::new(Certainty::NotAccepted, FailureClass::InvalidContract, reason);
    (State::Hold, failure)
}

fn hold(class: FailureClass, reason: String) -> Verdict {
    Err((State::Hold, Failure::new(Certainty::NotAccepted, class, reason)))
}

/// The failure of an expired event.
/// It is indeterminate, because an unacknowledged send may have reached the broker.
fn too_old(age: Duration) -> Failure {
    let hours = age.as_secs() / 3600;
    let reason = format!(
        "the event was pending for {hours} hours, at least three quarters of its contract's requeue horizon; requeue it before the horizon ends"
    );
    Failure::new(Certainty::Indeterminate, FailureClass::TooOld, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreError;
    use crate::wire::InvalidPayload;

    const HORIZON: Duration = Duration::from_secs(4_000);

    /// One contract, whose payloads must not be empty.
    struct OneContract;

    #[async_trait::async_trait]
    impl Contracts for OneContract {
        fn requeue_horizon(&self, contract_id: &str, version: u32) -> Option<Duration> {
            let known = (contract_id, version) == ("shop.order.placed", 1);
            known.then_some(HORIZON)
        }

        fn check(&self, _: &str, _: u32, payload: &str) -> Result<(), InvalidPayload> {
            let fine = payload != "{}";
            Ok(fine.then_some(()).ok_or_else(|| "/total is missing".to_owned())?)
        }

        async fn refresh(&self) -> Result<(), StoreError> {
            Ok(())
        }
    }

    fn pending(version: u32, payload: &str) -> PendingEvent {
        let envelope = Envelope {
            event_id: "e-1",
            contract_id: "shop.order.placed",
            payload_version: version,
            destination: "shop-events",
            aggregate_type: "order",
            aggregate_id: "order-1".into(),
            sequence: 1,
            index: 0,
            occurred_at: "2026-07-28T05:10:30.123Z",
            correlation_id: "e-1",
            causation_id: None,
            tenant_id: None,
            payload,
        };
        let envelope = envelope.write().into_bytes();

        let key = PartitionKey::derive(SYSTEM_SCOPE, "shop-events", "order", "order-1");
        PendingEvent {
            event: OutboxEvent {
                position: 1,
                event_id: "e-1".to_owned(),
                key: key.as_str().to_owned(),
                envelope_sha256: *envelope_sha256(&envelope).as_bytes(),
                envelope,
                traceparent: None,
                tracestate: None,
            },
            prevalidated: false,
            age: Duration::ZERO,
            blocked: false,
        }
    }

    /// The state and failure class with which the event is rejected; `None` if it may be sent.
    fn rejection(pending: &PendingEvent) -> Option<(State, FailureClass)> {
        let verdict = validate(pending, None, &OneContract).expect("the contract is known");
        verdict.err().map(|(state, failure)| (state, failure.class))
    }

    #[test]
    fn accepts_an_unchanged_valid_event() {
        let good = pending(1, r#"{"total":1}"#);
        assert_eq!(rejection(&good), None);
        assert_eq!(
            validate(&pending(2, "{}"), None, &OneContract),
            None,
            "the version is not known yet"
        );
    }

    #[test]
    fn a_damaged_row_is_held() {
        let damages: [fn(&mut OutboxEvent); 5] = [
            // A flipped bit anywhere in the envelope, or in its hash.
            |event| event.envelope[40] ^= 1,
            |event| event.envelope_sha256[0] ^= 1,
            // A row whose event id or ordering key disagrees with its envelope.
            |event| event.event_id.push('x'),
            |event| event.key = "0".repeat(64),
            // A document that matches its hash, but is not an envelope.
            |event| {
                event.envelope = b"{}".to_vec();
                event.envelope_sha256 = *envelope_sha256(b"{}").as_bytes();
            },
        ];

        for (number, damage) in damages.into_iter().enumerate() {
            let mut damaged = pending(1, r#"{"total":1}"#);
            damage(&mut damaged.event);
            let held = Some((State::Hold, FailureClass::RecordIntegrity));
            assert_eq!(rejection(&damaged), held, "damage {number}");
        }
    }

    #[test]
    fn validates_a_payload_unless_it_was_prevalidated() {
        let mut empty = pending(1, "{}");
        assert_eq!(rejection(&empty), Some((State::Hold, FailureClass::InvalidPayload)));
        empty.prevalidated = true;
        assert_eq!(rejection(&empty), None);
    }

    #[test]
    fn an_event_is_given_up_after_three_quarters_of_its_horizon() {
        let mut old = pending(1, r#"{"total":1}"#);
        old.age = HORIZON * 3 / 4 - Duration::from_secs(1);
        assert_eq!(rejection(&old), None);
        old.age = HORIZON * 3 / 4;
        assert_eq!(rejection(&old), Some((State::Exhausted, FailureClass::TooOld)));
    }
}
