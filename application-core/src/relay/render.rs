//! Builds the key, value and headers of an event's record in its destination's wire format, such as
//! Avro.
//!
//! Events with the same *ordering key* are delivered in order. A *pin* is the registry schema, with
//! its id, that was fixed for an event type when that was published.

use crate::relay::ports::OutboxEvent;
use crate::wire::metadata;
use crate::wire::metadata::{ATTRIBUTE_PREFIX, CONTENT_TYPE, Field, STRUCTURED};
use crate::wire::{EventFormat, Format, KeySource, RenderError, WireRecord, record};
use domain_core::envelope::Envelope;
use domain_core::hashing::PartitionKey;
use serde_json::Value;

const JSON: &str = "application/json";
pub(crate) const UNPINNED: &str = "the event's contract version has no pinned schema id; run `countersign contracts publish` without --offline, then requeue the event";

/// The first byte of a value in the schema registry's framing. The schema id follows it.
const REGISTRY_MAGIC_BYTE: u8 = 0;
/// How many of the leading metadata fields identify an event: its id, contract and version.
const IDENTIFYING_FIELDS: usize = 3;

type Headers = Vec<(String, Option<String>)>;

/// A record with its ordering key.
pub(crate) struct Rendered {
    pub(crate) record: WireRecord,
    /// The ordering key of a record that is not keyed by the aggregate's hash. It depends only on
    /// the destination and the record key, as in the SQL function `append`.
    pub(crate) ordering_key: Option<PartitionKey>,
}

/// Renders an event, or returns why its payload does not fit the format.
pub(crate) fn render(
    event: &OutboxEvent,
    envelope: &Envelope<'_>,
    format: &EventFormat,
) -> Result<Rendered, RenderError> {
    // A real aggregate always has a tenant scope and a type, so these keys never equal an
    // aggregate's.
    let (no_tenant, no_aggregate_type) = ("", "");
    let ordering_key_of = |key: &str| {
        Some(PartitionKey::derive(no_tenant, envelope.destination, no_aggregate_type, key))
    };

    // The event type (contract) may declare that its records have a null value.
    let tombstone = format.contract.tombstone;
    let fields = metadata::of(envelope, format.contract.event_type.as_deref());
    let trace = metadata::present([
        (metadata::TRACEPARENT, event.traceparent.as_deref()),
        (metadata::TRACESTATE, event.tracestate.as_deref()),
    ]);

    let payload = || (!tombstone).then(|| envelope.payload.as_bytes().to_vec());

    // `Format::Published` wraps a base format in a layout, which adds the headers that the
    // destination declares and its registry schema.
    let (base, declared_headers) = match format.destination.format {
        Format::Published(layout) => {
            (layout.format, layout.headers.render(fields.iter().chain(&trace), envelope.payload)?)
        }
        base => (base, Vec::new()),
    };

    let (value, mut headers) = match base {
        Format::Published(_) => {
            return Err(RenderError::Format("a published layout cannot contain another"));
        }
        // The payload describes the whole record, including its key and headers.
        Format::Record => {
            let mut record = record::parse(envelope.payload)?;
            let key = record.key.as_deref().map(String::from_utf8_lossy);
            let ordering_key = ordering_key_of(key.as_deref().unwrap_or(&envelope.aggregate_id));
            record.value = record.value.filter(|_| !tombstone);
            return Ok(Rendered { record, ordering_key });
        }
        // The envelope has its own metadata, so only the id, contract and version are repeated.
        Format::Envelope if !tombstone => {
            (Some(event.envelope.clone()), plain_headers(&fields[..IDENTIFYING_FIELDS]))
        }
        Format::Avro | Format::Protobuf | Format::JsonSchema if !tombstone => {
            (Some(encode_for_registry(format, envelope.payload)?), plain_headers(&fields))
        }
        // The bare payload, or a tombstone of one of the formats above.
        Format::Envelope
        | Format::Payload
        | Format::Avro
        | Format::Protobuf
        | Format::JsonSchema => (payload(), plain_headers(&fields)),
        Format::CloudEventsStructured if !tombstone => {
            let value = structured(attributes(fields, &trace), envelope.payload);
            let content_type = format!("{STRUCTURED}; charset=UTF-8");
            let headers = vec![(CONTENT_TYPE.to_owned(), Some(content_type))];
            (Some(value.into_bytes()), headers)
        }
        // A structured event cannot have a null value, so its tombstone uses the binary mode.
        Format::CloudEvents | Format::CloudEventsStructured => {
            let attributes = attributes(fields, &trace);
            let headers = attributes
                .map(|(name, value)| (format!("{ATTRIBUTE_PREFIX}{name}"), Some(value)))
                .chain((!tombstone).then(|| (CONTENT_TYPE.to_owned(), Some(JSON.to_owned()))));
            (payload(), headers.collect())
        }
    };

    // Kafka instrumentation looks for these headers in every format.
    headers.extend(plain_headers(&trace));
    headers.extend(declared_headers);

    let (key, ordering_key) = match format.destination.key {
        // The record key is the event's stored ordering key, which is its aggregate's hash.
        KeySource::Hash => (event.key.as_str(), None),
        KeySource::AggregateId => {
            (&*envelope.aggregate_id, ordering_key_of(&envelope.aggregate_id))
        }
    };
    let record = WireRecord { key: Some(key.as_bytes().to_vec()), value, headers, timestamp: None };
    Ok(Rendered { record, ordering_key })
}

/// Encodes a payload with the pinned schema, in the schema registry's framing.
fn encode_for_registry(format: &EventFormat, payload: &str) -> Result<Vec<u8>, RenderError> {
    let (id, encoder) = format.destination.format.pin().ok_or(RenderError::Format(UNPINNED))?;
    let mut value = [&[REGISTRY_MAGIC_BYTE][..], &id.to_be_bytes()].concat();
    encoder.encode(payload, &mut value).map_err(|invalid| RenderError::Encoder(invalid.0))?;
    Ok(value)
}

/// One header for each field, under its name outside `CloudEvents`.
fn plain_headers(fields: &[(Field, String)]) -> Headers {
    let header = |(field, value): &(Field, String)| (field.header.to_owned(), Some(value.clone()));
    fields.iter().map(header).collect()
}

/// The fields as `CloudEvents` attributes. The destination becomes `source`, a URI reference.
fn attributes(
    fields: Vec<(Field, String)>,
    trace: &[(Field, String)],
) -> impl Iterator<Item = (&'static str, String)> {
    let fields = fields.into_iter().chain(trace.iter().cloned());
    let attributes = fields.map(|(field, value)| match field {
        metadata::DESTINATION => (field.attribute, format!("/{value}")),
        _ => (field.attribute, value),
    });
    std::iter::once(("specversion", "1.0".to_owned())).chain(attributes)
}

/// The JSON event format. The payload is embedded as it was written.
fn structured(attributes: impl Iterator<Item = (&'static str, String)>, payload: &str) -> String {
    let members: Vec<_> =
        attributes.map(|(name, value)| format!(r#""{name}":{}"#, Value::String(value))).collect();
    let members = members.join(",");
    format!(r#"{{{members},"datacontenttype":"{JSON}","data":{payload}}}"#)
}
