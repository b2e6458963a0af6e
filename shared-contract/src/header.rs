//! Names of the record headers that a transport may carry.
//!
//! Invariant: [`ALL`] is the complete allow-list for events. The envelope is authoritative, and a
//! header that repeats one of its fields has the same value.

/// The event id.
pub const ID: &str = "id";
/// The contract id.
pub const CONTRACT_ID: &str = "contract-id";
/// The payload version, in decimal.
pub const PAYLOAD_VERSION: &str = "payload-version";
/// The W3C trace parent, where one was stored.
pub const TRACEPARENT: &str = "traceparent";
/// The W3C trace state, where one was stored.
pub const TRACESTATE: &str = "tracestate";

/// Every header name, in the order they are written.
pub const ALL: [&str; 5] = [ID, CONTRACT_ID, PAYLOAD_VERSION, TRACEPARENT, TRACESTATE];

/// Added to a dead letter: an id that stays the same when the dead letter is sent again.
pub const DEAD_LETTER_ID: &str = "dead-letter-id";
/// The original record's location: `TOPIC/PARTITION/OFFSET`.
pub const DEAD_LETTER_SOURCE: &str = "dead-letter-source";
/// The consumer that could not apply it.
pub const DEAD_LETTER_CONSUMER: &str = "dead-letter-consumer";
/// The failure's stable class and its message.
pub const DEAD_LETTER_TROUBLE: &str = "dead-letter-trouble";
/// When the record first failed, in milliseconds since the Unix epoch.
pub const DEAD_LETTER_FIRST_FAILURE: &str = "dead-letter-first-failure-ms";
/// When it last failed, in the same unit.
pub const DEAD_LETTER_LAST_FAILURE: &str = "dead-letter-last-failure-ms";
