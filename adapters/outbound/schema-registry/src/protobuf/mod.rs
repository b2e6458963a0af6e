//! Converts between JSON and Protobuf.
//! Confluent's *message indexes* precede each body and select its type in the file.
//!
//! Invariant: fields and map entries are sorted, so that a payload always gives the same bytes.
//! Topic verification encodes stored events again and compares them with the records.

mod built_in;
mod contract;
mod evolution;
mod json;
mod source;

pub(crate) use built_in::built_in;
pub(crate) use evolution::incompatibilities;
pub(crate) use source::imports;

use crate::avro::{read_long, write_long};
use crate::error::{BodyError, EncodeError, SchemaError};
use application_core::wire::RegistrySchema;
use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost_reflect::{DynamicMessage, FileDescriptor, Kind, MessageDescriptor};
use std::collections::{BTreeMap, BTreeSet};

const ANY: &str = "google.protobuf.Any";

#[derive(Debug)]
pub(crate) struct Schema {
    file: FileDescriptor,
    /// The entry types of `map<>` fields, which message indexes do not count.
    implied: BTreeSet<String>,
    /// The event's message and its index in the file, or why there is none.
    /// Decoding does not need it.
    event: Result<(usize, MessageDescriptor), SchemaError>,
}

impl Schema {
    pub(crate) fn compile(schema: &RegistrySchema) -> Result<Self, SchemaError> {
        let (file, implied) = source::compile(schema)?;
        let wanted = schema.message.as_str();
        let is_only = wanted.is_empty() && file.messages().len() == 1;

        let event = file.messages().enumerate().find(|(_, message)| {
            is_only || [message.name(), message.full_name()].contains(&wanted)
        });
        let event = event.ok_or_else(|| {
            let names: Vec<_> = file.messages().map(|message| message.name().to_owned()).collect();
            if names.is_empty() {
                return SchemaError::new(
                    "the file defines no message; pass the one with the event",
                );
            }
            SchemaError(format!(
                "choose one of the file's top-level messages with --message: {}",
                names.join(", ")
            ))
        });
        Ok(Self { file, implied, event })
    }

    pub(crate) fn encode(&self, payload: &str, body: &mut Vec<u8>) -> Result<(), EncodeError> {
        let (index, event) = self.event.as_ref().map_err(SchemaError::clone)?;
        // Only the place of an error is kept, because the library's message can quote a value.
        let message = DynamicMessage::deserialize(
            event.clone(),
            &mut serde_json::Deserializer::from_str(payload),
        )
        .map_err(|error| EncodeError::Protobuf {
            line: error.line(),
            column: error.column(),
            message: event.full_name().to_owned(),
        })?;

        // The message indexes are a count and then each index. The path [0] is just a count of 0.
        if *index > 0 {
            write_long(body, 1);
        }

        write_long(body, *index as i64);
        let mut bytes = message.encode_to_vec();
        sort_maps(event, &mut bytes).ok_or(EncodeError::Unreadable)?;
        body.extend(bytes);
        Ok(())
    }

    pub(crate) fn decode(&self, mut body: &[u8]) -> Result<String, BodyError> {
        let descriptor = self
            .indexed_message(&mut body)
            .ok_or(BodyError::Invalid("its message indexes name no message of the schema"))?;
        json::decode(descriptor, body)
    }

    /// Consumes the message indexes, and returns the message that they select: the first index
    /// chooses a top-level message, and each further one a message nested in it.
    pub(crate) fn indexed_message(&self, body: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut next = || usize::try_from(read_long(body).ok()?).ok();
        let length = next()?;
        let outermost = self.file.messages().nth(if length == 0 { 0 } else { next()? })?;
        (1..length).try_fold(outermost, |outer, _| {
            let nested = outer.child_messages();
            nested.filter(|message| !self.implied.contains(message.full_name())).nth(next()?)
        })
    }
}

/// A message and all that it contains, by name, unless one of them is unsupported.
fn reachable(root: &MessageDescriptor) -> Result<BTreeMap<String, MessageDescriptor>, SchemaError> {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.clone()];
    while let Some(message) = pending.pop() {
        if message.full_name() == ANY || message.fields().any(|field| field.is_group()) {
            return Err(SchemaError(format!(
                "{} uses {ANY} or a group, which are not supported in a contract; use a oneof or a message field",
                root.full_name()
            )));
        }
        if found.insert(message.full_name().to_owned(), message.clone()).is_none() {
            pending.extend(message.fields().filter_map(|field| field.kind().as_message().cloned()));
        }
    }
    Ok(found)
}

/// The encoded entries of one map field, which are contiguous from `start`.
struct EncodedMap {
    start: usize,
    entries: Vec<Vec<u8>>,
}

/// Sorts the entries of every map in an encoded message, which the library writes in hash order.
fn sort_maps(descriptor: &MessageDescriptor, bytes: &mut [u8]) -> Option<()> {
    let mut start = 0;
    let mut maps = BTreeMap::<u32, EncodedMap>::new();
    while start < bytes.len() {
        let mut rest = &bytes[start..];
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let field = descriptor.get_field(number)?;
        let mut content = rest;
        skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;

        let end = bytes.len() - rest.len();
        if let Kind::Message(inner) = field.kind() {
            let length = usize::try_from(decode_varint(&mut content).ok()?).ok()?;
            sort_maps(&inner, bytes.get_mut(end.checked_sub(length)?..end)?)?;
        }
        if field.is_map() {
            let map = maps.entry(number).or_insert(EncodedMap { start, entries: Vec::new() });
            map.entries.push(bytes[start..end].to_vec());
        }
        start = end;
    }

    for EncodedMap { start, mut entries } in maps.into_values() {
        entries.sort_unstable();
        let sorted = entries.concat();
        bytes[start..start + sorted.len()].copy_from_slice(&sorted);
    }
    Some(())
}
