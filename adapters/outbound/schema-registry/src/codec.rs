//! Compiles an Avro, Protobuf or JSON schema into a codec that converts between JSON payloads and
//! record bodies.

use crate::error::{BodyError, SchemaError};
use crate::integers::with_plain_integers;
use crate::{avro, protobuf};
use application_core::wire::InvalidPayload;
use application_core::wire::{Encoder, RecordType, RegistrySchema, SchemaType};
use serde_json::Value;

/// The limit for a schema's text together with its references.
pub(crate) const MAX_SCHEMA_BYTES: usize = 1 << 20;
pub(crate) const MAX_REFERENCES: usize = 100;

#[derive(Debug)]
pub(crate) enum Codec {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json { title: String },
}

/// Compiles the encoder of a schema.
///
/// # Errors
/// The schema is invalid, exceeds a limit or uses an unsupported feature.
pub fn encoder(schema: &RegistrySchema) -> Result<Box<dyn Encoder>, String> {
    Ok(Box::new(Codec::compile(schema)?))
}

/// Lists the reasons why the format's own libraries would fail on, or misread, the `writer`'s
/// records with the `reader`.
pub fn incompatibilities(writer: &RegistrySchema, reader: &RegistrySchema) -> Vec<String> {
    let compare = || match (Codec::compile(writer)?, Codec::compile(reader)?) {
        (Codec::Avro(writer), Codec::Avro(reader)) => avro::incompatibilities(&writer, &reader),
        (Codec::Protobuf(writer), Codec::Protobuf(reader)) => {
            protobuf::incompatibilities(&writer, &reader)
        }
        (Codec::Json { .. }, Codec::Json { .. }) => Ok(Vec::new()),
        _ => Ok(vec!["the versions are encoded in different formats".to_owned()]),
    };
    compare().unwrap_or_else(|invalid| vec![invalid.to_string()])
}

/// Whether a schema is an Avro union, which lets several record types share a subject.
pub fn is_union(schema: &RegistrySchema) -> bool {
    schema.schema_type == SchemaType::Avro
        && avro::read(&schema.schema).is_ok_and(|root| root.is_array())
}

/// Checks the limits on a schema's size.
pub(crate) fn admit(schema: &RegistrySchema) -> Result<(), SchemaError> {
    let bytes: usize = schema.references.iter().map(|reference| reference.schema.len()).sum();
    if schema.schema.len() + bytes > MAX_SCHEMA_BYTES || schema.references.len() > MAX_REFERENCES {
        Err(SchemaError(format!(
            "the schema exceeds the limit of {MAX_SCHEMA_BYTES} bytes and {MAX_REFERENCES} references; remove unused types"
        )))
    } else {
        Ok(())
    }
}

impl Codec {
    pub(crate) fn compile(schema: &RegistrySchema) -> Result<Self, SchemaError> {
        admit(schema)?;
        match schema.schema_type {
            SchemaType::Avro => {
                let texts = std::iter::once(&schema.schema)
                    .chain(schema.references.iter().map(|reference| &reference.schema));
                let documents =
                    texts.map(|text| avro::read(text)).collect::<Result<Vec<_>, _>>()?;
                avro::Schema::parse(&avro::inline(&documents[0], &documents)?, &schema.message)
                    .map(Self::Avro)
            }
            SchemaType::Protobuf => protobuf::Schema::compile(schema).map(Self::Protobuf),
            SchemaType::Json => {
                let document: Value = serde_json::from_str(&schema.schema).unwrap_or_default();
                Ok(Self::Json { title: document["title"].as_str().unwrap_or_default().to_owned() })
            }
        }
    }

    /// The type that the start of a body selects. It has no name if those bytes are invalid.
    pub(crate) fn record_type(&self, mut body: &[u8]) -> RecordType {
        let mut found = RecordType::default();
        (found.name, found.is_wrapped) = match self {
            Self::Avro(schema) => schema.record_type(body),
            Self::Protobuf(schema) => schema
                .indexed_message(&mut body)
                .map(|message| (message.full_name().to_owned(), false)),
            Self::Json { title } => Some((title.clone(), false)),
        }
        .unwrap_or_default();
        found
    }

    /// The JSON of the bytes after a record's schema id.
    pub(crate) fn decode(&self, body: &[u8]) -> Result<String, BodyError> {
        match self {
            Self::Avro(schema) => schema.decode(body),
            Self::Protobuf(schema) => schema.decode(body),
            Self::Json { .. } => {
                String::from_utf8(body.to_vec()).map_err(|_| BodyError::Invalid("it is not UTF-8"))
            }
        }
    }
}

impl Encoder for Codec {
    fn encode(&self, payload: &str, body: &mut Vec<u8>) -> Result<(), InvalidPayload> {
        Ok(match self {
            Self::Avro(schema) => schema.encode(&with_plain_integers(payload), body),
            Self::Protobuf(schema) => schema.encode(&with_plain_integers(payload), body),
            Self::Json { .. } => {
                body.extend_from_slice(payload.as_bytes());
                Ok(())
            }
        }
        .map_err(|error| error.to_string())?)
    }
}
