//! The request headers that carry a record's metadata.
//!
//! Invariant: metadata never fails a delivery. A header that does not fit is omitted and counted.

use application_core::inbox::ports::{AttemptInfo, Received};
use application_core::wire::metadata::ATTRIBUTE_PREFIX;
use library_http::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};

/// The limit for the names and encoded values together. Many servers accept only 8 KiB of headers.
const MAX_BYTES: usize = 4_096;
/// As in the HTTP binding of `CloudEvents`. Bytes outside ASCII are always encoded.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
/// The characters of a header's name that some servers drop or rewrite.
const FRAGILE: [char; 2] = ['.', '_'];
const STANDARD_ATTRIBUTES: [&str; 8] =
    ["id", "source", "specversion", "type", "datacontenttype", "dataschema", "subject", "time"];

/// Adds the event's schema type, its standard `CloudEvents` attributes, and the record headers and
/// extension attributes that the subscription lists in `forwarded`.
///
/// Each is named `countersign-KIND-NAME`, where the kind is `schema`, `ce` (`CloudEvents`) or
/// `header`.
///
/// nginx and gunicorn drop names with dots or underscores, so such a header is repeated under an
/// escaped name.
pub(crate) fn add(headers: &mut HeaderMap, event: &Received, forwarded: &[String]) {
    let mut room = MAX_BYTES;
    // Returns `None` if the header is invalid or does not fit.
    let mut insert = |name: String, value: &str| {
        let left = room.checked_sub(name.len() + value.len())?;
        headers.insert(name.parse::<HeaderName>().ok()?, value.parse::<HeaderValue>().ok()?);
        room = left;
        Some(())
    };

    let (mut sent, mut omitted) = (Vec::new(), 0_usize);
    for (kind, name, value) in fields(event, forwarded) {
        match insert(format!("countersign-{kind}-{name}"), &value) {
            Some(()) => sent.push((kind, name, value)),
            None => omitted += 1,
        }
    }

    // The escaped copies get only the room that is left.
    let mut not_repeated = 0_usize;
    for (kind, name, value) in sent {
        if needs_escaping(name, forwarded)
            && insert(format!("countersign-escaped-{kind}-{}", escape(name)), &value).is_none()
        {
            not_repeated += 1;
        }
    }

    for (name, count) in [
        ("countersign-omitted-headers", omitted),
        ("countersign-omitted-escaped-headers", not_repeated),
    ] {
        if count > 0 {
            headers.insert(name, count.into());
        }
    }
}

/// Adds the attempt's number, and the record's time in Unix milliseconds.
pub(crate) fn add_attempt(headers: &mut HeaderMap, info: AttemptInfo) {
    headers.insert("countersign-attempt", info.number.into());
    if let Some(time) = info.record_time {
        headers.insert("countersign-record-time", time.into());
    }
}

/// Some servers turn dots and underscores into hyphens instead, which would merge the values of two
/// listed names.
fn needs_escaping(name: &str, forwarded: &[String]) -> bool {
    let collides = |other: &String| {
        other.contains(FRAGILE) && other.replace(FRAGILE, "-").eq_ignore_ascii_case(name)
    };
    name.contains(FRAGILE) || forwarded.iter().any(collides)
}

/// Percent-encodes all but letters and digits, with a hyphen in place of the percent sign.
fn escape(name: &str) -> String {
    percent_encode(name.as_bytes(), NON_ALPHANUMERIC).to_string().replace('%', "-")
}

/// The kind, name and encoded value of each header, in the order of their priority.
fn fields<'a>(event: &Received, forwarded: &'a [String]) -> Vec<(&'static str, &'a str, String)> {
    let mut fields = Vec::new();
    let mut add = |kind, name: &'a str, value: &[u8]| {
        fields.push((kind, name, percent_encode(value, ENCODED).to_string()))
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

    // A forwarded name can match an extension, a record header, or both. In a CloudEvent, a name
    // with the attribute prefix means only the extension.
    for name in forwarded {
        let prefixed = name.strip_prefix(ATTRIBUTE_PREFIX).filter(|_| is_cloud_event);
        let extension = prefixed.unwrap_or(name);
        if let Some(value) = attributes.remove(extension) {
            add("ce", extension, value.as_bytes());
        }
        if let (None, Some(value)) = (prefixed, event.header(name)) {
            add("header", name, value);
        }
    }
    fields
}
