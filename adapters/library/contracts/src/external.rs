//! Finds the payload and the id of a record that no outbox wrote, such as plain JSON or a standard
//! `CloudEvent`.
//!
//! Invariant: an id that a record carries itself takes precedence over a subscription's rule, so
//! adding a rule changes no identity. Only an explicit setting lets the rule outrank an `id`
//! header.

use application_core::inbox::ports::Record;
use application_core::wire::{
    Captured, ORIGIN_HEADER, Pointer, UNION_HEADER, key_text, metadata, unwrap_converter,
};
use domain_core::hashing::{CanonicalHasher, Sha256Digest};
use domain_core::identity::EventId;
use domain_core::inbox::{Trouble, TroubleClass};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

pub(crate) const NOT_JSON: &str = "the record's value is not JSON";
/// The forms of an [`IdRule`], for error messages.
const RULES: &str = r#""json:/POINTER", "header:NAME" or "offset""#;

/// Where a record has its id, if it has no `id` header and is not a `CloudEvent`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IdRule {
    /// A string or number in the payload.
    Json(Pointer),
    /// The header with this name.
    Header(String),
    /// The record's place in its topic. The consumer adds it to the record as [`ORIGIN_HEADER`].
    Offset,
}

/// The attributes of a `CloudEvent` in either content mode.
#[derive(Deserialize)]
pub(crate) struct CloudEvent<'a> {
    #[serde(rename = "specversion")]
    _version: String,
    source: String,
    id: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    data_base64: Option<&'a RawValue>,
}

impl IdRule {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let rule = match text.split_once(':') {
            Some(("json", pointer)) => Pointer::parse(pointer).map(Self::Json),
            Some(("header", name)) if !name.is_empty() => Some(Self::Header(name.to_owned())),
            _ => (text == "offset").then_some(Self::Offset),
        };
        rule.ok_or_else(|| format!("the id rule must be {RULES}"))
    }

    /// The event id that this rule gives a record, if any. `captured` has the record's original
    /// headers and position, and `payload` is its JSON payload.
    pub(crate) fn id_of(
        &self,
        record: &Record,
        captured: &Captured<'_>,
        payload: &str,
    ) -> Option<String> {
        match self {
            Self::Json(pointer) => {
                let id_in = |json: &str| event_id(pointer.scalar_in(json).ok()??.as_bytes());
                id_in(payload).or_else(|| id_in(union_branch(captured, payload)?))
            }
            Self::Header(name) => event_id(&key_text(captured.header(name)?)),
            Self::Offset => match captured.header(ORIGIN_HEADER) {
                Some(origin) => event_id(origin),
                // A record with an `id` header loses its origin header when it is stored, unless
                // the subscription already ignores `id` headers. If that setting came later, the
                // record's place is rebuilt here. No other record gets an id this way.
                None => {
                    let offset = captured.offset;
                    let time = captured.timestamp;
                    let origin = format!("{}/{}/{offset}/{time}", record.topic, record.partition);
                    header_id(captured).and(event_id(origin.as_bytes()))
                }
            },
        }
    }
}

impl fmt::Display for IdRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Json(pointer) => write!(f, "json:{pointer}"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Offset => f.write_str("offset"),
        }
    }
}

impl<'a> CloudEvent<'a> {
    /// Reads the record as a `CloudEvent`. The binary mode takes precedence.
    pub(crate) fn of(record: &Captured<'a>) -> Option<Self> {
        Self::binary(record).or_else(|| Self::structured(record.value?))
    }

    /// Whether the record is a `CloudEvent` with its attributes in the value, not in headers.
    pub(crate) fn is_structured(record: &Captured<'a>) -> bool {
        Self::binary(record).is_none() && Self::of(record).is_some()
    }

    /// Whether the content type announces the structured mode, but the value is not JSON.
    pub(crate) fn is_damaged(record: &Captured<'_>) -> bool {
        let content_type = record.header(metadata::CONTENT_TYPE).unwrap_or_default();
        content_type.starts_with(metadata::STRUCTURED.as_bytes())
            && payload(record) == Err(NOT_JSON)
    }

    fn binary(record: &Captured<'_>) -> Option<Self> {
        let text = |name| String::from_utf8(record.header(name)?.to_vec()).ok();
        Some(Self {
            _version: text("ce_specversion")?,
            source: text("ce_source")?,
            id: text("ce_id")?,
            kind: text("ce_type")?,
            data: None,
            data_base64: None,
        })
    }

    /// Many producers omit the content type, so the required attributes decide.
    fn structured(value: &'a [u8]) -> Option<Self> {
        serde_json::from_slice(value).ok().filter(|_| value.trim_ascii_start().starts_with(b"{"))
    }
}

/// The JSON object in a record's value, or the empty string for a tombstone. For a structured
/// `CloudEvent` it is the `data` member.
pub(crate) fn payload(record: &Captured<'_>) -> Result<String, &'static str> {
    let value = record.value.unwrap_or(b"null");
    let payload =
        match CloudEvent::structured(value).filter(|_| CloudEvent::binary(record).is_none()) {
            Some(CloudEvent { data_base64: Some(_), .. }) => {
                return Err("the CloudEvent has data_base64; only JSON data can be delivered");
            }
            Some(CloudEvent { data, .. }) => data.map_or_else(|| "{}".to_owned(), unwrap_payload),
            None => unwrap_payload(serde_json::from_slice(value).map_err(|_| NOT_JSON)?),
        };

    if payload.is_empty() || payload.starts_with('{') {
        Ok(payload)
    } else {
        Err("the record's payload is JSON, but not an object")
    }
}

/// A value without the wrappers of Kafka Connect's `JsonConverter`. Null becomes the empty text.
pub(crate) fn unwrap_payload(value: &RawValue) -> String {
    let value = unwrap_converter(value).get();
    // Unless Debezium's outbox event router expands the payload, `JsonConverter` writes its text as
    // a JSON string.
    let inner = serde_json::from_str::<String>(value).ok();
    let inner = inner.as_deref().and_then(|text| serde_json::from_str::<&RawValue>(text).ok());
    let payload = Some(inner.map_or(value, RawValue::get)).filter(|payload| *payload != "null");
    payload.unwrap_or_default().to_owned()
}

/// The record inside a payload that was decoded from an Avro union. The decoder writes such a
/// payload as `{"TYPE": record}`, and marks it with [`UNION_HEADER`].
pub(crate) fn union_branch<'p>(record: &Captured<'_>, payload: &'p str) -> Option<&'p str> {
    record.header(UNION_HEADER)?;
    let mut wrapper: BTreeMap<String, &RawValue> = serde_json::from_str(payload).ok()?;
    wrapper.remove(record.schema_type()?).map(RawValue::get)
}

/// The event id from the `id` header. `key_text` removes what `JsonConverter` wraps around it.
pub(crate) fn header_id(record: &Captured<'_>) -> Option<String> {
    event_id(&key_text(record.header(metadata::ID.header)?))
}

/// The event id of a `CloudEvent`: a hash of its source and its id, which is unique only within
/// that source.
pub(crate) fn cloud_event_id(record: &Captured<'_>) -> Option<String> {
    let event = CloudEvent::of(record).filter(|event| !event.id.is_empty())?;
    Some(
        CanonicalHasher::new("countersign.cloud-event.v1")
            .part(event.source.as_bytes())
            .part(event.id.as_bytes())
            .finish()
            .to_hex(),
    )
}

/// The failure that the inbox stores for a record that cannot be read.
pub(crate) fn unreadable(reason: impl fmt::Display) -> Trouble {
    Trouble::new(TroubleClass::Unreadable, reason.to_string())
}

/// Why a record without an id is *held*: stored unapplied until an operator retries or skips it.
pub(crate) fn missing_id(rule: Option<&IdRule>) -> String {
    match rule {
        None => format!(
            "the record has no `id` header and is not a CloudEvent; set the subscription's `id` to {RULES}, and retry it"
        ),
        Some(rule) => format!(
            "the record has no string or number at the subscription's `id`, \"{rule}\"; correct that setting or skip the record"
        ),
    }
}

/// The text itself if it is a valid event id, and otherwise its hash. Empty text gives no id.
fn event_id(text: &[u8]) -> Option<String> {
    let valid = std::str::from_utf8(text).ok().filter(|text| EventId::parse(*text).is_ok());
    (!text.is_empty()).then(|| valid.map_or_else(|| Sha256Digest::of(text).to_hex(), str::to_owned))
}
