//! Recognizes a consumed record's wire format, and *packs* its headers, original value and content
//! into the value of a [`Record`]. A record that a consumer cannot apply is *held* in its database,
//! and the packed form lets it be read again without the broker.
//!
//! The content is one of these:
//! - The *envelope* of an outbox event: the JSON document with its payload and metadata. It is
//!   rebuilt if the metadata was sent in another form. A plain envelope normally stays unpacked.
//! - The payload of a *foreign* record, which no Countersign outbox wrote.
//!
//! Invariant: the result depends only on the record, and its hash on nothing that differs between
//! two deliveries of one event, such as the offset, the timestamp or the trace context.

use crate::external::{NOT_JSON, header_id, unwrap_payload};
use crate::foreign::{Mapping, TYPE_HEADERS};
use application_core::inbox::ports::{Headers, Record};
use application_core::wire::metadata::{self, ATTRIBUTE_PREFIX, CONTENT_TYPE, Field, STRUCTURED};
use application_core::wire::{
    Captured, Content, DERIVED_HEADERS, ORIGIN_HEADER, RawHeader, SchemaId, key_text,
};
use domain_core::envelope::Envelope;
use domain_core::hashing::{CanonicalHasher, Sha256Digest, envelope_sha256};
use domain_core::identity::{ContractId, EventId};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

type Members<'a> = BTreeMap<String, &'a RawValue>;

/// The placeholder for a payload in a schema registry's encoding, so that the erasure of personal
/// data can read the envelope of a record that was never decoded.
pub(crate) const ENCODED_PAYLOAD: &[u8] = br#""encoded""#;

/// The stored content of another producer's record that has not been read.
/// Releases up to 0.1.3 hold it with this reason.
const NOT_READ: &str = "the record was not written by an outbox; upgrade the consumer to read it";

/// Completes a record that was copied from the broker with its original `headers`.
/// An envelope is returned unchanged. `is_null` says that the Kafka value was null (a tombstone).
pub fn capture(record: Record, headers: Vec<RawHeader<'_>>, is_null: bool) -> Record {
    pack(record, headers, is_null, &Mapping::default())
}

/// Like [`capture`], with a subscription's `mapping`, which decides only which headers are kept.
/// An envelope is packed only if it has a header to forward.
pub(crate) fn pack(
    mut record: Record,
    mut headers: Vec<RawHeader<'_>>,
    is_null: bool,
    mapping: &Mapping,
) -> Record {
    // The consumer stores its own results in these headers, so a producer must not supply them.
    headers.retain(|(name, _)| DERIVED_HEADERS.iter().all(|derived| derived.as_bytes() != *name));

    // The consumer appends the origin header: the record's place in its topic, from which an id can
    // be derived. It is dropped from a record that is identified by an id of its own.
    let mut keeps_origin = false;
    let mut captured = Captured {
        sha256: Sha256Digest::OF_NOTHING,
        offset: record.offset,
        timestamp: record.timestamp.unwrap_or_default(),
        headers,
        value: (!is_null).then_some(&record.value),
        content: Content::Malformed(NOT_READ),
    };

    // These are declared here because `captured.content` borrows them until it is packed.
    let (rebuilt_envelope, payload);
    let is_encoded = SchemaId::split(&captured).is_some();
    let json_value = if is_encoded { Some(ENCODED_PAYLOAD) } else { captured.value };

    if let Some(envelope) = rebuild(&captured, json_value) {
        // An outbox event whose metadata was sent in another form than an envelope.
        rebuilt_envelope = envelope;
        // An encoded payload is only a placeholder in the envelope, so hash the original value.
        let document = match &rebuilt_envelope {
            Ok(envelope) if !is_encoded => envelope.as_bytes(),
            _ => &record.value[..],
        };
        captured.sha256 = envelope_sha256(document);
        captured.content = match &rebuilt_envelope {
            Ok(envelope) => Content::Envelope(envelope.as_bytes()),
            Err(reason) => Content::Malformed(reason),
        };

        if let Ok(envelope) = &rebuilt_envelope {
            copy_identity(envelope, &mut record.headers);
        }
    } else if is_envelope(&record) && !Captured::is_packed(&record.value) {
        // A plain envelope. Erasure reads a packed one with `Envelope::read`, which accepts only
        // the exact layout that an outbox writes, so one in another layout stays unpacked.
        let has_header_to_forward = mapping
            .forwarded_headers
            .iter()
            .any(|name| captured.header_in_any_case(name).is_some());
        let should_pack = has_header_to_forward
            && std::str::from_utf8(&record.value).is_ok_and(|text| Envelope::read(text).is_ok());
        if !should_pack {
            return record;
        }
        captured.sha256 = envelope_sha256(&record.value);
        captured.content = Content::Envelope(&record.value);
    } else if let Some((id, unwrapped)) = foreign(&captured) {
        // Another producer's JSON record with an `id` header.
        payload = unwrapped;
        let key = record.key.as_deref().unwrap_or_default();
        captured.sha256 = foreign_hash(key, &captured, &payload);
        captured.content = Content::Foreign(payload.as_bytes());
        record.headers.id = Some(id);
        keeps_origin = mapping.ignores_id_header;
    } else {
        // Any other record. Its content is left unread, and it may need an id from its origin.
        keeps_origin = true;
        captured.sha256 = envelope_sha256(&record.value);
    }

    if !keeps_origin {
        captured.headers.pop_if(|(name, _)| *name == ORIGIN_HEADER.as_bytes());
    }

    record.value = captured.pack();
    record
}

/// Copies an envelope's event id, contract and version into the headers by which held and replayed
/// records are identified. `CloudEvents` do not have these headers.
fn copy_identity(envelope: &str, headers: &mut Headers) {
    if let Ok(envelope) = Envelope::read(envelope) {
        headers.id = EventId::parse(envelope.event_id).ok().map(|id| id.to_string());
        headers.contract_id = ContractId::parse(envelope.contract_id).ok().map(|id| id.to_string());
        headers.payload_version = Some(envelope.payload_version.to_string());
    }
}

/// Hashes a foreign record's key, event type and payload.
fn foreign_hash(key: &[u8], record: &Captured<'_>, payload: &str) -> Sha256Digest {
    let event_type = TYPE_HEADERS.iter().find_map(|name| record.header(name));
    CanonicalHasher::new("countersign.foreign-record.v1")
        .part(&key_text(key))
        .part(&key_text(event_type.unwrap_or_default()))
        .part(payload.as_bytes())
        .finish()
}

/// Whether a record's value is meant as an envelope, valid or not.
pub(crate) fn is_envelope(record: &Record) -> bool {
    let after_version_key = record.value.strip_prefix(br#"{"envelopeVersion""#);
    if names_contract(&record.headers)
        || after_version_key.is_some_and(|rest| rest.starts_with(b":1,"))
    {
        return true;
    }
    let Ok(members) = serde_json::from_slice::<Members<'_>>(&record.value) else {
        return after_version_key.is_some();
    };

    // Other producers have envelopes with versions such as "2.0". Our other members identify one
    // whose version is damaged.
    members.get("envelopeVersion").is_some_and(|version| {
        is_integer(version.get())
            || ["contractId", "payloadVersion", "logicalDestination"]
                .iter()
                .all(|name| members.contains_key(*name))
    })
}

/// Whether the headers name a contract version in an outbox's syntax.
pub fn names_contract(headers: &Headers) -> bool {
    headers.contract_id.as_deref().is_some_and(is_contract_id)
        && headers.payload_version.as_deref().is_some_and(is_integer)
}

fn is_contract_id(text: &str) -> bool {
    ContractId::parse(text).is_ok()
}

fn is_integer(text: &str) -> bool {
    text.parse::<i64>().is_ok()
}

/// Whether the fields have an outbox's syntax.
/// One damaged field does not make the record another producer's.
fn has_outbox_syntax(get: impl Fn(Field) -> Option<String>) -> bool {
    let are_integers = [metadata::PAYLOAD_VERSION, metadata::SEQUENCE, metadata::EVENT_INDEX]
        .map(|field| get(field).is_some_and(|text| is_integer(&text)));
    if get(metadata::CONTRACT_ID).is_some_and(|id| is_contract_id(&id)) {
        // A valid contract id needs one integer beside it; without one, all three are needed.
        are_integers.contains(&true)
    } else {
        !are_integers.contains(&false)
    }
}

/// The envelope of an outbox event whose metadata is in `CloudEvents` headers, in plain headers, or
/// in a structured `CloudEvent`; `None` for any other record. An error says why it is malformed.
pub(crate) fn rebuild(
    record: &Captured<'_>,
    value: Option<&[u8]>,
) -> Option<Result<String, String>> {
    let text = |name: &str| Some(String::from_utf8_lossy(record.header(name)?).into_owned());
    let attribute = |field: Field| text(&format!("{ATTRIBUTE_PREFIX}{}", field.attribute));
    let header = |field: Field| text(field.header);
    if is_outbox_event(attribute) {
        return Some(envelope(attribute, |field| field.attribute, value));
    }

    // An application's existing outbox table, which Countersign has adopted, may have headers of
    // its own with some of these names, so their syntax is checked too.
    if [metadata::CONTRACT_ID, metadata::SEQUENCE].into_iter().all(|field| header(field).is_some())
        && has_outbox_syntax(header)
    {
        return Some(envelope(header, |field| field.header, value));
    }

    // Only a structured `CloudEvent` remains, whose attributes are members of the value.
    text(CONTENT_TYPE).filter(|kind| kind.starts_with(STRUCTURED))?;
    let members: Members<'_> = serde_json::from_slice(value?).ok()?;
    let member = |field: Field| -> Option<String> {
        serde_json::from_str(members.get(field.attribute)?.get()).ok()
    };
    if !is_outbox_event(member) {
        return None;
    }

    let data = members.get("data").map(|data| data.get().as_bytes());
    Some(envelope(member, |field| field.attribute, data))
}

/// Another producer's `CloudEvent` may have a `contractid` attribute of its own, so one more of
/// ours is required.
fn is_outbox_event(get: impl Fn(Field) -> Option<String>) -> bool {
    let has = |field| get(field).is_some();
    has(metadata::CONTRACT_ID)
        && (has(metadata::PAYLOAD_VERSION) || has(metadata::EVENT_INDEX))
        && has_outbox_syntax(&get)
}

/// Writes the envelope. Its fields are validated later, when it is decoded.
/// `get` reads a field from the record, and `name` gives its name there, for error messages.
fn envelope(
    get: impl Fn(Field) -> Option<String>,
    name: fn(Field) -> &'static str,
    payload: Option<&[u8]>,
) -> Result<String, String> {
    let raw = |field| get(field).ok_or_else(|| format!("the record has no `{}`", name(field)));
    // `Envelope::write` escapes only the aggregate id.
    let escaped = |text: String| {
        let quoted = Value::String(text).to_string();
        quoted[1..quoted.len() - 1].to_owned()
    };

    let text = |field| raw(field).map(escaped);
    let not_a_number =
        |field| format!("the record's `{}` is not an integer within its range", name(field));
    let payload = std::str::from_utf8(payload.unwrap_or(b"{}"))
        .ok()
        .filter(|text| serde_json::from_str::<&RawValue>(text).is_ok());

    let version = metadata::PAYLOAD_VERSION;
    let sequence = metadata::SEQUENCE;
    let index = metadata::EVENT_INDEX;

    Ok(Envelope {
        event_id: &text(metadata::ID)?,
        contract_id: &text(metadata::CONTRACT_ID)?,
        payload_version: raw(version)?.parse().map_err(|_| not_a_number(version))?,
        destination: text(metadata::DESTINATION)?.trim_start_matches('/'),
        aggregate_type: &text(metadata::AGGREGATE_TYPE)?,
        aggregate_id: raw(metadata::AGGREGATE_ID)?.into(),
        sequence: raw(sequence)?.parse().map_err(|_| not_a_number(sequence))?,
        index: raw(index)?.parse().map_err(|_| not_a_number(index))?,
        occurred_at: &text(metadata::OCCURRED_AT)?,
        correlation_id: &text(metadata::CORRELATION_ID)?,
        causation_id: get(metadata::CAUSATION_ID).map(escaped).as_deref(),
        tenant_id: get(metadata::TENANT_ID).map(escaped).as_deref(),
        payload: payload.ok_or(NOT_JSON)?,
    }
    .write())
}

/// The event id and payload of a JSON record that has an `id` header but names no contract. The
/// payload of a tombstone is empty.
fn foreign(record: &Captured<'_>) -> Option<(String, String)> {
    let id = header_id(record).filter(|_| record.header(metadata::CONTRACT_ID.header).is_none())?;
    let value = serde_json::from_slice(record.value.unwrap_or(b"null")).ok()?;
    Some((id, unwrap_payload(value)))
}
