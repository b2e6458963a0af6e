//! Wire formats: how a stored event becomes a broker record, and how a consumer keeps such a
//! record.
//!
//! Invariant: a record is a pure function of the stored event, the format that the event was
//! appended under, and its immutable contract. Every attempt and every resend therefore has the
//! same key, value and headers.

mod captured;
mod cloud_event;
mod converter;
mod encoding;
mod headers;
mod invalid_payload;
mod layout;
pub mod metadata;
mod options;
mod pointer;
pub(crate) mod record;
mod registry;

pub use captured::{Captured, Content, RawHeader};
pub use captured::{
    DECODED_KEY_HEADER, DERIVED_HEADERS, ORIGIN_HEADER, SCHEMA_TYPE_HEADER, TWIN_HASH_HEADER,
    UNION_HEADER,
};
pub(crate) use encoding::quote;
pub use invalid_payload::InvalidPayload;
pub use {
    converter::{key_text, unwrap_converter},
    headers::HeaderSet,
    layout::Layout,
    options::{CAPABILITY_LEVEL, DestinationOptions},
    pointer::{NotScalar, Pointer},
    registry::{
        DecodeError, Decoder, Encoder, Encoders, RecordType, Reference, RegistrySchema, SchemaId,
        SchemaPin, SchemaType,
    },
};

use std::collections::BTreeMap;

/// The layout of a record's value and headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// The value is the stored envelope.
    #[default]
    Envelope,
    /// The value is the payload, and the envelope's other fields are headers.
    Payload,
    /// `CloudEvents` 1.0 in the binary content mode of the Kafka protocol binding.
    CloudEvents,
    /// `CloudEvents` 1.0 in the structured content mode, as JSON.
    CloudEventsStructured,
    /// The payload spells out the record's key, value, headers and timestamp.
    Record,
    /// Like [`Self::Payload`], but the value is a schema id and the payload in Avro.
    Avro,
    /// Like [`Self::Payload`], but the value is a schema id and the payload in Protobuf.
    Protobuf,
    /// Like [`Self::Payload`], with a schema id before the value.
    JsonSchema,
    /// One of the other formats, with the extra headers and the registry schema that the database
    /// has for it. It is a variant so that a wrapper around a store, which forwards only a
    /// `Format`, forwards these settings too.
    #[doc(hidden)]
    Published(&'static Layout),
}

/// The source of a record's key. [`Format::Record`] takes the key from the payload instead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeySource {
    /// The hash of the tenant, destination, aggregate type and aggregate id.
    #[default]
    Hash,
    /// The aggregate id as UTF-8.
    AggregateId,
}

/// The wire settings of a destination.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DestinationFormat {
    /// The layout of the value and headers.
    pub format: Format,
    /// The source of the key.
    pub key: KeySource,
}

/// The wire settings of a contract version. They never change once published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContractFormat {
    /// The event type that consumers see, such as `AppointmentBooked`.
    pub event_type: Option<String>,
    /// Whether the contract's events are sent with a null value.
    pub tombstone: bool,
}

/// The wire settings that accompany a [`Publication`](crate::relay::ports::Publication). To
/// *publish* contracts and destinations is to store them in the database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Formats {
    /// By destination. A destination that is absent keeps its published settings.
    pub destinations: BTreeMap<String, DestinationFormat>,
    /// By contract id and version. A contract that is absent has the defaults.
    pub contracts: BTreeMap<(String, u32), ContractFormat>,
}

/// The wire settings of one stored event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventFormat {
    /// Its destination's settings at the time of the append.
    pub destination: DestinationFormat,
    /// Its contract's settings.
    pub contract: ContractFormat,
}

/// The settings of fetched events by position.
/// An event that is absent is a plain envelope with the hashed key.
pub type EventFormats = BTreeMap<i64, EventFormat>;

/// A record exactly as the broker receives it. `None` is a null, which differs from empty bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WireRecord {
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value.
    pub value: Option<Vec<u8>>,
    /// The headers in order. Names may repeat.
    pub headers: Vec<(String, Option<String>)>,
    /// Milliseconds since the Unix epoch; the time of the send if absent.
    pub timestamp: Option<i64>,
}

/// Why an event does not fit its wire format. It never quotes the payload.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenderError {
    /// A member of the payload breaks a rule.
    #[error("{pointer}: {rule}")]
    Member { pointer: String, rule: String },
    /// The format cannot be applied to the event as a whole.
    #[error("{0}")]
    Format(&'static str),
    /// The message of an [`Encoder`].
    #[error("{0}")]
    Encoder(String),
}

impl RenderError {
    fn at(pointer: impl Into<String>, rule: impl Into<String>) -> Self {
        let pointer = pointer.into();
        let rule = rule.into();
        Self::Member { pointer, rule }
    }
}

/// The records of a batch by position.
/// An event that is absent is sent as a plain envelope with the hashed key.
pub type WireRecords = BTreeMap<i64, WireRecord>;

impl Format {
    /// The language of a registry format's schemas.
    #[doc(hidden)]
    pub fn schema_type(self) -> Option<SchemaType> {
        match self {
            Self::Avro => Some(SchemaType::Avro),
            Self::Protobuf => Some(SchemaType::Protobuf),
            Self::JsonSchema => Some(SchemaType::Json),
            Self::Published(layout) => layout.format.schema_type(),
            _ => None,
        }
    }

    /// The id and encoder of the pinned schema: the registry schema under which this contract
    /// version is sent.
    pub(crate) fn pin(self) -> Option<&'static (u32, Box<dyn Encoder>)> {
        match self {
            Self::Published(layout) => layout.schema.as_ref(),
            _ => None,
        }
    }

    /// The name in profiles and in the database.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Envelope => "envelope",
            Self::Payload => "payload",
            Self::CloudEvents => "cloudevents",
            Self::CloudEventsStructured => "cloudevents-structured",
            Self::Record => "record",
            Self::Avro => "avro",
            Self::Protobuf => "protobuf",
            Self::JsonSchema => "json-schema",
            Self::Published(layout) => layout.format.as_str(),
        }
    }

    /// The inverse of [`Self::as_str`].
    pub fn from_name(name: &str) -> Option<Self> {
        [
            Self::Envelope,
            Self::Payload,
            Self::CloudEvents,
            Self::CloudEventsStructured,
            Self::Record,
            Self::Avro,
            Self::Protobuf,
            Self::JsonSchema,
        ]
        .into_iter()
        .find(|format| format.as_str() == name)
    }
}

impl EventFormat {
    /// Whether the event cannot be rendered until its contract's schema is pinned.
    pub(crate) fn lacks_pin(&self) -> bool {
        let format = self.destination.format;
        !self.contract.tombstone && format.schema_type().is_some() && format.pin().is_none()
    }
}

impl KeySource {
    /// The name in profiles and in the database.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::AggregateId => "aggregate-id",
        }
    }

    /// The inverse of [`Self::as_str`].
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Hash, Self::AggregateId].into_iter().find(|source| source.as_str() == name)
    }
}

impl Formats {
    /// Describes the first setting that a store limited to plain envelopes cannot honour.
    pub fn first_non_default(&self) -> Option<String> {
        let destination = self
            .destinations
            .iter()
            .find(|(_, destination)| **destination != DestinationFormat::default());
        if let Some((name, settings)) = destination {
            let format = settings.format.as_str();
            let key = settings.key.as_str();
            return Some(format!(
                "destination {name} has format = \"{format}\" and key = \"{key}\""
            ));
        }

        let ((name, version), _) =
            self.contracts.iter().find(|(_, contract)| contract.tombstone)?;
        Some(format!("contract {name} version {version} is a tombstone"))
    }
}
