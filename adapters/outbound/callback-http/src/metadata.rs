//! The request headers that carry a record's metadata.
//!
//! Invariant: metadata never fails a delivery. A header that does not fit is omitted and counted.

use application_core::inbox::ports::Received;
use application_core::wire::metadata::ATTRIBUTE_PREFIX;
use library_http::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// The limit for the names and encoded values together. Many servers accept only 8 KiB of headers.
const MAX_BYTES: usize = 4_096;
/// As in the HTTP binding of `CloudEvents`. Bytes outside ASCII are always encoded.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
const STANDARD_ATTRIBUTES: [&str; 8] = [
    "id",
    "source",
    "specversion",
    "type",
    "datacontenttype",
    "dataschema",
    "subject",
    "time",
];

/// Adds the event's schema type, its standard attributes, and the `forwarded` headers and extensions.
pub(crate) fn add(headers: &mut HeaderMap, event: &Received, forwarded: &[String]) {
    let (mut room, mut omitted) = (MAX_BYTES, 0_usize);
    let mut add = |kind: &str, name: &str, value: &[u8]| {
        let name = format!("countersign-{kind}-{name}");
        let value = percent_encode(value, ENCODED).to_string();
        let left = room.checked_sub(name.len() + value.len());
        match (
            left,
            name.parse::<HeaderName>(),
            value.parse::<HeaderValue>(),
        ) {
            (Some(left), Ok(name), Ok(value)) => {
                room = left;
                headers.insert(name, value);
            }
            _ => omitted += 1,
        }
    };
    if let Some(name) = event.schema_type() {
        add("schema", "type", name.as_bytes());
    }
    let mut attributes = event.cloud_event_attributes();
    let is_cloud_event = !attributes.is_empty();
    for name in STANDARD_ATTRIBUTES {
        if let Some(value) = attributes.remove(name) {
            add("ce", name, value.as_bytes());
        }
    }
    for name in forwarded {
        let prefixed = name
            .strip_prefix(ATTRIBUTE_PREFIX)
            .filter(|_| is_cloud_event);
        let extension = prefixed.unwrap_or(name);
        if let Some(value) = attributes.remove(extension) {
            add("ce", extension, value.as_bytes());
        }
        if let (None, Some(value)) = (prefixed, event.header(name)) {
            add("header", name, value);
        }
    }
    if omitted > 0 {
        headers.insert("countersign-omitted-headers", omitted.into());
    }
}
