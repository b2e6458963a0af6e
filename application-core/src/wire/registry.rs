//! The schemas, framing and ports of the schema registry formats.
//!
//! Invariant: the JSON form of a [`RegistrySchema`] is stored in contract folders and in the
//! database, and stays readable.

use super::Captured;
use crate::wire::InvalidPayload;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::RefUnwindSafe;

/// The header that can carry a record's schema id in place of the value's first bytes.
pub(super) const SCHEMA_ID_HEADER: &str = "__value_schema_id";
const KEY_SCHEMA_ID_HEADER: &str = "__key_schema_id";

/// A schema language, under its name in the registry's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    /// Avro.
    Avro,
    /// Protobuf.
    Protobuf,
    /// JSON Schema.
    Json,
}

/// A schema with everything that it refers to: the content of `NAME.vN.registry.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RegistrySchema {
    /// The language.
    pub schema_type: SchemaType,
    /// The full name of the event's record or message.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The schema's subject in the registry, if it differs from the default for its topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The exact text.
    pub schema: String,
    /// The names of its direct references.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub imports: Vec<String>,
    /// Its direct and indirect references. One that is not registered yet is listed after those
    /// that it imports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
}

/// A schema that another one imports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    /// The import path or type name.
    pub name: String,
    /// The exact text.
    pub schema: String,
    /// The names of its direct references.
    pub imports: Vec<String>,
    /// Its subject and version, if it was read from a registry. Otherwise its name is its subject.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registered: Option<(String, u32)>,
}

/// The registry schema that is fixed (pinned) for sending one version of a contract, which is an
/// event type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaPin {
    /// The contract's id and version.
    pub contract: (String, u32),
    /// The schema id.
    pub id: u32,
    /// The schema.
    pub schema: RegistrySchema,
}

/// How a record names its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    /// After the magic byte 0.
    Number(u32),
    /// After the magic byte 1.
    Guid([u8; 16]),
}

/// Converts JSON payloads for one schema.
pub trait Encoder: fmt::Debug + Send + Sync + RefUnwindSafe {
    /// Appends the bytes that follow the schema id.
    /// They MUST depend only on the payload and the schema.
    ///
    /// # Errors
    /// Where the payload does not fit. The message MUST NOT quote a value.
    fn encode(&self, payload: &str, body: &mut Vec<u8>) -> Result<(), InvalidPayload>;
}

/// Compiles a schema's encoder.
pub type Encoders = fn(&RegistrySchema) -> Result<Box<dyn Encoder>, String>;

/// Converts records of any registered schema to JSON.
pub trait Decoder: Send + Sync {
    /// Decodes the bytes that follow the schema id in a record of `topic`. It MUST NOT block. A
    /// registry with several contexts needs the topic, because each context has its own ids.
    fn decode(&self, topic: &str, id: SchemaId, body: &[u8]) -> Result<String, DecodeError>;

    /// Like [`Self::decode`], for a record's key.
    fn decode_key(&self, topic: &str, id: SchemaId, body: &[u8]) -> Result<String, DecodeError>;

    /// The type of the value that [`Self::decode`] would return. It MUST NOT block.
    fn record_type(
        &self,
        topic: &str,
        id: SchemaId,
        body: &[u8],
    ) -> Result<RecordType, DecodeError>;
}

/// The type that a registry schema gives one record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordType {
    /// The full name of the Avro record or Protobuf message, or the JSON Schema's title.
    /// It is empty if there is none.
    pub name: String,
    /// Whether the record is a union's branch, and is decoded as `{"NAME": record}`.
    pub is_wrapped: bool,
}

/// Why a record was not decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The schema is being fetched. Call again soon.
    #[error("the record's schema was not loaded; retry the record")]
    Loading,
    /// The registry does not answer, or refuses the login. Call again later.
    #[error("{0}")]
    Unavailable(String),
    /// The id is unknown, or the body is invalid.
    #[error("{0}")]
    Unreadable(String),
}

impl RegistrySchema {
    /// Compares the texts of two schemas and of their references, regardless of JSON formatting and
    /// of the references' versions.
    pub(crate) fn has_same_text(&self, other: &Self) -> bool {
        let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text));
        let texts = |schema: &Self| {
            let references = schema
                .references
                .iter()
                .map(|reference| (reference.name.clone(), parse(&reference.schema)));
            (parse(&schema.schema), BTreeMap::from_iter(references))
        };
        texts(self) == texts(other)
    }

    /// A schema without references.
    pub fn new(schema_type: SchemaType, schema: String) -> Self {
        Self {
            schema_type,
            message: String::new(),
            subject: None,
            schema,
            imports: Vec::new(),
            references: Vec::new(),
        }
    }
}

impl Reference {
    /// A reference that is registered under its name.
    pub fn new(name: String, schema: String, imports: Vec<String>) -> Self {
        Self { name, schema, imports, registered: None }
    }
}

impl SchemaPin {
    /// Pins a contract version.
    pub fn new(contract: (String, u32), id: u32, schema: RegistrySchema) -> Self {
        Self { contract, id, schema }
    }
}

impl SchemaId {
    /// The schema id of a record in a registry's framing, and its body in two parts, to be joined.
    /// The first is whatever follows the id. If the id is in a header, that is only Protobuf's
    /// message indexes, and the second part is the value. Otherwise the second part is empty.
    pub fn split<'a>(record: &Captured<'a>) -> Option<(Self, [&'a [u8]; 2])> {
        let value = record.value.filter(|value| !Captured::is_packed(value))?;
        Self::unframe(value, record.header(SCHEMA_ID_HEADER))
    }

    /// Like [`Self::split`], for the record's key.
    pub fn split_key<'a>(record: &Captured<'a>, key: &'a [u8]) -> Option<(Self, [&'a [u8]; 2])> {
        Self::unframe(key, record.header(KEY_SCHEMA_ID_HEADER))
    }

    /// Reads the magic byte and the id from `header` if there is one, and otherwise from `bytes`.
    fn unframe<'a>(bytes: &'a [u8], header: Option<&'a [u8]>) -> Option<(Self, [&'a [u8]; 2])> {
        let (framed, second_part): (&[u8], &[u8]) = match header {
            Some(header) => (header, bytes),
            None => (bytes, &[]),
        };
        let (id, first_part) = match framed.split_first()? {
            (0, after_magic) => {
                let (number, after_id) = after_magic.split_first_chunk()?;
                (Self::Number(u32::from_be_bytes(*number)), after_id)
            }
            (1, after_magic) => {
                let (guid, after_id) = after_magic.split_first_chunk()?;
                (Self::Guid(*guid), after_id)
            }
            _ => return None,
        };
        Some((id, [first_part, second_part]))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Guid(guid) => write!(f, "{:032x}", u128::from_be_bytes(*guid)),
        }
    }
}
