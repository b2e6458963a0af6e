//! The context attributes of a `CloudEvent`, in either content mode of the Kafka protocol binding.
//!
//! This reader only forwards metadata, so it accepts quoted headers and numeric attributes. The
//! reader that derives a record's id and payload must not, or such records would get other ids than
//! those that inboxes have stored.

use super::metadata::{ATTRIBUTE_PREFIX, CONTENT_TYPE};
use super::{Captured, key_text};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

const REQUIRED: [&str; 4] = ["specversion", "id", "source", "type"];

type Attributes = BTreeMap<String, String>;

impl Captured<'_> {
    /// The attributes by name, including extensions.
    /// The map is empty unless the record is a `CloudEvent`.
    #[doc(hidden)]
    pub fn cloud_event_attributes(&self) -> Attributes {
        let is_complete =
            |found: &Attributes| REQUIRED.iter().all(|name| found.contains_key(*name));
        Some(binary(self))
            .filter(is_complete)
            .or_else(|| structured(self.unframed_value()?).filter(is_complete))
            .unwrap_or_default()
    }

    /// The value without a leading schema id.
    /// A JSON Schema serializer writes plain JSON after the id.
    #[doc(hidden)]
    pub fn unframed_value(&self) -> Option<&[u8]> {
        match super::SchemaId::split(self) {
            // The second part is empty if the id was at the start of the value, not in a header.
            Some((_, [body, []])) => Some(body),
            _ => self.value,
        }
    }
}

/// The attributes in the record's headers (the binary content mode).
fn binary(record: &Captured<'_>) -> Attributes {
    let attributes = record.headers.iter().filter_map(|(name, value)| {
        let name = match std::str::from_utf8(name).ok()? {
            CONTENT_TYPE => "datacontenttype",
            other => other.strip_prefix(ATTRIBUTE_PREFIX)?,
        };
        Some((name.to_owned(), text((*value)?)?))
    });
    attributes.collect()
}

/// The attributes in a JSON value (the structured content mode).
fn structured(value: &[u8]) -> Option<Attributes> {
    // A substring search avoids parsing records that cannot be CloudEvents.
    let json = std::str::from_utf8(value).ok().filter(|json| json.contains("specversion"))?;
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    // Leave out the payload, and members that are objects, arrays or `null`.
    let scalars = members.into_iter().filter(|(name, value)| {
        !matches!(name.as_str(), "data" | "data_base64")
            && !value.get().starts_with(['{', '[', 'n'])
    });
    Some(scalars.filter_map(|(name, value)| Some((name, text(value.get().as_bytes())?))).collect())
}

/// A value as text, without any JSON quotes.
fn text(value: &[u8]) -> Option<String> {
    String::from_utf8(key_text(value).into_owned()).ok()
}
