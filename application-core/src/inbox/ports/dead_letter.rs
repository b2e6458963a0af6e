//! What a store is told about a record that went to a dead-letter topic, and what it tells
//! operators.

use domain_core::inbox::Trouble;
use serde::Deserialize;

/// A dead letter that the broker has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The dead-letter topic.
    pub topic: String,
    /// The failure of the last attempt.
    pub failure: Trouble,
    /// The status of that attempt's [`Response`](super::Response), if it got one.
    pub status: Option<u16>,
}

/// A store's note of a dead letter. Stores return it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct DeadLetterNote {
    /// When it was sent, in microseconds since the Unix epoch.
    pub sent_micros: i64,
    /// The class of its failure.
    pub failure_class: String,
    /// The dead-letter topic. Release 0.2.0 does not record it.
    pub topic: Option<String>,
    /// The HTTP status of the last attempt, if a webhook responded to it.
    pub status: Option<u16>,
}

/// All dead letters of a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct DeadLetterTotal {
    /// Their number, including those that were replayed.
    pub records: u64,
    /// The latest one.
    pub latest: DeadLetterNote,
}
