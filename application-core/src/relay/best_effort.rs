//! Best-effort publishing: one bounded attempt, with nothing stored and nothing replayed.

use crate::relay::ports::OutboxEvent;
use crate::wire::{EventFormat, WireRecord};
use domain_core::envelope::Envelope;
use domain_core::failure::{Certainty, Failure};
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::identity::{LogicalDestinationId, SYSTEM_SCOPE};

/// Sends single records that no outbox holds.
#[async_trait::async_trait]
pub trait BestEffortBroker: Send + Sync {
    /// Sends a record once and returns its offset, or −1 if the broker did not report one.
    /// MUST end by itself.
    ///
    /// # Errors
    /// Why the record is not known to be in the destination's topic.
    async fn send_once(
        &self,
        destination: &LogicalDestinationId,
        record: &WireRecord,
    ) -> Result<i64, Failure>;
}

/// The outcome of the single attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The broker stored the record.
    Acknowledged {
        /// The offset in its partition, if the broker reported one.
        offset: Option<i64>,
    },
    /// The broker stored the record, but not in the destination's topic.
    AcknowledgedMismatch(Failure),
    /// The record was certainly not stored.
    Rejected(Failure),
    /// The record may or may not have been stored.
    Indeterminate(Failure),
}

impl Outcome {
    /// Every value of [`Self::name`].
    pub const NAMES: [&'static str; 4] =
        ["ACKNOWLEDGED", "ACKNOWLEDGED_MISMATCH", "REJECTED", "INDETERMINATE"];

    /// The name in logs and metrics.
    pub fn name(&self) -> &'static str {
        Self::NAMES[match self {
            Self::Acknowledged { .. } => 0,
            Self::AcknowledgedMismatch(_) => 1,
            Self::Rejected(_) => 2,
            Self::Indeterminate(_) => 3,
        }]
    }

    /// The cause of any outcome other than [`Self::Acknowledged`].
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Acknowledged { .. } => None,
            Self::AcknowledgedMismatch(failure)
            | Self::Rejected(failure)
            | Self::Indeterminate(failure) => Some(failure),
        }
    }
}

impl From<Result<i64, Failure>> for Outcome {
    fn from(sent: Result<i64, Failure>) -> Self {
        match sent {
            Ok(offset) => Self::Acknowledged { offset: (offset >= 0).then_some(offset) },
            Err(failure) => match failure.certainty {
                Certainty::Accepted => Self::Acknowledged { offset: None },
                Certainty::AcceptedMismatch => Self::AcknowledgedMismatch(failure),
                Certainty::NotAccepted => Self::Rejected(failure),
                Certainty::Indeterminate => Self::Indeterminate(failure),
            },
        }
    }
}

/// Builds the record that the relay would send for this envelope, which is an event's metadata and
/// payload.
///
/// # Errors
/// The format is `record` and the payload does not describe one.
pub fn record(
    envelope: &Envelope<'_>,
    format: &EventFormat,
    traceparent: Option<&str>,
    tracestate: Option<&str>,
) -> Result<WireRecord, String> {
    let tenant = envelope.tenant_id.unwrap_or(SYSTEM_SCOPE);
    let key = PartitionKey::derive(
        tenant,
        envelope.destination,
        envelope.aggregate_type,
        &envelope.aggregate_id,
    );

    let bytes = envelope.write().into_bytes();
    let event = OutboxEvent {
        // The event is in no outbox, so it has no position there.
        position: 0,
        event_id: envelope.event_id.to_owned(),
        key: key.as_str().to_owned(),
        envelope_sha256: *envelope_sha256(&bytes).as_bytes(),
        envelope: bytes,
        traceparent: traceparent.map(str::to_owned),
        tracestate: tracestate.map(str::to_owned),
    };
    let rendered = super::render::render(&event, envelope, format);
    Ok(rendered.map_err(|error| error.to_string())?.record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain_core::failure::FailureClass;

    #[test]
    fn each_certainty_has_its_outcome() {
        let name = |certainty| {
            Outcome::from(Err(Failure::new(certainty, FailureClass::Unknown, ""))).name()
        };
        assert_eq!(name(Certainty::Accepted), "ACKNOWLEDGED");
        assert_eq!(name(Certainty::AcceptedMismatch), "ACKNOWLEDGED_MISMATCH");
        assert_eq!(name(Certainty::NotAccepted), "REJECTED");
        assert_eq!(name(Certainty::Indeterminate), "INDETERMINATE");
        assert_eq!(Outcome::from(Ok(-1)), Outcome::Acknowledged { offset: None });
    }
}
