//! A compiled schema of any of the three formats.

use crate::integers::with_plain_integers;
use crate::{avro, protobuf};
use application_core::wire::{Encoder, RegistrySchema, SchemaType};

/// The limit for a schema's text together with its references.
pub(crate) const MAX_SCHEMA_BYTES: usize = 1 << 20;
pub(crate) const MAX_REFERENCES: usize = 100;

#[derive(Debug)]
pub(crate) enum Codec {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json,
}

/// Compiles the encoder of a schema.
///
/// # Errors
/// The schema is invalid, exceeds a limit or uses an unsupported feature.
pub fn encoder(schema: &RegistrySchema) -> Result<Box<dyn Encoder>, String> {
    Ok(Box::new(Codec::compile(schema)?))
}

/// Checks the limits on a schema's size.
pub(crate) fn admit(schema: &RegistrySchema) -> Result<(), String> {
    let bytes: usize = schema.references.iter().map(|one| one.schema.len()).sum();
    match schema.schema.len() + bytes > MAX_SCHEMA_BYTES || schema.references.len() > MAX_REFERENCES
    {
        true => Err(format!(
            "the schema exceeds the limit of {MAX_SCHEMA_BYTES} bytes and {MAX_REFERENCES} references; remove unused types"
        )),
        false => Ok(()),
    }
}

impl Codec {
    pub(crate) fn compile(schema: &RegistrySchema) -> Result<Self, String> {
        admit(schema)?;
        match schema.schema_type {
            SchemaType::Avro => {
                let texts = std::iter::once(&schema.schema)
                    .chain(schema.references.iter().map(|one| &one.schema));
                let documents = texts
                    .map(|text| avro::read(text))
                    .collect::<Result<Vec<_>, _>>()?;
                avro::Schema::parse(&avro::inline(&documents[0], &documents)?).map(Self::Avro)
            }
            SchemaType::Protobuf => protobuf::Schema::compile(schema).map(Self::Protobuf),
            SchemaType::Json => Ok(Self::Json),
            _ => Err("the schema's type is not supported".to_owned()),
        }
    }

    /// The JSON of the bytes after a record's schema id.
    pub(crate) fn decode(&self, body: &[u8]) -> Result<String, String> {
        match self {
            Self::Avro(schema) => schema.decode(body),
            Self::Protobuf(schema) => schema.decode(body),
            Self::Json => {
                String::from_utf8(body.to_vec()).map_err(|_| "it is not UTF-8".to_owned())
            }
        }
    }
}

impl Encoder for Codec {
    fn encode(&self, payload: &str, body: &mut Vec<u8>) -> Result<(), String> {
        match self {
            Self::Avro(schema) => schema.encode(&with_plain_integers(payload), body),
            Self::Protobuf(schema) => schema.encode(&with_plain_integers(payload), body),
            Self::Json => {
                body.extend_from_slice(payload.as_bytes());
                Ok(())
            }
        }
    }
}
