//! Replaces the content of a record in a schema registry's framing with its JSON.
//!
//! Invariant: the original bytes and their hash stay, and a decoded record needs no registry when it is retried.

use crate::capture::{ENCODED_PAYLOAD, rebuild};
use application_core::inbox::ports::Record;
use application_core::wire::{Captured, Content, DecodeError, Decoder, SchemaId};

/// Decodes a record if it needs that. `accepts` says whether the subscription wants a contract.
pub(crate) fn decode(
    record: &mut Record,
    decoder: Option<&dyn Decoder>,
    accepts: impl Fn(&str) -> bool,
) -> Result<(), DecodeError> {
    let Some(mut captured) = Captured::unpack(&record.value).filter(is_encoded) else {
        return Ok(());
    };
    let Some((id, body)) = SchemaId::split(&captured) else {
        return Ok(());
    };
    let unreadable = |reason: &str| DecodeError::Unreadable(reason.to_owned());
    let is_unwanted = matches!(captured.content, Content::Envelope(_))
        && record
            .headers
            .contract_id
            .as_deref()
            .is_some_and(|contract| !accepts(contract));
    let json = match decoder {
        _ if is_unwanted => return Ok(()),
        Some(decoder) => decoder.decode(id, &body.concat())?,
        None => {
            return Err(unreadable(
                "the record has a schema id; set registry.url, and retry it",
            ));
        }
    };
    if !json.trim_start().starts_with('{') {
        return Err(unreadable("the record's decoded value is not an object"));
    }
    let envelope = rebuild(&captured, Some(json.as_bytes()))
        .transpose()
        .map_err(DecodeError::Unreadable)?;
    captured.content = match &envelope {
        Some(envelope) => Content::Envelope(envelope.as_bytes()),
        None => {
            record.headers.id = None;
            Content::Foreign(json.as_bytes())
        }
    };
    record.value = captured.pack();
    Ok(())
}

/// Whether the record's content still lacks its payload.
pub(crate) fn is_encoded(captured: &Captured<'_>) -> bool {
    match captured.content {
        Content::Envelope(envelope) => envelope
            .strip_suffix(b"}")
            .is_some_and(|rest| rest.ends_with(ENCODED_PAYLOAD)),
        Content::Malformed(_) => true,
        Content::Foreign(_) => false,
    }
}
