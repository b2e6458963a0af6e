//! Writes a message in Protobuf's JSON mapping.
//!
//! `prost_reflect`, "the library", serializes every message that contains no `google.protobuf.Any`.
//! This module writes the others itself, because the library would fail on an unknown packed type,
//! and would restart its depth limit inside each `Any`.

use super::ANY;
use super::contract::well_known;
use crate::error::BodyError;
use crate::output::Output;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{
    DynamicMessage, MapKey, MessageDescriptor, ReflectMessage as _, SerializeOptions, Value,
};
use serde_json::value::{RawValue, to_raw_value};
use shared_contract::json::MAXIMUM_DEPTH;
use std::collections::BTreeMap;

/// Whether the JSON has the fields whose value is their default.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Defaults {
    Fill,
    Omit,
}

/// The field numbers of `google.protobuf.Any`.
const ANY_TYPE_URL: u32 = 1;
const ANY_VALUE: u32 = 2;

struct Writer<'a> {
    /// The encoded record, whose size determines the limit of the output.
    body: &'a [u8],
    options: SerializeOptions,
    output: Output,
}

type Written = Result<(), BodyError>;

pub(super) fn decode(descriptor: MessageDescriptor, body: &[u8]) -> Result<String, BodyError> {
    let may_have_any = descriptor.parent_pool().get_message_by_name(ANY).is_some();
    let write = |defaults: Defaults| {
        let message = DynamicMessage::decode(descriptor.clone(), body)?;
        let mut writer = Writer {
            body,
            options: SerializeOptions::new().skip_default_fields(defaults == Defaults::Omit),
            output: Output::for_body(body),
        };
        if !may_have_any || !contains_any(&message) {
            return writer.serialize(&message);
        }

        check_depth(&message, 0)?;
        writer.message(message, 0)?;
        Ok(writer.output.finish())
    };

    // Filled-in defaults can be many times larger than the record, and the standard mapping lets us
    // omit them.
    write(Defaults::Fill).or_else(|_| write(Defaults::Omit))
}

impl Writer<'_> {
    /// The JSON of a message that has no `Any`.
    fn serialize(&self, message: &DynamicMessage) -> Result<String, BodyError> {
        let mut output = Output::for_body(self.body);
        match message
            .serialize_with_options(&mut serde_json::Serializer::new(&mut output), &self.options)
        {
            // The library writes maps in a random order, and a receiver's inbox compares the bytes
            // of a redelivered body.
            Ok(()) if has_unordered_map(message) => sorted(&output.finish())
                .map(|json| json.get().to_owned())
                .map_err(|_| BodyError::Invalid("its JSON form cannot be sorted")),
            Ok(()) => Ok(output.finish()),
            Err(error) if error.is_io() => Err(BodyError::Output(error.into())),
            Err(_) => Err(BodyError::Invalid(
                "it has a value without a JSON form, such as a timestamp that is out of range",
            )),
        }
    }

    /// `depth` is the number of messages around this one.
    fn message(&mut self, message: DynamicMessage, depth: usize) -> Written {
        if !contains_any(&message) {
            let json = self.serialize(&message)?;
            return self.output.raw(&json);
        }
        self.output.raw("{")?;
        match message.descriptor().full_name() {
            ANY => self.unpack(&message, depth + 1)?,
            _ => self.fields(message, depth + 1)?,
        }
        self.output.raw("}")
    }

    /// Writes the members of an `Any`. The bytes of an unknown type become a Base64 `value`.
    fn unpack(&mut self, any: &DynamicMessage, depth: usize) -> Written {
        let url = any.get_field_by_number(ANY_TYPE_URL);
        let bytes = any.get_field_by_number(ANY_VALUE);
        let url = url.as_deref().and_then(Value::as_str).unwrap_or_default();
        let bytes = bytes.as_deref().and_then(Value::as_bytes).cloned().unwrap_or_default();
        if url.is_empty() && bytes.is_empty() {
            return Ok(());
        }

        self.output.member("@type")?;
        self.output.value(url)?;
        let name = url.rsplit('/').next().unwrap_or_default();
        let Some(descriptor) = any.descriptor().parent_pool().get_message_by_name(name) else {
            self.output.member("value")?;
            return self.output.value(STANDARD.encode(bytes));
        };

        let has_own_form = descriptor.full_name() == ANY || well_known(&descriptor).is_some();
        let packed = DynamicMessage::decode(descriptor, bytes)?;
        check_depth(&packed, depth)?;
        if has_own_form {
            self.output.member("value")?;
            return self.message(packed, depth);
        }
        self.fields(packed, depth + 1)
    }

    /// The library writes the fields that have no `Any`, and the others follow.
    fn fields(&mut self, mut message: DynamicMessage, depth: usize) -> Written {
        let holds_any = |value: &Value| messages_in(value).any(contains_any);
        let fields = Vec::from_iter(
            message.fields().filter_map(|(field, value)| holds_any(value).then_some(field)),
        );
        let extensions = Vec::from_iter(
            message.extensions().filter_map(|(field, value)| holds_any(value).then_some(field)),
        );

        let mut fields_with_any = BTreeMap::new();
        for field in &fields {
            fields_with_any
                .extend(message.take_field(field).map(|value| (field.json_name(), value)));
        }

        for field in &extensions {
            fields_with_any
                .extend(message.take_extension(field).map(|value| (field.json_name(), value)));
        }

        let other_fields: BTreeMap<String, Box<RawValue>> =
            serde_json::from_str(&self.serialize(&message)?)
                .map_err(|_| BodyError::Invalid("it has a message that is not a JSON object"))?;
        for (name, json) in other_fields {
            // The library may have filled in a default for a field that was taken out.
            if !fields_with_any.contains_key(name.as_str()) {
                self.output.member(&name)?;
                self.output.raw(json.get())?;
            }
        }

        for (name, value) in fields_with_any {
            self.output.member(name)?;
            self.value(value, depth)?;
        }
        Ok(())
    }

    fn value(&mut self, value: Value, depth: usize) -> Written {
        match value {
            Value::Message(message) => self.message(message, depth),
            Value::List(items) => {
                self.output.raw("[")?;
                for (place, item) in items.into_iter().enumerate() {
                    self.output.raw(if place == 0 { "" } else { "," })?;
                    self.value(item, depth)?;
                }
                self.output.raw("]")
            }
            Value::Map(entries) => {
                self.output.raw("{")?;
                for (key, item) in BTreeMap::from_iter(entries) {
                    self.output.member(&key_text(key))?;
                    self.value(item, depth)?;
                }
                self.output.raw("}")
            }
            _ => unreachable!("only a field of a message type can hold an `Any`"),
        }
    }
}

fn key_text(key: MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key,
    }
}

fn messages_in(value: &Value) -> impl Iterator<Item = &DynamicMessage> {
    let items = value.as_list().into_iter().flatten();
    let entries = value.as_map().into_iter().flat_map(|map| map.values());
    items.chain(entries).chain([value]).filter_map(Value::as_message)
}

fn children(message: &DynamicMessage) -> Vec<&DynamicMessage> {
    let fields = message.fields().map(|(_, value)| value);
    fields.chain(message.extensions().map(|(_, value)| value)).flat_map(messages_in).collect()
}

fn contains_any(message: &DynamicMessage) -> bool {
    message.descriptor().full_name() == ANY || children(message).into_iter().any(contains_any)
}

fn has_unordered_map(message: &DynamicMessage) -> bool {
    message.fields().any(|(_, value)| value.as_map().is_some_and(|map| map.len() > 1))
        || children(message).into_iter().any(has_unordered_map)
}

/// Sorts the members of every object, and keeps the text of each number.
fn sorted(json: &str) -> serde_json::Result<Box<RawValue>> {
    match json.as_bytes().first() {
        Some(b'{') => {
            let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(json)?
                .into_iter()
                .map(|(name, value)| Ok((name, sorted(value.get())?)));
            to_raw_value(&members.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
        }
        Some(b'[') => {
            let items = serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter();
            to_raw_value(
                &items.map(|item| sorted(item.get())).collect::<serde_json::Result<Vec<_>>>()?,
            )
        }
        _ => RawValue::from_string(json.to_owned()),
    }
}

fn check_depth(message: &DynamicMessage, depth: usize) -> Written {
    if depth >= MAXIMUM_DEPTH {
        return Err(BodyError::TooDeep);
    }
    children(message).into_iter().try_for_each(|child| check_depth(child, depth + 1))
}
