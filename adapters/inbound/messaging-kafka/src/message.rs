//! Copies a Kafka message into the inbox's record.
//!
//! A message that is not an envelope is copied with all of its headers, and is decoded later.

use application_core::inbox::ports::{Headers, Record};
use application_core::wire::{Captured, ORIGIN_HEADER, metadata};
use contracts::names_contract;
use domain_core::identity::ConsumerId;
use library_consumer::record::Copied;
use library_kafka::MessageRef;
use shared_contract::header;
use std::sync::Arc;

/// Longer header values are truncated. A valid event's headers have at most 512 bytes.
const HEADER_BYTES: usize = 1_000;

/// The topic that a consumer reads.
pub(crate) struct Origin {
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: Option<String>,
    pub(crate) consumer: ConsumerId,
    /// Whether the headers of envelopes are needed too.
    pub(crate) forwards_headers: bool,
}

/// Copies a message. An envelope is ready to use, and any other format is left undecoded.
pub(crate) fn copy(message: MessageRef<'_>, origin: &Origin) -> Copied {
    // Invalid UTF-8 and NUL become U+FFFD, so a malformed header can be stored and matches no
    // event.
    let text = |name| {
        let value = message.last_header(name)?;
        let value = value.get(..HEADER_BYTES).unwrap_or(value);
        Some(String::from_utf8_lossy(value).replace('\0', "\u{fffd}"))
    };

    let record = Record {
        topic: Arc::clone(&origin.topic),
        partition: message.partition(),
        offset: message.offset(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().unwrap_or_default().to_vec(),
        headers: Headers {
            id: text(header::ID),
            contract_id: text(header::CONTRACT_ID),
            payload_version: text(header::PAYLOAD_VERSION),
            traceparent: text(header::TRACEPARENT),
            tracestate: text(header::TRACESTATE),
        },
        timestamp: message.timestamp(),
    };

    // The relay's envelopes need no further inspection. Their headers name a contract, and have
    // no sequence.
    let is_envelope =
        names_contract(&record.headers) && message.last_header(metadata::SEQUENCE.header).is_none();
    // *Packed* is the inbox's own format, which stores a record's headers together with its value.
    // A value that merely looks like it must be packed too, or it would be misread later.
    if is_envelope && !origin.forwards_headers && !Captured::is_packed(&record.value) {
        return Copied::envelope(record);
    }

    let mut headers = message.all_headers();
    // Record where the message was read.
    // The consumer's own dead letter keeps the position of its first read instead.
    if message.last_header(header::DEAD_LETTER_CONSUMER)
        != Some(origin.consumer.as_str().as_bytes())
    {
        let topic = origin.topic_id.as_deref().unwrap_or(&origin.topic);
        let position = format!("{topic}/{}/{}", record.partition, record.offset);
        headers.push((ORIGIN_HEADER.to_owned(), Some(position.into_bytes())));
    }

    let is_null = message.payload().is_none();
    Copied::undecoded(record, headers, is_null)
}
