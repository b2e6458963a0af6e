//! Recognizes the default framings of Apicurio Registry's serializers, which differ from
//! Confluent's.

use application_core::wire::{Captured, DecodeError};

/// The magic byte 0 and the upper half of an eight-byte schema id, which Confluent's framing would
/// read as the schema id 0.
const LONG_ID_PREFIX: [u8; 5] = [0; 5];
/// The length of the magic byte and an eight-byte schema id.
const LONG_ID_FRAME_BYTES: usize = 9;

/// Explains why `bytes` are unreadable, if Apicurio's framing is the cause.
/// `part` is `key` or `value`.
pub(crate) fn explain(
    error: DecodeError,
    record: &Captured<'_>,
    part: &str,
    bytes: &[u8],
) -> DecodeError {
    let mut headers =
        ["globalId", "contentId"].into_iter().map(|id| format!("apicurio.{part}.{id}"));
    let place = match (&error, headers.find(|name| record.header(name).is_some())) {
        (DecodeError::Unreadable(_), Some(name)) => format!("in the header {name}"),
        (DecodeError::Unreadable(_), None)
            if bytes.len() >= LONG_ID_FRAME_BYTES && bytes.starts_with(&LONG_ID_PREFIX) =>
        {
            "in eight bytes".to_owned()
        }
        _ => return error,
    };

    DecodeError::Unreadable(format!(
        "the record's {part} has Apicurio's framing, with its schema id {place}; set \
         apicurio.registry.headers.enabled=false, apicurio.registry.as-confluent=true and \
         apicurio.registry.use-id=contentId on the producer, have it resend the record, and skip this one"
    ))
}
