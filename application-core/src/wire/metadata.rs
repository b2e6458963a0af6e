//! The names under which the envelope's fields travel beside a bare payload.
//!
//! Invariant: these fields and the payload are enough to rebuild the envelope byte for byte.

use domain_core::envelope::Envelope;

/// One envelope field's names on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// The header in the `payload` format.
    pub header: &'static str,
    /// The `CloudEvents` attribute.
    pub attribute: &'static str,
}

const fn field(header: &'static str, attribute: &'static str) -> Field {
    Field { header, attribute }
}

/// The event id.
pub const ID: Field = field("id", "id");
/// The contract's external event type, or its id if it names none.
pub const EVENT_TYPE: Field = field("event-type", "type");
/// The contract id.
pub const CONTRACT_ID: Field = field("contract-id", "contractid");
/// The payload version.
pub const PAYLOAD_VERSION: Field = field("payload-version", "payloadversion");
/// The logical destination. The attribute is a URI reference: a slash and the name.
pub const DESTINATION: Field = field("destination", "source");
/// The aggregate type.
pub const AGGREGATE_TYPE: Field = field("aggregate-type", "aggregatetype");
/// The aggregate id.
pub const AGGREGATE_ID: Field = field("aggregate-id", "subject");
/// The aggregate's sequence.
pub const SEQUENCE: Field = field("aggregate-sequence", "aggregatesequence");
/// The event's index within that sequence.
pub const EVENT_INDEX: Field = field("event-index", "eventindex");
/// When the event occurred.
pub const OCCURRED_AT: Field = field("occurred-at", "time");
/// The correlation id.
pub const CORRELATION_ID: Field = field("correlation-id", "correlationid");
/// The causation id.
pub const CAUSATION_ID: Field = field("causation-id", "causationid");
/// The tenant.
pub const TENANT_ID: Field = field("tenant-id", "tenantid");
/// The W3C trace parent.
pub const TRACEPARENT: Field = field("traceparent", "traceparent");
/// The W3C trace state.
pub const TRACESTATE: Field = field("tracestate", "tracestate");

pub(super) const ALL: [Field; 15] = [
    ID,
    EVENT_TYPE,
    CONTRACT_ID,
    PAYLOAD_VERSION,
    DESTINATION,
    AGGREGATE_TYPE,
    AGGREGATE_ID,
    SEQUENCE,
    EVENT_INDEX,
    OCCURRED_AT,
    CORRELATION_ID,
    CAUSATION_ID,
    TENANT_ID,
    TRACEPARENT,
    TRACESTATE,
];

/// The prefix of an attribute's header in the binary content mode.
pub const ATTRIBUTE_PREFIX: &str = "ce_";
/// The header that names the value's media type.
pub const CONTENT_TYPE: &str = "content-type";
/// The media type of the structured content mode.
pub const STRUCTURED: &str = "application/cloudevents+json";

/// The envelope's fields in the order in which they are sent.
pub(crate) fn of(envelope: &Envelope<'_>, event_type: Option<&str>) -> Vec<(Field, String)> {
    let required = [
        (ID, envelope.event_id.to_owned()),
        (CONTRACT_ID, envelope.contract_id.to_owned()),
        (PAYLOAD_VERSION, envelope.payload_version.to_string()),
        (EVENT_TYPE, event_type.unwrap_or(envelope.contract_id).to_owned()),
        (DESTINATION, envelope.destination.to_owned()),
        (AGGREGATE_TYPE, envelope.aggregate_type.to_owned()),
        (AGGREGATE_ID, envelope.aggregate_id.to_string()),
        (SEQUENCE, envelope.sequence.to_string()),
        (EVENT_INDEX, envelope.index.to_string()),
        (OCCURRED_AT, envelope.occurred_at.to_owned()),
        (CORRELATION_ID, envelope.correlation_id.to_owned()),
    ];

    let optional =
        present([(CAUSATION_ID, envelope.causation_id), (TENANT_ID, envelope.tenant_id)]);
    required.into_iter().chain(optional).collect()
}

/// The fields that have a value.
pub(crate) fn present(fields: [(Field, Option<&str>); 2]) -> Vec<(Field, String)> {
    fields.into_iter().filter_map(|(field, value)| Some((field, value?.to_owned()))).collect()
}
