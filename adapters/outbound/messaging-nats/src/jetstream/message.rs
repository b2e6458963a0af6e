//! Builds an event's JetStream headers: those of a Kafka record, `Nats-Msg-Id` and the ordering
//! key. It omits `Nats-Expected-Stream`, because the server stores that header, and a stream that
//! copies the message would reject it.
//!
//! Invariant: every attempt at one delivery of an event has the same `Nats-Msg-Id`, and no other
//! message has it.

use super::api::rejected;
use application_core::relay::ports::{DeliveryGeneration, OutboxEvent};
use application_core::wire::WireRecord;
use async_nats::HeaderMap;
use domain_core::envelope::Envelope;
use domain_core::failure::{Failure, FailureClass};
use domain_core::hashing::Sha256Digest;
use shared_contract::header;

/// Holds the value that is the record key in Kafka.
pub(super) const ORDERING_KEY: &str = "ordering-key";
/// The version line and the final empty line of the header block.
const HEADER_FRAMING: usize = "NATS/1.0\r\n\r\n".len();
/// How many hexadecimal digits of the envelope's hash a message id has.
const MESSAGE_ID_DIGITS: usize = 32;

/// The event's headers, unless its message would exceed `max_bytes`.
///
/// The message's body is always the event's *envelope*, its stored JSON document. `record` is the
/// Kafka record that was rendered for the event, if there is one. It may only add headers.
/// `generation` is `None` for the first delivery, and identifies each deliberate resend.
pub(super) fn headers(
    event: &OutboxEvent,
    record: Option<&WireRecord>,
    generation: Option<&DeliveryGeneration>,
    stream: &str,
    max_bytes: usize,
) -> Result<HeaderMap, Failure> {
    let (contract_id, version) = Envelope::contract(&event.envelope).ok_or_else(|| {
        rejected(
            FailureClass::RecordIntegrity,
            "the stored envelope is malformed: its contract id and version cannot be read",
        )
    })?;

    let changes_value_or_key = |record: &WireRecord| {
        record.value.as_ref() != Some(&event.envelope)
            || record.key.as_deref() != Some(event.key.as_bytes())
    };
    if record.is_some_and(changes_value_or_key) {
        let reason = format!(
            "an event has a wire format that cannot be sent to stream {stream}; JetStream supports only the envelope format with the hash key"
        );
        return Err(rejected(FailureClass::DestinationChanged, reason));
    }

    let rendered = record.iter().flat_map(|record| &record.headers);
    let custom_headers = rendered
        .map(|(name, value)| (name.as_str(), value.as_deref()))
        .filter(|(name, _)| !header::ALL.contains(name));
    let message_id = message_id(event, generation);

    let mut headers = HeaderMap::new();
    let mut bytes = HEADER_FRAMING + event.envelope.len();
    let standard_headers = [
        ("Nats-Msg-Id", Some(message_id.as_str())),
        (ORDERING_KEY, Some(event.key.as_str())),
        (header::ID, Some(event.event_id.as_str())),
        (header::CONTRACT_ID, Some(contract_id)),
        (header::PAYLOAD_VERSION, Some(version)),
        (header::TRACEPARENT, event.traceparent.as_deref()),
        (header::TRACESTATE, event.tracestate.as_deref()),
    ];

    for (name, value) in standard_headers.into_iter().chain(custom_headers) {
        if let Some(value) = value {
            bytes += name.len() + ": \r\n".len() + value.len();
            // A line break would end the header, and let a payload's value start another.
            headers.insert(name, value.replace(['\r', '\n'], " "));
        }
    }

    if bytes > max_bytes {
        let reason = format!(
            "the message has {bytes} bytes, but the max_msg_size of stream {stream} and the server's max_payload \
             allow {max_bytes}"
        );
        return Err(rejected(FailureClass::RecordTooLarge, reason));
    }
    Ok(headers)
}

/// Uses the envelope's hash, not the event id: a stream deduplicates across subjects, and two
/// outboxes can choose one id. A resend gets a suffix, so that the stream stores it again.
fn message_id(event: &OutboxEvent, generation: Option<&DeliveryGeneration>) -> String {
    let mut id = Sha256Digest::from_bytes(event.envelope_sha256).to_hex();
    id.truncate(MESSAGE_ID_DIGITS);
    match generation {
        Some(DeliveryGeneration { number, resent_at }) => format!("{id}.{number}.{resent_at}"),
        None => id,
    }
}
